"""Makes gradient checkpointing work with estimates, which take several backward passes through a block."""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from torch import nn
from torch.utils.checkpoint import CheckpointFunction, checkpoint

from unlocked._utils.torch_internals import list_hooks

# The layers of these packages call no checkpoint, except through their submodules and hooks.
PLAIN = ("torch.nn.modules.", "unlocked.vision.", "unlocked.forward_gradient.heads", "unlocked.forward_gradient.passes")
_lock = threading.Lock()
_open_contexts = 0  # in all threads


@contextmanager
def never_reentrant(callables: Iterable[Callable[..., Any]]) -> Iterator[None]:
    """Let these modules and functions run `checkpoint(..., use_reentrant=True)` with `use_reentrant=False`.

    The reentrant one only supports `.backward()`, and loses the parameters' gradients if the inputs need none, as those
    of a block often do. The other one computes the same and saves as much memory. torch has no switch for this, so it
    is patched for the whole process inside this context, unless none of them can call a checkpoint.
    """
    if not any(map(_may_checkpoint, callables)):
        yield
        return
    global _open_contexts
    with _lock:
        _open_contexts += 1
        CheckpointFunction.apply = staticmethod(_checkpoint_without_reentry)
    try:
        yield
    finally:
        with _lock:
            _open_contexts -= 1
            if not _open_contexts:
                del CheckpointFunction.apply  # it is inherited


def _may_checkpoint(function: Callable[..., Any]) -> bool:
    if not isinstance(function, nn.Module):
        return function is not nn.functional.cross_entropy
    is_plain = function.__module__.startswith(PLAIN) and "forward" not in vars(function)
    has_hooks = list_hooks(function, "forward", "forward_pre")
    return not is_plain or bool(has_hooks) or any(map(_may_checkpoint, function.children()))


def _checkpoint_without_reentry(function: Callable[..., Any], preserve_rng_state: bool, *arguments: Any) -> Any:
    return checkpoint(function, *arguments, use_reentrant=False, preserve_rng_state=preserve_rng_state)

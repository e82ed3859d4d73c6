"""Makes gradient checkpointing work with estimates, which take several backward passes through a block."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from torch.utils.checkpoint import CheckpointFunction, checkpoint

_lock = threading.Lock()
_open_contexts = 0  # in all threads


@contextmanager
def never_reentrant() -> Iterator[None]:
    """Run `checkpoint(..., use_reentrant=True)` with `use_reentrant=False` inside this context.

    The reentrant one only supports `.backward()`, and loses the parameters' gradients if the inputs need none, as those
    of a block often do. The other one computes the same and saves as much memory.
    """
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


def _checkpoint_without_reentry(function: Callable[..., Any], preserve_rng_state: bool, *arguments: Any) -> Any:
    return checkpoint(function, *arguments, use_reentrant=False, preserve_rng_state=preserve_rng_state)

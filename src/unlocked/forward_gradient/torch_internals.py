"""All that this package assumes of torch's private names, none of which has a public equal in torch 2.16.

Besides these, `Stage` overrides `_version` and `_load_from_state_dict`, as torch's documentation of modules describes.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd import Variable
from torch.nn.modules.batchnorm import _BatchNorm
from torch.utils import _python_dispatch, _pytree

BatchNorm = _BatchNorm  # the base class of all
TorchDispatchMode = _python_dispatch.TorchDispatchMode
tree_leaves = _pytree.tree_leaves
tree_map = _pytree.tree_map
tree_map_only = _pytree.tree_map_only
set_grad_enabled = torch._C._set_grad_enabled  # what a `TorchFunctionMode` sees of `no_grad` and its like
set_forward_grad_enabled = torch._C._set_fwd_grad_enabled


def get_version(tensor: Tensor) -> int:
    """Return how often a tensor was changed in place, other than through `.data`."""
    return int(tensor._version)


def get_slots(module: nn.Module, kind: str) -> dict[str, Any]:
    """Return the dictionary in which a module holds its own `modules`, `parameters` or `buffers`, by name."""
    return getattr(module, f"_{kind}")


def share_parameter_slots(module: nn.Module, source: nn.Module) -> None:
    """Let two modules hold their own parameters in one dictionary, so that replacing one replaces it in both."""
    module._parameters = source._parameters


def list_hooks(module: nn.Module, *kinds: str) -> list[Any]:
    """Return a module's own hooks of these kinds: `forward`, `forward_pre`, `backward`, `backward_pre`."""
    return [hook for kind in kinds for hook in getattr(module, f"_{kind}_hooks").values()]


def has_gradient_hooks(parameter: Tensor) -> bool:
    return bool(parameter._backward_hooks or parameter._post_accumulate_grad_hooks)


@contextmanager
def without_hooks(parameters: Iterable[Tensor]) -> Iterator[None]:
    """Disable the parameters' backward hooks inside this context."""
    with ExitStack() as stack:
        for parameter in parameters:
            if parameter._backward_hooks:
                stack.callback(setattr, parameter, "_backward_hooks", parameter._backward_hooks)
                parameter._backward_hooks = None
        yield


@contextmanager
def intercepting(layers: Iterable[nn.Module], function: Callable[..., Any]) -> Iterator[None]:
    """Call `function(index, call, ...)` in place of each layer and its hooks, as `Module.compile` does."""
    with ExitStack() as stack:
        for index, layer in enumerate(layers):
            stack.callback(setattr, layer, "_compiled_call_impl", layer._compiled_call_impl)
            layer._compiled_call_impl = partial(function, index, layer._compiled_call_impl or layer._call_impl)
        yield


def queue_callback(callback: Callable[[], None]) -> None:
    """Call a function at the end of the backward pass that is running."""
    Variable._execution_engine.queue_callback(callback)

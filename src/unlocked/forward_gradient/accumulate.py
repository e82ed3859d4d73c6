"""Passes estimated gradients to autograd, which then handles them like those of any `loss.backward()`.

They are accumulated in `.grad`, parameter hooks are called once, and DistributedDataParallel averages them.
"""

import functools
import gc
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from torch import Tensor, distributed
from torch.autograd import Function, Variable
from torch.nn import Module
from torch.nn.modules.module import register_module_module_registration_hook
from torch.nn.parallel import DistributedDataParallel


def attach_gradients(loss: Tensor, gradients: Mapping[Tensor, Tensor | None]) -> Tensor:
    """Return the loss () with the given gradients: its `.backward()` adds them to the parameters' `.grad`.

    A parameter whose gradient is None gets none; if its `.grad` was None, it stays None.
    """
    # Parameters without a gradient stay in the graph, because DistributedDataParallel waits for all parameters.
    # Of these, only those with hooks are left out, because hooks expect a gradient.
    hooked = {p for p in gradients if p._backward_hooks or p._post_accumulate_grad_hooks}
    attached = {p: gradient for p, gradient in gradients.items() if gradient is not None or p not in hooked}
    carrier: Tensor = _AttachGradients.apply(loss, [*attached.values()], *attached)
    return carrier


class _AttachGradients(Function):
    @staticmethod
    def forward(ctx: Any, loss: Tensor, gradients: list[Tensor | None], *parameters: Tensor) -> Tensor:
        ctx.gradients = gradients
        ctx.parameters = parameters
        return loss.clone()

    @staticmethod
    def backward(ctx: Any, loss_gradient: Tensor) -> tuple[Tensor | None, ...]:
        pairs = zip(ctx.parameters, ctx.gradients, strict=True)
        unset = [parameter for parameter, gradient in pairs if gradient is None and parameter.grad is None]

        def unset_again() -> None:
            for parameter in unset:  # unless another loss has given it a gradient meanwhile
                if parameter.grad is not None and not parameter.grad.any():
                    parameter.grad = None

        # At the end of the backward pass, DistributedDataParallel sets these `.grad` to zeros in a queued callback.
        # A callback that is queued by another callback runs after that.
        queue = Variable._execution_engine.queue_callback
        queue(lambda: queue(unset_again))
        return None, None, *(None if gradient is None else gradient * loss_gradient for gradient in ctx.gradients)


@contextmanager
def without_hooks(parameters: Iterable[Tensor]) -> Iterator[None]:
    """Disable the parameters' backward hooks inside this context.

    Hooks are meant for the final gradient of a parameter, not for the intermediate ones of an estimate.
    """
    hooks = [(parameter, parameter._backward_hooks) for parameter in parameters if parameter._backward_hooks]
    for parameter, _ in hooks:
        parameter._backward_hooks = None
    try:
        yield
    finally:
        for parameter, parameter_hooks in hooks:
            parameter._backward_hooks = parameter_hooks


_wrapper_count = 0


def _count_ddp_wrapper(module: Module, _: str, __: Module | None) -> None:
    global _wrapper_count
    if issubclass(type(module), DistributedDataParallel):
        _wrapper_count += 1


@functools.cache
def _start_counting_ddp_wrappers() -> None:
    """Begin to count DistributedDataParallel wrappers: each registers the module that it wraps."""
    register_module_module_registration_hook(_count_ddp_wrapper)


def count_ddp_wrappers() -> int:
    """Return a counter that grows with each new DistributedDataParallel. It is 0 without other processes."""
    if not (distributed.is_available() and distributed.is_initialized() and distributed.get_world_size() > 1):
        return 0
    _start_counting_ddp_wrappers()
    return _wrapper_count + 1


def is_in_ddp(parameters: Iterable[Tensor]) -> bool:
    """Return whether a DistributedDataParallel averages the gradients of these parameters among processes.

    It searches all live objects, because DistributedDataParallel leaves no mark on the module that it wraps.
    """
    if not (distributed.is_available() and distributed.is_initialized() and distributed.get_world_size() > 1):
        return False
    parameter_set = {*parameters}
    wrappers = (instance for instance in gc.get_objects() if issubclass(type(instance), DistributedDataParallel))
    return any(not parameter_set.isdisjoint(wrapper.parameters()) for wrapper in wrappers)

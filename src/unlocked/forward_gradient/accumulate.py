"""Passes estimated gradients to autograd, which then handles them like those of any `loss.backward()`.

They are accumulated in `.grad`, parameter hooks are called once, and DistributedDataParallel averages them.
"""

from collections.abc import Mapping
from typing import Any

from torch import Tensor
from torch.autograd import Function

from unlocked._utils.torch_internals import has_gradient_hooks, queue_callback


def attach_gradients(loss: Tensor, gradients: Mapping[Tensor, Tensor | None]) -> Tensor:
    """Return the loss () with the given gradients: its `.backward()` adds them to the parameters' `.grad`.

    A parameter whose gradient is None gets none; if its `.grad` was None, it stays None.
    """
    # Parameters without a gradient stay in the graph, because DistributedDataParallel waits for all parameters.
    # Of these, only those with hooks are left out, because hooks expect a gradient.
    attached = {p: gradient for p, gradient in gradients.items() if gradient is not None or not has_gradient_hooks(p)}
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
        queue_callback(lambda: queue_callback(unset_again))
        return None, None, *(None if gradient is None else gradient * loss_gradient for gradient in ctx.gradients)

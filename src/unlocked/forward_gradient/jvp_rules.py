"""Jacobian-vector products that agree with backpropagation, with faster derivatives of convolution and BatchNorm.

In forward mode, torch ignores `no_grad` and hooks on gradients. Here the first is obeyed, and the others are refused.

Torch also convolves with tangents that are zero, and computes the derivative of BatchNorm with a
series of elementwise operations. With batch statistics, the outputs w x̂ + b of one channel have this Jacobian with
respect to its m inputs:

    w (I − 11ᵀ/m − x̂x̂ᵀ/m) / σ

It is symmetric, so its product with a tangent is what the backward pass computes from a cotangent, and torch has a
fused kernel for that.

Dropout is replaced so that it draws the same mask inside and outside of derivatives.
"""

import functools
import operator
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd import Function
from torch.func import jvp
from torch.nn import functional
from torch.overrides import TorchFunctionMode

from unlocked._utils.torch_internals import (
    list_hooks,
    set_forward_grad_enabled,
    set_grad_enabled,
    tree_map_only,
)
from unlocked.errors import SettingError
from unlocked.forward_gradient import recurrent

type Tangent = Tensor | None  # a tangent, or None if this input is constant


def compute_jvp(function: Callable[[Any], Tensor], at: Any, along: Any) -> Tensor:
    """Return the Jacobian of `function` at the point `at`, times the direction `along`."""

    def follow(moved: Any) -> Tensor:
        with JvpRules():
            return function(moved)

    with torch.enable_grad():  # or a `no_grad` inside could not be told from one outside
        return jvp(follow, (at,), (along,))[1].detach()


class JvpRules(TorchFunctionMode):
    """Context in which torch calls the functions in `REPLACEMENTS`, which suit forward mode, instead of its own.

    No graph is kept. What runs while gradients are disabled has no tangent.
    """

    def __torch_function__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        call = functools.partial(REPLACEMENTS.get(function, function), *arguments, **named or {})
        if function is set_grad_enabled:
            set_forward_grad_enabled(*arguments)
            return call()
        if not torch.is_grad_enabled():  # a view would still find the tangent of its base
            given = {*map(id, arguments)}
            return tree_map_only(Tensor, lambda result: result if id(result) in given else result.detach(), call())
        set_grad_enabled(False)
        try:
            return call()
        finally:
            set_grad_enabled(True)


class NoGradientHooks(TorchFunctionMode):
    """Context that raises `SettingError` if the pass of `module` puts a hook on the gradient of a tensor."""

    def __init__(self, module: nn.Module) -> None:
        super().__init__()
        self.module = module

    def __torch_function__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        if function is Tensor.register_hook:
            raise _refuse_hook(self.module)
        return function(*arguments, **named or {})


def check_no_backward_hooks(*modules: nn.Module) -> None:
    """Raise `SettingError` if a layer has a backward hook."""
    for layer in (layer for module in modules for layer in module.modules()):
        if list_hooks(layer, "backward", "backward_pre"):
            raise _refuse_hook(layer)


def _refuse_hook(module: nn.Module) -> SettingError:
    return SettingError("mode", "forward_mode", f"{type(module).__name__} has a backward hook; remove it")


def convolution(
    original: Callable[..., Tensor],
    input: Tensor,
    weight: Tensor,
    bias: Tensor | None = None,
    *options: Any,
    **named: Any,
) -> Tensor:
    """Run a convolution, such as `torch.conv2d`, with a faster forward-mode derivative."""

    def convolve(inputs: Tensor, kernel: Tensor, bias: Tensor | None) -> Tensor:
        return original(inputs, kernel, bias, *options, **named)

    outputs: Tensor = _Convolution.apply(input, weight, bias, convolve)
    return outputs


def batch_norm(
    input: Tensor,
    running_mean: Tensor | None,
    running_var: Tensor | None,
    weight: Tensor | None = None,
    bias: Tensor | None = None,
    training: bool = False,
    momentum: float = 0.1,
    eps: float = 1e-5,
) -> Tensor:
    """Compute `torch.nn.functional.batch_norm`, with a faster forward-mode derivative for batch statistics."""
    if not training or running_mean is not None:  # fixed statistics, or running ones to update in place
        return functional.batch_norm(input, running_mean, running_var, weight, bias, training, momentum, eps)
    outputs: Tensor = _BatchNorm.apply(input, weight, bias, eps)[0]
    return outputs


def dropout(
    original: Callable[..., Tensor], input: Tensor, p: float = 0.5, training: bool = True, inplace: bool = False
) -> Tensor:
    """Run a dropout function so that it draws the same mask inside and outside of derivatives.

    torch draws a mask in the order in which the inputs lie in memory but, inside derivatives, in the order of the
    dimensions. The dimensions are therefore permuted into memory order first.
    """
    order = sorted(range(input.dim()), key=input.stride, reverse=True)
    return original(input.permute(order), p, training, inplace).permute([order.index(k) for k in range(input.dim())])


REPLACEMENTS: dict[Callable[..., Any], Callable[..., Any]] = {
    functional.batch_norm: batch_norm,
    Tensor.requires_grad_: lambda tensor, *_, **__: tensor,  # by Hugging Face, for checkpoints; no graph is kept here
    **{original: functools.partial(convolution, original) for original in (torch.conv1d, torch.conv2d, torch.conv3d)},
    **{original: functools.partial(dropout, original) for original in (functional.dropout, functional.alpha_dropout)},
    torch.lstm: functools.partial(recurrent.run_layers, recurrent.step_lstm),
    torch.gru: functools.partial(recurrent.run_layers, recurrent.step_gru),
    torch.lstm_cell: recurrent.lstm_cell,
    torch.gru_cell: recurrent.gru_cell,
}


class _Convolution(Function):
    generate_vmap_rule = True

    @staticmethod
    def forward(inputs: Tensor, kernel: Tensor, bias: Tensor | None, convolve: Callable[..., Tensor]) -> Tensor:
        return convolve(inputs, kernel, bias)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: Tensor) -> None:
        features, kernel, _, ctx.convolve = inputs
        ctx.shape = output.shape
        ctx.set_materialize_grads(False)
        ctx.save_for_forward(features, kernel)

    @staticmethod
    def jvp(ctx: Any, input_tangent: Tangent, kernel_tangent: Tangent, bias_tangent: Tangent, _: None) -> Tensor:
        inputs, kernel = ctx.saved_tensors
        parts: list[Tensor] = []
        if input_tangent is not None:
            parts.append(ctx.convolve(input_tangent, kernel, None))
        if kernel_tangent is not None:
            parts.append(ctx.convolve(inputs, kernel_tangent, bias_tangent))
        elif bias_tangent is not None:
            parts.append(bias_tangent.view(-1, *[1] * (kernel.dim() - 2)).expand(ctx.shape))
        return functools.reduce(operator.add, parts)


class _BatchNorm(Function):
    """BatchNorm with batch statistics; returns the outputs, the mean and 1 / σ."""

    generate_vmap_rule = True

    @staticmethod
    def forward(inputs: Tensor, weight: Tensor | None, bias: Tensor | None, eps: float) -> tuple[Tensor, ...]:
        return torch.native_batch_norm(inputs, weight, bias, None, None, True, 0.0, eps)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: tuple[Tensor, ...]) -> None:
        features, weight, _, ctx.eps = inputs
        ctx.set_materialize_grads(False)
        ctx.mark_non_differentiable(*output[1:])
        ctx.save_for_forward(features, weight, *output[1:])

    @staticmethod
    def jvp(
        ctx: Any, input_tangent: Tangent, weight_tangent: Tangent, bias_tangent: Tangent, _: None
    ) -> tuple[Tensor, None, None]:
        inputs, weight, mean, inverse_std = ctx.saved_tensors
        parts: list[Tensor] = []
        if input_tangent is not None:
            backward = torch.ops.aten.native_batch_norm_backward
            output_mask = [True, False, False]
            parts.append(
                backward(input_tangent, inputs, weight, None, None, mean, inverse_std, True, ctx.eps, output_mask)[0]
            )
        if weight_tangent is None and bias_tangent is not None:
            weight_tangent = torch.zeros_like(bias_tangent)  # None would mean a weight of one
        if weight_tangent is not None:
            parts.append(_BatchNorm.forward(inputs, weight_tangent, bias_tangent, ctx.eps)[0])
        return functools.reduce(operator.add, parts), None, None

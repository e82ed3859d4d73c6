"""Faster forward-mode derivatives of convolution and BatchNorm, and dropout with consistent masks.

In forward mode, torch also convolves with tangents that are zero, and computes the derivative of BatchNorm with a
series of elementwise operations. With batch statistics, the outputs w x̂ + b of one channel have this Jacobian with
respect to its m inputs:

    w (I − 11ᵀ/m − x̂x̂ᵀ/m) / σ

It is symmetric, so its product with a tangent is what the backward pass computes from a cotangent, and torch has a
fused kernel for that.

Dropout is replaced so that it draws the same mask inside and outside of derivatives.
"""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable
from typing import Any, TypeAlias

import torch
from torch import Tensor
from torch.autograd import Function
from torch.nn import functional
from torch.overrides import TorchFunctionMode

Moving: TypeAlias = Tensor | None  # a tangent, or None if this input is constant


class FewPasses(TorchFunctionMode):
    """Context in which torch calls the functions of `OURS` instead of its own.

    Convolution, and BatchNorm with batch statistics, have no backward pass there.
    """

    def __torch_function__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        return OURS.get(function, function)(*arguments, **named or {})


def convolution(
    like: Callable[..., Tensor], input: Tensor, weight: Tensor, bias: Tensor | None = None, *options: Any, **named: Any
) -> Tensor:
    """Compute `like`, e.g. `torch.conv2d`, with a faster forward-mode derivative."""

    def convolve(values: Tensor, kernel: Tensor, shift: Tensor | None) -> Tensor:
        return like(values, kernel, shift, *options, **named)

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
    like: Callable[..., Tensor], input: Tensor, p: float = 0.5, training: bool = True, inplace: bool = False
) -> Tensor:
    """Compute `like`, e.g. `torch.nn.functional.dropout`, with the same mask inside and outside of derivatives.

    torch draws a mask in the order in which the inputs lie in memory but, inside derivatives, in the order of the
    dimensions. The dimensions are therefore permuted into memory order first.
    """
    order = sorted(range(input.dim()), key=input.stride, reverse=True)
    return like(input.permute(order), p, training, inplace).permute([order.index(k) for k in range(input.dim())])


def recurrent(like: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    """Compute `like`, e.g. `torch.lstm`, without the fused kernels, which have no forward-mode derivatives."""
    backends = (torch.backends.mkldnn, torch.backends.cudnn)
    before = [backend.enabled for backend in backends]
    try:
        for backend in backends:
            backend.enabled = False
        return like(*arguments, **named)
    finally:
        for backend, was in zip(backends, before, strict=True):
            backend.enabled = was


OURS: dict[Callable[..., Any], Callable[..., Any]] = {
    functional.batch_norm: batch_norm,
    **{like: functools.partial(convolution, like) for like in (torch.conv1d, torch.conv2d, torch.conv3d)},
    **{like: functools.partial(dropout, like) for like in (functional.dropout, functional.alpha_dropout)},
    **{like: functools.partial(recurrent, like) for like in (torch.lstm, torch.gru, torch.rnn_tanh, torch.rnn_relu)},
}


class _Convolution(Function):
    generate_vmap_rule = True

    @staticmethod
    def forward(values: Tensor, kernel: Tensor, shift: Tensor | None, convolve: Callable[..., Tensor]) -> Tensor:
        return convolve(values, kernel, shift)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: Tensor) -> None:
        values, kernel, _, ctx.convolve = inputs
        ctx.shape = output.shape
        ctx.set_materialize_grads(False)
        ctx.save_for_forward(values, kernel)

    @staticmethod
    def jvp(ctx: Any, of_values: Moving, of_kernel: Moving, of_shift: Moving, _: None) -> Tensor:
        values, kernel = ctx.saved_tensors
        parts: list[Tensor] = []
        if of_values is not None:
            parts.append(ctx.convolve(of_values, kernel, None))
        if of_kernel is not None:
            parts.append(ctx.convolve(values, of_kernel, of_shift))
        elif of_shift is not None:
            parts.append(of_shift.view(-1, *[1] * (kernel.dim() - 2)).expand(ctx.shape))
        return functools.reduce(operator.add, parts)


class _BatchNorm(Function):
    """BatchNorm with batch statistics; returns the outputs, the mean and 1 / σ."""

    generate_vmap_rule = True

    @staticmethod
    def forward(values: Tensor, weight: Tensor | None, bias: Tensor | None, eps: float) -> tuple[Tensor, ...]:
        return torch.native_batch_norm(values, weight, bias, None, None, True, 0.0, eps)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: tuple[Tensor, ...]) -> None:
        values, weight, _, ctx.eps = inputs
        ctx.set_materialize_grads(False)
        ctx.mark_non_differentiable(*output[1:])
        ctx.save_for_forward(values, weight, *output[1:])

    @staticmethod
    def jvp(ctx: Any, of_values: Moving, of_weight: Moving, of_bias: Moving, _: None) -> tuple[Tensor, None, None]:
        values, weight, mean, inverse = ctx.saved_tensors
        parts: list[Tensor] = []
        if of_values is not None:
            back = torch.ops.aten.native_batch_norm_backward
            wanted = [True, False, False]
            parts.append(back(of_values, values, weight, None, None, mean, inverse, True, ctx.eps, wanted)[0])
        if of_weight is None and of_bias is not None:
            of_weight = torch.zeros_like(of_bias)  # None would mean a weight of one
        if of_weight is not None:
            parts.append(_BatchNorm.forward(values, of_weight, of_bias, ctx.eps)[0])
        return functools.reduce(operator.add, parts), None, None

"""Runs the convolutions and matrix products of a backward pass in bfloat16, after a forward pass in float32.

Most of the error of autocast arises in the forward pass, while most of a step's work is in its backward passes.
"""

from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch import Tensor

from unlocked._utils.torch_internals import TorchDispatchMode, tree_map_only

PRODUCTS = (torch.ops.aten.convolution_backward.default, torch.ops.aten.mm.default, torch.ops.aten.bmm.default)


class Bfloat16Backward(TorchDispatchMode):
    """Context of a backward pass in which `PRODUCTS` of float32 tensors run in bfloat16, and return float32."""

    def __torch_dispatch__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        is_forward = torch.is_grad_enabled()  # of a checkpoint, which must give the same activations again
        if function not in PRODUCTS or is_forward or arguments[0].dtype != torch.float32:
            return function(*arguments, **named or {})
        outputs = function(*tree_map_only(Tensor, Tensor.bfloat16, arguments))
        return tree_map_only(Tensor, Tensor.float, outputs)


def backward_context(precision: str) -> AbstractContextManager[Any]:
    """Return the context in which a backward pass runs at this precision."""
    return Bfloat16Backward() if precision == "bfloat16_backward" else nullcontext()

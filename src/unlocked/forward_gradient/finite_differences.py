"""Computes the derivative of a loss along a guess from two plain forward passes, a small step to either side."""

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from unlocked._utils.torch_internals import tree_map
from unlocked.errors import SettingError
from unlocked.forward_gradient.method import Method


def compute_difference(function: Callable[[Any], Tensor], at: Any, step: Tensor | float, along: Any) -> Tensor:
    """Return half of what `function` gains from `at - step * along` to `at + step * along`."""
    up, down = (function(tree_map(lambda x, d, s=s: x + s * d, at, along)) for s in (step, -step))
    return (up - down) / 2


def check_step(method: Method, blocks: Sequence[nn.Module]) -> None:
    """Raise `SettingError` if the step is lost in rounding."""
    for dtype in {p.dtype for block in blocks for p in block.parameters()} & {torch.float16, torch.bfloat16}:
        least = torch.finfo(dtype).eps
        if method.step < least or method.of_guess.source != "noise":
            right = f"is lost in {dtype}: convert the net to float32, or take a random guess and at least {least:.2g}"
            raise SettingError("step", method.step, right)

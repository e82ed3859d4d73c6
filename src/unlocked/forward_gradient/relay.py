"""How an estimate reaches blocks in other processes."""

from __future__ import annotations

from typing import Any

from torch import Tensor

from unlocked.forward_gradient.passes import BlockPass, Tensors
from unlocked.forward_gradient.spaces import Moving


class Relay:
    """The relay of a net whose blocks are all here. That of a `Stage` sends messages."""

    is_last = True  # whether the last of these blocks is the net's
    offset = 0  # blocks before these

    def pass_on(self, step: BlockPass, labels: Any) -> None:
        """Called after the forward pass of each block."""

    def defer(self, step: BlockPass, moving: Moving) -> Tensor:
        """Return 1 in place of the derivative of a loss that is computed elsewhere. `complete` multiplies by it."""
        raise NotImplementedError

    def complete(self, inputs: Tensor, labels: Any, gradients: Tensors, coefficients: Tensors) -> None:
        """Called when all blocks have their estimates, which it may change."""

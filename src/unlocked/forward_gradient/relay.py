"""The hooks by which a `Stage` exchanges activations and tangents with other processes during an estimate."""

from typing import Any

from torch import Tensor

from unlocked.forward_gradient.passes import BlockPass, Tensors
from unlocked.forward_gradient.repeated_passes import RepeatedPasses
from unlocked.forward_gradient.spaces import Perturbation


class Relay:
    """The hooks for a net in one process, which do nothing. `Stage` overrides them to send messages."""

    is_last = True  # whether the last of these blocks is the net's
    offset = 0  # blocks before these

    def pass_on(self, block_pass: BlockPass, labels: Any) -> None:
        """Called after the forward pass of each block."""

    def defer(self, net: RepeatedPasses, block_pass: BlockPass, perturbation: Perturbation) -> Tensor:
        """Return 1 as a placeholder for a derivative that a later stage computes. `complete` applies the real one."""
        raise NotImplementedError

    def complete(self, net: RepeatedPasses, gradients: Tensors, coefficients: Tensors) -> None:
        """Hook after all blocks have their estimates. It may change `gradients` and `coefficients` in place."""

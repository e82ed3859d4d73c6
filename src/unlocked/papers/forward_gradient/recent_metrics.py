"""Means over the latest training batches, which are what the paper plots."""

from typing import Any

import torch

from unlocked.forward_gradient.estimator import Estimate


class Recent:
    """Sums the loss and the cosine of every block, on the training's device, so that no step waits for a GPU."""

    def __init__(self, blocks: int, device: str) -> None:
        self.sums = torch.zeros(2, blocks, dtype=torch.float64, device=device)
        self.steps = 0
        self.has_cosines = False

    def add(self, estimate: Estimate) -> None:
        self.sums[0] += estimate.losses
        for block, cosine in estimate.cosines.items():
            self.sums[1, block] += cosine
        self.has_cosines = bool(estimate.cosines)
        self.steps += 1

    def take_means(self) -> dict[str, Any]:
        """Return the metrics of the steps since the last call, with the number of these steps."""
        losses, cosines = (self.sums / self.steps).tolist()
        metrics = {"recent_steps": self.steps, "recent_loss": losses[-1], "block_recent_loss": losses}
        self.sums.zero_()
        self.steps = 0
        return metrics | ({"recent_cosine": cosines[:-1]} if self.has_cosines else {})

"""A quadratic problem that shows the effect of gossip and its momentum without a neural network."""

import numpy as np
import torch
from torch import Tensor

from unlocked import seeding
from unlocked.gossip.stationary import CURVATURES
from unlocked.gossip.workers import GradientSource

BLOCK = 128  # steps for which noise is drawn at once


class Quadratic(GradientSource):
    """Gradients of a quadratic loss that can have a different optimum for each worker, in float64.

    Worker i minimises `1/2 sum_k a_k (x_k - b_ik)^2` from gradients `a (x - b_i) + noise`. The curvatures `a` are
    evenly spaced from 0.1 to 1 over the `dimension` coordinates. The optima `b` are 0 or, if `heterogeneous`, standard
    normal with mean zero over the workers. `noise` is the standard deviation per coordinate; a worker's k-th gradient
    has the same noise in every compared method.
    """

    def __init__(
        self, workers: int, dimension: int, *, seed: int, noise: float = 1.0, heterogeneous: bool = False
    ) -> None:
        self.seed = seed
        self.noise = noise
        self.dimension = dimension
        self.a = torch.linspace(*CURVATURES, dimension, dtype=torch.float64)
        self.b = torch.zeros(workers, dimension, dtype=torch.float64)
        if heterogeneous:
            drawn = seeding.generator(seed, "optima").standard_normal((workers, dimension))
            self.b = torch.from_numpy(drawn - drawn.mean(0))
        self._blocks: dict[int, tuple[int, np.ndarray]] = {}  # by worker: number and noise of its latest block

    def _noise(self, worker: int, step: int) -> np.ndarray:
        number, position = divmod(step, BLOCK)
        if self._blocks.get(worker, (-1,))[0] != number:
            draws = seeding.generator(self.seed, "gradient noise", worker, number)
            self._blocks[worker] = number, draws.standard_normal((BLOCK, self.dimension))
        return self._blocks[worker][1][position]

    def stacked(self, workers: list[int], steps: list[int], vectors: Tensor) -> tuple[Tensor, Tensor]:
        drawn = np.stack([self._noise(*request) for request in zip(workers, steps, strict=True)])
        offsets = vectors - self.b[workers]
        gradients = self.a * offsets
        return gradients + torch.from_numpy(self.noise * drawn), (gradients * offsets).sum(1) / 2

"""A quadratic problem that shows the effect of gossip and its momentum without a neural network."""

import numpy as np
import torch
from torch import Tensor

from unlocked import seeding
from unlocked.gossip import schedule, topology
from unlocked.gossip.momentum import Constants
from unlocked.gossip.simulator import Engine, consensus
from unlocked.gossip.workers import GradientSource
from unlocked.optim import Sgd
from unlocked.papers.base import spans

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
        self.a = torch.linspace(0.1, 1.0, dimension, dtype=torch.float64)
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


def build_engine(start, events, *, strength=1.0, rate=1.0, dynamics="exact", lr=0.005, momentum=0.9):
    """Return an engine for workers on a ring. With a `strength` of None, it is the baseline's."""
    chi = topology.chi(topology.build("ring", len(start)), rate)
    constants = Constants.baseline() if strength is None else Constants.accelerated(*chi, strength)
    sgd = Sgd(momentum, torch.zeros_like(start[0]), [lr] * int(events.gradients_per_worker().max()))
    return Engine(start.clone(), constants, sgd, dynamics=dynamics, batched=True, read_at_start=False)


def draw_events(workers, horizon, seed=0, rate=1.0, pairing="poisson", **options):
    """Return the events of a ring during `horizon` gradient times."""
    return schedule.PAIRINGS[pairing](topology.build("ring", workers), rate, horizon * workers, seed, **options)


def follow(engine, events, problem, points):
    """Execute the events. At evenly spaced points, yield the time, the workers' mean and their distances."""
    for cut in spans(len(events), points):
        for level in schedule.levels(events, cut):
            engine.execute(events, *level, problem)
        time = float(engine.last.max())
        yield time, *consensus(engine, time)

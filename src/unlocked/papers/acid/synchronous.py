"""All-reduce SGD in virtual time, with the same data, learning rates and number of gradients as gossip."""

import itertools
import math
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor

from unlocked import optim
from unlocked.gossip import clock as clocks
from unlocked.gossip.workers import Networks, flat_parameters
from unlocked.papers.acid import common
from unlocked.papers.acid.compiled import MeanGradient, open_fast_path
from unlocked.papers.acid.settings import AllReduce
from unlocked.papers.base import Measurement, Training, spans
from unlocked.vision.data import Dataset
from unlocked.vision.evaluate import has_batch_norm

POOLED_IMAGES = 4096  # without BatchNorm, the workers' batches are computed together, up to this size


class AllReduceTraining(Training):
    """All-reduce: every step averages the gradients of all workers, which share the parameters `x`.

    All batches update a single BatchNorm state, one worker after the other. In virtual time, a step takes as long as
    the slowest worker's gradient and the all-reduce after it.
    """

    def __init__(self, run: AllReduce, data: Dataset) -> None:
        self.run = run
        self.data = data
        model = common.build_model(run, data)
        self.steps = run.total_gradients // run.workers
        self.streams = common.build_streams(run, data)
        self.sgd = common.build_sgd(run, model, self.steps)
        self.evaluator = common.build_evaluator(run, model, data)
        self.x = flat_parameters(model)
        self.gradient = torch.zeros_like(self.x)
        self.m = torch.zeros_like(self.x)
        self.networks = common.choose_networks(run)(
            model, data, self.streams, self.x[None], precision=run.runtime.precision
        )
        self.compiled: MeanGradient | None = None
        self.fast_path = open_fast_path(run)
        if self.fast_path:
            copies = Networks(
                model, data, self.streams, self.x.expand(run.workers, -1), precision=run.runtime.precision
            )
            self.compiled = MeanGradient(copies, self.networks.statistics[0], self.fast_path)
        self.losses = torch.zeros(2, dtype=torch.float64, device=self.x.device)  # sum and number of losses
        can_pool = not (has_batch_norm(model) or common.has_plugin_model(run))
        at_once = max(1, POOLED_IMAGES // run.optim.batch_size) if can_pool else 1
        self.groups = [range(run.workers)[first : first + at_once] for first in range(0, run.workers, at_once)]
        self.cuts = spans(self.steps, run.evaluation.points)
        self.spans = len(self.cuts)
        ends = clocks.synchronous_steps(run.clock, run.workers, run.seed, 4 * len(self.x))
        self.ends = [0.0, *itertools.islice(ends, self.steps)]
        self.done = 0

    def length(self, span: int) -> int:
        return len(self.cuts[span])

    def advance(self, span: int, skip: int) -> Iterator[None]:
        numbers = self.cuts[span][skip:]
        pairs = ((worker, number) for number in numbers for worker in range(self.run.workers))
        with self.streams.prefetching(self.data, pairs):
            for number in numbers:
                self.step(number)
                self.done = number + 1
                yield

    def step(self, number: int) -> None:
        """Average the gradients of all workers, clip the result, and apply it with momentum SGD."""
        gradient = self.compiled.compute(number, self.losses[0]) if self.compiled else self._compute_gradient(number)
        optim.clip_(gradient, self.run.optim.clip)
        optim.momentum_(self.m, gradient, self.x, self.sgd.decay, self.sgd.momentum)
        self.x -= self.sgd.rates[number] * self.m
        self.losses[1] += 1

    def _compute_gradient(self, number: int) -> Tensor:
        """Return the mean gradient (d,) of a step, and add its mean loss to the sum."""
        self.gradient.zero_()
        for group in self.groups:
            images, labels = self.streams.batches(self.data, group, [number] * len(group))
            gradient, loss = self.networks.one(0, (images.flatten(0, 1), labels.flatten()))
            share = len(group) / self.run.workers
            self.gradient.add_(gradient, alpha=share)
            self.losses[0] += loss * share
        return self.gradient

    def healthy(self) -> bool:
        return math.isfinite(self.losses[0])

    def measure(self, spans: int) -> Measurement:
        metrics = self.evaluator.averaged(self.x, self.networks.statistics)
        if (loss := optim.pop_mean_loss_(self.losses)) is not None:
            metrics["train_loss"] = loss
        gradients = self.count_gradients(self.done)
        time = self.ends[self.done]
        metrics["virtual_seconds"] = time * self.run.clock.gradient_seconds
        return Measurement(metrics, gradients, gradients * self.run.optim.batch_size / len(self.data.train), time)

    def count_gradients(self, steps: int) -> int:
        return steps * self.run.workers

    def glance(self, gradients: int) -> Measurement:
        return common.measure_loss(self.run, self.data, self.losses, gradients, self.ends[self.done])

    build_model = staticmethod(common.build_model)

    def weights(self) -> torch.nn.Module:
        return self.evaluator.tested

    def counts(self) -> dict[str, Any]:
        """A ring all-reduce sends as many bytes as workers - 1 averagings of pairs, and counts as so many."""
        workers = self.run.workers
        per_step = workers, workers - 1, 2 * (workers - 1) * self.x.nbytes
        traffic = [[cut.stop * count for count in per_step] for cut in self.cuts if cut.stop <= self.done]
        return {"gradients": self.done * workers, "gradients_per_worker": [self.done] * workers, "traffic": traffic}

    def state(self) -> dict[str, Any]:
        vectors = {"x": self.x, "m": self.m, "losses": self.losses}
        return vectors | {"buffers": self.networks.statistics, "done": self.done}

    def restore(self, state: dict[str, Any]) -> None:
        for tensor, value in ((self.x, state["x"]), (self.m, state["m"]), (self.losses, state["losses"])):
            tensor.copy_(value)
        self.networks.restore(state["buffers"])
        self.done = state["done"]

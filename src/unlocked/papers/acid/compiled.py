"""Gossip and all-reduce with a compiled step, and with several workers' gradients under way at once.

One batch of small images does not fill a GPU. So the workers are dealt to a few lanes, whose work overlaps. Each worker
has a CUDA graph that reads and writes its own vectors, so that none are copied.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from torch import Tensor

from unlocked import optim
from unlocked.compilation import Compiled, Replay, substituted
from unlocked.gossip.schedule import Schedule
from unlocked.gossip.simulator import Engine
from unlocked.gossip.workers import Networks, split_like

LANES = 4
ROW_ALIGNMENT = 128  # entries; compiled kernels copy vectors that do not begin at a multiple of 16 bytes
BATCH_NORM_MOMENTUM = 0.1  # torch's default, which all built-in networks have


class Lanes:
    """Computes gradients of `networks`, and passes each to `use(worker, gradient, *inputs)` in the worker's lane.

    `prepare(worker, *inputs)` comes before the gradient. Worker i is in lane `i % LANES`.
    """

    def __init__(self, networks: Networks, use: Callable[..., None], prepare: Callable[..., None]) -> None:
        self.networks = networks
        self._use = use
        self._prepare = prepare
        self._names = [name for name, _ in networks.model.named_parameters()]
        self._differentiate = Compiled(self._compute_gradients)
        self._losses = networks.gradient.new_zeros(len(networks.worker_parameters), dtype=torch.float64)
        self._lanes = [Replay(self._step, self._losses.device) for _ in range(LANES)]

    def _compute_gradients(self, tensors: dict[str, Tensor], images: Tensor, labels: Tensor) -> tuple[Tensor, ...]:
        with substituted(self.networks.model, tensors):
            return self.networks.differentiate(self.networks.model, images, labels)

    def _step(self, worker: int, images: Tensor, labels: Tensor, *inputs: Tensor) -> None:
        networks = self.networks
        self._prepare(worker, *inputs)
        parameters = dict(zip(self._names, networks.worker_parameters[worker], strict=True))
        loss, *pieces = self._differentiate(parameters | networks.statistics[worker], images, labels)
        gradient = torch.empty_like(networks.gradient)
        torch._foreach_copy_(split_like(gradient, networks.parameters), pieces)
        self._losses[worker].copy_(loss)
        self._use(worker, optim.clip_(gradient, networks.clip), *inputs)

    def start(self, workers: list[int], steps: list[int], *inputs: Tensor) -> None:
        """Start one step of each of these workers. Each of the `inputs` has an entry per worker."""
        batches = self.networks.streams.batches(self.networks.data, workers, steps)
        for worker, *own in zip(workers, *batches, *inputs, strict=True):
            self._lanes[worker % LANES].start((worker,), *own)

    def join(self) -> Tensor:
        """Let later work wait for the steps that were started, and return the sum of their losses."""
        for lane in self._lanes:
            lane.join()
        total = self._losses.sum()
        self._losses.zero_()
        return total


class CompiledEngine(Engine):
    """An engine that computes the gradients of a level in lanes, and its averagings beside them."""

    def __init__(self, start: Tensor, *arguments: Any, **options: Any) -> None:
        super().__init__(self._copy_rows(start), *arguments, **options)
        self._compiled_update = Compiled(super()._update_)
        self._compiled_average = Compiled(super()._average_)
        self._lanes: Lanes | None = None

    @staticmethod
    def _copy_rows(matrix: Tensor) -> Tensor:
        count, length = matrix.shape
        return matrix.new_zeros(count, length + -length % ROW_ALIGNMENT)[:, :length].copy_(matrix)

    def execute(self, events: Schedule, gradients: np.ndarray, averagings: np.ndarray, source: Any) -> None:
        if self._lanes is None:
            self._lanes = Lanes(source, self._apply_gradient, lambda i, elapsed, _: self._prepare_gradient(i, elapsed))
        if len(gradients):  # first, so that the lanes do not wait for the averagings
            self.compute(events.i[gradients], events.time[gradients], source)
        if len(averagings):
            self.communicate(events.i[averagings], events.j[averagings], events.time[averagings])
        self.total += self._lanes.join()

    def _compute_apart(
        self, workers: np.ndarray, steps: list[int], elapsed: np.ndarray, rates: list[float], source: Any
    ) -> None:
        assert self._lanes
        self._lanes.start(workers.tolist(), steps, self._column(elapsed), self._column(rates))

    def _update_(self, *arguments: Any) -> None:
        self._compiled_update(*arguments)

    def _average_(self, *sides: tuple[Any, ...]) -> None:
        self._compiled_average(*((x, x_tilde, x.new_full((), elapsed)) for x, x_tilde, elapsed in sides))


class MeanGradient:
    """The mean gradient of all-reduce, from `networks` that have the same parameters for every worker.

    BatchNorm's `statistics` become what the workers' batches would make of them one after the other: each worker
    updates a copy, and its change fades with every later worker.
    """

    def __init__(self, networks: Networks, statistics: dict[str, Tensor]) -> None:
        self._statistics = statistics
        self._copies = networks.statistics
        self._shares = (1 - BATCH_NORM_MOMENTUM) ** torch.arange(len(self._copies)).flip(0).to(networks.gradient)
        self._sums = networks.gradient.new_zeros(LANES, len(networks.gradient))
        self._lanes = Lanes(networks, self._add_gradient, self._copy_statistics)

    def _copy_statistics(self, worker: int) -> None:
        for name, statistic in self._statistics.items():
            self._copies[worker][name].copy_(statistic)

    def _add_gradient(self, worker: int, gradient: Tensor) -> None:
        self._sums[worker % LANES].add_(gradient)

    def compute(self, step: int, losses: Tensor) -> Tensor:
        """Return the mean gradient (d,) of a step, and add its mean loss to `losses`, ()."""
        count = len(self._copies)
        self._sums.zero_()
        self._lanes.start([*range(count)], [step] * count)
        losses += self._lanes.join() / count
        for name, statistic in self._statistics.items():
            changes = torch.stack([copy[name] for copy in self._copies]) - statistic
            statistic += self._shares @ changes if statistic.is_floating_point() else changes.sum()
        return self._sums.sum(0) / count

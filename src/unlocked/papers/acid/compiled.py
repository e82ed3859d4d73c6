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
from unlocked._utils.torch_internals import foreach_copy_
from unlocked.compilation import Compiled, FastPath, Replay, substituted
from unlocked.gossip.schedule import Schedule
from unlocked.gossip.simulator import Engine
from unlocked.gossip.workers import Networks
from unlocked.papers.acid import cost
from unlocked.papers.acid.settings import AcidRun
from unlocked.papers.run import choose_compiling

ROW_ALIGNMENT = 128  # entries; compiled kernels copy vectors that do not begin at a multiple of 16 bytes
BATCH_NORM_MOMENTUM = 0.1  # torch's default, which all built-in networks have


def open_fast_path(run: AcidRun) -> FastPath | None:
    """Return the fast path of a compiled run, with as many lanes as its card holds; None for other runs."""
    if not choose_compiling(run):
        return None
    card_bytes = torch.cuda.get_device_properties(run.device).total_memory if run.device != "cpu" else 0
    return FastPath(run.device, cost.count_lanes(run, card_bytes))


class Lanes:
    """Computes gradients of `networks`, and passes each to `use(worker, gradient, *inputs)` in the worker's lane.

    `prepare(worker, *inputs)` comes before the gradient. `list_changed(worker)` returns the tensors that these two
    change. Gradients are not clipped.
    """

    def __init__(
        self,
        networks: Networks,
        path: FastPath,
        use: Callable[..., None],
        prepare: Callable[..., None],
        list_changed: Callable[[int], Any],
    ) -> None:
        self.networks = networks
        self._use = use
        self._prepare = prepare
        self._names = [name for name, _ in networks.model.named_parameters()]
        self._differentiate = Compiled(self._compute_gradient, path)
        self._losses = networks.gradient.new_zeros(len(networks.worker_parameters), dtype=torch.float64)
        self._replay = Replay(self._step, lambda i: (list_changed(i), networks.statistics[i], self._losses[i]), path)

    def _compute_gradient(self, tensors: dict[str, Tensor], images: Tensor, labels: Tensor) -> tuple[Tensor, Tensor]:
        """Return the loss and the gradient (d,), whose entries lie as those of the parameters do in memory."""
        with substituted(self.networks.model, tensors):
            loss, *pieces = self.networks.differentiate(self.networks.model, images, labels)
        orders = (sorted(range(like.ndim), key=like.stride, reverse=True) for like in self.networks.parameters)
        return loss, torch.cat([piece.permute(order).flatten() for piece, order in zip(pieces, orders, strict=True)])

    def _step(self, worker: int, images: Tensor, labels: Tensor, *inputs: Tensor) -> None:
        networks = self.networks
        self._prepare(worker, *inputs)
        parameters = dict(zip(self._names, networks.worker_parameters[worker], strict=True))
        loss, gradient = self._differentiate(parameters | networks.statistics[worker], images, labels)
        self._losses[worker].copy_(loss)
        self._use(worker, gradient, *inputs)

    def start(self, workers: list[int], steps: list[int], *inputs: Tensor) -> None:
        """Start one step of each of these workers. Each of the `inputs` has an entry per worker."""
        batches = self.networks.streams.batches(self.networks.data, workers, steps)
        for arguments in zip(workers, *batches, *inputs, strict=True):
            self._replay.start(*arguments)

    def join(self) -> Tensor:
        """Let later work wait for the steps that were started, and return the sum of their losses."""
        self._replay.join()
        total = self._losses.sum()
        self._losses.zero_()
        return total


class CompiledEngine(Engine):
    """An engine that computes the gradients of a level in lanes, and its averagings beside them."""

    def __init__(self, path: FastPath, start: Tensor, *arguments: Any, **options: Any) -> None:
        super().__init__(self._copy_rows(start), *arguments, **options)
        self._path = path
        self._compiled_update = Compiled(self._clip_and_update_, path)
        self._compiled_average = Compiled(super()._average_, path)
        self._lanes: Lanes | None = None

    @staticmethod
    def _copy_rows(matrix: Tensor) -> Tensor:
        count, length = matrix.shape
        return matrix.new_zeros(count, length + -length % ROW_ALIGNMENT)[:, :length].copy_(matrix)

    def restore(self, state: dict[str, Any]) -> None:
        """Copy row by row: a whole matrix would reach the padded rows through another one on the GPU."""
        for name, tensor in self.state().items():
            for row, saved in zip(tensor, state[name], strict=True):
                row.copy_(saved)

    def execute(self, events: Schedule, gradients: np.ndarray, averagings: np.ndarray, source: Any) -> None:
        if self._lanes is None:
            self._lanes = Lanes(
                source,
                self._path,
                use=self._apply_gradient,
                prepare=lambda worker, elapsed, _: self._prepare_gradient(worker, elapsed),
                list_changed=lambda worker: (self.rows[worker], self.read[worker]),
            )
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

    def _clip_and_update_(self, row: tuple[Tensor, ...], gradient: Tensor, *arguments: Tensor) -> None:
        """Clipping a copy lets the compiler scale the gradient as it reads it, and write nothing."""
        assert self._lanes
        super()._update_(row, optim.clip_(gradient.clone(), self._lanes.networks.clip), *arguments)

    def _average_(self, *sides: tuple[Any, ...]) -> None:
        self._compiled_average(*((x, x_tilde, x.new_full((), elapsed)) for x, x_tilde, elapsed in sides))


class MeanGradient:
    """The mean gradient of all-reduce, from `networks` that have the same parameters for every worker.

    BatchNorm's `statistics` become what the workers' batches would make of them one after the other: each worker
    updates a copy, and its change fades with every later worker.
    """

    def __init__(self, networks: Networks, statistics: dict[str, Tensor], path: FastPath) -> None:
        self._statistics = statistics
        self._count = count = len(networks.statistics)
        self._copies = {name: tensor.new_empty(count, *tensor.shape) for name, tensor in statistics.items()}
        for worker, own_statistics in enumerate(networks.statistics):
            own_statistics.update({name: copies[worker] for name, copies in self._copies.items()})
        self._shares = (1 - BATCH_NORM_MOMENTUM) ** torch.arange(count).flip(0).to(networks.gradient)
        self._sums = networks.gradient.new_zeros(len(path.lanes) or 1, len(networks.gradient))  # one for each lane
        self._lanes = Lanes(networks, path, self._add_gradient, self._copy_statistics, self._get_sum)
        self._merge = Compiled(_merge_statistics_, path)

    def _copy_statistics(self, worker: int) -> None:
        if self._statistics:
            foreach_copy_([copies[worker] for copies in self._copies.values()], [*self._statistics.values()])

    def _get_sum(self, worker: int) -> Tensor:
        return self._sums[worker % len(self._sums)]

    def _add_gradient(self, worker: int, gradient: Tensor) -> None:
        self._get_sum(worker).add_(gradient)

    def compute(self, step: int, losses: Tensor) -> Tensor:
        """Return the mean gradient (d,) of a step, and add its mean loss to `losses`, ()."""
        self._sums.zero_()
        self._lanes.start([*range(self._count)], [step] * self._count)
        losses += self._lanes.join() / self._count
        if self._statistics:
            self._merge(self._statistics, self._copies, self._shares)
        return self._sums.sum(0) / self._count


def _merge_statistics_(statistics: dict[str, Tensor], copies: dict[str, Tensor], shares: Tensor) -> None:
    """Add to each statistic the changes of its copies (workers, ...), weighted by `shares` unless they are counts."""
    for name, statistic in statistics.items():
        changes = copies[name] - statistic
        statistic += (shares[:, None] * changes).sum(0) if statistic.is_floating_point() else changes.sum()

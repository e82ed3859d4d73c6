"""The simulator: runs all workers in one process, in virtual time, with deterministic results.

The events are drawn beforehand (`schedule`) and split into levels, whose events concern different workers and can be
executed together. The workers' vectors are the rows of three matrices: parameters `x`, auxiliary variables `x_tilde`
and SGD buffers `m`. The update is that of `momentum`.
"""

from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor

from unlocked import optim
from unlocked.gossip.momentum import Constants, communicate_, descend_, mix_
from unlocked.gossip.schedule import Schedule
from unlocked.gossip.workers import GradientSource
from unlocked.optim import Sgd

MAX_JOINT_LENGTH = 4096  # on CPU, the longest vectors for which several workers are updated in one operation
MAX_STACK_ENTRIES = 2**19  # on CPU, of all gradients that are computed at once, so that they fit in its caches
MAX_COPIED_ENTRIES = 2**22  # total entries of all workers' vectors up to which `consensus` copies them all at once
STATE = ("x", "x_tilde", "m", "read", "last", "steps", "averagings", "losses")  # saved in checkpoints


class Engine:
    """The state of n workers, and the effect of events on it.

    `x`, `x_tilde` and `m` are (n, d); without momentum `x_tilde` is (n, 0). `last` (n,) holds the time of each worker's
    last event, `steps` (n,) the number of its gradients, `averagings` (n, n) the number of averagings of each pair
    (i < j), and `losses` the sum and the number of the losses.

    Args:
        start: Initial parameters (n, d), which become `x` and are updated in place.
        constants: Strength of the mixing and of the averaging.
        sgd: The optimiser.
        dynamics: `exact` or `released`, see `momentum.communicate_`.
        batched: Whether the gradients of several workers are computed in one operation.
        read_at_start: Whether a gradient is taken at the parameters from when its computation began. They are then kept
            in `read`; otherwise `read` is `x`.
        read_averagings: Whether that gradient also sees the averagings since then. It is then taken at x as it is
            stored, before the mixing of its step, so `read` is `x` again.
    """

    can_join_updates = True  # whether one operation can update several workers

    def __init__(
        self,
        start: Tensor,
        constants: Constants,
        sgd: Sgd,
        *,
        dynamics: str,
        batched: bool,
        read_at_start: bool,
        read_averagings: bool = False,
    ) -> None:
        self.constants = constants
        self.sgd = sgd
        self.dynamics = dynamics
        self.batched = batched
        self.x = start
        self.x_tilde = self._copy_rows(start) if constants.momentum else start.new_empty(len(start), 0)
        self.read = self._copy_rows(start) if read_at_start and not read_averagings else start
        self.reads_mixed = not read_at_start  # whether a step's mixing comes before its gradient
        self.m = self._copy_rows(start).zero_()
        self.rows = list(zip(self.x, self.x_tilde, self.m, strict=True))
        # Long vectors are updated one worker at a time, so that they stay in the processor's cache.
        self.together = self.can_join_updates and batched and (start.is_cuda or start.shape[1] <= MAX_JOINT_LENGTH)
        self.group_size = len(start) if start.is_cuda else max(8, MAX_STACK_ENTRIES // start.shape[1])
        stacked_workers = min(self.group_size, len(start)) if batched and not self.together else 0
        self.stack = start.new_empty(stacked_workers, start.shape[1])
        self.last = np.zeros(len(start))
        self.steps = np.zeros(len(start), np.int64)
        self.averagings = np.zeros((len(start), len(start)), np.int64)
        self.losses = torch.zeros(2, dtype=torch.float64, device=start.device)
        self.total = self.losses[0]

    @staticmethod
    def _copy_rows(matrix: Tensor) -> Tensor:
        return matrix.clone()

    def execute(self, events: Schedule, gradients: np.ndarray, averagings: np.ndarray, source: GradientSource) -> None:
        """Execute one level of `events`, given the indices of its gradients and of its communications."""
        if len(averagings):
            self.communicate(events.i[averagings], events.j[averagings], events.time[averagings])
        if len(gradients):
            self.compute(events.i[gradients], events.time[gradients], source)

    def compute(self, workers: np.ndarray, times: np.ndarray, source: GradientSource) -> None:
        """Take a gradient step of each of these workers, in groups that fit in the processor's cache."""
        elapsed = times - self.last[workers]
        update = self._compute_together if self.together else self._compute_apart
        for first in range(0, len(workers), self.group_size):
            group = slice(first, first + self.group_size)
            steps = self.steps[workers[group]].tolist()
            rates = [*map(self.sgd.rate, workers[group].tolist(), steps, strict=True)]
            update(workers[group], steps, elapsed[group], rates, source)
        self.last[workers] = times
        self.steps[workers] += 1
        self.losses[1] += len(workers)

    def _compute_together(
        self, workers: np.ndarray, steps: list[int], elapsed: np.ndarray, rates: list[float], source: GradientSource
    ) -> None:
        rows = self._rows(workers)
        x, x_tilde, m = (matrix.index_select(0, rows) for matrix in (self.x, self.x_tilde, self.m))
        mix_(x, x_tilde, self.constants.eta, self._column(elapsed))
        read = x if self.reads_mixed else self.read.index_select(0, rows)
        gradients, losses = source.stacked(workers.tolist(), steps, read)
        optim.momentum_(m, gradients, x, self.sgd.decay, self.sgd.momentum)
        descend_(x, x_tilde, m, self.constants, self._column(rates))
        for matrix, part in ((self.x, x), (self.x_tilde, x_tilde), (self.m, m)):
            matrix.index_copy_(0, rows, part)
        if self.read is not self.x:
            self.read.index_copy_(0, rows, x)
        self.total += losses.double().sum()

    def _compute_apart(
        self, workers: np.ndarray, steps: list[int], elapsed: np.ndarray, rates: list[float], source: GradientSource
    ) -> None:
        numbers = workers.tolist()
        times = elapsed.tolist()
        for i, time in zip(numbers, times, strict=True):
            self._prepare_gradient(i, time)
        gradients = self.take_gradients(numbers, steps, source)
        for step in zip(numbers, gradients, times, rates, strict=True):
            self._apply_gradient(*step)

    def _prepare_gradient(self, worker: int, elapsed: Any) -> None:
        if self.reads_mixed:
            x, x_tilde, _ = self.rows[worker]
            mix_(x, x_tilde, self.constants.eta, elapsed)

    def _apply_gradient(self, worker: int, gradient: Tensor, elapsed: Any, rate: Any) -> None:
        self._update_(self.rows[worker], gradient, self.sgd.decay, elapsed, rate)
        if self.read is not self.x:
            self.read[worker] = self.x[worker]

    def _update_(self, row: tuple[Tensor, ...], gradient: Tensor, decay: Tensor, elapsed: Any, rate: Any) -> None:
        """Change a worker's x, x_tilde and m by a gradient. `elapsed` and `rate` are numbers or tensors."""
        x, x_tilde, m = row
        if not self.reads_mixed:
            mix_(x, x_tilde, self.constants.eta, elapsed)
        optim.momentum_(m, gradient, x, decay, self.sgd.momentum)
        descend_(x, x_tilde, m, self.constants, rate)

    def take_gradients(self, workers: list[int], steps: list[int], source: GradientSource) -> Iterator[Tensor]:
        if self.batched:
            read = torch.index_select(self.read, 0, self._rows(workers), out=self.stack[: len(workers)])
            gradients, losses = source.stacked(workers, steps, read)
            self.total += losses.double().sum()
            yield from gradients
            return
        for gradient, loss in source.each(workers, steps):
            self.total += loss
            yield gradient

    def communicate(self, i: np.ndarray, j: np.ndarray, times: np.ndarray) -> None:
        elapsed_i = times - self.last[i]
        elapsed_j = times - self.last[j]
        if self.together:
            rows = self._rows(i), self._rows(j)
            sides = [(self.x.index_select(0, row), self.x_tilde.index_select(0, row)) for row in rows]
            elapsed = self._column(elapsed_i), self._column(elapsed_j)
            communicate_((*sides[0], elapsed[0]), (*sides[1], elapsed[1]), self.constants, self.dynamics)
            for row, (x, x_tilde) in zip(rows, sides, strict=True):
                self.x.index_copy_(0, row, x)
                self.x_tilde.index_copy_(0, row, x_tilde)
        else:
            for a, b, s, r in zip(i.tolist(), j.tolist(), elapsed_i.tolist(), elapsed_j.tolist(), strict=True):
                self._average_((*self.rows[a][:2], s), (*self.rows[b][:2], r))
        self.last[i] = self.last[j] = times
        self.averagings[i, j] += 1

    def _average_(self, one: tuple[Any, ...], other: tuple[Any, ...]) -> None:
        communicate_(one, other, self.constants, self.dynamics)

    def _rows(self, workers: Any) -> Tensor:
        return torch.as_tensor(workers, dtype=torch.long).to(self.x.device, non_blocking=True)

    def _column(self, values: Any) -> Tensor:
        return torch.as_tensor(np.asarray(values), dtype=self.x.dtype).to(self.x.device, non_blocking=True)[:, None]

    def now(self, worker: int, time: float) -> tuple[Tensor, Tensor]:
        """Return copies of a `worker`'s x and x_tilde, mixed up to `time`. The worker itself does not change."""
        x = self.x[worker].clone()
        x_tilde = self.x_tilde[worker].clone()
        mix_(x, x_tilde, self.constants.eta, time - float(self.last[worker]))
        return x, x_tilde

    def counts(self) -> dict[str, Any]:
        """Return the numbers of events so far: in total, per worker and per edge."""
        i, j = np.nonzero(self.averagings)
        return {
            "gradients": int(self.steps.sum()),
            "communications": int(self.averagings.sum()),
            "gradients_per_worker": self.steps.tolist(),
            "communications_per_edge": np.stack([i, j, self.averagings[i, j]], 1).tolist(),
        }

    def state(self) -> dict[str, Any]:
        """Return everything that a checkpoint needs, without copying it."""
        return {name: torch.as_tensor(getattr(self, name)) for name in STATE}

    def restore(self, state: dict[str, Any]) -> None:
        for name, tensor in self.state().items():
            tensor.copy_(state[name])


def consensus(engine: Engine, time: float) -> tuple[Tensor, dict[str, float]]:
    """Return the average of all workers at `time`, and consensus distances `1/n sum ||x_i - x_mean||^2`.

    `consensus_distance` and `consensus_distance_auxiliary` are those of x and x_tilde mixed up to `time`, as a gradient
    at that moment would use them. `consensus_distance_stored` is that of x as stored since each worker's last event,
    which is what one would measure on real machines. Without momentum all three are equal, and only the first is
    returned. Sums are in float64. If vectors are long, only one worker's are copied at a time.
    """
    names = ("", "_auxiliary", "_stored") if engine.constants.momentum else ("",)
    count = len(engine.x)
    dtype = torch.float64
    means = [torch.zeros_like(engine.x[0], dtype=dtype) for _ in names]
    totals = [torch.zeros((), dtype=dtype, device=engine.x.device) for _ in names]

    def workers() -> Iterator[tuple[Tensor, ...]]:
        return ((*engine.now(worker, time), engine.x[worker]) for worker in range(count))

    cached = list(workers()) if engine.x.numel() <= MAX_COPIED_ENTRIES else None
    for views in cached or workers():
        for mean, view in zip(means, views, strict=False):
            mean += view / count
    for views in cached or workers():
        for total, mean, view in zip(totals, means, views, strict=False):
            total += (view - mean).square_().sum()
    distances = {f"consensus_distance{name}": float(total) / count for name, total in zip(names, totals, strict=True)}
    return means[0].to(engine.x.dtype), distances

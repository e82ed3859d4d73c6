"""A worker's vectors and the lock that guards them. All of the worker's threads change them through class `Vectors`.

The lock is held during an update (see `momentum`), but never while a vector is sent or received, and on a CPU never
while a gradient is computed. On a GPU, gradients and gossip run in different CUDA streams. There, a thread that takes
the lock makes its stream wait for all work that the lock's previous holder had queued. A gossip thread that copies x to
the host therefore also waits for the gradient that was queued before, while the training thread can queue the next one.
"""

import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

import torch
from torch import Tensor

from unlocked import optim
from unlocked.gossip.momentum import Constants, average_, descend_, mix_

CACHE_ENTRIES = 2**17  # entries of a vector per thread; a CPU's cache holds so many of several vectors


def split_for_cache(*vectors: Tensor) -> Iterable[tuple[Tensor, ...]]:
    """Split vectors of the same length into matching parts, small enough to stay in the cache.

    Several operations on a large vector then take about as long as one. On a GPU there is a single part.
    """
    first = vectors[0]
    size = CACHE_ENTRIES * torch.get_num_threads()
    if first.device.type != "cpu" or first.numel() <= size:
        return [vectors]
    return zip(*(vector.split(size) for vector in vectors), strict=True)


def copy_x(x: Tensor, _x_tilde: Tensor, into: Tensor) -> None:
    into.copy_(x)


class Vectors:
    """A worker's parameters `x`, auxiliary variable `x_tilde` and momentum buffer `m` of SGD, each (d,).

    They are as of the worker's last event (a gradient step or an averaging), whose time is `last`. Time is wall-clock
    time in units of `unit` seconds, the mean duration of a gradient. Until `unit` is set, no time passes. Chunks that
    have been averaged with another host since then are as of that moment.
    """

    def __init__(self, start: Tensor, constants: Constants, dynamics: str) -> None:
        """Start with x = x_tilde = `start`. `dynamics` is one of `momentum.DYNAMICS`."""
        self.constants = constants
        self.dynamics = dynamics
        self.x = start.clone()
        self.x_tilde = start.clone() if constants.momentum else self.x
        self.m = torch.zeros_like(start)
        self.read = start.clone()  # the x at which the current gradient is taken
        self.unit = float("inf")
        self.last = time.perf_counter()
        self.chunk_times: dict[int, tuple[int, float]] = {}  # end and time of those later than `last`, by start
        self.share = 1.0  # of the rate of averagings that is achieved; the mixing slows down with it
        self.averagings = self.moves = 0  # `moves` also counts single chunks
        self.distance = math.nan  # squared distance to the last neighbour before the averaging, if it is measured
        self.replacements = 0  # how often x has jumped to other weights
        self.layout = ""  # workers average only if theirs are equal
        self.changed = threading.Condition()  # its lock guards the vectors
        self._queued = torch.cuda.Event() if start.is_cuda else None

    @property
    def weights_version(self) -> int:
        """A number that rises when the weights are replaced. Two workers average only if theirs are equal."""
        return 0

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the lock. On a GPU, also make this thread's stream wait for the work of the previous holder."""
        with self.changed:
            if self._queued is None:
                yield
                return
            stream = torch.cuda.current_stream(self.x.device)
            stream.wait_event(self._queued)
            try:
                yield
            finally:
                self._queued.record(stream)

    def mix(self, then: Callable[..., float | None] | None = None, *others: Tensor, fresh: bool = False) -> float:
        """Apply the continuous mixing of x and x_tilde since the last event. The caller must hold the lock.

        Then call `then` with x, x_tilde and the `others`, part by part, and return the sum of its results. `fresh` says
        that the mixing has been done.
        """
        vectors = self.x, self.x_tilde, *others
        if fresh:
            return self._mix_range(0.0, then, *vectors)
        now = time.perf_counter()
        total = 0.0
        done = 0
        for start, (stop, last) in sorted(self.chunk_times.items()):
            if start > done:
                total += self._mix_range(now - self.last, then, *(vector[done:start] for vector in vectors))
            total += self._mix_range(now - last, then, *(vector[start:stop] for vector in vectors))
            done = stop
        total += self._mix_range(now - self.last, then, *([vector[done:] for vector in vectors] if done else vectors))
        self.last = now
        self.chunk_times.clear()
        return total

    def _mix_range(self, seconds: float, then: Callable[..., float | None] | None, *vectors: Tensor) -> float:
        """Let time pass for matching ranges of x and x_tilde, the first two `vectors`. Call `then` as `mix` does."""
        elapsed = self.share * seconds / self.unit
        total = 0.0
        for x, x_tilde, *rest in split_for_cache(*vectors):
            if elapsed:
                mix_(x, x_tilde, self.constants.eta, elapsed)
            if then is not None:
                total += then(x, x_tilde, *rest) or 0.0
        return total

    def _mix_chunk(self, span: slice, then: Callable[..., float | None], *others: Tensor) -> float:
        """Mix x and x_tilde of one chunk up to now, and call `then` with them and the equally long `others`."""
        now = time.perf_counter()
        (_, last) = self.chunk_times.get(span.start, (0, self.last))
        if self.constants.momentum:
            self.chunk_times[span.start] = span.stop, now
        return self._mix_range(now - last, then, self.x[span], self.x_tilde[span], *others)

    def start_gradient(self) -> int:
        """Copy the current x to `read` and return the number of averagings so far."""
        with self.locked():
            self.mix(copy_x, self.read)
            return self.averagings

    def descend(self, gradient: Tensor, rate: float, decay: Tensor, momentum: float) -> int:
        """Make a step of momentum SGD with a gradient taken at `read`. Return the number of averagings so far."""
        with self.locked():
            self.mix()
            optim.momentum_(self.m, gradient, self.x, decay, momentum)
            descend_(self.x, self.x_tilde, self.m, self.constants, rate)
            return self.averagings

    def offer(self, into: Tensor, fresh: bool = False) -> None:
        """Copy x to `into`, to be sent to a neighbour.

        With `exact` dynamics, x is first mixed with x_tilde up to now, unless `fresh` says that this has been done.
        """
        with self.locked():
            self.mix(copy_x, into, fresh=fresh or self.dynamics != "exact")

    def answer(self, received: Tensor, into: Tensor) -> None:
        """Answer a neighbour's vector `received`: copy x to `into` as `offer` does, then average with `received`."""
        with self.locked():
            if self.dynamics == "exact":
                self.moves += 1
                self.count(self.mix(self._copy_and_average, into, received.to(self.x.device)))
            else:
                self.mix(copy_x, into, fresh=True)
                self.average(into, received)

    def average(self, sent: Tensor, received: Tensor) -> None:
        """Average with the vector `received`, which a neighbour returned for the vector `sent`.

        With `exact` dynamics, both workers move by the difference between the two exchanged vectors, even if x has
        changed since. One worker adds exactly what the other subtracts, so the sums over all workers do not change.
        With `released` dynamics, x moves by the difference between its current value and the neighbour's vector.
        """
        with self.locked():
            self.moves += 1
            self.count(self.mix(self._average_part, sent.to(self.x.device), received.to(self.x.device)))

    def _copy_and_average(self, x: Tensor, x_tilde: Tensor, into: Tensor, received: Tensor) -> float:
        into.copy_(x)
        return self._average_part(x, x_tilde, x, received)

    def _average_part(self, x: Tensor, x_tilde: Tensor, sent: Tensor, received: Tensor) -> float:
        """Average a part. Return the squared distance of the exchanged values, or nan if it is not measured."""
        average_(x, x_tilde, (sent if self.dynamics == "exact" else x) - received, self.constants)
        return math.nan

    def withdraw(self, sent: Tensor) -> None:
        """Make an offered vector void if possible, in case the neighbour that did not answer reads it later."""

    def piece(self, span: slice) -> Tensor:
        """Return a CPU copy of a chunk of x, to be sent to a neighbour. The caller must hold the lock."""
        into = torch.empty_like(self.x[span], device="cpu")
        if self.dynamics == "exact":
            self._mix_chunk(span, copy_x, into)
        else:
            into.copy_(self.x[span])
        return into

    def shift(self, span: slice, sent: Tensor, received: Tensor) -> float:
        """Average one chunk with a neighbour's, and return their squared distance. The caller must hold the lock."""
        self.moves += 1
        return self._mix_chunk(span, self._average_part, sent.to(self.x.device), received.to(self.x.device))

    def count(self, distance: float) -> None:
        """Count a completed averaging, and record the squared distance of its two workers before it."""
        self.averagings += 1
        if math.isfinite(distance):
            self.distance = distance

    def copy_to_cpu(self) -> tuple[Tensor, Tensor, Tensor, float]:
        """Return CPU copies of x, x_tilde and m as of the last event, and `age()`. Without momentum, x_tilde is x."""
        with self.locked():
            if self.chunk_times:
                self.mix()
            x = self.x.clone()
            m = self.m.clone()
            age = self.age()
            x_tilde = self.x_tilde.clone() if self.constants.momentum else x
        x = x.cpu()
        m = m.cpu()
        return x, x_tilde.cpu() if self.constants.momentum else x, m, age

    def restore(self, x: Tensor, x_tilde: Tensor, m: Tensor) -> None:
        """Overwrite the vectors with the given values."""
        with self.locked():
            for vector, value in ((self.x, x), (self.x_tilde, x_tilde), (self.m, m)):
                vector.copy_(value)

    def age(self) -> float:
        """Return the time since the last event, in units of `unit` seconds."""
        return (time.perf_counter() - self.last) / self.unit

    def begin(self, unit: float, age: float) -> None:
        """Start the clock with `unit` seconds per unit of time. The last event was `age` units ago."""
        with self.locked():
            self.unit = unit
            self.last = time.perf_counter() - age * unit
            self.chunk_times.clear()

"""The time model of simulations: how long gradients, messages and all-reduces take.

Times are given in gradient times: 1 is the mean duration of a gradient of an ordinary worker. Each worker draws its
durations from its own random generator, which depends only on the seed and the clock settings, so that compared methods
get the same fast and slow gradients. To add a distribution of durations, write a function with the decorator `law`.
"""

import heapq
import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import numpy as np

from unlocked import seeding
from unlocked.registry import check_function
from unlocked.settings import Settings, setting


@dataclass(frozen=True)
class Slowdown(Settings):
    """Settings that make some workers slower than others."""

    slow_workers: int = setting(
        0, "number of slow workers: the first so many workers are slow", least=0, most=1_000_000
    )
    slow_factor: float = setting(
        2.0,
        "factor on the duration of a slow worker's gradients; real processes sleep for the extra time",
        above=0,
        most=1e6,
    )

    def check(self) -> None:
        self.refuse_idle("slow_factor", self.slow_workers > 0, "slow_workers > 0")

    def check_workers(self, workers: int) -> None:
        """Raise `SettingError` if there are more slow workers than workers."""
        self.refuse_unless(self.slow_workers <= workers, "slow_workers", f"must be between 0 and the {workers} workers")


@dataclass(frozen=True)
class Clock(Slowdown):
    """Settings of a run's time model."""

    law: str = setting(
        "exponential",
        "distribution of gradient durations; exponential: gradients follow Poisson clocks, as in the theory",
        names=lambda: LAWS,
    )
    variation: float = setting(
        0.3, "for gamma: coefficient of variation of gradient durations (standard deviation / mean)", above=0, most=100
    )
    gradient_seconds: float = setting(
        0.1, "mean duration of a gradient in seconds, for workers that are not slow", above=1e-9, most=1e6
    )
    latency: float = setting(0.0, "latency of a message in seconds", least=0, most=1e6)
    bandwidth: float | None = setting(
        None, "bandwidth of a worker's link in bytes per second; null: unlimited", above=1e-6, most=1e15
    )

    def check(self) -> None:
        super().check()
        self.refuse_idle("variation", self.law == "gamma", "law = gamma")

    def refuse_links(self, reason: str) -> None:
        """Raise `SettingError` with this reason if messages take time."""
        for name in ("latency", "bandwidth"):
            self.refuse_unless(not getattr(self, name), name, reason)


Law = Callable[[Clock, np.random.Generator, int], np.ndarray]
LAWS: dict[str, Law] = {}


def law(function: Law) -> Law:
    """Register a distribution of gradient times, which `clock.law` then selects by the function's name.

    Args:
        function: Takes `(clock, draws, count)` and returns `count` durations with mean 1, drawn from the generator
            `draws`.

    Raises:
        SettingError: If the name is taken or invalid, the docstring is missing, or the parameters differ.
    """
    LAWS[check_function("law", function, LAWS, ("clock", "draws", "count"))] = function
    return function


@law
def exponential(_clock: Clock, draws: np.random.Generator, count: int) -> np.ndarray:
    """Draw exponentially distributed durations: gradients form a Poisson process, as in the theory."""
    return draws.exponential(1.0, count)


@law
def constant(_clock: Clock, _draws: np.random.Generator, count: int) -> np.ndarray:
    """Return durations that are all 1."""
    return np.ones(count)


@law
def gamma(clock: Clock, draws: np.random.Generator, count: int) -> np.ndarray:
    """Draw gamma-distributed durations with the coefficient of variation `clock.variation`."""
    shape = clock.variation**-2
    return draws.gamma(shape, 1 / shape, count)


BLOCK = 256  # random values that are drawn at once


def durations(clock: Clock, worker: int, seed: int) -> Iterator[float]:
    """Yield the durations of one worker's gradients without end, in gradient times."""
    draws = seeding.generator(seed, "gradient durations", worker)
    factor = clock.slow_factor if worker < clock.slow_workers else 1.0
    while True:
        yield from (factor * LAWS[clock.law](clock, draws, BLOCK)).tolist()


def message_time(clock: Clock, size: int) -> float:
    """Return the time in which two workers send each other `size` bytes, in gradient times."""
    return (clock.latency + (size / clock.bandwidth if clock.bandwidth else 0.0)) / clock.gradient_seconds


def allreduce_time(clock: Clock, workers: int, size: int) -> float:
    """Return the time of a ring all-reduce of `size` bytes, in gradient times.

    It takes 2(n-1) successive messages of size/n bytes (Patarasuk and Yuan 2009).
    """
    seconds = 2 * (workers - 1) * (clock.latency + (size / workers / clock.bandwidth if clock.bandwidth else 0.0))
    return seconds / clock.gradient_seconds


def gradient_events(clock: Clock, workers: int, count: int, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Return (end times, workers) of the first `count` gradients over all workers, in order. Workers never wait."""
    ends = [
        zip(itertools.accumulate(durations(clock, worker, seed)), itertools.repeat(worker)) for worker in range(workers)
    ]
    times, ranks = zip(*itertools.islice(heapq.merge(*ends), count), strict=True)
    return np.array(times), np.array(ranks)


def synchronous_steps(clock: Clock, workers: int, seed: int, size: int, overlap: float = 0.0) -> Iterator[float]:
    """Yield the end times of synchronous steps without end, in gradient times.

    A step lasts as long as its slowest gradient, and then until an all-reduce of `size` bytes has ended. `overlap` is
    the fraction of the slowest gradient during which the all-reduce can already run, because the gradients of the last
    layers are sent while those of the first layers are still being computed.
    """
    cost = allreduce_time(clock, workers, size)
    now = 0.0
    for step in zip(*(durations(clock, worker, seed) for worker in range(workers)), strict=True):
        slowest = max(step)
        now = now + slowest + max(0.0, cost - overlap * slowest)
        yield now

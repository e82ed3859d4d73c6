"""The paper's cluster as a time model, and the duration of a training under a time model."""

import itertools
from collections.abc import Mapping
from typing import Any

import pandas as pd

from unlocked.gossip import clock as clocks
from unlocked.gossip.clock import Clock

# A100 GPUs with links of 100 Gbit/s. The paper's first cell of table 3 gives the duration of a gradient of ResNet-18.
CLUSTER = Clock(law="gamma", variation=0.1, gradient_seconds=0.043, latency=5e-5, bandwidth=1.25e10)
GRADIENTS = 300 * 390  # 300 epochs of CIFAR-10 in batches of 128
BYTES = 4 * 11_173_962  # ResNet-18 in float32
BACKWARD = 2 / 3  # share of the backward pass in a gradient's time: it costs twice as much as the forward pass


def compute_minutes(clock: Clock, workers: int, seed: int, overlap: float | None = None) -> float:
    """Return the minutes that the paper's training on CIFAR-10 takes under a time model.

    Workers are asynchronous if `overlap` is None. Otherwise they all-reduce after every gradient, and the all-reduce
    can already run during this share of the slowest gradient.
    """
    if overlap is None:
        end = clocks.gradient_events(clock, workers, GRADIENTS, seed)[0][-1]
    else:
        steps = clocks.synchronous_steps(clock, workers, seed, BYTES, overlap)
        end = next(itertools.islice(steps, GRADIENTS // workers - 1, None))
    return float(end) * clock.gradient_seconds / 60


def describe_clock(clock: Clock) -> str:
    """Return a sentence that describes a time model."""
    variation = f", coefficient of variation {clock.variation:g}" if clock.law == "gamma" else ""
    speed = f"{8e-9 * clock.bandwidth:g} Gbit/s" if clock.bandwidth else "unlimited bandwidth"
    links = f"links have {speed} and a latency of {1e6 * clock.latency:g} µs"
    return (
        f"Time model: a gradient takes {clock.gradient_seconds:g} s on average ({clock.law} distribution{variation}); "
        f"{links if clock.latency or clock.bandwidth else 'messages take no time'}."
    )


def read_clock(run: Mapping[str, Any]) -> Clock:
    """Return the time model of a row of `Frames.runs`."""
    clock_settings = {key: value for key, value in run.items() if key.startswith("clock.") and not pd.isna(value)}
    return Clock(**{key.removeprefix("clock."): value for key, value in clock_settings.items()})

"""Helpers and constants that earlier releases had and today's code no longer uses."""

import threading

import numpy as np
import torch
from torch import Tensor, nn

MESSAGE_TYPES = ("timed", "share", "ask", "ping", "withdraw", "leave", "place", "about", "join")
GO = b"g"
CACHED = 2**16
WORKERS = ", n = "


def kept_buffers(module: nn.Module) -> list[tuple[str, Tensor]]:
    """Return names and values of the persistent buffers of a module, without those of its submodules."""
    passing = module._non_persistent_buffers_set
    return [(name, own) for name, own in module._buffers.items() if own is not None and name not in passing]


def bytes_of(vector: Tensor) -> memoryview:
    """Return the memory of a CPU vector, without copying it."""
    return memoryview(vector.view(torch.uint8).numpy())


class Mean:
    """A mean of vectors that arrive one by one, and the spread of their first `length` values.

    The service no longer uses it: workers reduce among themselves, directed by `means.Mean`.
    """

    def __init__(self, wanted: set[int] | None, length: int) -> None:
        """`wanted`: the ranks to wait for, or None to wait for all connected workers."""
        self.wanted, self.length = wanted, length
        self.heard: set[int] = set()  # ranks that have sent a vector
        self.ranks: list[int] = []  # ranks whose vectors are in the mean
        self.answers: dict[int, int] = {}  # ranks that wait for the mean, and the number of each one's request
        self.timers: list[threading.Timer] = []
        self.mean, self.spread, self.dtype = np.zeros(0), 0.0, "f4"  # spread: sum of squared distances from the mean

    def add(self, rank: int, array: np.ndarray) -> None:
        """Add a worker's vector, unless it is not finite.

        Uses Welford's method, which is accurate even if the vectors are nearly equal.
        """
        self.heard.add(rank)
        if not np.isfinite(array[: self.length]).all() or np.isnan(array).any():
            return
        self.ranks.append(rank)
        if len(self.ranks) == 1:
            self.mean, self.dtype = array.astype(np.float64), array.dtype.str
            return
        for start in range(0, len(array), CACHED):
            mean = self.mean[start : start + CACHED]
            with np.errstate(invalid="ignore"):  # -inf minus -inf, in buffers that are masks
                difference = array[start : start + CACHED] - mean
                mean += difference / len(self.ranks)
            own = difference[: max(0, self.length - start)]
            self.spread += float(own @ own) * (1 - 1 / len(self.ranks))

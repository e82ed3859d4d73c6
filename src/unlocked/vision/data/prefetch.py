"""Computes batches ahead of their use, in the processes of torch's `DataLoader`."""

import itertools
import signal
from collections.abc import Callable, Iterable
from typing import Any

lazy import numpy as np
lazy import torch

from unlocked.errors import DataError

type Job = tuple[Any, ...]


class _Results:
    """A data set whose keys are a function's arguments. Arrays travel by pipe: containers have little shared memory."""

    def __init__(self, function: Callable[..., np.ndarray]) -> None:
        self.function = function

    def __getitem__(self, job: Job) -> np.ndarray | None:
        try:
            return self.function(*job)
        except DataError:  # the training meets it itself when it gets there, without a loader's traceback
            return None


def _ignore_stop_signals(_worker: int) -> None:
    """Let the training save its checkpoint when its whole process group is asked to stop. Workers end with it."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)


class Prefetcher:
    """Calls a function for each of `jobs` in so many `processes`, which stay two jobs each ahead."""

    def __init__(self, function: Callable[..., np.ndarray], jobs: Iterable[Job], processes: int) -> None:
        started, self._jobs = itertools.tee(jobs)
        self._next = next(self._jobs, None)
        loader = torch.utils.data.DataLoader(
            _Results(function),
            batch_size=None,
            sampler=started,
            num_workers=processes,
            collate_fn=lambda result: result,
            worker_init_fn=_ignore_stop_signals,
            multiprocessing_context="fork",  # a new Python would take seconds to import torch
            generator=torch.Generator(),  # or the loader draws from the global one
        )
        self._results = iter(loader)

    def take(self, job: Job) -> np.ndarray | None:
        """Return the result of a job if it is the next one, and else None."""
        if job != self._next:
            return None
        self._next = next(self._jobs, None)
        result: np.ndarray | None = next(self._results)
        return result

"""Spreads the trainings of one workflow over the GPUs of its machine. It has not run on several real ones."""

import itertools
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from unlocked.papers.run import Run
from unlocked.store.locks import try_lock
lazy from unlocked.planning import gpus

SLOTS = "UNLOCKED_GPU_SLOTS"  # environment variable of jobs: a folder with a lock for each training under way


@contextmanager
def claim_card(runs: Sequence[Run]) -> Iterator[list[Run]]:
    """Hold the first free slot, and yield the runs with its GPU in place of the device `cuda`."""
    movable = [run for run in runs if run.device == "cuda" and run.processes == 1]
    if not (movable and os.path.isdir(os.environ.get(SLOTS, "")) and gpus.count_gpus() > 1):
        yield list(runs)
        return
    for slot in itertools.count():
        with try_lock(Path(os.environ[SLOTS], str(slot))) as is_mine:
            if is_mine:
                device = f"cuda:{slot % gpus.count_gpus()}"
                yield [
                    replace(run, runtime=replace(run.runtime, device=device)) if run in movable else run for run in runs
                ]
                return

"""Fixtures for tests of the `processes` engine: short runs on the digits, and trainings that end with the test."""

from collections.abc import Iterator
from typing import Any

import pytest
from driving import Short, Started

from unlocked.papers.acid.processes.training import ProcessTraining
from unlocked.papers.acid.settings import ProcessRun

BATCHES = 1437 // 8  # per epoch of the digits


@pytest.fixture
def short(tiny_run: Any) -> Short:
    """Return a function that makes runs of this engine with a given number of gradients over all workers."""

    def make(gradients: int, changes: dict[str, Any] | None = None) -> ProcessRun:
        settings = {"engine": "processes", "optim.epochs": (gradients + 0.5) / BATCHES, "runtime.timeout": 20}
        return tiny_run(settings | {"evaluation.points": 2} | (changes or {}))

    return make


@pytest.fixture
def started(data_of: Any) -> Iterator[Started]:
    """Return a function that makes trainings; end their processes after the test."""
    made: list[ProcessTraining] = []

    def make(run: ProcessRun) -> ProcessTraining:
        made.append(ProcessTraining(run, data_of(run)))
        return made[-1]

    yield make
    for training in made:
        training.close()

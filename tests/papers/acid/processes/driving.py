"""Functions that drive trainings of the `processes` engine as the training loop does, and that check their counts."""

import itertools
from collections.abc import Callable
from typing import Any

import torch

from unlocked.gossip import topology
from unlocked.gossip.schedule import communications_owed
from unlocked.papers.acid.processes.coordinator import Coordinator
from unlocked.papers.acid.processes.state import State, Tally
from unlocked.papers.acid.processes.training import ProcessTraining
from unlocked.papers.acid.settings import ProcessRun
from unlocked.papers.base import Measurement

Short = Callable[..., ProcessRun]
Started = Callable[[ProcessRun], ProcessTraining]


def drive(training: ProcessTraining, at: int = 0, act: Callable[[], object] = list) -> list[Measurement]:
    """Train to the end with all evaluations and return the measurements.

    `act` is called when `at` gradients are done.
    """
    measured = [training.measure(0)]
    for span in range(training.spans):
        for count, _ in enumerate(training.advance(span, 0), training.bounds[span] + 1):
            if count == at:
                act()
        measured.append(training.measure(span + 1))
    training.close()
    return measured


def advance_to(training: ProcessTraining, count: int) -> Coordinator:
    """Train until `count` gradients of the first span are done, and return the coordinator.

    The workers finish the gradients that they were given.
    """
    for done, _ in enumerate(training.advance(0, 0), 1):
        if done == count:
            break
    return training.coordinator


def finals(training: ProcessTraining) -> dict[int, State]:
    """Return the states that the remaining workers had when their gossip ended, keyed by worker."""
    return training.progress.states


def make_state(x: torch.Tensor, x_tilde: torch.Tensor) -> State:
    """Return the state of a worker with these vectors before its first gradient."""
    vectors = {"x": x, "x_tilde": x_tilde, "m": torch.zeros_like(x)}
    return vectors | {"age": 0.0, "owed": 0, "buffers": {}, "tally": vars(Tally())}


def pid_of(training: ProcessTraining, worker: int) -> int:
    """Return the process ID of a worker."""
    return training.coordinator.processes[worker].pid


def check_accounts(training: ProcessTraining) -> dict[str, Any]:
    """Check the counts of a finished training that has lost no worker, and return them.

    The number of gradients is exact, both workers of a pair count the same averagings, and no worker has begun more
    averagings than it owed.
    """
    counts = training.counts()
    tallies = [*training.progress.tallies.values()]
    assert counts["gradients"] == sum(counts["gradients_per_worker"]) == training.total
    assert counts["gradients_per_worker"] == [tally.steps for tally in tallies]
    assert counts["deaths"] == []
    if training.run.method == "allreduce":
        return counts
    assert counts["communications_one_sided"] == counts["communications_failed"] == 0
    assert sum(counts["staleness"]) == sum(counts["averagings_between_gradients"]) == counts["gradients"]
    graph = topology.build(training.run.graph, training.run.workers)
    steps = [0] * training.run.workers
    for i, j, count in counts["communications_per_edge"]:
        assert graph.has_edge(i, j)
        steps[i] += count
        steps[j] += count
    for worker, tally in enumerate(tallies):
        owed = itertools.islice(communications_owed(training.run.rate / 2, training.run.seed, worker), tally.steps)
        assert steps[worker] == tally.averagings
        assert sum(tally.asked) <= sum(owed)
    return counts

"""The statistics of a worker, and the checkpoint of a process run."""

from dataclasses import dataclass, field
from typing import Any

# A worker between two gradients, on the CPU: `x`, `x_tilde`, `m` and `age` as `Vectors.copy_to_cpu` returns them, the
# averagings that it has `owed`, its model's `buffers`, and its `tally` as a dictionary.
State = dict[str, Any]


@dataclass
class Tally:
    """Statistics of a worker since the start of the run. Seconds are wall-clock seconds unless called CPU seconds."""

    steps: int = 0  # gradients done
    loss_sum: float = 0.0  # over all its gradients
    gradient_seconds: float = 0.0  # from the end of one gradient to the end of the next, including waiting
    idle_seconds: float = 0.0  # spent waiting for the coordinator or for pending averagings
    averagings: int = 0
    transfer_seconds: float = 0.0  # from requesting an averaging to its completion
    useful_cpu_seconds: float = 0.0  # of gossip: transfers and updates
    overhead_cpu_seconds: float = 0.0  # of the gossip threads: everything else
    # histograms: entry k counts the gradients with k averagings ...
    staleness: list[int] = field(default_factory=list)  # ... between reading x and applying the gradient
    between: list[int] = field(default_factory=list)  # ... since the worker's previous gradient was applied
    # completed averagings by peer: entry k counts those with worker k that ...
    asked: list[int] = field(default_factory=list)  # ... this worker started
    answered: list[int] = field(default_factory=list)  # ... worker k started
    in_vain: int = 0  # averagings cancelled because the peer was lost


@dataclass
class Progress:
    """How far a run has come. While its workers halt, this is its checkpoint."""

    states: dict[int, State | None]  # of the workers that are not lost, at their last halt; None before the first
    tallies: dict[int, Tally]  # of all workers, as last reported
    deaths: list[dict[str, Any]] = field(default_factory=list)  # `worker`, `reason`, `seconds` of training until then
    seconds: float = 0.0  # of training, until the last halt
    measured: dict[str, float] = field(default_factory=lambda: {"loss_sum": 0.0, "steps": 0})  # at the last evaluation
    # Only from checkpoints whose workers ran ahead of the evaluations: `seconds` and `states` at the end of a span.
    samples: dict[int, dict[str, Any]] = field(default_factory=dict)

    @property
    def gradients(self) -> int:
        """The number of gradients of all workers, including lost ones."""
        return sum(tally.steps for tally in self.tallies.values())

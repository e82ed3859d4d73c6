"""Connects a process run to the training loop: this process coordinates, the workers train.

The steps of the loop are the gradients that workers report. Evaluations use states that the workers send without
stopping; only the last evaluation uses their final states, after all averagings have ended.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import torch
from torch.distributed import Store

from unlocked import launcher
from unlocked.errors import SettingError
from unlocked.gossip import topology
from unlocked.gossip.distributed import rendezvous
from unlocked.gossip.simulator import Engine
from unlocked.papers.acid import common, gossip
from unlocked.papers.acid.processes import launch
from unlocked.papers.acid.processes.coordinator import Coordinator
from unlocked.papers.acid.processes.state import Checkpoint, Sample, State, Tally
from unlocked.papers.acid.settings import Gossip, ProcessRun
from unlocked.papers.base import Measurement, evaluation_points
from unlocked.settings import inside
from unlocked.vision.data import Dataset

PER_WORKER = ("gradient_seconds", "idle_seconds", "transfer_seconds", "useful_cpu_seconds", "overhead_cpu_seconds")


class ProcessTraining:
    """A run with one process per worker. The workers are started when the first step is requested."""

    def __init__(self, run: ProcessRun, data: Dataset) -> None:
        self.run = run
        self.data = data
        where = launcher.set_rank_variables()
        if where is not None and where.size != run.workers:
            raise SettingError("workers", run.workers, f"{where.size} processes were started: one per worker is needed")
        with inside("runtime"):
            self.address = rendezvous.interface_address(run.runtime.interface)
        self.graph = topology.build(run.graph, run.workers, run.seed) if isinstance(run, Gossip) else None
        self.total = run.total_gradients
        self.bounds = [0, *evaluation_points(self.total, run.evaluation.points)]
        self.spans = len(self.bounds) - 1
        model = common.build_model(run, data)
        self.start = common.initial_parameters(run, data, model).cpu()
        self.measures = gossip.Measures(run, model, data)
        self.sgd = common.sgd_of(run, model, 0)
        self.constants = gossip.constants_of(run)
        self.coordinator: Coordinator | None = None
        self.store: Store | None = None  # through which all-reduce workers find each other
        workers = range(run.workers)
        self.past = Checkpoint(dict.fromkeys(workers), {worker: Tally() for worker in workers})  # updated continuously
        self.measured = {"loss_sum": 0.0, "steps": 0}  # over all workers, until the last evaluation

    # Starting and ending the workers

    def start_workers(self) -> Coordinator:
        """Start all workers, or connect those that torchrun or Slurm has started."""
        port = 0
        if self.graph is None:
            self.store, port = rendezvous.serve(self.address)
        return Coordinator(
            launch.lines(self.past.states, self.run, self.data.to("cpu")),
            (self.run.id, launch.key().hex(), (self.address, port), self.start),
            gossip=self.graph is not None,
            total=self.total,
            samples_at=self.bounds[1:-1],
            timeout=self.run.runtime.timeout,
            past=self.past,
        )

    def close(self) -> None:
        """End all processes of the run, if they have not ended yet."""
        if self.coordinator is not None:
            self.coordinator.close()
            self.store = None

    # Called by the training loop

    def length(self, span: int) -> int:
        return self.bounds[span + 1] - self.bounds[span]

    def advance(self, span: int, skip: int) -> Iterator[None]:
        """Yield once per gradient of the span, after the first `skip`. The workers do not wait for this loop."""
        if self.coordinator is None:
            self.coordinator = self.start_workers()
        first = self.bounds[span] + skip + 1
        last = self.bounds[span + 1]
        for count in range(first, last + 1):
            # wake up about ten times per second, not for every gradient
            stride = self.stride(self.coordinator.unit())
            self.coordinator.wait_for(min(last, count - (count - first) % stride + stride - 1))
            yield

    def stride(self, unit: float) -> int:
        """Return how many gradients all workers do in a tenth of a second, if one takes `unit` seconds."""
        return max(1, int(0.1 * self.run.workers / unit)) if unit > 0 else 1

    def healthy(self) -> bool:
        """Return whether the training loss is still finite."""
        return all(math.isfinite(tally.loss_sum) for tally in self.tallies())

    def tallies(self) -> list[Tally]:
        """Return the last reported statistics of every worker, in order of the workers."""
        return [*self.past.tallies.values()]

    def measure(self, spans: int) -> Measurement:
        """Evaluate after `spans` spans: the initial parameters, a sample of the workers, or their final states."""
        step = self.bounds[spans]
        epoch = step * self.run.optim.batch_size / len(self.data.train)
        if spans == 0:
            start = self.start.to(self.run.runtime.device)
            metrics = self.measures.evaluator.averaged(start, [dict(self.measures.evaluator.model.named_buffers())])
            return Measurement(metrics | {"consensus_distance": 0.0, "training_seconds": 0.0}, step, epoch, 0.0)
        assert self.coordinator is not None
        sample = self.coordinator.finish() if spans == self.spans else self.coordinator.sample(spans - 1)
        metrics = self.metrics_of(sample, final=spans == self.spans)
        return Measurement(metrics, step, epoch, sample.seconds / self.coordinator.unit())

    def metrics_of(self, sample: Sample, final: bool) -> dict[str, Any]:
        """Return the metrics of a sample: of the averaged model, of its workers, and of their progress."""
        states = [sample.states[worker] for worker in sorted(sample.states)]
        own = {"training_seconds": sample.seconds} | self.done_until(sample)
        return self.measures.of(self.engine_of(states), 0.0, [state.buffers for state in states], own, final)

    def engine_of(self, states: Sequence[State]) -> Engine:
        """Create a simulator engine with these workers at time 0, so that they are evaluated like simulated ones."""
        x = torch.stack([state.x for state in states])
        engine = Engine(x, self.constants, self.sgd, dynamics="exact", batched=False, read_at_start=False)
        if self.constants.momentum:
            engine.x_tilde = torch.stack([state.x_tilde for state in states])
        engine.last = -np.array([state.age for state in states])
        return engine

    def done_until(self, sample: Sample) -> dict[str, Any]:
        """Return the training loss since the last evaluation, and how every worker has spent its time."""
        shown = {worker: state.tally for worker, state in sample.states.items()}
        tallies = [*(self.past.tallies | shown).values()]
        steps = sum(t.steps for t in tallies)
        loss = sum(t.loss_sum for t in tallies)
        metrics: dict[str, Any] = {f"worker_{name}": [getattr(t, name) for t in tallies] for name in PER_WORKER}
        metrics["worker_staleness"] = [mean_staleness(t) for t in tallies]
        metrics["gradients_in_sample"] = steps
        if steps > self.measured["steps"]:
            metrics["train_loss"] = (loss - self.measured["loss_sum"]) / (steps - self.measured["steps"])
            furthest = max(t.steps for t in tallies) - 1
            metrics["learning_rate"] = common.learning_rate(self.run, furthest * self.run.workers)
        self.measured = {"loss_sum": loss, "steps": steps}
        return metrics

    build_model = staticmethod(common.build_model)

    def weights(self) -> dict[str, torch.Tensor]:
        return self.measures.evaluator.tested

    def counts(self) -> dict[str, Any]:
        """Return the numbers of gradients and the lost workers; for gossip also averagings and staleness."""
        tallies = self.tallies()
        steps = [tally.steps for tally in tallies]
        counts: dict[str, Any] = {"gradients": sum(steps), "gradients_per_worker": steps}
        if self.graph is not None:
            edges = [(i, j) for i, j in sorted(map(sorted, self.graph.edges))]
            both = [(averagings(tallies, i, j), averagings(tallies, j, i)) for i, j in edges]
            ended = [min(one) + min(other) for one, other in both]
            counts["communications"] = sum(ended)
            counts["communications_per_edge"] = [[*edge, n] for edge, n in zip(edges, ended, strict=True) if n]
            counts["communications_one_sided"] = sum(abs(a - b) for sides in both for a, b in sides)
            counts["communications_failed"] = sum(tally.in_vain for tally in tallies)
            counts["staleness"] = added(tally.staleness for tally in tallies)
            counts["averagings_between_gradients"] = added(tally.between for tally in tallies)
        counts["deaths"] = [
            {"worker": d.worker, "reason": d.reason, "gradients": steps[d.worker], "seconds": d.seconds}
            for d in self.past.deaths
        ]
        return counts

    def state(self) -> dict[str, Any]:
        """Return the run's checkpoint, taken while no worker computes or averages."""
        saved = self.past if self.coordinator is None else self.coordinator.save()
        return saved.plain() | {"measured": self.measured}

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a result of `state`. Workers that were lost stay lost.

        Raises `ValueError` if the state belongs to a network with another number of parameters.
        """
        past = Checkpoint.of(state)
        if any(kept is not None and kept.x.shape != self.start.shape for kept in past.states.values()):
            raise ValueError(f"its workers have not {len(self.start)} parameters")
        self.past = past
        self.measured = state["measured"]


def added(histograms: Iterable[list[int]]) -> list[int]:
    """Return the sum of histograms, which may have different lengths."""
    return [sum(column) for column in itertools.zip_longest(*histograms, fillvalue=0)]


def averagings(tallies: Sequence[Tally], i: int, j: int) -> tuple[int, int]:
    """Return the number of completed averagings that i started with j, as counted by i and as counted by j.

    The two can differ if one of the workers was lost during an averaging.
    """
    asked = tallies[i].asked
    answered = tallies[j].answered
    return asked[j] if asked else 0, answered[i] if answered else 0


def mean_staleness(tally: Tally) -> float:
    """Return the mean number of averagings between reading x and applying the gradient.

    Returns 0 before the first gradient.
    """
    return sum(k * count for k, count in enumerate(tally.staleness)) / max(1, sum(tally.staleness))

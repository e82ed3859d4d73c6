"""Connects a process run to the training loop: this process coordinates, the workers train.

The steps of the loop are the gradients that workers report. For an evaluation or a checkpoint, all workers halt and
send their states; that time does not count as training.
"""

import dataclasses
import itertools
import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import torch

from unlocked import launcher
from unlocked.errors import SettingError
from unlocked.gossip import topology
from unlocked.gossip.distributed.wire import interface_address
from unlocked.gossip.simulator import Engine
from unlocked.papers.acid import common, gossip
from unlocked.papers.acid.processes import launch
from unlocked.papers.acid.processes.coordinator import Coordinator
from unlocked.papers.acid.processes.state import Progress, State, Tally
from unlocked.papers.acid.settings import Gossip, ProcessRun
from unlocked.papers.base import Measurement, Training, list_evaluation_points
from unlocked.settings import prefixing_errors
from unlocked.vision.data import Dataset

PER_WORKER = ("gradient_seconds", "idle_seconds", "transfer_seconds", "useful_cpu_seconds", "overhead_cpu_seconds")


class ProcessTraining(Training):
    """A run with one process per worker. The workers are started when the first step is requested."""

    def __init__(self, run: ProcessRun, data: Dataset) -> None:
        self.run = run
        self.data = data
        where = launcher.set_rank_variables()
        if where is not None and where.size != run.workers:
            raise SettingError("workers", run.workers, f"{where.size} processes were started: one per worker is needed")
        with prefixing_errors("runtime"):
            interface_address(run.runtime.interface)
        self.graph = topology.build(run.graph, run.workers, run.seed) if isinstance(run, Gossip) else None
        self.total = run.total_gradients
        self.bounds = [0, *list_evaluation_points(self.total, run.evaluation.points)]
        self.spans = len(self.bounds) - 1
        model = common.build_model(run, data)
        self.start = common.initial_parameters(run, data, model).cpu()
        self.measures = gossip.Measures(run, model, data)
        self.sgd = common.build_sgd(run, model, 0)
        self.constants = gossip.compute_constants(run)
        workers = range(run.workers)
        self.progress = Progress(dict.fromkeys(workers), {worker: Tally() for worker in workers})
        self.coordinator = Coordinator(run, self.progress)

    def length(self, span: int) -> int:
        return self.bounds[span + 1] - self.bounds[span]

    def advance(self, span: int, skip: int) -> Iterator[None]:
        """Yield once per gradient of the span, after the first `skip`. Within it, workers may be a few ahead."""
        coordinator = self.coordinator
        for count in range(self.bounds[span] + skip + 1, self.bounds[span + 1] + 1):
            if self.progress.gradients < count:
                if not coordinator.channels:
                    started = launch.start_workers(self.progress.states, self.run, self.data.to("cpu"))
                    coordinator.channels, coordinator.processes = started
                    coordinator.start(self.run.id, launch.choose_key().hex(), self.start)
                coordinator.train(count, self.bounds[span + 1])
            yield

    def close(self) -> None:
        """End all processes of the run, if they have not ended yet."""
        self.coordinator.close()

    def healthy(self) -> bool:
        """Return whether the training loss is still finite."""
        return all(math.isfinite(tally.loss_sum) for tally in self.progress.tallies.values())

    def measure(self, spans: int) -> Measurement:
        """Evaluate the averaged model, the workers and their progress after `spans` spans."""
        step = self.bounds[spans]
        epoch = step * self.run.optim.batch_size / len(self.data.train)
        if spans == 0:
            start = self.start.to(self.run.runtime.device)
            metrics = self.measures.evaluator.averaged(start, [dict(self.measures.evaluator.model.named_buffers())])
            return Measurement(metrics | {"consensus_distance": 0.0, "training_seconds": 0.0}, step, epoch, 0.0)
        self.coordinator.halt()
        sample = self.progress.samples.pop(spans - 1, vars(self.progress))
        states = [state for _, state in sorted(sample["states"].items())]
        tallies = self.progress.tallies | {
            worker: Tally(**state["tally"]) for worker, state in sample["states"].items()
        }
        metrics = {"training_seconds": sample["seconds"]} | self._summarise_tallies([*tallies.values()])
        buffers = [state["buffers"] for state in states]
        metrics = self.measures.evaluate(self._build_engine(states), 0.0, buffers, metrics, spans == self.spans)
        return Measurement(metrics, step, epoch, sample["seconds"] / self.coordinator.seconds_per_gradient())

    def _build_engine(self, states: Sequence[State]) -> Engine:
        """Create a simulator engine with these workers at time 0, so that they are evaluated like simulated ones."""
        x = torch.stack([state["x"] for state in states])
        engine = Engine(x, self.constants, self.sgd, dynamics="exact", batched=False, read_at_start=False)
        if self.constants.momentum:
            engine.x_tilde = torch.stack([state["x_tilde"] for state in states])
        engine.last = -np.array([state["age"] for state in states])
        return engine

    def _summarise_tallies(self, tallies: Sequence[Tally]) -> dict[str, Any]:
        """Return the training loss since the last evaluation, and how every worker has spent its time."""
        steps = sum(t.steps for t in tallies)
        loss = sum(t.loss_sum for t in tallies)
        metrics: dict[str, Any] = {f"worker_{name}": [getattr(t, name) for t in tallies] for name in PER_WORKER}
        metrics["worker_staleness"] = [sum(k * n for k, n in enumerate(t.staleness)) / max(1, t.steps) for t in tallies]
        metrics["gradients_in_sample"] = steps
        before = self.progress.measured
        if steps > before["steps"]:
            metrics["train_loss"] = (loss - before["loss_sum"]) / (steps - before["steps"])
            furthest = max(t.steps for t in tallies) - 1
            metrics["learning_rate"] = common.learning_rate(self.run, furthest * self.run.workers)
        self.progress.measured = {"loss_sum": loss, "steps": steps}
        return metrics

    build_model = staticmethod(common.build_model)

    def weights(self) -> torch.nn.Module:
        return self.measures.evaluator.tested

    def counts(self) -> dict[str, Any]:
        """Return the numbers of gradients and the lost workers; for gossip also averagings and staleness."""
        tallies = [*self.progress.tallies.values()]
        steps = [tally.steps for tally in tallies]
        counts: dict[str, Any] = {"gradients": sum(steps), "gradients_per_worker": steps}
        if self.graph is not None:
            edges = [(i, j) for i, j in sorted(map(sorted, self.graph.edges))]
            both = [(count_averagings(tallies, i, j), count_averagings(tallies, j, i)) for i, j in edges]
            ended = [min(forward) + min(backward) for forward, backward in both]
            counts["communications"] = sum(ended)
            counts["communications_per_edge"] = [[*edge, n] for edge, n in zip(edges, ended, strict=True) if n]
            counts["communications_one_sided"] = sum(abs(a - b) for sides in both for a, b in sides)
            counts["communications_failed"] = sum(tally.in_vain for tally in tallies)
            counts["staleness"] = add_histograms(tally.staleness for tally in tallies)
            counts["averagings_between_gradients"] = add_histograms(tally.between for tally in tallies)
        counts["deaths"] = [death | {"gradients": steps[death["worker"]]} for death in self.progress.deaths]
        return counts

    def state(self) -> dict[str, Any]:
        """Return the run's checkpoint, taken while no worker computes or averages."""
        self.coordinator.halt()
        return dataclasses.asdict(self.progress)

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a result of `state`, without the workers that were lost."""
        if any(saved is not None and saved["x"].shape != self.start.shape for saved in state["states"].values()):
            raise ValueError(f"its workers have not {len(self.start)} parameters")
        tallies = {worker: Tally(**tally) for worker, tally in state["tallies"].items()}
        self.progress = self.coordinator.progress = dataclasses.replace(Progress(**state), tallies=tallies)


def add_histograms(histograms: Iterable[list[int]]) -> list[int]:
    """Return the sum of histograms, which may have different lengths."""
    return [sum(column) for column in itertools.zip_longest(*histograms, fillvalue=0)]


def count_averagings(tallies: Sequence[Tally], i: int, j: int) -> tuple[int, int]:
    """Return the number of completed averagings that i started with j, as counted by i and as counted by j.

    The two can differ if one of the workers was lost during an averaging.
    """
    asked = tallies[i].asked
    answered = tallies[j].answered
    return asked[j] if asked else 0, answered[i] if answered else 0

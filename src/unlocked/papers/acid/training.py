"""Gossip runs in virtual time: network training, the quadratic problem, and averaging without gradients."""

import functools
import itertools
import math
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from torch import nn

from unlocked import seeding
from unlocked._utils.console import say
from unlocked.errors import SettingError
from unlocked.gossip import clock as clocks
from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.gossip.quadratic import Quadratic
from unlocked.gossip.schedule import COMMUNICATION, GRADIENT, Schedule
from unlocked.gossip.simulator import Engine, consensus
from unlocked.gossip.stacked import to_chain
from unlocked.gossip.workers import GradientSource
from unlocked.optim import Sgd, pop_mean_loss_
from unlocked.papers.acid import common, gossip
from unlocked.papers.acid.compiled import CompiledEngine, open_fast_path
from unlocked.papers.acid.settings import Baseline
from unlocked.papers.acid.study_settings import AveragingBaseline, QuadraticBaseline
from unlocked.papers.base import Measurement, list_evaluation_points, spans
from unlocked.vision.data import Dataset
from unlocked.vision.evaluate import has_batch_norm

# A level is a set of events of different workers that can be executed together. Its gradients are computed as one batch
# where that is faster than a loop over the workers: for small networks without BatchNorm (on CPUs, only those of linear
# layers), with so many workers that a level has ten events or more. These limits were measured on a CPU.
BATCHED_PARAMETERS = 300_000
BATCHED_WORKERS = 32


def is_batched(run: Baseline, model: nn.Module, size: int) -> bool:
    """Return whether the gradients of a level are computed as one batch rather than in a loop.

    `size` is the number of parameters. Raises `SettingError` if the settings demand `batched` execution for a network
    with BatchNorm.
    """
    if common.has_plugin_model(run):
        if run.runtime.execution == "batched":
            say(f"execution = batched is for built-in networks: {run.model.name} is computed worker by worker")
        return False
    if run.runtime.execution == "batched" and has_batch_norm(model):
        raise SettingError("runtime.execution", "batched", f"needs a network without BatchNorm, not {run.model.name}")
    if run.runtime.precision != "float32":
        return False
    if run.runtime.execution != "auto":
        return run.runtime.execution == "batched"
    is_small = run.workers >= BATCHED_WORKERS and size <= BATCHED_PARAMETERS
    return is_small and not has_batch_norm(model) and (to_chain(model) is not None or run.runtime.device != "cpu")


def _draw_events(run: Baseline | AveragingBaseline, gradients: int, **options: Any) -> Schedule:
    """Return the schedule of a run with so many gradients over all workers."""
    options |= {name: True for name in ("fixed_count", "in_turn", "wait") if run.get(name)}
    graph = topology.build(run.graph, run.workers, run.seed)
    return schedules.PAIRINGS[run.pairing](graph, run.rate, gradients, run.seed, clock=run.clock, **options)


class Simulated:
    """Base of all simulated runs: an engine executes a schedule of events, one level of events per step.

    `cuts` are the ranges of events between evaluations.
    """

    def __init__(self, events: Schedule, cuts: list[range], engine: Engine, source: GradientSource) -> None:
        self.events = events
        self.cuts = cuts
        self.engine = engine
        self.source = source
        self.spans = len(cuts)

    def length(self, span: int) -> int:
        return sum(1 for _ in schedules.levels(self.events, self.cuts[span]))

    def advance(self, span: int, skip: int) -> Iterator[None]:
        for level in itertools.islice(schedules.levels(self.events, self.cuts[span]), skip, None):
            self.engine.execute(self.events, *level, self.source)
            yield

    @property
    def gradients(self) -> int:
        return int(self.engine.steps.sum())

    def healthy(self) -> bool:
        return math.isfinite(self.engine.losses[0])

    def counts(self) -> dict[str, Any]:
        return self.engine.counts()

    def state(self) -> dict[str, Any]:
        return self.engine.state()

    def restore(self, state: dict[str, Any]) -> None:
        self.engine.restore(state)


class GossipTraining(Simulated):
    """Network training by gossip, with or without momentum."""

    def __init__(self, run: Baseline, data: Dataset) -> None:
        self.run = run
        self.data = data
        model = common.build_model(run, data)
        start = common.initial_parameters(run, data, model)
        message = clocks.message_time(run.clock, start.nbytes)
        events = _draw_events(run, run.total_gradients, message=message)
        computes = torch.from_numpy(events.i[events.kind == GRADIENT]) if run.schedule_count == "global" else None
        sgd = common.build_sgd(run, model, int(events.gradients_per_worker().max()), computes)
        batched = not run.runtime.compile and is_batched(run, model, len(start))
        self.fast_path = None if batched else open_fast_path(run)
        engine = self._choose_engine(is_compiled=bool(self.fast_path))(
            start.expand(run.workers, -1) if self.fast_path else start.repeat(run.workers, 1),  # the first copies it
            gossip.compute_constants(run, message),
            sgd,
            dynamics=gossip.get_dynamics(run),
            batched=batched,
            read_at_start=run.gradient_read != "event",
            read_averagings=run.gradient_read == "stored",
        )
        self.streams = common.build_streams(run, data)
        self.networks = common.choose_networks(run)(
            model, data, self.streams, engine.read, run.optim.clip, precision=run.runtime.precision
        )
        self.measures = gossip.Measures(run, model, data)
        cuts = events.cut(list_evaluation_points(events.gradients, run.evaluation.points))
        super().__init__(events, cuts, engine, self.networks)

    def _choose_engine(self, is_compiled: bool) -> Callable[..., Engine]:
        return functools.partial(CompiledEngine, self.fast_path) if is_compiled and self.fast_path else Engine

    def advance(self, span: int, skip: int) -> Iterator[None]:
        with self.streams.prefetching(self.data, self._foresee_steps(span, skip, self.engine.steps.tolist())):
            yield from super().advance(span, skip)

    def _foresee_steps(self, span: int, skip: int, steps: list[int]) -> Iterator[tuple[int, int]]:
        """Yield (worker, step) of the coming gradients, given the `steps` that each worker has done."""
        for gradients, _ in itertools.islice(schedules.levels(self.events, self.cuts[span]), skip, None):
            for worker in self.events.i[gradients].tolist():
                yield worker, steps[worker]
                steps[worker] += 1

    def measure(self, spans: int) -> Measurement:
        engine = self.engine
        run = self.run
        time = float(self.engine.last.max())
        extra = {"virtual_seconds": time * run.clock.gradient_seconds}
        if (loss := pop_mean_loss_(engine.losses)) is not None:
            furthest = int(engine.steps.argmax())
            extra |= {"train_loss": loss, "learning_rate": engine.sgd.rate(furthest, int(engine.steps[furthest]) - 1)}
        metrics = self.measures.evaluate(engine, time, self.networks.statistics, extra, final=spans == self.spans)
        step = int(engine.steps.sum())
        return Measurement(metrics, step, step * run.optim.batch_size / len(self.data.train), time)

    def glance(self, gradients: int) -> Measurement:
        return common.measure_loss(self.run, self.data, self.engine.losses, gradients, float(self.engine.last.max()))

    def counts(self) -> dict[str, Any]:
        ends = [cut.stop - 1 for cut in self.cuts]
        gradients, communications = (np.cumsum(self.events.kind == kind)[ends] for kind in (GRADIENT, COMMUNICATION))
        traffic = np.stack([gradients, communications, 2 * self.engine.x[0].nbytes * communications], 1)
        return super().counts() | {"traffic": traffic[gradients <= self.gradients].tolist()}

    build_model = staticmethod(common.build_model)

    def weights(self) -> nn.Module:
        return self.measures.evaluator.tested

    def state(self) -> dict[str, Any]:
        return super().state() | {"buffers": self.networks.statistics}

    def restore(self, state: dict[str, Any]) -> None:
        super().restore(state)
        self.networks.restore(state["buffers"])


class StudyTraining(Simulated):
    """The quadratic problem, or averaging without gradients, in float64.

    The workers start from zero, or for averaging from standard normal vectors. The step of a measurement is the number
    of gradients, or of averagings if there are no gradients.
    """

    source: Quadratic

    def __init__(self, run: AveragingBaseline, data: object = None) -> None:
        self.run = run
        shape = run.workers, run.quadratic.dimension
        events = _draw_events(run, int(run.quadratic.horizon * run.workers))
        if isinstance(run, QuadraticBaseline):
            q = run.quadratic
            source = Quadratic(*shape, seed=run.seed, noise=q.noise, heterogeneous=q.heterogeneous)
            start = np.zeros(shape)
            rates = [run.optim.lr] * int(events.gradients_per_worker().max())
            momentum = run.optim.momentum
            read = run.gradient_read
        else:
            source = Quadratic(*shape, seed=run.seed)
            events = events.only(events.kind == COMMUNICATION)
            start = seeding.generator(run.seed, "start").standard_normal(shape)
            rates = []
            momentum = 0.0
            read = "event"
        engine = Engine(
            torch.from_numpy(start),
            gossip.compute_constants(run),
            Sgd(momentum, torch.zeros(shape[1], dtype=torch.float64), rates),
            dynamics=gossip.get_dynamics(run),
            batched=True,
            read_at_start=read != "event",
            read_averagings=read == "stored",
        )
        super().__init__(events, spans(len(events), run.evaluation.points), engine, source)

    def measure(self, spans: int) -> Measurement:
        time = float(self.engine.last.max())
        mean, metrics = consensus(self.engine, time)
        metrics["distance_to_optimum"] = float(mean.square().sum())
        if isinstance(self.run, QuadraticBaseline) and self.run.evaluation.disagreement:
            offsets = torch.stack([self.engine.now(i, time)[0] for i in range(self.run.workers)]) - mean
            metrics["loss_difference"] = float((self.source.a * offsets.square()).sum(1).mean() / 2)
        if (loss := pop_mean_loss_(self.engine.losses)) is not None:
            metrics["train_loss"] = loss
        steps = self.engine.steps if self.events.gradients else self.engine.averagings
        return Measurement(metrics, int(steps.sum()), 0.0, time)

"""Trains a network by gossip in virtual time."""

import functools
import itertools
import math
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from torch import nn

from unlocked._utils.console import say
from unlocked.errors import SettingError
from unlocked.gossip import clock as clocks
from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.gossip.schedule import COMMUNICATION, GRADIENT, Schedule
from unlocked.gossip.simulator import Engine
from unlocked.gossip.stacked import to_chain
from unlocked.optim import pop_mean_loss_
from unlocked.papers.acid import common, gossip
from unlocked.papers.acid.compiled import CompiledEngine, open_fast_path
from unlocked.papers.acid.settings import Baseline
from unlocked.papers.base import Measurement, Training, list_evaluation_points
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


def draw_events(run: Baseline, message: float) -> Schedule:
    """Return the schedule of a run whose messages take so many gradient times."""
    options = {name: True for name in ("fixed_count", "in_turn", "wait") if run[name]}
    graph = topology.build(run.graph, run.workers, run.seed)
    draw = schedules.PAIRINGS[run.pairing]
    return draw(graph, run.rate, run.total_gradients, run.seed, clock=run.clock, message=message, **options)


class GossipTraining(Training):
    """Gossip with or without momentum. An engine executes a schedule of events, one level of events per step."""

    def __init__(self, run: Baseline, data: Dataset) -> None:
        self.run = run
        self.data = data
        model = common.build_model(run, data)
        start = common.initial_parameters(run, data, model)
        message = clocks.message_time(run.clock, start.nbytes)
        self.events = events = draw_events(run, message)
        computes = torch.from_numpy(events.i[events.kind == GRADIENT]) if run.schedule_count == "global" else None
        sgd = common.build_sgd(run, model, int(events.gradients_per_worker().max()), computes)
        batched = not run.runtime.compile and is_batched(run, model, len(start))
        self.fast_path = None if batched else open_fast_path(run)
        self.engine = self._choose_engine()(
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
            model, data, self.streams, self.engine.read, run.optim.clip, precision=run.runtime.precision
        )
        self.measures = gossip.Measures(run, model, data)
        self.cuts = events.cut(list_evaluation_points(events.gradients, run.evaluation.points))  # ranges of events
        self.spans = len(self.cuts)

    def _choose_engine(self) -> Callable[..., Engine]:
        return functools.partial(CompiledEngine, self.fast_path) if self.fast_path else Engine

    def _list_levels(self, span: int, skip: int = 0) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        return itertools.islice(schedules.levels(self.events, self.cuts[span]), skip, None)

    def length(self, span: int) -> int:
        return sum(1 for _ in self._list_levels(span))

    def advance(self, span: int, skip: int) -> Iterator[None]:
        with self.streams.prefetching(self.data, self._foresee_steps(span, skip, self.engine.steps.tolist())):
            for level in self._list_levels(span, skip):
                self.engine.execute(self.events, *level, self.networks)
                yield

    def _foresee_steps(self, span: int, skip: int, steps: list[int]) -> Iterator[tuple[int, int]]:
        """Yield (worker, step) of the coming gradients, given the `steps` that each worker has done."""
        for gradients, _ in self._list_levels(span, skip):
            for worker in self.events.i[gradients].tolist():
                yield worker, steps[worker]
                steps[worker] += 1

    def count_gradients(self, steps: int) -> int:
        return int(self.engine.steps.sum())

    def healthy(self) -> bool:
        return math.isfinite(self.engine.losses[0])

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
        return self.engine.counts() | {"traffic": traffic[gradients <= self.engine.steps.sum()].tolist()}

    build_model = staticmethod(common.build_model)

    def weights(self) -> nn.Module:
        return self.measures.evaluator.tested

    def state(self) -> dict[str, Any]:
        return self.engine.state() | {"buffers": self.networks.statistics}

    def restore(self, state: dict[str, Any]) -> None:
        self.engine.restore(state)
        self.networks.restore(state["buffers"])

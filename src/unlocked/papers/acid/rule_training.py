"""Trains with a user's gossip rule, on the events, batches and optimiser of the baseline."""

import copy
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

import networkx as nx
import numpy as np
from torch import Tensor

from unlocked import optim, registry
from unlocked._utils.torch_internals import tree_map_only
from unlocked.gossip import rules, schedule, topology
from unlocked.gossip.clock import message_time
from unlocked.gossip.momentum import Constants
from unlocked.gossip.simulator import Engine
from unlocked.gossip.workers import GradientSource
from unlocked.papers.acid import common
from unlocked.papers.acid.settings import RuleRun
from unlocked.papers.acid.training import GossipTraining
from unlocked.papers.base import spans
from unlocked.vision.data import Dataset


def _is_plain(value: Any) -> bool:
    """Return whether a checkpoint can hold a value."""
    if type(value) in (list, tuple, dict):
        return all(map(_is_plain, value.items() if isinstance(value, Mapping) else value))
    return value is None or type(value) in (Tensor, bool, int, float, str)


def _count_bytes(message: Any) -> int:
    """Return the size of a message. A Python number counts as 8 bytes, and the keys of a dict as none."""
    match message:
        case Tensor(is_sparse=True):
            return _count_bytes([message.coalesce().indices(), message.coalesce().values()])
        case Tensor() | np.ndarray() | np.generic():
            return message.nbytes
        case bytes() | bytearray() | str():
            return len(message)
        case int() | float():
            return 8
        case Mapping():
            return _count_bytes(message.values())
        case Iterable():
            return sum(map(_count_bytes, message))
    return 0 if message is None else _count_bytes(message.__getstate__())


class _RuleEngine(Engine):
    """An engine that leaves the updates of its vectors to one instance of the run's rule per worker."""

    can_join_updates = False

    def __init__(self, run: RuleRun, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._name = run.method
        graph = topology.build(run.graph, run.workers, run.seed)
        rule: Any = functools.partial(rules.RULES[run.method], **run.read_arguments())
        size = 0
        if run.clock.bandwidth:  # a worker that is thrown away tells the size of the first messages
            trial = rule(self.x[0].clone(), graph.copy(), run.rate, 0)
            trial.elapse(1.0)
            trial.descend(self.x[0].clone(), run.optim.lr)
            size = _count_bytes(trial.send())
        self.sizes = np.full(run.workers, size)  # bytes of each worker's last message
        self.sent = 0  # bytes of all messages
        rate = schedule.limit_rate(run.rate, message_time(run.clock, size))
        self._workers = [rule(x.clone(), graph.copy(), rate, rank) for rank, x in enumerate(self.x)]
        self.state()  # refuses now what a checkpoint would refuse later

    def _call(self, rank: int, method: str, *arguments: Any, publish: bool = True) -> Any:
        """Call a method of a worker. To `publish` is to copy its `x` to the engine, where gradients are taken."""
        worker = self._workers[rank]
        result = getattr(worker, method)(*arguments)
        registry.check_shape("gossip rule", self._name, worker.x, self.x.shape[1:], f"x after {method}")
        if publish:
            self.x[rank] = worker.x
        return result

    def _compute_apart(
        self, workers: np.ndarray, steps: list[int], elapsed: np.ndarray, rates: list[float], source: GradientSource
    ) -> None:
        ranks = workers.tolist()
        for rank, time in zip(ranks, elapsed.tolist(), strict=True):
            self._call(rank, "elapse", time, publish=self.reads_mixed)
        for rank, gradient, lr in zip(ranks, self.take_gradients(ranks, steps, source), rates, strict=True):
            if not self.reads_mixed:
                self.x[rank] = self._workers[rank].x
            optim.momentum_(self.m[rank], gradient, self.x[rank], self.sgd.decay, self.sgd.momentum)
            self._call(rank, "descend", self.m[rank].clone(), lr)
            if self.read is not self.x:
                self.read[rank] = self.x[rank]

    def communicate(self, i: np.ndarray, j: np.ndarray, times: np.ndarray) -> None:
        for *pair, time in zip(i.tolist(), j.tolist(), times.tolist(), strict=True):
            for rank in pair:
                self._call(rank, "elapse", time - float(self.last[rank]))
            messages = [copy.deepcopy(self._call(rank, "send")) for rank in pair]
            self.sizes[pair] = [*map(_count_bytes, messages)]
            self.sent += int(self.sizes[pair].sum())
            for rank, message in zip(pair, reversed(messages), strict=True):
                self._call(rank, "receive", message)
        self.last[i] = self.last[j] = times
        self.averagings[i, j] += 1

    def now(self, worker: int, time: float) -> tuple[Tensor, Tensor]:
        later = copy.copy(self._workers[worker])
        self._give_state(later, self._state_of(later))
        later.elapse(time - float(self.last[worker]))
        return later.x, self.x_tilde[worker]

    def _state_of(self, worker: rules.Rule) -> dict[str, Any]:
        state = {name: value for name, value in vars(worker).items() if not isinstance(value, (nx.Graph, Constants))}
        for name, value in state.items():
            state[name] = value.item() if isinstance(value, np.generic) else value
            right = f"its {name} must be a tensor, a number, or a list or dict of them, not a {type(value).__name__}"
            registry.require("gossip rule", self._name, _is_plain(state[name]), right)
        registry.check_shape("gossip rule", self._name, state.get("x"), self.x.shape[1:], "x")
        return state

    def state(self) -> dict[str, Any]:
        return super().state() | {"workers": [*map(self._state_of, self._workers)]}

    def restore(self, state: dict[str, Any]) -> None:
        for name, tensor in super().state().items():
            tensor.copy_(state[name])
        for worker, saved in zip(self._workers, state["workers"], strict=True):
            self._give_state(worker, saved)

    def _give_state(self, worker: rules.Rule, state: dict[str, Any]) -> None:
        for name, value in tree_map_only(Tensor, lambda tensor: tensor.to(self.x.device), copy.deepcopy(state)).items():
            setattr(worker, name, value)


class _LiveEvents:
    """The events of a rule on a link with a bandwidth. They are drawn as it trains, as its messages decide them.

    A message's content is made when its averaging ends. So the averaging takes as long as the larger of the two that
    its workers sent last: each is paid for once, and with a constant size the events are those of a `Schedule`.
    """

    def __init__(self, run: RuleRun, engine: _RuleEngine) -> None:
        self._run = run
        self._engine = engine
        self._rates: list[list[float]] = [[] for _ in range(run.workers)]
        engine.sgd = replace(engine.sgd, worker_rates=self._rates)
        self.averagings: list[int] = []  # their number before each gradient
        self._durations: list[float] = []  # of the averagings that have begun
        self._replayed: Iterator[float] = iter(())
        # Also a rule with small messages is paired as the whole parameters would be, like the methods beside it.
        largest = message_time(run.clock, max(engine.x[0].nbytes, engine.sizes[0]))
        in_turn = run.in_turn or schedule.is_slow(run.clock, run.rate, largest)
        graph = topology.build(run.graph, run.workers, run.seed)
        pairing = run.fixed_count, in_turn, run.wait
        events = schedule.EventStream(
            graph, run.rate, run.total_gradients, run.seed, run.clock, self._time_averaging, *pairing
        )
        self._events = self._follow(events)

    def _time_averaging(self, i: int, j: int) -> float:
        size = int(self._engine.sizes[[i, j]].max())
        self._durations.append(next(self._replayed, message_time(self._run.clock, size)))
        return self._durations[-1]

    def _follow(self, events: schedule.EventStream) -> Iterator[schedule.Event]:
        """Yield the events, count them, and give each gradient its learning rate."""
        for number, (time, i, j) in enumerate(events):
            if j < 0:
                gradients = len(self.averagings)
                step = gradients if self._run.schedule_count == "global" else len(self._rates[i]) * self._run.workers
                self._rates[i].append(common.learning_rate(self._run, step))
                self.averagings.append(number - gradients)
            yield time, i, j

    def advance(self, gradients: int, source: GradientSource) -> Iterator[None]:
        """Execute the events up to so many more gradients, and yield after each of these."""
        for _ in range(gradients):
            time, i, j = next(self._events)
            while j >= 0:
                self._engine.communicate(np.array([i]), np.array([j]), np.array([time]))
                time, i, j = next(self._events)
            self._engine.compute(np.array([i]), np.array([time]), source)
            yield

    def state(self) -> dict[str, Any]:
        return {"sizes": self._engine.sizes.tolist(), "durations": self._durations}

    def restore(self, state: dict[str, Any]) -> None:
        """Skip the events that the engine, which is restored first, has executed."""
        self._engine.sizes[:] = state["sizes"]
        self._replayed = iter([*state["durations"]])
        while len(self.averagings) < self._engine.steps.sum():
            next(self._events)


class RuleTraining(GossipTraining):
    """Network training by a registered rule. With a bandwidth, a step is one gradient instead of a level."""

    run: RuleRun
    engine: _RuleEngine

    def __init__(self, run: RuleRun, data: Dataset) -> None:
        super().__init__(run, data)
        self._live = _LiveEvents(run, self.engine) if run.clock.bandwidth else None
        self._gradients = spans(run.total_gradients, run.evaluation.points)
        self._sent = [0] * self.spans  # bytes, up to each evaluation

    def _choose_engine(self) -> Callable[..., Engine]:
        return functools.partial(_RuleEngine, self.run)

    def length(self, span: int) -> int:
        return len(self._gradients[span]) if self._live else super().length(span)

    def advance(self, span: int, skip: int) -> Iterator[None]:
        steps = (
            self._live.advance(self.length(span) - skip, self.networks) if self._live else super().advance(span, skip)
        )
        for _ in steps:
            self._sent[span] = self.engine.sent
            yield

    def counts(self) -> dict[str, Any]:
        counts = super().counts()
        counts["traffic"] = [
            [gradients, self._live.averagings[gradients - 1] if self._live else averagings, sent]
            for (gradients, averagings, _), sent in zip(counts["traffic"], self._sent, strict=False)
        ]
        return counts

    def state(self) -> dict[str, Any]:
        return super().state() | {"sent": self._sent} | (self._live.state() if self._live else {})

    def restore(self, state: dict[str, Any]) -> None:
        super().restore(state)
        self._sent = [*state.get("sent", self._sent)]
        self.engine.sent = max(self._sent)
        if self._live:
            self._live.restore(state)

"""Schedules: which worker computes a gradient or averages with which peer at what time, drawn before a run starts.

A schedule depends on the seed, the graph, the communication rate, the time model and the number of gradients, but not
on the method, so that compared methods have the same events. Unless workers wait for their averagings, the gradients do
not even depend on the graph. Times are in gradient times, see `clock`.
"""

import heapq
import itertools
import math
from collections import Counter, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import networkx as nx
import numpy as np

from unlocked import seeding
from unlocked.errors import SettingError
from unlocked.gossip import clock as clocks
from unlocked.gossip import topology
from unlocked.gossip.clock import Clock

GRADIENT = 0
COMMUNICATION = 1
EXPONENTIAL = Clock()
SLOW_LOAD = 0.8  # a link is slow if the averagings that are asked for would fill more than this share of its time
BACKLOG = 2  # a worker that waits does so while the averagings of more than so many gradients are due

type Event = tuple[float, int, int]  # time, worker, and its peer in an averaging or -1 for a gradient


@dataclass(frozen=True)
class Schedule:
    """The events of a run in order of time, as arrays (events,)."""

    workers: int
    kind: np.ndarray  # uint8: GRADIENT or COMMUNICATION
    time: np.ndarray  # in gradient times
    i: np.ndarray  # the worker
    j: np.ndarray  # its peer in a communication, -1 for gradients

    def __len__(self) -> int:
        return len(self.kind)

    @property
    def gradients(self) -> int:
        return int((self.kind == GRADIENT).sum())

    def gradients_per_worker(self) -> np.ndarray:
        return np.bincount(self.i[self.kind == GRADIENT], minlength=self.workers)

    def communications_per_edge(self) -> dict[tuple[int, int], int]:
        """Return how often each pair of workers (i < j) communicated, without pairs that never did."""
        pairs = np.sort(np.stack([self.i, self.j], 1)[self.kind == COMMUNICATION], 1)
        return dict(sorted(Counter((i, j) for i, j in pairs.tolist()).items()))

    def only(self, chosen: np.ndarray) -> Schedule:
        """Return the events that a boolean mask (events,) selects."""
        return Schedule(self.workers, self.kind[chosen], self.time[chosen], self.i[chosen], self.j[chosen])

    def cut(self, gradients: list[int]) -> list[range]:
        """Split the events at increasing numbers of gradients, e.g. at the evaluation points of a run.

        Returns one range of events per number. It ends right after the gradient that completes the number;
        communications after that belong to the next range.
        """
        ends = [0, *(np.flatnonzero(self.kind == GRADIENT) + 1).tolist()]
        bounds = [ends[count] for count in gradients]
        return [range(a, b) for a, b in zip([0, *bounds], bounds, strict=False)]


def merge(
    workers: int, gradient_time: np.ndarray, gradient_worker: np.ndarray, averaging_time: np.ndarray, pairs: np.ndarray
) -> Schedule:
    """Combine gradients and communications, each in order of time, into a schedule. `pairs` is (k, 2).

    Of simultaneous events gradients come first, because an averaging that a gradient makes due has to include its
    result. The schedule ends with the last gradient.
    """
    averagings = len(averaging_time)
    gradients = len(gradient_time)
    order = np.argsort(np.concatenate([gradient_time, averaging_time]), kind="stable")
    order = order[: int(np.flatnonzero(order == gradients - 1)[0]) + 1]
    return Schedule(
        workers=workers,
        kind=np.repeat(np.array([GRADIENT, COMMUNICATION], np.uint8), [gradients, averagings])[order],
        time=np.concatenate([gradient_time, averaging_time])[order],
        i=np.concatenate([gradient_worker, pairs[:, 0]]).astype(np.int32)[order],
        j=np.concatenate([np.full(gradients, -1), pairs[:, 1]]).astype(np.int32)[order],
    )


def poisson(
    graph: nx.Graph, rate: float, gradients: int, seed: int, clock: Clock = EXPONENTIAL, message: float = 0.0
) -> Schedule:
    """Draw a schedule as in the theory: each edge (i, j) has its own Poisson clock with rate lambda_ij.

    Averagings take no time and do not depend on what the workers are doing, so `message` must be 0. Gradient times
    follow `clock`. The schedule ends with the last of the `gradients` gradients over all workers.
    """
    if message:
        raise SettingError("pairing", "poisson", "averages in no time; for latency or bandwidth use availability")
    gradient_time, gradient_worker = clocks.gradient_events(clock, len(graph), gradients, seed)
    edges = topology.edge_rates(graph, rate)
    lambdas = np.array(list(edges.values()))
    draws = seeding.generator(seed, "communication events")
    count = draws.poisson(lambdas.sum() * gradient_time[-1])
    averaging_time = np.sort(draws.uniform(0, gradient_time[-1], count))
    pairs = np.array(list(edges))[draws.choice(len(edges), size=count, p=lambdas / lambdas.sum())]
    return merge(len(graph), gradient_time, gradient_worker, averaging_time, pairs)


class Matchmaker:
    """Pairs workers with neighbours that wait for a partner, first come, first served."""

    def __init__(self, graph: nx.Graph, seed: int) -> None:
        weights = {weight for *_, weight in graph.edges(data="weight")}
        self.weighted = max(weights) > 1
        # Probability of keeping an entry, by weight: at least one of a neighbour's is kept with weight / max(weights).
        chance = {weight: 1 - (1 - weight / max(weights)) ** (1 / weight) for weight in weights}
        # a neighbour is listed as often as its edge weight says
        self.neighbours = {
            i: [(j, chance[edge["weight"]]) for j, edge in graph.adj[i].items() for _ in range(edge["weight"])]
            for i in graph
        }
        self.waiting: set[int] = set()
        self.draws = seeding.generator(seed, "pairing")

    def partner_of(self, worker: int) -> int | None:
        """Return a waiting neighbour, drawn in proportion to the edge weights. If there is none, let the worker wait.

        If edges have different weights, a neighbour on a light edge is sometimes skipped. Otherwise all edges would be
        used equally often, because usually only one neighbour is waiting.
        """
        partners = [
            neighbour
            for neighbour, chance in self.neighbours[worker]
            if neighbour in self.waiting and (not self.weighted or self.draws.random() < chance)
        ]
        if not partners:
            self.waiting.add(worker)
            return None
        partner = partners[int(self.draws.integers(len(partners)))]
        self.waiting -= {worker, partner}
        return partner


class _RoundRobin:
    """Pairs each worker with its neighbours in turn: a pair forms when both wait for each other.

    The edges are divided into matchings, which all workers go through in the same order, so none wait in a circle.
    """

    def __init__(self, graph: nx.Graph, seed: int) -> None:
        matched: dict[int, dict[int, int]] = {worker: {} for worker in graph}  # neighbours by number of the matching
        for i, j, weight in sorted(graph.edges(data="weight")):
            for _ in range(weight):
                free = next(k for k in itertools.count() if k not in matched[i] and k not in matched[j])
                matched[i][free] = j
                matched[j][free] = i
        # In the order in which they were found, the matchings of a dense graph would stay within small groups for long.
        later = seeding.generator(seed, "matchings").permutation(max(map(max, matched.values()))) + 1
        self.turns = {
            worker: deque(matches[k] for k in (0, *later) if k in matches) for worker, matches in matched.items()
        }
        self.waiting: set[int] = set()

    def partner_of(self, worker: int) -> int | None:
        """Return the neighbour whose turn it is if that waits for this worker. Otherwise let the worker wait."""
        partner = self.turns[worker][0]
        if partner not in self.waiting or self.turns[partner][0] != worker:
            self.waiting.add(worker)
            return None
        self.waiting -= {worker, partner}
        self.turns[worker].rotate(-1)
        self.turns[partner].rotate(-1)
        return partner


def is_slow(clock: Clock, rate: float, message: float) -> bool:
    """Return whether the fastest worker's link is slow for `rate` averagings of `message` gradient times each."""
    return rate * message > SLOW_LOAD * min(1.0, clock.slow_factor)


def limit_rate(rate: float, message: float) -> float:
    """Return the averagings per gradient time that a worker can make of `rate`, if each takes `message` of them."""
    return 1 / message if rate * message > 1 else rate


def availability(
    graph: nx.Graph,
    rate: float,
    gradients: int,
    seed: int,
    clock: Clock = EXPONENTIAL,
    message: float = 0.0,
    *,
    fixed_count: bool = False,
    in_turn: bool = False,
    wait: bool = False,
) -> Schedule:
    """Draw the schedule of an `EventStream` for averagings that all take `message` gradient times.

    On a slow link, workers always take their neighbours in turn. Two that end an averaging there still have others to
    make, and are the only ones who are free, so the same pairs would meet forever and the graph would fall apart.
    """
    in_turn = in_turn or is_slow(clock, rate, message)
    events = [*EventStream(graph, rate, gradients, seed, clock, lambda *_: message, fixed_count, in_turn, wait)]
    steps = np.array(sorted(event for event in events if event[2] < 0))
    averagings = np.array([event for event in events if event[2] >= 0]).reshape(-1, 3)
    return merge(len(graph), steps[:, 0], steps[:, 1], averagings[:, 0], averagings[:, 1:])


@dataclass
class EventStream:
    """Events as on real machines: workers that have averagings to make are paired first come, first served.

    Each gradient adds Poisson(`rate`) averagings that its worker has to make. A worker is available while it has some
    left and is not averaging; if it finds no partner, it keeps them for later. The event of an averaging is at its end.
    Simultaneous events come in random order. The last event is the last of the `gradients` gradients over all workers.

    Attributes:
        time_averaging: Returns the gradient times that an averaging of two workers takes. It is called when that
            begins, after all earlier events were yielded.
        fixed_count: Whether each gradient adds exactly `rate` averagings.
        in_turn: Whether a worker takes its neighbours in a fixed order. The slowest then sets the pace of averagings.
        wait: Whether a worker with a backlog of averagings waits before its next gradient. It implies the other two
            options, without which workers would wait for partners even on a fast link.
    """

    graph: nx.Graph
    rate: float
    gradients: int
    seed: int
    clock: Clock
    time_averaging: Callable[[int, int], float]
    fixed_count: bool
    in_turn: bool
    wait: bool

    def __post_init__(self) -> None:
        count = len(self.graph)
        self._owed = [0] * count  # by worker: averagings left to make
        self._busy = [False] * count  # by worker: whether it is averaging
        self._matchmaker = (_RoundRobin if self.in_turn or self.wait else Matchmaker)(self.graph, self.seed)
        self._ties = seeding.generator(self.seed, "ties")
        self._averaging: list[tuple[float, float, int, int]] = []  # a heap of (end, tie-breaker, pair)
        self._computing: list[tuple[float, float, int]] = []  # a heap of (end, tie-breaker, worker)
        self._idle = set(range(count) if self.wait else ())  # workers whose next gradient has not begun
        self._durations = [clocks.durations(self.clock, worker, self.seed) for worker in range(count)]
        if not self.wait:  # all gradients are known ahead
            ends, workers = clocks.gradient_events(self.clock, count, self.gradients, self.seed)
            ties = self._ties.random(self.gradients)
            self._computing = sorted(zip(ends.tolist(), ties.tolist(), workers.tolist(), strict=True))

    def __iter__(self) -> Iterator[Event]:
        workers = range(len(self.graph))
        is_even = self.fixed_count or self.wait
        debts = [count_evenly(self.rate) if is_even else communications_owed(self.rate, self.seed, i) for i in workers]
        self._begin_work(0.0, *workers)
        for _ in range(self.gradients):
            while self._averaging and (not self._computing or self._averaging[0][0] <= self._computing[0][0]):
                time, _, *pair = heapq.heappop(self._averaging)
                yield time, min(pair), max(pair)
                for worker in pair:
                    self._owed[worker] -= 1
                    self._busy[worker] = False
                self._begin_work(time, *pair)
            time, _, worker = heapq.heappop(self._computing)
            yield time, worker, -1
            self._owed[worker] += next(debts[worker])
            if self.wait:
                self._idle.add(worker)
            self._begin_work(time, worker)

    def _begin_work(self, time: float, *workers: int) -> None:
        """Let these workers begin a gradient and an averaging, as far as they can."""
        for worker in workers:
            if worker in self._idle and self._owed[worker] <= math.ceil(BACKLOG * self.rate):
                self._idle.remove(worker)
                heapq.heappush(self._computing, (time + next(self._durations[worker]), self._ties.random(), worker))
            is_available = self._owed[worker] and not self._busy[worker]
            if is_available and (partner := self._matchmaker.partner_of(worker)) is not None:
                self._busy[worker] = self._busy[partner] = True
                end = time + self.time_averaging(worker, partner)
                heapq.heappush(self._averaging, (end, self._ties.random(), worker, partner))


def communications_owed(rate: float, seed: int, worker: int) -> Iterator[int]:
    """Yield the number of averagings that each gradient of a worker adds: Poisson with mean `rate`."""
    draws = seeding.generator(seed, "communications owed", worker)
    while True:
        yield from draws.poisson(rate, clocks.BLOCK).tolist()


def count_evenly(rate: float, phase: float = 0.0) -> Iterator[int]:
    """Yield whole numbers whose sum after k gradients is `phase + k rate`, rounded down; 0 <= phase < 1."""
    totals = (math.floor(phase + k * rate) for k in itertools.count())
    return (after - before for before, after in itertools.pairwise(totals))


PAIRINGS: dict[str, Callable[..., Schedule]] = {"poisson": poisson, "availability": availability}


def levels(schedule: Schedule, events: range) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Split `events` into levels whose events can be executed at once.

    Yields for each level the indices of its gradients and of its communications. The order of two events matters only
    if they share a worker. An event can therefore run as soon as the earlier events of its workers have: its level is
    one more than the highest of theirs. Within a level no worker appears twice.
    """
    busy = [0] * schedule.workers
    level = np.empty(len(events), np.int64)
    i = schedule.i[events.start : events.stop].tolist()
    j = schedule.j[events.start : events.stop].tolist()
    for k, (a, b) in enumerate(zip(i, j, strict=True)):
        value = busy[a] if b < 0 else max(busy[a], busy[b])
        level[k] = value
        busy[a] = value + 1
        if b >= 0:
            busy[b] = value + 1
    order = np.argsort(level, kind="stable")
    starts = np.flatnonzero(np.diff(level[order], prepend=-1))
    for members in np.split(order, starts[1:]) if len(order) else []:
        members = members + events.start
        is_averaging = schedule.kind[members] == COMMUNICATION
        yield members[~is_averaging], members[is_averaging]

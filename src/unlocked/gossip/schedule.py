"""Schedules: which worker computes a gradient or averages with which peer at what time, drawn before a run starts.

A schedule depends on the seed, the graph, the communication rate, the time model and the number of gradients, but not
on the method, so that compared methods have the same events. The gradients do not even depend on the graph. Times are
in gradient times, see `clock`.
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
) -> Schedule:
    """Draw a schedule as on real machines: workers that have averagings to make are paired first come, first served.

    Each gradient adds Poisson(`rate`) averagings that its worker has to make. A worker is available while it has some
    left and is not averaging. Gradients never wait, and a worker that finds no partner keeps its averagings for later.
    An averaging takes `message` gradient times; its event is at the end. Simultaneous events are processed in random
    order. The schedule ends with the last of the `gradients` gradients over all workers.

    With `fixed_count`, each gradient adds exactly `rate` averagings. With `in_turn`, a worker takes its neighbours in a
    fixed order, so the slowest worker sets the pace of all averagings.
    """
    gradient_time, gradient_worker = clocks.gradient_events(clock, len(graph), gradients, seed)
    debts = [
        count_evenly(rate) if fixed_count else communications_owed(rate, seed, worker) for worker in range(len(graph))
    ]
    owed = [0] * len(graph)  # by worker: averagings left to make
    busy = [False] * len(graph)  # by worker: whether it is averaging
    matchmaker = _RoundRobin(graph, seed) if in_turn else Matchmaker(graph, seed)
    averagings: list[tuple[float, int, int]] = []
    running: list[tuple[float, float, int, int]] = []  # averagings in progress: (end, tie-breaker, pair)
    ties = seeding.generator(seed, "ties")
    order = np.lexsort((ties.random(gradients), gradient_time))

    def look(time: float, *workers: int) -> None:
        for worker in workers:
            is_available = owed[worker] and not busy[worker]
            if is_available and (partner := matchmaker.partner_of(worker)) is not None:
                busy[worker] = busy[partner] = True
                heapq.heappush(running, (time + message, ties.random(), worker, partner))

    def finish(until: float) -> None:
        while running and running[0][0] <= until:
            time, _, *pair = heapq.heappop(running)
            averagings.append((time, pair[0], pair[1]))
            for worker in pair:
                owed[worker] -= 1
                busy[worker] = False
            look(time, *pair)

    for time, worker in zip(gradient_time[order].tolist(), gradient_worker[order].tolist(), strict=True):
        finish(time)
        owed[worker] += next(debts[worker])
        look(time, worker)
    pairs = np.array([averaging[1:] for averaging in averagings]).reshape(-1, 2)
    pairs.sort(axis=1)
    return merge(len(graph), gradient_time, gradient_worker, np.array([event[0] for event in averagings]), pairs)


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

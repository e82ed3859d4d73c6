"""Tests the events of a run: the distributions of the Poisson clocks, levels of independent events, and cuts."""

from itertools import pairwise
from typing import Any

import networkx as nx
import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from quadratic import Quadratic, build_engine, draw_events, follow

from unlocked.errors import SettingError
from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.gossip.clock import Clock
from unlocked.gossip.schedule import COMMUNICATION, GRADIENT, Schedule


@st.composite
def small_schedules(draw: st.DrawFn) -> Schedule:
    """Draw a schedule of Poisson events for 3 to 9 workers."""
    graph = topology.build(draw(st.sampled_from(("ring", "complete", "star", "path"))), draw(st.integers(3, 9)))
    rate = draw(st.sampled_from((0.3, 1.0, 4.0)))
    gradients = draw(st.integers(1, 60))
    return schedules.poisson(graph, rate, gradients, draw(st.integers(0, 10_000)))


@pytest.mark.parametrize("name", topology.GRAPHS)
@pytest.mark.parametrize("rate", [0.5, 2.0])
def test_counts_follow_the_theory(name: str, rate: float) -> None:
    """Gradients per worker and communications per edge are within 5 standard deviations of their expectations.

    They also vary as random counts do.
    """
    workers = 16
    gradients = 40_000
    graph = topology.build(name, workers)
    events = schedules.poisson(graph, rate, gradients, seed=7)
    duration = events.time[-1]
    assert duration == pytest.approx(gradients / workers, abs=5 * gradients**0.5 / workers)
    per_worker = events.gradients_per_worker()
    assert per_worker.sum() == events.gradients == gradients
    expected = gradients / workers
    assert np.abs(per_worker - expected).max() < 5 * expected**0.5
    assert per_worker.std() > 0.3 * expected**0.5
    counted = events.communications_per_edge()
    rates = topology.edge_rates(graph, rate)
    assert set(counted) == set(rates)
    z = np.array([(counted[e] - rates[e] * duration) / (rates[e] * duration) ** 0.5 for e in rates])
    assert np.abs(z).max() < 5
    assert 0.3 < (z**2).mean() < 2.5  # the mean square is near 1 for Poisson counts


def test_waiting_times_are_exponential() -> None:
    """Waiting times have equal mean and deviation: 1 between a worker's gradients, 2/(n rate) for communications."""
    events = schedules.poisson(topology.build("ring", 8), 2.0, 40_000, seed=1)
    for times, mean in (
        (events.time[(events.kind == GRADIENT) & (events.i == 3)], 1.0),
        (events.time[events.kind == COMMUNICATION], 2 / (8 * 2.0)),
    ):
        waits = np.diff(times)
        assert waits.mean() == pytest.approx(mean, rel=5 / len(waits) ** 0.5)
        assert waits.std() == pytest.approx(mean, rel=10 / len(waits) ** 0.5)


@given(events=small_schedules())
def test_a_schedule_is_well_formed(events: Schedule) -> None:
    """Times ascend, the last event is a gradient, and only communications have a peer, which is another worker."""
    talks = events.kind == COMMUNICATION
    assert (np.diff(events.time) >= 0).all()
    assert events.time[0] > 0
    assert events.kind[-1] == GRADIENT
    assert (events.j[~talks] == -1).all()
    assert (events.i[talks] != events.j[talks]).all()
    assert events.i.min() >= 0
    assert max(events.i.max(), events.j.max()) < events.workers
    assert len(events) == events.gradients + sum(events.communications_per_edge().values())


def test_a_longer_schedule_starts_like_a_shorter_one() -> None:
    graph = topology.build("ring", 4)
    short, long = (schedules.poisson(graph, 1.0, n, seed=2) for n in (50, 100))
    np.testing.assert_allclose(short.time[short.kind == GRADIENT], long.time[long.kind == GRADIENT][:50])


@given(events=small_schedules(), bounds=st.tuples(st.floats(0, 1), st.floats(0, 1)))
def test_levels_keep_what_matters(events: Schedule, bounds: tuple[float, float]) -> None:
    """Levels contain each event of a range once, no worker twice, and the events of every worker in order.

    Each event is in the first level that is possible.
    """
    start, stop = sorted(int(b * len(events)) for b in bounds)
    seen: list[int] = []
    order: dict[int, list[int]] = {w: [] for w in range(events.workers)}
    before: set[int] | None = None
    for gradients, talks in schedules.levels(events, range(start, stop)):
        assert (events.kind[gradients] == GRADIENT).all()
        assert (events.kind[talks] == COMMUNICATION).all()
        members = [*gradients.tolist(), *talks.tolist()]
        busy = [w for k in members for w in (events.i[k], events.j[k]) if w >= 0]
        assert members
        assert len(busy) == len(set(busy))
        assert before is None or all({events.i[k], events.j[k]} & before for k in members)
        before = set(busy)
        seen += members
        for k in members:
            for worker in {int(events.i[k]), int(events.j[k])} - {-1}:
                order[worker].append(k)
    assert sorted(seen) == list(range(start, stop))
    assert all(mine == sorted(mine) for mine in order.values())


def test_levels_run_together_what_can() -> None:
    """On a large ring a level holds more than 10 gradients on average."""
    events = schedules.poisson(topology.build("ring", 64), 1.0, 6400, seed=0)
    sizes = [len(gradients) for gradients, _ in schedules.levels(events, range(len(events)))]
    assert np.mean([s for s in sizes if s]) > 10


@given(events=small_schedules(), data=st.data())
def test_cuts_end_at_their_gradient(events: Schedule, data: Any) -> None:
    """Ranges are consecutive, and each ends right after the gradient that completes its number.

    The last one ends with the schedule.
    """
    counts = sorted(data.draw(st.sets(st.integers(0, events.gradients), max_size=6)) | {events.gradients})
    ranges = events.cut(counts)
    assert len(ranges) == len(counts)
    assert (ranges[0].start, ranges[-1].stop) == (0, len(events))
    assert all(a.stop == b.start for a, b in pairwise(ranges))
    for span, count in zip(ranges, counts, strict=True):
        assert (events.kind[: span.stop] == GRADIENT).sum() == count
        assert count == 0 or events.kind[span.stop - 1] == GRADIENT


def test_counts_by_hand() -> None:
    """Communications of a pair are counted together, in whichever order its workers are stored."""
    i = np.array([0, 1, 2, 2], np.int32)
    j = np.array([1, 0, -1, 1], np.int32)
    events = Schedule(3, np.array([1, 1, 0, 1], np.uint8), np.arange(4.0), i, j)
    assert events.communications_per_edge() == {(0, 1): 2, (1, 2): 1}
    assert events.gradients_per_worker().tolist() == [0, 0, 1]


def test_waiting_neighbours_are_chosen_by_weight() -> None:
    """If only one neighbour is waiting, it becomes the partner with probability weight / largest weight."""
    graph = nx.Graph()
    graph.add_weighted_edges_from([(0, 1, 1), (0, 2, 2), (0, 3, 3)])
    matchmaker = schedules.Matchmaker(graph, 0)
    tries = 3000
    for neighbour in (1, 2, 3):
        chosen = 0
        for _ in range(tries):
            matchmaker.waiting = {neighbour}
            chosen += matchmaker.partner_of(0) == neighbour
        assert chosen / tries == pytest.approx(neighbour / 3, abs=0.03)


def list_partners(events, worker):
    talks = events.only((events.kind == COMMUNICATION) & ((events.i == worker) | (events.j == worker)))
    return (talks.i + talks.j - worker).tolist()


@pytest.mark.parametrize("rate", [0.5, 1.0, 2.5])
def test_a_fixed_count_is_never_exceeded_and_nearly_made(rate):
    clock = Clock(law="gamma", variation=0.1)
    events = schedules.availability(topology.build("ring", 8), rate, 1600, 0, clock, fixed_count=True)
    for worker, gradients in enumerate(events.gradients_per_worker()):
        assert 0.97 * rate * gradients <= len(list_partners(events, worker)) <= rate * gradients


@pytest.mark.parametrize(
    ("name", "workers"), [("ring", 8), ("ring", 7), ("exponential", 8), ("complete", 5), ("star", 4)]
)
def test_neighbours_in_turn(name, workers):
    """Every round of a worker has each neighbour as often as its weight says, and no worker gets stuck."""
    graph = topology.build(name, workers)
    events = schedules.availability(graph, 1.0, 100 * workers, 0, message=0.1, fixed_count=True, in_turn=True)
    for worker in graph:
        turn = sorted(peer for peer, edge in graph.adj[worker].items() for _ in range(edge["weight"]))
        partners = list_partners(events, worker)
        assert len(partners) > 10 * len(turn)
        assert sorted(partners[: len(turn)]) == turn
        assert partners[len(turn) :] == partners[: -len(turn)]


def test_the_regular_schedule_keeps_workers_closer():
    def measure_distance(**options):
        events = draw_events(16, 200, pairing="availability", clock=Clock(law="gamma", variation=0.1), **options)
        engine = build_engine(torch.zeros(16, 50).double(), events, momentum=0.0)
        measured = follow(engine, events, Quadratic(16, 50, seed=0), 40)
        return np.mean([metrics["consensus_distance"] for *_, metrics in measured])

    poisson, fixed = measure_distance(), measure_distance(fixed_count=True)
    regular = measure_distance(fixed_count=True, in_turn=True)
    assert regular < fixed < poisson
    assert regular < 0.6 * poisson


@pytest.mark.parametrize("name", ["fixed_count", "in_turn"])
def test_poisson_clocks_have_no_regular_schedule(tiny_run, name):
    with pytest.raises(SettingError, match=f"{name} = True.*pairing = availability"):
        tiny_run({name: True})

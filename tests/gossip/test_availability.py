"""Tests of the pairing by availability: its guarantees on workers, edges and debts, and the resulting rates."""

import itertools

import networkx as nx
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from unlocked.errors import SettingError
from unlocked.gossip import clock as clocks
from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.gossip.clock import Clock
from unlocked.gossip.schedule import COMMUNICATION, GRADIENT, Schedule

GRAPHS = tuple(topology.GRAPHS)
RATES = (0.5, 1.0, 2.0)


def talks(events: Schedule) -> list[tuple[float, int, int]]:
    """Return the end and the two workers of every averaging."""
    own = events.only(events.kind == COMMUNICATION)
    return list(zip(own.time.tolist(), own.i.tolist(), own.j.tolist(), strict=True))


def due(events: Schedule, rate: float, seed: int) -> list[int]:
    """Return how many averagings every worker still owes at the end; check that none ever made more than it owed."""
    debts = [schedules.communications_owed(rate, seed, w) for w in range(events.workers)]
    owed = [0] * events.workers
    for kind, i, j in zip(events.kind, events.i.tolist(), events.j.tolist(), strict=True):
        if kind == GRADIENT:
            owed[i] += next(debts[i])
        else:
            owed[i] -= 1
            owed[j] -= 1
            assert min(owed[i], owed[j]) >= 0
    return owed


def effective_rate(graph: str, workers: int, rate: float, message: float = 0.0) -> float:
    """Return how many averagings a worker takes part in per gradient."""
    events = schedules.availability(topology.build(graph, workers), rate, workers * 200, 1, message=message)
    return 2 * len(talks(events)) / events.gradients


@pytest.mark.parametrize("message", [0.0, 0.3])
@pytest.mark.parametrize("rate", RATES)
@pytest.mark.parametrize("name", GRAPHS)
def test_promises(name: str, rate: float, message: float) -> None:
    """Workers average only along edges, with one peer at a time, and never more often than they owe.

    No worker waits while a neighbour waits too. The exponential graph is an exception: its edges have different
    weights, and a worker may pass over a waiting neighbour on a lighter edge.
    """
    graph = topology.build(name, 16)
    events = schedules.availability(graph, rate, 16 * 60, 3, message=message)
    assert all(graph.has_edge(i, j) for _, i, j in talks(events))
    for worker in range(16):  # an averaging takes `message` gradient times; its event is its end
        assert (np.diff([end for end, *pair in talks(events) if worker in pair]) >= message - 1e-9).all()
    owed = due(events, rate, 3)
    if message == 0 and name != "exponential":
        # the schedule ends before the averagings that the last gradient made due
        waiting = [w for w in range(16) if owed[w] and w != events.i[-1]]
        assert nx.is_empty(graph.subgraph(waiting)), "two neighbours owe and do not talk"
    assert talks(events)[-1][0] > 0.8 * events.time[-1]


@pytest.mark.parametrize("rate", RATES)
@pytest.mark.parametrize(("name", "least"), [("ring", 0.88), ("complete", 0.97), ("exponential", 0.97)])
def test_effective_rates(name: str, least: float, rate: float) -> None:
    """Nearly all owed averagings take place; on the ring fewer, because only two neighbours can be the partner."""
    assert least * rate < effective_rate(name, 16, rate) < 1.05 * rate


def test_messages_limit_the_rate_only_where_they_are_slow() -> None:
    """Averagings that take 0.3 gradient times hardly lower the rate; if they take 2, the rate is at most 1/2."""
    swift = effective_rate("complete", 16, 1.0)
    assert effective_rate("complete", 16, 1.0, message=0.3) == pytest.approx(swift, rel=0.02)
    assert 0.4 < effective_rate("complete", 8, 2.0, message=2.0) < 0.51


def test_one_star() -> None:
    """On a star the centre takes part in every averaging, so there are no more averagings than the centre owes."""
    events = schedules.availability(topology.build("star", 9), 1.0, 1800, 0)
    assert all(0 in (i, j) for _, i, j in talks(events))
    debts = schedules.communications_owed(1.0, 0, 0)
    owed = sum(itertools.islice(debts, int(events.gradients_per_worker()[0])))
    assert owed - 1 <= len(talks(events)) <= owed


def test_a_heavier_edge_is_preferred() -> None:
    """Of two waiting neighbours with weights 2 and 1, the lighter one is passed over half of the time.

    Otherwise the partner is drawn in proportion to the weights, so that the heavier one is chosen with probability 5/6.
    A lighter neighbour that waits alone is passed over half of the time, too.
    """
    graph = nx.Graph()
    graph.add_weighted_edges_from([(0, 1, 2), (0, 2, 1)])
    makers = [schedules.Matchmaker(graph, seed) for seed in range(2000)]
    partners = [[maker.partner_of(worker) for worker in (1, 2, 0)][-1] for maker in makers]
    assert partners.count(1) / 2000 == pytest.approx(5 / 6, abs=5 * (5 / 36 / 2000) ** 0.5)
    alone = [schedules.Matchmaker(graph, seed) for seed in range(2000)]
    partners = [[maker.partner_of(worker) for worker in (2, 0)][-1] for maker in alone]
    assert partners.count(2) / 2000 == pytest.approx(1 / 2, abs=5 * (1 / 4 / 2000) ** 0.5)


def test_heavier_edges_average_more_often_in_proportion() -> None:
    """Edges of weight 2 are used nearly twice as often as edges of weight 1, and nearly all owed averagings take place.

    In the exponential graph the edge to the antipode has weight 2.
    """
    graph = topology.build("exponential", 16)
    events = schedules.availability(graph, 1.0, 16 * 1000, 0)
    counts = events.communications_per_edge()
    by_weight = {w: np.mean([counts[edge] for edge in counts if graph.edges[edge]["weight"] == w]) for w in (1, 2)}
    assert 1.6 < by_weight[2] / by_weight[1] < 2.1
    assert 2 * sum(counts.values()) / events.gradients > 0.97


# common random numbers


def arrays(events: Schedule) -> list[np.ndarray]:
    return [events.kind, events.time, events.i, events.j]


@pytest.mark.parametrize("pairing", schedules.PAIRINGS)
def test_same_seed_same_events(pairing: str) -> None:
    draw = schedules.PAIRINGS[pairing]
    drawn = [draw(topology.build("torus", 12), 1.0, 500, s, clock=Clock(law="gamma")) for s in (0, 0, 1)]
    for one, two in zip(arrays(drawn[0]), arrays(drawn[1]), strict=True):
        np.testing.assert_array_equal(one, two)
    assert not np.array_equal(drawn[0].time, drawn[2].time)


@pytest.mark.parametrize("clock", [Clock(), Clock(law="gamma", slow_workers=2)])
@pytest.mark.parametrize(
    ("pairing", "graph", "rate", "message"),
    [
        ("poisson", "ring", 1.0, 0.0),
        ("poisson", "exponential", 2.0, 0.0),
        ("availability", "ring", 1.0, 0.0),
        ("availability", "complete", 2.0, 0.4),
        ("availability", "star", 0.5, 0.0),
    ],
)
def test_gradients_do_not_depend_on_the_pairing(
    clock: Clock, pairing: str, graph: str, rate: float, message: float
) -> None:
    """The times and workers of the gradients are the same for both pairings and every graph, rate and message time."""
    draw = schedules.PAIRINGS[pairing]
    events = draw(topology.build(graph, 8), rate, 300, 4, clock=clock, message=message)
    own = events.only(events.kind == GRADIENT)
    np.testing.assert_array_equal((own.time, own.i), clocks.gradient_events(clock, 8, 300, 4))


@given(
    name=st.sampled_from(GRAPHS),
    rate=st.floats(0.05, 4),
    message=st.sampled_from((0.0, 0.1, 3.0)),
    seed=st.integers(0, 1000),
)
def test_any_setting_ends(name: str, rate: float, message: float, seed: int) -> None:
    """Every combination of settings gives a schedule with all gradients, in order of time."""
    events = schedules.availability(topology.build(name, 4), rate, 80, seed, message=message)
    assert events.gradients == 80
    assert events.kind[-1] == GRADIENT
    assert (np.diff(events.time) >= 0).all()
    due(events, rate, seed)


@pytest.mark.parametrize("rate", [0.3, 1.0, 1.5, 2.0])
def test_communications_owed_have_the_moments_of_a_poisson_law(rate: float) -> None:
    owed = np.array(list(itertools.islice(schedules.communications_owed(rate, 0, 1), 4000)))
    assert owed.mean() == pytest.approx(rate, abs=5 * (rate / 4000) ** 0.5)
    assert owed.var() == pytest.approx(rate, rel=0.15)


def test_messages_take_no_time_under_poisson_clocks() -> None:
    with pytest.raises(SettingError, match="averages in no time"):
        schedules.poisson(topology.build("ring", 4), 1.0, 10, 0, message=0.1)


def test_ties_are_broken_at_random() -> None:
    """With constant gradient times all workers become available at once, and any pair can be the first to average."""
    ring = topology.build("ring", 16)
    clock = Clock(law="constant")
    first = {talks(schedules.availability(ring, 10.0, 32, seed, clock))[0] for seed in range(30)}
    assert len({(i, j) for _, i, j in first}) > 8


@pytest.mark.parametrize("wait", [False, True])
@pytest.mark.parametrize("message", [0.9, 1.1, 4.0])
@pytest.mark.parametrize("name", GRAPHS)
def test_a_slow_link_uses_every_edge(name: str, message: float, wait: bool) -> None:
    graph = topology.build(name, 8)
    clock = Clock(law="gamma", variation=0.1)
    events = schedules.availability(graph, 1.0, 8 * 100, 0, clock, message, fixed_count=True, wait=wait)
    counts = events.communications_per_edge()
    turns = [counts[min(i, j), max(i, j)] / weight for i, j, weight in graph.edges(data="weight")]
    assert max(turns) - min(turns) <= 2


@given(name=st.sampled_from(GRAPHS), rate=st.floats(0.05, 4), message=st.sampled_from((0.0, 0.1, 3.0)))
def test_workers_that_wait_have_a_bounded_backlog(name: str, rate: float, message: float) -> None:
    events = schedules.availability(topology.build(name, 4), rate, 80, 0, message=message, wait=True)
    made = np.bincount([worker for _, *pair in talks(events) for worker in pair], minlength=4)
    assert events.gradients == 80
    assert (rate * events.gradients_per_worker() - made <= 3 * rate + 2).all()

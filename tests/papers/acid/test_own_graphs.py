"""Tests that a newly registered graph appears in the existing tables and figures."""

import itertools
from collections.abc import Iterator

import networkx as nx
import pandas as pd
import pytest

from unlocked.gossip.topology import GRAPHS, Graph
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.papers.acid.items import comparisons, paper_tables

WHEEL = Graph("wheel", lambda workers, _seed: nx.wheel_graph(workers), 4, lambda workers: "")


@pytest.fixture(autouse=True)
def wheel() -> Iterator[None]:
    """Register a new graph for the test."""
    GRAPHS["wheel"] = WHEEL
    yield
    del GRAPHS["wheel"]


def context() -> Context:
    """Return a context with one run for every method and graph, which differ in their accuracy."""
    ways = [("allreduce", None), *itertools.product(("baseline", "acid"), ("complete", "ring", "wheel"))]
    runs = pd.DataFrame(ways, columns=["method", "graph"], index=[f"run {k}" for k in range(len(ways))])
    same = {"workers": 8, "seed": 0, "diverged": False, "optim.lr": 0.1, "commit": "c", "dirty": False}
    runs = runs.assign(**same, rate=runs["graph"].map(lambda name: 1.0 if name else None))
    runs["strength"] = runs["method"].map({"acid": 1.0})
    runs["test_accuracy"] = runs["worker_test_accuracy_mean"] = [k / 10 for k in range(len(runs))]
    runs["worker_test_accuracy_min"] = runs["test_accuracy"]
    return Context("acid_table_4", "", "", "quick", Frames(runs, pd.DataFrame(columns=["run", "metric"])))


def test_the_table_by_graph_has_a_row_for_it() -> None:
    rows = {row[0]: row[1] for row in paper_tables.table_4(context()).rows}
    assert rows["async. baseline, ring"] == "20.0"
    assert rows["async. baseline, wheel"] == "30.0"
    assert rows["A²CiD², ring"] == "50.0"
    assert rows["A²CiD², wheel"] == "60.0"


def test_methods_side_by_side_are_those_on_the_ring_unless_they_name_a_graph() -> None:
    """No row is a mean over several graphs, and every row has its own colour and line style."""
    frames = context().frames
    rows = {
        label: frames.select(**case).runs["test_accuracy"].tolist()
        for label, case in comparisons.list_compared_methods(frames).items()
    }
    assert rows == {
        "all-reduce": [0.0],
        "async. baseline, complete graph": [0.1],
        "async. baseline": [0.2],
        "A²CiD²": [0.5],
        "A²CiD², complete": [0.4],
        "async. baseline, wheel": [0.3],
        "A²CiD², wheel": [0.6],
    }
    looks = [comparisons.choose_look(label) for label in rows]
    assert len({(str(look["color"]), str(look.get("linestyle", "-"))) for look in looks}) == len(rows)

"""Tests that a newly registered graph appears in the existing tables and figures."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import networkx as nx
import pandas as pd
import pytest

from unlocked.gossip.topology import GRAPHS, Graph
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.papers.acid.items import comparisons, figures, paper_tables, tables

WHEEL = Graph("wheel", lambda workers, _seed: nx.wheel_graph(workers), 4, lambda workers: "")
CUBE = Graph("cube", WHEEL.build, 8, lambda workers: "" if workers in (8, 27, 64) else "must be a third power")


@pytest.fixture(autouse=True)
def wheel() -> Iterator[None]:
    """Register two new graphs, and restore the registry with its order after the test.

    All other graphs but two are removed meanwhile, because the constants of large graphs take long to compute.
    """
    shipped = dict(GRAPHS)
    for name in {*GRAPHS} - {"complete", "ring"}:
        del GRAPHS[name]
    GRAPHS.update(wheel=WHEEL, cube=CUBE)
    yield
    GRAPHS.clear()
    GRAPHS.update(shipped)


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


@pytest.mark.parametrize("table", [paper_tables.table_4, tables.heterogeneous_data])
def test_tables_by_graph_have_a_row_for_it(table) -> None:
    rows = {row[0]: row[1] for row in table(context()).rows}
    assert rows["async. baseline, ring"] == "20.0"
    assert rows["async. baseline, wheel"] == "30.0"
    assert rows["A²CiD², ring"] == "50.0"
    assert rows["A²CiD², wheel"] == "60.0"


def test_methods_side_by_side_are_those_on_the_ring_unless_they_name_a_graph() -> None:
    """No row is a mean over several graphs, and every row has its own colour and line style."""
    frames = context().frames
    rows = {
        label: frames.select(**case).runs["test_accuracy"].tolist()
        for label, case in comparisons.compared(frames).items()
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
    looks = [comparisons.look_of(label) for label in rows]
    assert len({(str(look["color"]), str(look.get("linestyle", "-"))) for look in looks}) == len(rows)


def test_constants_are_shown_where_there_is_the_number_of_workers() -> None:
    """A graph that does not exist for all numbers of workers is left out with a note; the others are still shown."""
    table = tables.graph_constants(context())
    assert [row[0] for row in table.rows] == ["complete", "ring", "wheel"]
    assert any("cube: does not exist for all" in note for note in table.notes)
    assert figures.graphs(context()).numbers["graph"].tolist() == ["complete", "ring", "wheel"]

"""Names and colours of methods, graphs and rates, and comparisons of runs, shared by all tables and figures."""

import functools
import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.colors import LinearSegmentedColormap

from unlocked.gossip import topology
from unlocked.gossip.topology import GRAPHS
from unlocked.items import style

NAMES = {"allreduce": "all-reduce", "baseline": "async. baseline", "acid": "A²CiD²"}
COLORS = {"allreduce": style.BLACK, "baseline": style.BLUE, "acid": style.RED}
WIDTHS: dict[str, dict[str, Any]] = {  # line styles with which overlapping curves stay visible
    "allreduce": {"linestyle": (0, (3, 1)), "zorder": 3},
    "baseline": {"linewidth": 1.1, "linestyle": (0, (1, 1)), "zorder": 4},
    "acid": {"linewidth": 1.0, "zorder": 3},
}
PARTITION_NAMES = {"iid": "iid", "dirichlet": "Dirichlet", "label_sorted": "label-sorted"}
Cases = Mapping[str, Mapping[str, Any]]  # settings that select the runs of a row, by the row's label
TIMES = {0.5: "half", 1.0: "", 2.0: "twice"}  # by communication rate: the word before `the communication`
DASHES = {0.5: ":", 1.0: "-", 2.0: "--"}


def list_colour_shades(method: str, count: int) -> list[Any]:
    """Return `count` shades of a method's colour, from light to full."""
    colors = LinearSegmentedColormap.from_list(method, ["0.94", COLORS[method]])
    return [colors(part) for part in np.linspace(1, 0.4, count)[::-1]]


def name_method(method: str, rate: float | None = None) -> str:
    """Return a method's name, with the communication rate if that is not 1: `A²CiD², twice the communication`."""
    times = "" if rate is None or pd.isna(rate) else TIMES.get(rate, f"{rate:g} ×")
    return f"{NAMES[method]}, {times} the communication" if times else NAMES[method]


def choose_look_by_rate(method: str, rate: float) -> dict[str, Any]:
    """Return the label, colour and line style of a method at a communication rate. All-reduce's is missing."""
    dashes = "-" if pd.isna(rate) else DASHES.get(rate, "-.")
    return {"label": name_method(method, rate), "color": COLORS[method], "linestyle": dashes}


def choose_look_by_workers(workers: Sequence[int]) -> Callable[[str, int], dict[str, Any]]:
    """Return a function from (method, number of workers) to the label and style of a curve.

    Larger numbers have darker shades. If there are several, many curves overlap: the baseline's are then dotted and
    on top, so that all stay visible.
    """
    colors = {method: dict(zip(workers, list_colour_shades(method, len(workers)), strict=True)) for method in NAMES}
    return lambda method, n: {
        "label": f"{NAMES[method]}, n = {n}",
        "color": colors[method][n],
        **(WIDTHS[method] if len(workers) > 1 else {}),
    }


@functools.cache
def chi(graph: str, workers: int) -> tuple[float, float]:
    """Return chi1 and chi2 of a graph. Cached because they take seconds for a thousand workers."""
    return topology.chi(topology.build(graph, workers))


def tabulate_graph_constants(graphs: Iterable[str], sizes: Sequence[int]) -> pd.DataFrame:
    """Return chi1, chi2 and `root` = sqrt(chi1 chi2), with one row per graph and number of workers."""
    rows = [(name, n, *chi(name, n)) for name, n in itertools.product(graphs, sizes)]
    table = pd.DataFrame(rows, columns=["graph", "workers", "chi1", "chi2"])
    return table.assign(root=(table["chi1"] * table["chi2"]) ** 0.5)


def look_up_reference(runs: pd.DataFrame, chosen: pd.Series, same: Sequence[str], names: Sequence[str]) -> pd.DataFrame:
    """Look up the reference run of every run, and return its columns `names`, indexed like `runs`.

    The reference run is the one among `chosen` with the same seed and the same values in the columns `same`. Values are
    missing if there is no such run or if it diverged.
    """
    keys = [*same, "seed"]
    references = runs[chosen & ~runs["diverged"]].set_index(keys)[[*names]]
    return runs[keys].join(references, on=keys)[[*names]]


TITLES: dict[str, Callable[[Any], str]] = {  # how a row's label shows the value of a setting
    "graph": lambda name: GRAPHS[name].title,
    "rate": lambda rate: f"{rate:g} com/∇",
}

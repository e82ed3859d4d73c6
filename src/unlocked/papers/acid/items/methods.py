"""Names and colours of methods, graphs and rates, shared by all tables and figures."""

import functools
from collections.abc import Callable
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


@functools.cache
def chi(graph: str, workers: int) -> tuple[float, float]:
    """Return chi1 and chi2 of a graph. Cached because they take seconds for a thousand workers."""
    return topology.chi(topology.build(graph, workers))


TITLES: dict[str, Callable[[Any], str]] = {  # how a row's label shows the value of a setting
    "graph": lambda name: GRAPHS[name].title,
    "rate": lambda rate: f"{rate:g} com/∇",
}

"""The README's picture in earlier releases: our test accuracies against the published ones."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from unlocked.analysis.inference import FEWEST
from unlocked.forward_gradient.method import Method
from unlocked.items import style
from unlocked.items.cell import TableCell
from unlocked.papers import PAPERS
from unlocked.papers.acid.items.methods import COLORS
from unlocked.papers.forward_gradient.items.tables import SPACES
from unlocked.report import headline
from unlocked.report.sources import Sources

NAMES = {own["method"]: label for label, own in headline.ACID_METHODS.items()}
MARKERS = {"activity": "^", "weight": "s", 32: "s", 64: "^"}  # by space or number of workers; otherwise a circle
NARROWEST = 5  # points on the x axis, so that tenths of a point do not look like large gaps
COLUMNS = [
    "paper",
    "setting",
    "label",
    "color",
    "marker",
    "published",
    "published_deviation",
    "ours",
    "deviation",
    "seeds",
]


def _style_cell(paper: str, cell: TableCell) -> tuple[str, str, str]:
    """Return the label, colour and marker of a cell's method."""
    own = cell.settings
    if paper == "acid":
        name = ", ".join(filter(None, [NAMES[own["method"]].removeprefix("asynchronous "), own.get("graph")]))
        color = style.SKY if own.get("graph") == "complete" else COLORS[own["method"]]
        return f"{name}, n = {own['workers']}", color, MARKERS.get(own["workers"], "o")
    method = Method(own["target"], own["guess"])
    label = ", ".join(filter(None, [method.label, SPACES.get(own.get("space", ""))]))
    return label, method.colour, MARKERS.get(own.get("space", ""), "o")


def list_points(sources: Sources) -> pd.DataFrame:
    """Return all that the picture shows, a row per published cell that was run."""
    rows = []
    for paper in PAPERS:
        found = headline.compare_all(sources, paper)
        for one in found:
            setting = headline.describe_setting([run for each in found for run in each.runs])
            theirs = (float(one.cell.value), float(one.cell.deviation or 0))
            ours = (round(one.accuracies.mean(), 4), round(one.accuracies.std(), 4), len(one.accuracies))
            rows.append((paper, setting, *_style_cell(paper, one.cell), *theirs, *ours))
    return pd.DataFrame(rows, columns=COLUMNS).fillna({"deviation": 0.0})


def draw_overview(points: pd.DataFrame) -> Figure:
    """Draw the result of `list_points`, a panel per paper. Points of fewer than three seeds are hollow."""
    figure, axes = style.new(1, len(PAPERS), height=2.9)
    titles = []
    for ax, (key, paper) in zip(axes, PAPERS.items(), strict=True):
        own = points[points["paper"] == key]
        _draw_points(ax, own)
        titles.append(f"{paper.short}: {own['setting'].iloc[0] if len(own) else 'not run'}")
    style.panel(axes, titles)
    return figure


def _draw_points(ax: Axes, points: pd.DataFrame) -> None:
    for point in points.itertuples():
        look = {"color": point.color, "marker": point.marker, "markersize": 4.5, "elinewidth": 0.6}
        look["markerfacecolor"] = point.color if point.seeds >= FEWEST else "white"
        ax.errorbar(point.published, point.ours, point.deviation, point.published_deviation, **look)
    ax.set(xlabel="published test accuracy (%)", ylabel="our test accuracy (%)")
    ax.margins(0.12)
    low, high = ax.get_xlim()
    ax.set_xlim(min(low, (low + high - NARROWEST) / 2), max(high, (low + high + NARROWEST) / 2))
    handles = {point.label: _make_handle(point.color, point.marker) for point in points.itertuples()}
    if (points["seeds"] < FEWEST).any():
        handles["hollow: fewer than three seeds"] = _make_handle("0.4", "o", face="white")
    references = points[points["color"] == style.BLACK]  # all-reduce, or backpropagation
    for reference in references.sort_values("published").tail(1).itertuples():  # the paper's best
        line: dict[str, Any] = {"color": "0.55", "linewidth": 0.7, "linestyle": "--", "zorder": 0}
        handles["gaps as published"] = ax.axline((reference.published, reference.ours), slope=1, **line)
    _add_legend(ax, list(handles.values()), list(handles))


def _make_handle(color: str, marker: str, face: str | None = None) -> Line2D:
    return Line2D([], [], color=color, marker=marker, markersize=4.5, linestyle="", markerfacecolor=face or color)


def _add_legend(ax: Axes, handles: Sequence[Line2D], labels: Sequence[str]) -> None:
    place = {"loc": "upper center", "bbox_to_anchor": (0.5, -0.27), "ncols": 2}
    ax.legend(handles, labels, columnspacing=0.8, handlelength=1.4, handletextpad=0.4, **place)

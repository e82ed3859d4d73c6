"""Draws our curves and the published ones, on the same axes or beside each other."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.lines import Line2D
from matplotlib.ticker import MaxNLocator

from unlocked.items import style
from unlocked.items.output import Canvas
from unlocked.papers.forward_gradient.published_curves import EPOCH, WINDOW

Look = Callable[..., dict[str, Any]]  # from the settings of a curve to its label and colour
LINE: dict[str, Any] = {"linewidth": 1.1}
TEST: dict[str, Any] = {"linewidth": 0.9, "linestyle": (0, (2.5, 1.2))}
UNDER: dict[str, Any] = {"linewidth": 2.4, "alpha": 0.35, "zorder": 1.8}
POINTS: dict[str, Any] = {"marker": "o", "markersize": 6, "markeredgewidth": 0, "linewidth": 0.5}  # for few vertices
TESTED: dict[str, Any] = {"marker": "s", "markersize": 3.5, "mfc": "white"}  # the first epoch has a single test
AXES = {"epoch": "epochs", "step": "steps", "block": "block"}


def _style_metric(metric: str) -> dict[str, Any]:
    return TEST if "test" in metric else LINE


def draw_ours(
    ax: Axes, numbers: pd.DataFrame, metrics: Sequence[str], along: str, by: Sequence[str], look: Look
) -> None:
    """Draw some metrics of `Frames.curves`. Only the lines of the first have labels."""
    for metric in metrics:
        options = _style_metric(metric) | ({} if metric == metrics[0] else {"label": "_"})
        if along == "step" and "test" in metric:
            options |= TESTED
        style.draw_curves(numbers, [(ax, metric, along)], by, lambda *key, options=options: look(*key) | options)


def draw_published(
    ax: Axes, points: pd.DataFrame, along: str, by: Sequence[str], look: Look, *, is_under: bool
) -> None:
    """Draw published curves: like ours, or wide and pale if they lie under ours."""
    for _, curve in points.groupby("curve"):
        first = curve.iloc[0]
        options = look(*first[list(by)]) | _style_metric(first["metric"])
        if is_under:
            options |= UNDER if along == "epoch" else UNDER | POINTS
        if along == "step" and "test" in first["metric"]:
            curve = curve[curve["step"] % EPOCH == 0]
        if is_under and along != "epoch" and "test" in first["metric"]:
            options["marker"] = "s"
        ax.plot(curve[along], curve["published"], gid=style.PUBLISHED, **options)


def label_axis(ax: Axes, along: str) -> None:
    ax.set_xlabel(AXES[along])
    ax.xaxis.set_major_locator(MaxNLocator(8 if along == "block" else 6, steps=[1, 2, 5, 10], integer=along != "epoch"))


def select_start(numbers: pd.DataFrame, *tables: pd.DataFrame) -> list[pd.DataFrame]:
    """Cut the tables at the progress of the unfinished runs in `numbers`, but not before the first epoch ends."""
    steps = numbers.loc[numbers["unfinished"].notna(), "step"] if "unfinished" in numbers else [WINDOW]
    last = max([EPOCH, *steps])
    return [rows[~(rows["step"] > last)] for rows in tables]  # rows of diverged runs have no step


def add_legend(figure: Canvas, keys: Mapping[str, Mapping[str, Any]], columns: int) -> None:
    """Add a legend with the colours of all labelled lines, then the kinds of line in `keys`."""
    entries: dict[str, Mapping[str, Any]] = {}
    keys = dict(keys)
    for line in (line for ax in figure.axes for line in ax.lines):
        label, is_unfinished, _ = str(line.get_label()).partition(" (unfinished: ")
        if not label.startswith("_"):
            entries[label] = LINE | {"color": line.get_color()}
        if line.get_marker() == TESTED["marker"] and line.get_gid() != style.PUBLISHED:
            keys["test"] = TEST | TESTED
        if is_unfinished:
            keys["ours, unfinished"] = style.UNFINISHED | {"markevery": None}
    entries |= {label: {**options, "color": "0.35"} for label, options in keys.items()}
    style.legend_below(figure, [Line2D([], [], **options) for options in entries.values()], list(entries), columns)

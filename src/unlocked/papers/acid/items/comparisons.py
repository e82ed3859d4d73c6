"""Our figure on the learning rate of A²CiD² and the strength of its momentum."""

import itertools
import math
from fractions import Fraction
from typing import Any

import pandas as pd
from matplotlib.axes import Axes

from unlocked._utils.units import format_fraction
from unlocked.gossip.topology import GRAPHS
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.measures import consensus
from unlocked.items.networks import describe_network
from unlocked.items.output import Figure
from unlocked.papers.acid.items.methods import COLORS, NAMES, choose_look_by_rate, list_colour_shades, name_method

PARTITION_NAMES = {"dirichlet": "Dirichlet", "label_sorted": "label-sorted"}
POINTS = 16  # percentage points of accuracy below the best value that are shown
NO_RATE = -0.07  # height of marks for learning rates at which all runs diverged: below the axis

Look = dict[str, Any]  # options of `Axes.plot`
ON_RING = {"method": "baseline", "graph": "ring"}
COMPLETE = f"{NAMES['baseline']}, complete graph"
FIXED: dict[str, tuple[dict[str, Any], Look]] = {  # by label: settings that select the runs, and style of the curve
    NAMES["allreduce"]: ({"method": "allreduce"}, {"color": COLORS["allreduce"]}),
    COMPLETE: ({"method": "baseline", "graph": "complete"}, {"color": COLORS["baseline"], "linestyle": ":"}),
    **{
        name_method("baseline", rate): (ON_RING | {"rate": rate}, choose_look_by_rate("baseline", rate))
        for rate in (1.0, 2.0)
    },
}
WEAKER = f"{NAMES['acid']}, c = "
MARKERS = ("o", "D", "s", "^")  # of A²CiD² at strengths 1, 1/4, 1/16 and 1/64


def choose_look(label: str) -> Look:
    """Return a method's style, given its label in `list_compared_methods`. Weaker A²CiD² has a lighter colour."""
    if label in FIXED:
        return FIXED[label][1] | {"label": label}
    method, _, title = label.rpartition(", ")
    if title in (titles := [kind.title for kind in GRAPHS.values()]):
        return choose_look(method) | {"label": label, "linestyle": (0, (1 + titles.index(title) % 5, 1, 1, 1))}
    strength = float(Fraction(label.removeprefix(WEAKER))) if label.startswith(WEAKER) else 1.0
    quarters = min(3, round(-math.log(strength, 4))) if strength < 1 else 0
    return {"label": label, "color": list_colour_shades("acid", 7)[(6, 3, 1, 0)[quarters]], "marker": MARKERS[quarters]}


def list_compared_methods(frames: Frames) -> dict[str, dict[str, Any]]:
    """Return the methods to compare that occur among the runs: the settings that select their runs, by label.

    The label names the graph if it is not the ring.
    """
    cases = {label: case for label, (case, _) in FIXED.items()}
    for c in sorted(frames.values("strength"), reverse=True):
        label = NAMES["acid"] if c == 1 else WEAKER + format_fraction(c)
        cases[label] = {"method": "acid", "graph": "ring", "strength": c}
    on_ring = [(label, case) for label, case in cases.items() if case.get("graph") == "ring"]
    for name, (label, case) in itertools.product(frames.values("graph"), on_ring):
        if name != "ring" and (name, case["method"]) != ("complete", "baseline"):
            cases[f"{label}, {GRAPHS[name].title}"] = case | {"graph": name}
    return {label: case for label, case in cases.items() if len(frames.select(**case).runs)}


REGIME = ["model.name", "model.width", "workers", "data.partition", "optim.clip"]  # settings of a training setup


def group_by_regime(frames: Frames) -> dict[str, Frames]:
    """Return the runs of each training setup, keyed by a title that describes the setup."""
    groups = {}
    for (name, width, workers, partition, clip), runs in frames.runs.groupby(REGIME, dropna=False, sort=False):
        data = f", {PARTITION_NAMES[partition]}" if partition != "iid" else ""
        clipped = "" if pd.isna(clip) else ", clipped"
        title = f"{describe_network(name, width)}{clipped}, n = {workers}{data}"
        groups[title] = frames.where(frames.runs.index.isin(runs.index))
    return groups


def draw_means(ax: Axes, table: pd.DataFrame, look: Look) -> None:
    """Plot a method's accuracies by learning rate with error bars, and a cross where some of the runs diverged.

    If all of them diverged, there is no mean. The cross is then below the axis, at a different height for each method.
    """
    x, y = table["learning_rate"], 100 * table["average"]
    place = NO_RATE * (1 + 0.6 * len(ax.containers))
    look = {"marker": "o", **look}
    ax.errorbar(x, y, yerr=100 * table["average_deviation"], markersize=3, elinewidth=0.7, **look)
    lost = table["diverged"] > 0
    cross = {"linestyle": "", "marker": "x", "color": look["color"]}
    ax.plot(x[lost & y.notna()], y[lost & y.notna()], markersize=6, **cross)
    if len(gone := x[lost & y.isna()]):  # an empty line without clipping would count as a point in the figure's corner
        ax.plot(gone, [place] * len(gone), transform=ax.get_xaxis_transform(), markersize=3.5, clip_on=False, **cross)


def summarise_by_learning_rate(frames: Frames) -> pd.DataFrame:
    """Summarise every method of `list_compared_methods` by learning rate; `row` is its label.

    The test accuracies are `average` (of the averaged model) and `workers` (mean over single workers). Under
    all-reduce, both are the same.
    """
    average = frames.column("test_accuracy")
    workers = frames.column("worker_test_accuracy_mean").fillna(average)
    frames = frames.assign(average=average, workers=workers, distance=consensus(frames))
    tables = []
    for label, case in list_compared_methods(frames).items():
        means = frames.select(**case).summary(["optim.lr"], "average", "workers", "distance")
        tables.append(means.sort_values("optim.lr").assign(row=label))
    return pd.concat(tables).rename(columns={"optim.lr": "learning_rate"})


def draw_against_learning_rate(ax: Axes, numbers: pd.DataFrame) -> None:
    """Plot the test accuracy of the averaged model against the learning rate, near the best value."""
    for label, table in numbers.groupby("row", sort=False):
        draw_means(ax, table, choose_look(str(label)))
    ax.set(xscale="log", xlabel="base learning rate", ylabel="test accuracy (%)")
    style.set_log_ticks(ax, sorted(numbers["learning_rate"].unique()))
    ax.tick_params(axis="x", pad=3 + 5.5 * numbers.loc[numbers["average"].isna(), "row"].nunique())
    worst, best = 100 * numbers["average"].agg(["min", "max"])
    if (span := best - worst) > 0:  # otherwise all runs diverged, or there is only one value
        ax.set_ylim(max(best - 1.2 * span, best - POINTS), best + 0.05 * min(span, POINTS))


def learning_rate(context: Context) -> Figure:
    regimes = {title: summarise_by_learning_rate(frames) for title, frames in group_by_regime(context.frames).items()}
    rows = math.ceil(len(regimes) / 2)
    figure, axes = style.new(rows, min(2, len(regimes)), height=0.4 + 2.3 * rows, squeeze=False)
    for ax, (title, numbers) in zip(axes.flat, regimes.items(), strict=False):
        draw_against_learning_rate(ax, numbers)
        ax.set_title(title)
    for ax in axes.flat[len(regimes) :]:
        ax.remove()
    style.shared_legend(figure, 3)
    return Figure(figure, pd.concat(numbers.assign(regime=title) for title, numbers in regimes.items()))

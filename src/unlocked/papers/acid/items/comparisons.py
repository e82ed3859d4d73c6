"""Our figures on the learning rate of A²CiD² and on the strength of its momentum."""

import itertools
import math
from collections.abc import Sequence
from fractions import Fraction
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes

from unlocked._utils.units import format_fraction
from unlocked.gossip.topology import GRAPHS
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.measures import consensus, mean_over_training
from unlocked.items.networks import describe_network
from unlocked.items.output import Canvas, drawn_from
from unlocked.papers.acid.items.methods import (
    COLORS,
    NAMES,
    PARTITION_NAMES,
    choose_look_by_rate,
    color_of_size,
    has_lower_learning_rate,
    list_colour_shades,
    look_up_reference,
    name_method,
)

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


def draw_means(ax: Axes, x: pd.Series, table: pd.DataFrame, key: str, scale: float, **look: Any) -> None:
    """Plot means in a column of `Frames.summary` with error bars, and a cross where some of the runs diverged.

    If all of them diverged, there is no mean. The cross is then below the axis, at a different height for each method.
    """
    y = scale * table[key]
    deviation = scale * table[f"{key}_deviation"]
    place = NO_RATE * (1 + 0.6 * len(ax.containers))
    look = {"marker": "o", **look}
    ax.errorbar(x, y, yerr=deviation, markersize=3, elinewidth=0.7, **look)
    lost = table["diverged"] > 0
    cross = {"linestyle": "", "marker": "x", "color": look["color"]}
    ax.plot(x[lost & y.notna()], y[lost & y.notna()], markersize=6, **cross)
    if len(gone := x[lost & y.isna()]):  # an empty line without clipping would count as a point in the figure's corner
        ax.plot(gone, [place] * len(gone), transform=ax.get_xaxis_transform(), markersize=3.5, clip_on=False, **cross)


def zoom_on_best(row: Sequence[Axes]) -> None:
    """Limit the common y axis of a row of panels to the values near the best one."""
    drawn = [line for ax in row for line in ax.lines if line.get_linestyle() != "None"]
    values = np.concatenate([line.get_ydata(orig=False) for line in drawn])
    values = values[np.isfinite(values)]
    if values.size and (span := np.ptp(values)) > 0:  # otherwise all runs diverged, or there is only one value
        best = values.max()
        row[0].set_ylim(max(best - 1.2 * span, best - POINTS), best + 0.05 * min(span, POINTS))


def summarise_by_learning_rate(frames: Frames, *metrics: str, **labels: Any) -> pd.DataFrame:
    """Summarise every method of `list_compared_methods` by learning rate.

    The columns are `metrics`, the consensus distance, the constant columns `labels`, and `row`, the method's label.
    """
    frames = frames.assign(distance=consensus(frames))
    tables = [
        frames.select(**case).summary(["optim.lr"], *metrics, "distance").sort_values("optim.lr").assign(row=label)
        for label, case in list_compared_methods(frames).items()
    ]
    return pd.concat(tables).assign(**labels).rename(columns={"optim.lr": "learning_rate"})


def draw_against_learning_rate(ax: Axes, numbers: pd.DataFrame) -> None:
    """Plot the test accuracy of the averaged model against the learning rate, with one curve per method."""
    for label, table in numbers.groupby("row", sort=False):
        draw_means(ax, table["learning_rate"], table, "average", 100, **choose_look(str(label)))
    ax.set(xscale="log")
    style.set_log_ticks(ax, sorted(numbers["learning_rate"].unique()))
    ax.tick_params(axis="x", pad=3 + 5.5 * numbers.loc[numbers["average"].isna(), "row"].nunique())


def add_accuracies(frames: Frames) -> Frames:
    """Add the test accuracies `average` (of the averaged model) and `workers` (mean over single workers).

    Under all-reduce, both are the same.
    """
    average = frames.column("test_accuracy")
    return frames.assign(average=average, workers=frames.column("worker_test_accuracy_mean").fillna(average))


def summarise_rates_by_network(context: Context) -> pd.DataFrame:
    """Return the accuracy of the averaged model and of single workers by learning rate, for every training setup."""
    tables = []
    for title, frames in group_by_regime(context.frames).items():
        tables.append(summarise_by_learning_rate(add_accuracies(frames), "average", "workers", regime=title))
    return pd.concat(tables)


@drawn_from(summarise_rates_by_network)
def learning_rate(numbers: pd.DataFrame, _: Context) -> Canvas:
    regimes = dict(list(numbers.groupby("regime", sort=False)))
    rows = math.ceil(len(regimes) / 2)
    figure, axes = style.new(rows, min(2, len(regimes)), height=0.4 + 2.3 * rows, squeeze=False)
    for ax, (title, group) in zip(axes.flat, regimes.items(), strict=False):
        draw_against_learning_rate(ax, group)
        ax.set(title=title, xlabel="base learning rate", ylabel="test accuracy (%)")
        zoom_on_best([ax])
    for ax in axes.flat[len(regimes) :]:
        ax.remove()
    style.shared_legend(figure, 3)
    return figure


MEASURES = {  # in the figure on strength: axis label, and whether it is a ratio to the baseline
    "distance": ("consensus distance\n/ baseline", True),
    "loss": ("loss difference\n/ baseline", True),
    "accuracy": ("workers' accuracy\n$-$ baseline (points)", False),
}


def divide_by_baseline(frames: Frames) -> Frames:
    """Express every measure relative to the baseline at rate 1 with the same seed, workers, data, pairing and momentum.

    The column `smaller` tells whether the run's learning rate is below that of this baseline.
    """
    frames = frames.assign(
        distance=consensus(frames),
        loss=mean_over_training(frames, "loss_difference"),
        accuracy=100 * frames.column("worker_test_accuracy_mean").astype(float),
    )
    runs = frames.runs
    same = ["workers", "data.partition", "pairing", "optim.momentum"]
    usual = (runs["method"] == "baseline") & (runs["rate"] == 1)
    baseline = look_up_reference(runs, usual, same, list(MEASURES))
    return frames.assign(
        **{
            key: runs[key] / baseline[key] if ratio else runs[key] - baseline[key]
            for key, (_, ratio) in MEASURES.items()
        },
        smaller=has_lower_learning_rate(runs, usual, same),
    )


def summarise_strengths(context: Context) -> pd.DataFrame:
    """Return `MEASURES` of the baseline at rate 2 and of A²CiD² by strength.

    There is one row per condition (see `group_by_condition`), number of workers and SGD momentum.
    """
    frames = divide_by_baseline(context.frames)
    tables = []
    names = {"optim.lr": "learning_rate", "optim.momentum": "sgd_momentum"}
    by = ["method", "workers", *names, "strength", "smaller"]
    for title, group in group_by_condition(frames).items():
        chosen = group.where((group.column("method") == "acid") | (group.column("rate") == 2))
        table = chosen.summary(by, *MEASURES).sort_values(
            ["workers", "optim.momentum", "strength"], na_position="first"
        )
        tables.append(table.rename(columns=names).assign(condition=title))
    return pd.concat(tables)


@drawn_from(summarise_strengths)
def strength(numbers: pd.DataFrame, _: Context) -> Canvas:
    conditions = dict(list(numbers.groupby("condition", sort=False)))
    values = sorted(numbers["strength"].dropna().unique())
    figure, axes = style.new(3, len(conditions), height=5.0, squeeze=False, sharex=True, sharey="row")
    for column, (title, here) in zip(axes.T, conditions.items(), strict=True):
        for (n, momentum), group in here.groupby(["workers", "sgd_momentum"]):
            look = {"color": color_of_size(n), "linestyle": "-" if momentum else "--"}
            look["label"] = f"n = {n}, SGD momentum {momentum:g}"
            draw_strengths(
                column, group.assign(x=group["strength"].map(values.index, na_action="ignore").fillna(-1)), look
            )
        column[0].set_title(title.replace(", ", ",\n"))
        column[-1].set(xlabel="strength c of A²CiD²", xticks=range(-1, len(values)))
        column[-1].set_xticklabels(["twice\nthe rate", *map(format_fraction, values)])
        column[-1].tick_params(axis="x", pad=8)  # leaves room for the crosses
    for row, (name, ratio) in zip(axes, MEASURES.values(), strict=True):
        row[0].set_ylabel(name)
        for ax in row:
            ax.axhline(float(ratio), color=COLORS["baseline"], linewidth=0.8, label=NAMES["baseline"])
            ax.axvline(-0.5, color="0.8", linewidth=0.6)
        if ratio:
            row[0].set_yscale("log", nonpositive="mask")  # negative if the average is worse than the workers
    marks: dict[str, Look] = {
        "smaller": {"marker": "o", "mfc": "white", "label": "at a smaller learning rate"},
        "diverged": {"marker": "x", "label": "some runs diverged (below the axis: all)"},
    }
    for mark, look in marks.items():
        if numbers[mark].any():
            axes[0, 0].plot([], [], linestyle="", markersize=5, color="0.3", **look)
    style.shared_legend(figure, 3)
    return figure


def group_by_condition(frames: Frames) -> dict[str, Frames]:
    """Return the runs of each combination of partition and pairing that occurs, keyed by title."""
    pairings = {"poisson": "", "availability": ", first come first served"}
    groups = {}
    for (pairing, suffix), (partition, name) in itertools.product(pairings.items(), PARTITION_NAMES.items()):
        groups[name + suffix] = frames.select(data__partition=partition, pairing=pairing)
    return {title: group for title, group in groups.items() if len(group.runs)}


def draw_strengths(axes: Sequence[Axes], group: pd.DataFrame, look: Look) -> None:
    """Draw one measure per panel of a column: the baseline at rate 2 (x = −1), then A²CiD² by strength."""
    for ax, key in zip(axes, MEASURES, strict=True):
        draw_means(ax, group["x"], group, key, 1, **look | {"linestyle": "", "label": None})
        weaker = group[group["x"] >= 0]
        ax.plot(weaker["x"], weaker[key], linewidth=1.0, **look)
        smaller = group[group["smaller"]]
        ax.plot(smaller["x"], smaller[key], "o", markersize=3, mfc="white", color=look["color"], zorder=3)

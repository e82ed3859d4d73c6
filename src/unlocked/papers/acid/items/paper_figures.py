"""Figures 1 and 3 to 6 of the A²CiD² paper. Figures 2 and 7, which show schedules, are in `figures` with our own.

Each selects its curves from the runs that it gets, so a scale can give several figures the same runs.
"""

from typing import Any

import networkx as nx
import pandas as pd
from matplotlib.axes import Axes

from unlocked.items import style
from unlocked.items.agreement import draw_agreement, measure_agreement
from unlocked.items.comparison import compare_cells, format_ours
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.output import Canvas, Figure, drawn_from
from unlocked.items.style import draw_curves
from unlocked.papers.acid.items.figures import DISTANCE, EPOCHS, LOSS, draw_graph
from unlocked.papers.acid.items.methods import (
    COLORS,
    NAMES,
    choose_look_by_rate,
    choose_look_by_workers,
    tabulate_graph_constants,
)

CURVE = ["method", "workers", "rate"]  # settings that identify a curve
NARROW = 1.3 * style.COLUMN  # inches: width of a figure with one panel


def _select_largest(frames: Frames) -> Frames:
    """Return the runs with the most workers."""
    return frames.select(workers=frames.values("workers")[-1:])


def _select_doubled_rate(frames: Frames) -> Frames:
    """Return the gossip runs with the most workers: the baseline at every rate, and A²CiD² at rate 1."""
    gossip = _select_largest(frames.select(method=["baseline", "acid"]))
    return gossip.where((gossip.column("method") == "baseline") | (gossip.column("rate") == 1))


def _draw_by_rate(ax: Axes, numbers: pd.DataFrame, metric: str) -> None:
    """Draw a curve for each method and communication rate."""
    draw_curves(numbers, [(ax, metric, "epoch")], ["method", "rate"], choose_look_by_rate)
    ax.set(xlabel=EPOCHS, ylabel=LOSS if metric == "train_loss" else f"consensus distance {DISTANCE}", yscale="log")


def _draw_by_workers(ax: Axes, numbers: pd.DataFrame) -> None:
    """Draw the training loss for each method and number of workers."""
    look = choose_look_by_workers(sorted(numbers["workers"].unique()))
    several = numbers["method"].nunique() > 1  # then curves overlap, and bands would hide them

    def choose_look(method: str, workers: int) -> dict[str, Any]:
        options = look(method, workers)
        return options if several else {key: options[key] for key in ("label", "color")}

    ordered = numbers.sort_values(["method", "workers"], ascending=[False, True], kind="stable")
    draw_curves(ordered, [(ax, "train_loss", "epoch")], ["method", "workers"], choose_look, band=not several)
    ax.set(xlabel=EPOCHS, ylabel=LOSS, yscale="log")


@drawn_from(lambda context: _select_doubled_rate(context.frames).curves(["train_loss"], CURVE))
def figure_1(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, ax = style.new(width=NARROW, height=2.6)
    _draw_by_rate(ax, numbers, "train_loss")
    ax.set_title(f"ring of {numbers['workers'].max()} workers")
    style.shared_legend(figure, 2)
    return figure


def _measure_complete_graph(context: Context) -> pd.DataFrame:
    """Return the numbers of figure 3: the curves of both panels, and the accuracy in the paper's caption."""
    by_size = context.frames.select(method="baseline", rate=1.0).curves(["train_loss"], CURVE)
    by_rate = _select_largest(context.frames).curves(["train_loss"], CURVE)
    return pd.concat([by_size.assign(panel="a"), by_rate.assign(panel="b"), compare_cells(context)])


@drawn_from(_measure_complete_graph)
def figure_3(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, (left, right) = style.new(1, 2, height=2.7, sharey=True)
    by_rate = numbers[numbers["panel"] == "b"]
    _draw_by_workers(left, numbers[numbers["panel"] == "a"])
    _draw_by_rate(right, by_rate, "train_loss")
    right.set_ylabel("")
    for cell in numbers[numbers["metric"] == "accuracy"].to_dict("records"):
        text = (
            f"test accuracy (%), n = {cell['workers']} at rate {cell['rate']:g}\nours: {format_ours(cell)}\n"
            f"published, on CIFAR-10: {cell['published']} ± {cell['published_deviation']}"
        )
        right.text(0.98, 0.98, text, transform=right.transAxes, ha="right", va="top", fontsize="small")
    style.set_panel_titles(
        (left, right), ["by number of workers", f"by communication rate, n = {by_rate['workers'].max()}"]
    )
    style.legends_below((left, right), (2, 1))
    return figure


@drawn_from(lambda context: context.frames.select(rate=1.0).curves(["train_loss"], CURVE))
def figure_4(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, ax = style.new(width=NARROW, height=2.8)
    _draw_by_workers(ax, numbers)
    style.shared_legend(figure, 2)
    return figure


def _measure_larger_ring(context: Context) -> pd.DataFrame:
    """Return the numbers of figure 5: the training loss of A²CiD², and consensus distances with the most workers."""
    loss = context.frames.select(method="acid", rate=1.0).curves(["train_loss"], CURVE)
    distance = _select_doubled_rate(context.frames).curves(["consensus_distance"], CURVE)
    return pd.concat([loss.assign(panel="a"), distance.assign(panel="b")])


@drawn_from(_measure_larger_ring)
def figure_5(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, (left, right) = style.new(1, 2, height=2.7)
    distance = numbers[numbers["panel"] == "b"]
    _draw_by_workers(left, numbers[numbers["panel"] == "a"])
    _draw_by_rate(right, distance, "consensus_distance")
    style.set_panel_titles(
        (left, right), ["training loss of A²CiD²", f"consensus distance, n = {distance['workers'].max()}"]
    )
    style.legends_below((left, right), 1)
    return figure


PUBLISHED_CHI = {"complete": (1, 1), "exponential": (2, 1), "ring": (13, 1)}  # of 16 workers, as the paper rounds them


def figure_6(_: Context) -> Figure:
    numbers = tabulate_graph_constants(PUBLISHED_CHI, [16])
    numbers[["published_chi1", "published_chi2"]] = list(PUBLISHED_CHI.values())
    figure, axes = style.new(1, len(numbers), width=0.8 * style.PAGE, height=2.2)
    for ax, row in zip(axes, numbers.itertuples(), strict=True):
        ours = rf"ours: $(\chi_1, \chi_2) = ({row.chi1:.2f}, {row.chi2:.2f})$"
        published = f"published: about ({row.published_chi1}, {row.published_chi2})"
        draw_graph(ax, row.graph, row.workers, f"{ours}\n{published}", nx.circular_layout)
    return Figure(figure, numbers)


@drawn_from(measure_agreement)
def agreement(numbers: pd.DataFrame, _: Context) -> Canvas:
    return draw_agreement(numbers, lambda cell: (NAMES[cell["method"]], COLORS[cell["method"]]))

"""Figures 1 and 3 to 6 of the A²CiD² paper. Figures 2 and 7, which show schedules, are in `figures` with our own.

Each selects its curves from the runs that it gets, so a scale can give several figures the same runs.
"""

from typing import Any

import networkx as nx
import pandas as pd
from matplotlib.axes import Axes

from unlocked.gossip import topology
from unlocked.items import style
from unlocked.items.agreement import draw_agreement, measure_agreement
from unlocked.items.comparison import compare_cells, format_ours
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.output import Figure
from unlocked.items.style import draw_curves
from unlocked.papers.acid.items.figures import EPOCHS, LOSS
from unlocked.papers.acid.items.methods import COLORS, NAMES, WIDTHS, chi, choose_look_by_rate, list_colour_shades

CURVE = ["method", "workers", "rate"]  # settings that identify a curve
DISTANCE = r"consensus distance $\frac{1}{n}\sum_i \|x_i-\bar x\|^2$"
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
    ax.set(xlabel=EPOCHS, ylabel=LOSS if metric == "train_loss" else DISTANCE, yscale="log")


def _draw_by_workers(ax: Axes, numbers: pd.DataFrame) -> None:
    """Draw the training loss for each method and number of workers. Larger numbers have darker shades."""
    counts = sorted(numbers["workers"].unique())
    several = numbers["method"].nunique() > 1  # then curves overlap, and bands would hide them

    def choose_look(method: str, workers: int) -> dict[str, Any]:
        colour = list_colour_shades(method, len(counts))[counts.index(workers)]
        look = {"label": f"{NAMES[method]}, n = {workers}", "color": colour}
        return look | WIDTHS[method] if several and len(counts) > 1 else look

    ordered = numbers.sort_values(["method", "workers"], ascending=[False, True], kind="stable")
    draw_curves(ordered, [(ax, "train_loss", "epoch")], ["method", "workers"], choose_look, band=not several)
    ax.set(xlabel=EPOCHS, ylabel=LOSS, yscale="log")


def figure_1(context: Context) -> Figure:
    numbers = _select_doubled_rate(context.frames).curves(["train_loss"], CURVE)
    figure, ax = style.new(width=NARROW, height=2.6)
    _draw_by_rate(ax, numbers, "train_loss")
    ax.set_title(f"ring of {numbers['workers'].max()} workers")
    style.shared_legend(figure, 2)
    return Figure(figure, numbers)


def figure_3(context: Context) -> Figure:
    """Its numbers are the curves of both panels, and the accuracy in the paper's caption."""
    by_size = context.frames.select(method="baseline", rate=1.0).curves(["train_loss"], CURVE)
    by_rate = _select_largest(context.frames).curves(["train_loss"], CURVE)
    numbers = pd.concat([by_size.assign(panel="a"), by_rate.assign(panel="b"), compare_cells(context)])
    figure, (left, right) = style.new(1, 2, height=2.7, sharey=True)
    _draw_by_workers(left, by_size)
    _draw_by_rate(right, by_rate, "train_loss")
    right.set_ylabel("")
    for cell in numbers[numbers["metric"] == "accuracy"].to_dict("records"):
        text = (
            f"test accuracy (%), n = {cell['workers']} at rate {cell['rate']:g}\nours: {format_ours(cell)}\n"
            f"published, on CIFAR-10: {cell['published']} ± {cell['published_deviation']}"
        )
        note = right.text(0.98, 0.98, text, transform=right.transAxes, ha="right", va="top", fontsize="small")
        note.set(bbox={"facecolor": "white", "linewidth": 0, "pad": 1}, zorder=1.75)  # above the grid, below the curves
    style.set_panel_titles(
        (left, right), ["by number of workers", f"by communication rate, n = {by_rate['workers'].max()}"]
    )
    style.legends_below((left, right), (2, 1))
    return Figure(figure, numbers)


def figure_4(context: Context) -> Figure:
    numbers = context.frames.select(rate=1.0).curves(["train_loss"], CURVE)
    figure, ax = style.new(width=NARROW, height=2.8)
    _draw_by_workers(ax, numbers)
    style.shared_legend(figure, 2)
    return Figure(figure, numbers)


def figure_5(context: Context) -> Figure:
    loss = context.frames.select(method="acid", rate=1.0).curves(["train_loss"], CURVE)
    distance = _select_doubled_rate(context.frames).curves(["consensus_distance"], CURVE)
    figure, (left, right) = style.new(1, 2, height=2.7)
    _draw_by_workers(left, loss)
    _draw_by_rate(right, distance, "consensus_distance")
    style.set_panel_titles(
        (left, right), ["training loss of A²CiD²", f"consensus distance, n = {distance['workers'].max()}"]
    )
    style.legends_below((left, right), (1, 1))
    return Figure(figure, pd.concat([loss.assign(panel="a"), distance.assign(panel="b")]))


PUBLISHED_CHI = {"complete": (1, 1), "exponential": (2, 1), "ring": (13, 1)}  # of 16 workers, as the paper rounds them


def figure_6(_: Context) -> Figure:
    workers = 16
    figure, axes = style.new(1, len(PUBLISHED_CHI), width=0.8 * style.PAGE, height=2.2)
    rows = []
    for ax, (name, published) in zip(axes, PUBLISHED_CHI.items(), strict=True):
        graph = topology.build(name, workers)
        places = nx.circular_layout(graph)
        nx.draw_networkx_edges(graph, places, ax=ax, width=0.5, edge_color=style.BLUE, alpha=0.6)
        nx.draw_networkx_nodes(graph, places, ax=ax, node_size=12, node_color=style.BLACK)
        ax.set(title=topology.GRAPHS[name].title, aspect="equal", xlim=(-1.2, 1.2), ylim=(-1.2, 1.2))
        ax.axis("off")
        chi1, chi2 = chi(name, workers)
        ours = rf"ours: $(\chi_1, \chi_2) = ({chi1:.2f}, {chi2:.2f})$"
        ax.text(0.5, -0.08, f"{ours}\npublished: about {published}", transform=ax.transAxes, ha="center", va="top")
        rows.append((name, workers, chi1, chi2, (chi1 * chi2) ** 0.5, *published))
    columns = ["graph", "workers", "chi1", "chi2", "root", "published_chi1", "published_chi2"]
    return Figure(figure, pd.DataFrame(rows, columns=columns))


def agreement(context: Context) -> Figure:
    cells = measure_agreement(context)
    return Figure(draw_agreement(cells, lambda cell: (NAMES[cell["method"]], COLORS[cell["method"]])), cells)

"""Draws our own figures on A²CiD², and the paper's figures 2 and 7; its others are in `paper_figures`.

`configs/acid/items.yaml` describes the figures and lists their runs.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import networkx as nx
import numpy as np
import pandas as pd
from matplotlib.axes import Axes

from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.gossip.clock import Clock
from unlocked.gossip.schedule import COMMUNICATION, EXPONENTIAL, GRADIENT, Schedule
from unlocked.gossip.topology import GRAPHS
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.measures import consensus, exponent, lowest, time_to
from unlocked.items.output import Canvas, Figure, drawn_from
from unlocked.items.style import draw_curves
from unlocked.papers.acid.cluster import CLUSTER
from unlocked.papers.acid.items.methods import (
    COLORS,
    FITTED,
    NAMES,
    WIDTHS,
    at_rate,
    by_workers,
    constants,
    graphs_of,
    named,
    shades,
)

EPOCHS = "epochs (all workers)"
TIME = "time (mean gradient durations)"
LOSS = "training loss of the workers (nats)"
DISTANCE = r"$\frac{1}{n}\sum_i \|x_i-\bar x\|^2$"


LOSS_AND_DISTANCE = ["train_loss", "consensus_distance"]
_LOSS_AND_ACCURACY = ["train_loss", "test_accuracy"]


@drawn_from(lambda context: context.frames.curves(LOSS_AND_DISTANCE, ["method", "rate"]))
def doubled_rate(numbers: pd.DataFrame, context: Context) -> Canvas:
    figure, axes = style.new(1, 2, height=2.3)
    panels = [(ax, metric, "epoch") for ax, metric in zip(axes, LOSS_AND_DISTANCE, strict=True)]
    draw_curves(numbers, panels, ["method", "rate"], at_rate)
    axes[0].set(xlabel=EPOCHS, ylabel=LOSS, yscale="log")
    axes[1].set(xlabel=EPOCHS, ylabel=f"consensus distance {DISTANCE}", yscale="log")
    where = f"ring of {context.settings.largest} workers"
    style.panel(axes, [f"training loss, {where}", f"consensus distance, {where}"])
    style.shared_legend(figure, 3)
    return figure


@drawn_from(lambda context: context.frames.curves(_LOSS_AND_ACCURACY, ["method", "workers", "rate"]))
def _draw_narrow_ring(numbers: pd.DataFrame, _: Context) -> Canvas:
    accuracies = numbers[numbers["metric"] == "test_accuracy"].sort_values("step")
    if "unfinished" in accuracies:
        accuracies = accuracies[accuracies["unfinished"].isna()]
    last = {named(row.method, row.rate): f": {100 * row.mean:.1f} %" for row in accuracies.itertuples()}
    figure, axes = style.new(1, 2, height=2.5)
    panels = [(ax, metric, "epoch") for ax, metric in zip(axes, _LOSS_AND_ACCURACY, strict=True)]
    draw_curves(numbers, panels, ["method", "rate"], at_rate)
    for line in (*axes[0].lines, *axes[1].lines):  # those of unfinished runs have other labels, and get no value
        label = str(line.get_label())
        line.set_label(label + last.get(label, ""))
    axes[0].set(xlabel=EPOCHS, ylabel=LOSS)
    axes[1].set(xlabel=EPOCHS, ylabel="test accuracy of the average (%)")
    style.percent(axes[1])
    where = f"{numbers['workers'].max()} workers"
    style.panel(axes, [f"training loss, {where}", f"test accuracy, {where}"])
    style.shared_legend(figure, 2)
    return figure


def asynchronous_trace(schedule: Schedule, horizon: float) -> pd.DataFrame:
    """Return what each worker does until `horizon`, as rows (worker, kind, start, end, peer).

    A `gradient` lasts from one gradient event of its worker to the next, because workers compute all the time. An
    `averaging` takes no time, and `peer` is the other worker.
    """
    kinds = pd.Series(schedule.kind).map({GRADIENT: "gradient", COMMUNICATION: "averaging"})
    rows = pd.DataFrame({"worker": schedule.i, "kind": kinds, "end": schedule.time, "peer": schedule.j})
    begun = rows.groupby(["worker", "kind"])["end"].shift(fill_value=0.0)
    rows.insert(2, "start", begun.where(kinds == "gradient", rows["end"]))
    return rows[rows["start"] < horizon].assign(end=rows["end"].clip(upper=horizon)).reset_index(drop=True)


def synchronous_trace(schedule: Schedule, horizon: float, averaging: float) -> pd.DataFrame:
    """Return what each worker would do under all-reduce, with the gradient durations of the same schedule.

    After every gradient, all workers wait for the slowest one and then average for `averaging` units of time. The rows
    are as in `asynchronous_trace`, with the kinds `gradient`, `idle` and `communication`.
    """
    gradients = schedule.kind == GRADIENT
    durations = [np.diff(schedule.time[gradients & (schedule.i == w)], prepend=0.0) for w in range(schedule.workers)]
    rows: list[tuple[int, str, float, float, int]] = []
    start = 0.0
    for step in zip(*durations, strict=False):
        barrier = start + max(step)
        for worker, duration in enumerate(step):
            bounds = start, start + duration, barrier, barrier + averaging
            for kind, a, b in zip(("gradient", "idle", "communication"), bounds, bounds[1:], strict=False):
                if a < min(b, horizon):
                    rows.append((worker, kind, a, min(b, horizon), -1))
        start = barrier + averaging
    return pd.DataFrame(rows, columns=["worker", "kind", "start", "end", "peer"])


SPANS = {"gradient": style.SKY, "communication": style.PURPLE, "idle": "0.93"}


def figure_2(context: Context) -> Figure:
    workers = 6
    horizon = 6.0
    averaging = 0.25
    events = schedules.poisson(topology.build("ring", workers), 1.0, gradients=workers * 60, seed=context.seeds[0])
    together = synchronous_trace(events, horizon, averaging)
    alone = asynchronous_trace(events, horizon)
    figure, axes = style.new(1, 2, height=2.1, sharey=True)
    for ax, trace in zip(axes, (together, alone), strict=True):
        for (kind, worker), own in trace[trace["kind"].isin(SPANS)].groupby(["kind", "worker"]):
            bars = list(zip(own["start"], own["end"] - own["start"], strict=True))
            ax.broken_barh(bars, (worker - 0.36, 0.72), color=SPANS[kind], edgecolor="white", linewidth=0.8, label=kind)
        for row in trace[trace["kind"] == "averaging"].itertuples():
            pair = [row.worker, row.peer]
            label = "averaging of a pair"
            ax.plot([row.start] * 2, pair, color=style.PURPLE, linewidth=1, marker="o", markersize=2.5, label=label)
        ax.set(xlabel=TIME, xlim=(0, horizon), yticks=range(workers))
        ax.grid(False)
    axes[0].set_ylabel("worker")
    axes[0].invert_yaxis()
    style.panel(axes, ["synchronous: all-reduce after every gradient", "asynchronous: pairs average when they meet"])
    style.shared_legend(figure, 4)
    return Figure(figure, pd.concat([together.assign(panel="synchronous"), alone.assign(panel="asynchronous")]))


def draw_graph(ax: Axes, name: str, workers: int, text: str, layout: Callable[[nx.Graph], Any]) -> None:
    """Draw a graph with its title above and `text` below it. `layout` returns the places of its nodes."""
    graph = topology.build(name, workers)
    places = layout(graph)
    nx.draw_networkx_edges(graph, places, ax=ax, width=0.5, edge_color=style.BLUE, alpha=0.6)
    nx.draw_networkx_nodes(graph, places, ax=ax, node_size=12, node_color=style.BLACK)
    ax.set(title=GRAPHS[name].title, aspect="equal", xlim=(-1.2, 1.2), ylim=(-1.2, 1.2))
    ax.axis("off")
    ax.text(0.5, -0.08, text, transform=ax.transAxes, ha="center", va="top")


def graphs(_: Context) -> Figure:
    numbers = constants([name for name in graphs_of([16]) if name not in ("path", "erdos_renyi")], [16])
    figure, axes = style.new(1, len(numbers), height=1.6)
    for ax, row in zip(axes, numbers.itertuples(), strict=True):
        text = f"$\\chi_1={row.chi1:.2f}$\n$\\chi_2={row.chi2:.2f}$"
        draw_graph(ax, row.graph, row.workers, text, nx.kamada_kawai_layout)
    return Figure(figure, numbers)


@drawn_from(lambda context: context.frames.curves(["train_loss"], ["method", "workers"]))
def complete_graph(numbers: pd.DataFrame, context: Context) -> Canvas:
    workers = context.settings.workers
    figure, axes = style.new(1, len(workers), height=1.9, sharex=True, sharey=True, squeeze=False)
    for n, ax in zip(workers, axes[0], strict=True):
        for method in ("baseline", "allreduce"):
            own = numbers[(numbers["workers"] == n) & (numbers["method"] == method)]
            look = WIDTHS[method] | {"color": COLORS[method], "label": NAMES[method]}
            draw_curves(own, [(ax, "train_loss", "epoch")], ["method"], lambda _, look=look: look)
        ax.set(xlabel="epochs", yscale="log", title=f"n = {n}")
    axes[0, 0].set_ylabel(LOSS)
    style.shared_legend(figure, 2)
    return figure


def growing_and_apart(context: Context) -> pd.DataFrame:
    """Return the numbers of `ring_curves`.

    These are the training loss at rate 1 by number of workers, and the consensus distance of the largest number of
    workers by rate.
    """
    frames = context.frames
    largest = context.settings.largest
    by = ["method", "workers", "rate"]
    once = frames.select(rate=1.0, workers=context.settings.workers).curves(["train_loss"], by)
    return pd.concat([once, frames.select(workers=largest).curves(["consensus_distance"], by)])


@drawn_from(growing_and_apart)
def ring_curves(numbers: pd.DataFrame, context: Context) -> Canvas:
    figure, (left, right) = style.new(1, 2, height=2.6)
    workers = context.settings.workers
    largest = context.settings.largest
    panels = {
        "train_loss": (left, ["method", "workers"], by_workers(workers)),
        "consensus_distance": (right, ["method", "rate"], at_rate),
    }
    for metric, (ax, by, look) in panels.items():
        own = numbers[numbers["metric"] == metric]
        draw_curves(own, [(ax, metric, "epoch")], by, look, band=ax is right)
    left.set(xlabel=EPOCHS, ylabel=LOSS, yscale="log")
    right.set(xlabel=EPOCHS, ylabel=f"consensus distance {DISTANCE}", yscale="log")
    style.panel((left, right), ["training loss on the ring", f"consensus distance, n = {largest}"])
    style.legends_below((left, right), (2, 1))
    return figure


def against_both_clocks(context: Context) -> pd.DataFrame:
    """Return the numbers of `larger_setting`: loss and accuracy against epochs and against virtual time."""
    frames = context.frames.select(rate=[1.0, None])
    clocks = ("epoch", "virtual_time")
    return pd.concat([frames.curves(_LOSS_AND_ACCURACY, ["method", "workers"], x).assign(against=x) for x in clocks])


@drawn_from(against_both_clocks)
def larger_setting(numbers: pd.DataFrame, context: Context) -> Canvas:
    figure, axes = style.new(2, 2, height=4.2)
    workers = context.settings.large.workers
    for column, x in zip(axes.T, ("epoch", "virtual_time"), strict=True):
        panels = [(ax, metric, x) for ax, metric in zip(column, _LOSS_AND_ACCURACY, strict=True)]
        draw_curves(numbers[numbers["against"] == x], panels, ["method", "workers"], by_workers(workers))
    axes[0, 0].set(ylabel=LOSS, yscale="log")
    axes[0, 1].set(yscale="log", xscale="log")
    axes[1, 0].set(ylabel="test accuracy of the average (%)", xlabel=EPOCHS)
    style.percent(*axes[1])
    axes[1, 1].set(xlabel=TIME, xscale="log")
    style.panel(axes.flat, ["against epochs", "against time"] * 2)
    style.shared_legend(figure, 3)
    return figure


def figure_7(context: Context) -> Figure:
    workers = 32
    names = ("complete", "exponential", "ring")
    figure, axes = style.new(1, len(names), height=2.5)
    numbers = []
    for ax, name in zip(axes, names, strict=True):
        edges = averagings_by_edge(name, workers, context.seeds[0], 2000, CLUSTER)
        both = pd.concat([edges, edges.rename(columns={"i": "j", "j": "i"})])
        relative = both.assign(relative=both["count"] / both["expected"]).pivot(
            index="i", columns="j", values="relative"
        )
        ax.set_facecolor("0.82")  # grey: pairs without an edge; white: as often as expected
        image = ax.imshow(relative, cmap="RdBu_r", vmin=0.5, vmax=1.5)
        ax.grid(False)
        p = edges["p_value"][0]
        dispersion = edges["chi_square"][0] / (len(edges) - 1)
        probability = "p < .001" if p < 0.001 else f"p = {p:.3f}".replace("0.", ".")
        test = f"$\\chi^2$ test: {probability}\n$\\chi^2$ / degrees of freedom: {dispersion:.2f}"
        ax.set_title(f"{GRAPHS[name].title}\n{test}", fontsize="small")
        ax.set(xlabel="worker", xticks=range(0, workers, 10), yticks=range(0, workers, 10))
        numbers.append(edges)
    axes[0].set_ylabel("worker")
    figure.colorbar(image, ax=axes, shrink=0.8, label="averagings / expected")
    return Figure(figure, pd.concat(numbers))


def averagings_by_edge(
    name: str, workers: int, seed: int, gradients: int = 1000, clock: Clock = EXPONENTIAL
) -> pd.DataFrame:
    """Return counted and expected averagings per edge in so many `gradients` per worker, and a χ² test of them."""
    import scipy.stats

    graph = topology.build(name, workers)
    counts = schedules.availability(graph, 1.0, workers * gradients, seed, clock).communications_per_edge()
    rates = topology.edge_rates(graph)
    edges = pd.DataFrame([{"graph": name, "i": i, "j": j, "count": counts.get((i, j), 0)} for i, j in rates])
    edges["expected"] = sum(counts.values()) * np.array(list(rates.values())) / sum(rates.values())
    test = scipy.stats.chisquare(edges["count"], edges["expected"])
    return edges.assign(chi_square=test.statistic, p_value=test.pvalue)


def equivalent_rates(context: Context) -> pd.DataFrame:
    """Return the consensus distance by method, rate and number of workers.

    For A²CiD², also return the communication rate at which the baseline would have the same distance.
    """
    import scipy.interpolate

    frames = context.frames.assign(distance=consensus(context.frames))
    keys = ["workers", "method", "rate"]
    numbers = frames.summary(keys, "distance").sort_values(keys, ascending=[True, False, True], kind="stable")
    for n in frames.values("workers"):
        done = frames.completed.select(workers=n)
        baseline = done.select(method="baseline").runs.groupby("rate")["distance"].mean()
        own = done.select(method="acid").runs["distance"]
        x = np.log(baseline)
        y = np.log(baseline.index)
        rates = np.exp(np.log(own).map(scipy.interpolate.interp1d(x, y, fill_value="extrapolate")))
        found = (numbers["workers"] == n) & (numbers["method"] == "acid")
        numbers.loc[found, ["equivalent_rate", "deviation"]] = rates.mean(), 0.0 if len(rates) == 1 else rates.std()
    return numbers


@drawn_from(equivalent_rates)
def equivalent_rate(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, (left, right) = style.new(1, 2, height=2.6)
    workers = sorted(numbers["workers"].unique())
    ours = numbers[numbers["method"] == "acid"].set_index("workers")
    for n, color in zip(workers, shades("baseline", len(workers)), strict=True):
        baseline = numbers[(numbers["method"] == "baseline") & (numbers["workers"] == n)]
        look: dict[str, Any] = {"color": color, "marker": "o", "markersize": 3}
        left.loglog(baseline["rate"], baseline["distance"], label=f"{NAMES['baseline']}, n = {n}", **look)
    label = f"{NAMES['acid']} at rate 1"
    for n in workers:
        left.axhline(ours["distance"][n], color=COLORS["acid"], linestyle=":", linewidth=1, label=f"{label}, distance")
    points = ours["equivalent_rate"], ours["deviation"]
    right.errorbar(ours.index, *points, color=COLORS["acid"], marker="o", markersize=4, label=f"{label}, worth")
    right.axhline(2, color="0.6", linestyle="--", linewidth=1, label="the claim: 2")
    right.set(xscale="log", xlabel="workers", ylabel=f"equivalent rate of the {NAMES['baseline']}")
    left.set(xlabel="communications per gradient", ylabel="consensus distance")
    style.log_ticks(left, sorted(numbers["rate"].unique()))
    style.log_ticks(right, workers)
    left.yaxis.minorticks_off()
    style.shared_legend(figure, 3)
    style.panel((left, right), ["consensus distance by communication rate", "what A²CiD² is worth"])
    return figure


def decay_rate(rows: pd.DataFrame) -> float:
    """Return the rate at which a run's consensus distance decays exponentially.

    It is fitted to the last two thirds of the run, without values so small that they are rounding errors. NaN if fewer
    than three values remain.
    """
    time = rows["virtual_time"]
    value = rows["value"]
    kept = (time > time.max() / 3) & (value > 1e-20 * value.iloc[0])
    return -float(np.polyfit(time[kept], np.log(value[kept]), 1)[0]) if kept.sum() > 2 else float("nan")


# By method: column of `constants` with the time scale, vertical shift of the points, symbol in the legend.
THEORY = {"baseline": ("chi1", -0.15, r"$1/\chi_1$"), "acid": ("root", 0.15, r"$1/\sqrt{\chi_1\chi_2}$")}


def decays(context: Context) -> pd.DataFrame:
    """Return the measured and the predicted decay rate of the consensus distance, by graph and method."""
    measured = {run: decay_rate(rows) for run, rows in context.frames.rows("consensus_distance").groupby("run")}
    frames = context.frames.assign(measured=pd.Series(measured))
    table = frames.summary(["graph", "workers", "method"], "measured")
    times = constants(table["graph"].unique(), frames.values("workers")).set_index("graph")
    table["theory"] = [1 / times.loc[row.graph, THEORY[row.method][0]] for row in table.itertuples()]
    table["order"] = table["graph"].map(list(GRAPHS).index)
    table = table.sort_values("order", kind="stable").rename(columns={"measured_deviation": "deviation"})
    return table[["graph", "workers", "method", "theory", "measured", "deviation", "runs"]]


@drawn_from(decays)
def pure_gossip(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, ax = style.new(width=style.COLUMN * 1.4, height=2.8)
    for method, (_column, shift, symbol) in THEORY.items():
        rows = numbers[numbers["method"] == method]
        y = np.arange(len(rows)) + shift
        look = {"linestyle": "", "color": COLORS[method]}
        ax.errorbar(rows["measured"], y, xerr=rows["deviation"], marker="o", markersize=4, label=NAMES[method], **look)
        ax.plot(rows["theory"], y, marker="|", markersize=11, label=f"theory, {symbol}", **look)
    ax.set_yticks(range(len(rows)), [GRAPHS[name].title for name in rows["graph"]])
    ax.invert_yaxis()
    ax.set(xscale="log", xlabel="decay of the consensus distance (per gradient time)")
    style.shared_legend(figure, 2)
    return figure


def exponents(_: Context) -> Figure:
    sizes = (8, 16, 32, 64, 128, 256, 512, 1024)
    colors = dict(zip(("ring", "torus", "exponential", "complete"), style.sequence(4), strict=True))
    figure, axes = style.new(1, 2, height=2.5, sharey=True)
    numbers = []
    for name, own in constants(colors, sizes).groupby("graph", sort=False):
        for ax, quantity in zip(axes, ("chi1", "root"), strict=True):
            slope = exponent(FITTED, own.loc[own["workers"].isin(FITTED), quantity])
            label = f"{GRAPHS[name].title}, slope {slope:.2f}"
            ax.loglog(sizes, own[quantity], marker="o", markersize=3, color=colors[name], label=label)
            numbers.append(own[["graph", "workers"]].assign(quantity=quantity, value=own[quantity], slope=slope))
            ax.set_xlabel("workers")
            ax.legend(fontsize=6)
    axes[0].set_ylabel("time scale (gradient times)")
    style.panel(axes, [rf"$\chi_1$: {NAMES['baseline']}", r"$\sqrt{\chi_1\chi_2}$: A²CiD²"])
    return Figure(figure, pd.concat(numbers))


MARKERS = {"allreduce": "s", "baseline": "o", "acid": "D"}
SHIFTS = {"allreduce": -0.012, "baseline": 0.0, "acid": 0.012}  # shares of the axis, so that points do not overlap


def times_to_a_loss(context: Context) -> pd.DataFrame:
    """Return the time to a training loss by method, for different gradient times and slowdowns of one worker."""
    loss = 1.02 * lowest(context.frames.completed).max()  # reached by every run
    runs = context.frames.runs.assign(time=time_to(context.frames, loss))
    slow = runs["clock.slow_workers"] == 1
    calm = runs["clock.variation"] == runs["clock.variation"].min()
    one_slow = pd.concat([runs[~slow & calm].assign(x=1.0), runs[slow].assign(x=runs["clock.slow_factor"])])
    cases = {"spread": runs[~slow].assign(x=runs["clock.variation"]), "slow worker": one_slow}
    both = pd.concat([points.assign(case=case) for case, points in cases.items()])
    times = both.groupby(["case", "x", "method"], sort=False)["time"].agg(time="mean", deviation="std").fillna(0.0)
    return times.reset_index().assign(loss=loss)[["case", "x", "method", "loss", "time", "deviation"]]


@drawn_from(times_to_a_loss)
def stragglers(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(1, 2, height=2.4, sharey=True)
    for ax, case in zip(axes, ("spread", "slow worker"), strict=True):
        points = numbers[numbers["case"] == case]
        for method, color in COLORS.items():
            own = points[points["method"] == method].sort_values("x")
            places = own["x"] + SHIFTS[method] * np.ptp(points["x"])
            look: dict[str, Any] = {"color": color, "label": NAMES[method], "marker": MARKERS[method]}
            ax.errorbar(places, own["time"], own["deviation"], linewidth=0.8, markersize=4, **look)
    loss = numbers["loss"].iloc[0]
    axes[0].set(xlabel="coefficient of variation of gradient times", ylabel=f"{TIME}\nto training loss {loss:.2g}")
    axes[1].set(xlabel="slowdown of one worker (factor)")
    axes[0].set_ylim(bottom=0)
    style.shared_legend(figure, 3)
    style.panel(axes, ["spread of gradient times", "one slow worker"])
    return figure

"""Draws our figures of the large ring, and the paper's figures 2 and 7; its others are in `paper_figures`.

`configs/acid/items.yaml` describes the figures and lists their runs.
"""

import numpy as np
import pandas as pd
from matplotlib.ticker import PercentFormatter
lazy import scipy.stats

from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.gossip.schedule import COMMUNICATION, GRADIENT, Schedule
from unlocked.gossip.topology import GRAPHS
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.output import Figure
from unlocked.items.style import draw_curves
from unlocked.papers.acid.cluster import CLUSTER
from unlocked.papers.acid.items.methods import choose_look_by_rate, name_method

EPOCHS = "epochs (all workers)"
TIME = "time (mean gradient durations)"
LOSS = "training loss of the workers (nats)"


def large_ring(context: Context) -> Figure:
    metrics = ["train_loss", "test_accuracy"]
    numbers = context.frames.curves(metrics, ["method", "workers", "rate"])
    accuracies = numbers[numbers["metric"] == "test_accuracy"].sort_values("step")
    if "unfinished" in accuracies:
        accuracies = accuracies[accuracies["unfinished"].isna()]
    last = {name_method(row.method, row.rate): f": {100 * row.mean:.1f} %" for row in accuracies.itertuples()}
    figure, axes = style.new(1, 2, height=2.5)
    panels = [(ax, metric, "epoch") for ax, metric in zip(axes, metrics, strict=True)]
    draw_curves(numbers, panels, ["method", "rate"], choose_look_by_rate)
    for line in (*axes[0].lines, *axes[1].lines):  # those of unfinished runs have other labels, and get no value
        label = str(line.get_label())
        line.set_label(label + last.get(label, ""))
    axes[0].set(xlabel=EPOCHS, ylabel=LOSS)
    if (losses := numbers.loc[numbers["metric"] == "train_loss", "mean"]).max() > 30 * losses.min():
        axes[0].set_yscale("log")
    axes[1].set(xlabel=EPOCHS, ylabel="test accuracy of the average (%)")
    axes[1].yaxis.set_major_formatter(PercentFormatter(1.0, symbol=""))
    where = f"{numbers['workers'].max()} workers"
    style.set_panel_titles(axes, [f"training loss, {where}", f"test accuracy, {where}"])
    style.shared_legend(figure, 2)
    return Figure(figure, numbers)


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
        for (kind, worker), spans in trace[trace["kind"].isin(SPANS)].groupby(["kind", "worker"]):
            bars = list(zip(spans["start"], spans["end"] - spans["start"], strict=True))
            ax.broken_barh(bars, (worker - 0.36, 0.72), color=SPANS[kind], edgecolor="white", linewidth=0.8, label=kind)
        for row in trace[trace["kind"] == "averaging"].itertuples():
            pair = [row.worker, row.peer]
            label = "averaging of a pair"
            ax.plot([row.start] * 2, pair, color=style.PURPLE, linewidth=1, marker="o", markersize=2.5, label=label)
        ax.set(xlabel=TIME, xlim=(0, horizon), yticks=range(workers))
        ax.grid(False)
    axes[0].set_ylabel("worker")
    axes[0].invert_yaxis()
    style.set_panel_titles(
        axes, ["synchronous: all-reduce after every gradient", "asynchronous: pairs average when they meet"]
    )
    style.shared_legend(figure, 4)
    return Figure(figure, pd.concat([together.assign(panel="synchronous"), alone.assign(panel="asynchronous")]))


def figure_7(context: Context) -> Figure:
    workers = 32
    names = ("complete", "exponential", "ring")
    figure, axes = style.new(1, len(names), height=2.5)
    numbers = []
    for ax, name in zip(axes, names, strict=True):
        edges = averagings_by_edge(name, workers, context.seeds[0], gradients=2000)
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


def averagings_by_edge(name: str, workers: int, seed: int, gradients: int) -> pd.DataFrame:
    """Return counted and expected averagings per edge in so many `gradients` per worker, and a χ² test of them."""
    graph = topology.build(name, workers)
    counts = schedules.availability(graph, 1.0, workers * gradients, seed, CLUSTER).communications_per_edge()
    rates = topology.edge_rates(graph)
    edges = pd.DataFrame([{"graph": name, "i": i, "j": j, "count": counts.get((i, j), 0)} for i, j in rates])
    edges["expected"] = sum(counts.values()) * np.array(list(rates.values())) / sum(rates.values())
    test = scipy.stats.chisquare(edges["count"], edges["expected"])
    return edges.assign(chi_square=test.statistic, p_value=test.pvalue)

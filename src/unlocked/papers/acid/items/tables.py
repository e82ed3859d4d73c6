"""Builds our own tables on A²CiD²; those of the paper are in `paper_tables`.

`configs/acid/items.yaml` describes the tables and lists their runs.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pandas as pd

from unlocked.gossip import schedule as schedules
from unlocked.gossip import stationary, topology
from unlocked.gossip.clock import Clock
from unlocked.gossip.momentum import Constants
from unlocked.gossip.stationary import Spectrum
from unlocked.gossip.topology import GRAPHS
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.measures import consensus, exponent
from unlocked.items.output import drawn_from
from unlocked.items.table import Format, Row, Table, mean_deviation, number, tabulate
from unlocked.papers.acid import cluster
from unlocked.papers.acid.items import methods
from unlocked.papers.acid.items.comparisons import compared
from unlocked.papers.acid.items.methods import (
    GRAPH_ROWS,
    NAMES,
    PARTITION_NAMES,
    RATE_ROWS,
    below,
    constants,
    reference,
)
from unlocked.vision.networks import NETWORKS

OVER_SEEDS = "Mean ± standard deviation over seeds"


def time_scales(context: Context) -> Table:
    """Compute time scales from the eigenvalues of the expected averaging dynamics. They equal χ₁ and √(χ₁χ₂)."""
    rows = []
    largest = context.settings.largest
    for name in ("complete", "exponential", "torus", "ring"):
        spectrum = Spectrum.of(topology.build(name, largest))
        for method, symbol, own in (
            ("asynchronous gossip (the baseline)", "χ₁", Constants.baseline()),
            ("A²CiD²", "√(χ₁χ₂)", Constants.accelerated(*spectrum.chi)),
        ):
            rows.append((method, symbol, name, 1 / stationary.averaging_decay(spectrum, own)))
    numbers = pd.DataFrame(rows, columns=["method", "symbol", "graph", "time_scale"])
    shown = numbers.assign(title=numbers["graph"].map(lambda name: GRAPHS[name].title))
    cells: dict[str, Format] = {
        "time scale": "{symbol}".format_map,
        f"{{title}}, n = {largest}": number("time_scale"),
    }
    notes = ("In gradient times, from the eigenvalues of the expected dynamics.",)
    return tabulate(shown, "{method}", cells, corner="method", notes=notes, numbers=numbers)


def graph_constants(_: Context) -> Table:
    sizes = methods.FITTED
    symbols = {"chi1": "χ₁", "chi2": "χ₂", "root": "√(χ₁χ₂)"}
    graphs = methods.graphs_of(sizes)
    numbers = constants(graphs, sizes)
    wide = numbers.pivot(index="graph", columns="workers").loc[graphs]
    shown = wide.set_axis([f"{key} {n}" for key, n in wide], axis=1)
    shown["title"] = [GRAPHS[name].title for name in shown.index]
    cells = {f"{symbol} (n = {n})": number(f"{key} {n}") for key, symbol in symbols.items() for n in sizes[:2]}
    for key in ("chi1", "root"):
        shown[key] = wide[key].apply(lambda row: exponent(row.index, row), axis=1)
        cells[f"{symbols[key]} ~ n^"] = number(key)
    cells["averagings"] = "n/2".format_map
    notes = (
        "Communication rate 1: every worker takes part in one averaging per gradient on average, n/2 averagings per "
        "unit of time over all workers. Exponents are least-squares slopes of log χ against log n over "
        f"n = {', '.join(map(str, sizes))}; if a constant grows like log n, they are small and depend on n.",
        *(
            f"{GRAPHS[name].title}: does not exist for all of these numbers of workers."
            for name in GRAPHS
            if name not in graphs
        ),
    )
    numbers = numbers.assign(communications=numbers["workers"] / 2)
    return tabulate(shown, "{title}", cells, corner="graph", notes=notes, numbers=numbers)


# Time models and rows of `training_time`.
TABLE_3_GRADIENTS = cluster.GRADIENTS
TABLE_3_BYTES = cluster.BYTES
SPREAD = Clock(law="gamma", variation=0.3, latency=5e-5, bandwidth=1.25e9)
TABLE_3_CLOCKS = {
    "equal gradients": Clock(law="constant", latency=5e-5, bandwidth=1.25e9),
    "spread of 30 %": SPREAD,
    "spread of 30 %, one slow worker (×2)": dataclasses.replace(SPREAD, slow_workers=1),
}
TABLE_3_ROWS = {  # by method: name in the table, and the ratio that is printed after the minutes
    "allreduce": ("all-reduce", "ratio"),
    "overlapped": ("all-reduce, overlapped", "overlapped_ratio"),
    "baseline": ("asynchronous", None),
    "idle": ("lost at a barrier", None),
}
BACKWARD = cluster.BACKWARD


def training_minutes(model: str, method: str, workers: int, seed: int) -> float:
    """Return the virtual minutes of a cell of `training_time`."""
    overlap = {"baseline": None, "overlapped": BACKWARD}.get(method, 0.0)
    return cluster.compute_minutes(TABLE_3_CLOCKS[model], workers, seed, overlap)


def barrier_idle(model: str, workers: int, seed: int) -> float:
    """Return the percentage of time that workers on a ring lose by waiting for averagings, over 200 gradients each."""
    graph = topology.build("ring", workers)
    return 100 * schedules.barrier_idle(graph, 200 * workers, seed, TABLE_3_CLOCKS[model])


def time_model(sizes: Sequence[int], seeds: Sequence[int]) -> pd.DataFrame:
    """Compute the virtual part of `training_time`, with one row per time model, method and number of workers.

    `minutes` is a mean over seeds; for `ratio` and `overlapped_ratio`, a ratio of such means; for `idle`, a percentage.
    """
    keys = ["model", "method", "workers"]
    ways = ("allreduce", "overlapped", "baseline")
    cases = list(itertools.product(TABLE_3_CLOCKS, ways, sizes, seeds))
    every = pd.DataFrame(cases, columns=[*keys, "seed"]).assign(minutes=[training_minutes(*case) for case in cases])
    waits = [(m, "idle", n, s, barrier_idle(m, n, s)) for m, n, s in itertools.product(TABLE_3_CLOCKS, sizes, seeds)]
    every = pd.concat([every, pd.DataFrame(waits, columns=every.columns)])
    table = every.groupby(keys, sort=False)["minutes"].agg(minutes="mean", deviation="std").fillna(0.0).reset_index()
    wide = table.pivot(index=["model", "workers"], columns="method", values="minutes")
    ratios = {"ratio": wide["allreduce"] / wide["baseline"], "overlapped_ratio": wide["overlapped"] / wide["baseline"]}
    return pd.concat([table, *(r.rename("minutes").reset_index().assign(method=name) for name, r in ratios.items())])


def times(context: Context) -> pd.DataFrame:
    """Return `time_model`, and rows with the `seconds` that real processes took; their model is `measured`."""
    measured = context.frames.summary(["method", "workers"], seconds="training_seconds").assign(model="measured")
    virtual = time_model(context.settings.workers, context.seeds).assign(runs=len(context.seeds), diverged=0)
    return pd.concat([virtual, measured])


@drawn_from(times)
def training_time(numbers: pd.DataFrame, _: Context) -> Table:
    known = numbers.set_index(["model", "method", "workers"])["minutes"]

    def cell(row: Row) -> str:
        if row["model"] == "measured":
            return mean_deviation("seconds", ".2f", 1.0)(row) + " s"
        if row["method"] == "idle":
            return f"{row['minutes']:.1f} %"
        ratio = TABLE_3_ROWS[row["method"]][1]
        factor = f" (× {known[row['model'], ratio, row['workers']]:.2f})" if ratio else ""
        return f"{row['minutes']:.1f} min{factor}"

    order = list(itertools.product(TABLE_3_CLOCKS, TABLE_3_ROWS))
    virtual = numbers.set_index(["model", "method"]).loc[order].reset_index()
    virtual["row"] = virtual["method"].map(lambda name: TABLE_3_ROWS[name][0]) + ", " + virtual["model"]
    measured = numbers[numbers["model"] == "measured"]
    measured = measured.assign(row=measured["method"].map(NAMES) + ", measured")
    notes = ("In brackets: relative to the asynchronous workers.",)
    shown = pd.concat([virtual, measured])
    return tabulate(shown, "{row}", {"n = {workers}": cell}, corner="training time", notes=notes)


def accuracies(context: Context, rows: methods.Cases, setting: str) -> Table:
    """Build a table of the averaged model's test accuracy, with a row per case and a column per number of workers."""
    frames = context.frames.labelled(methods.with_others(rows, setting, context.frames))
    shown = frames.summary(["row", "method", setting, "workers"], mean="test_accuracy")
    notes = (f"{OVER_SEEDS}; model: average of all workers.", context.learning_rates(frames, "row"))
    numbers = shown.drop(columns="row").rename(columns={"mean_deviation": "deviation"})
    cells = {"n = {workers}": mean_deviation("mean")}
    return tabulate(shown, "{row}", cells, corner="test accuracy (%)", notes=notes, numbers=numbers)


def batch_norm(context: Context) -> Table:
    frames = context.frames.labelled(compared(context.frames))
    metrics = {"average": "test_accuracy", "workers_mean": "worker_test_accuracy_mean"}
    shown = frames.summary(["row", "workers"], **metrics)
    cells = {
        "n = {workers}, average": mean_deviation("average"),
        "n = {workers}, workers": mean_deviation("workers_mean"),
    }
    notes = (
        f"{OVER_SEEDS}. Average: of all workers; workers: mean over single workers. Ring unless the row names a graph.",
        context.learning_rates(frames, "row"),
    )
    return tabulate(shown, "{row}", cells, corner="test accuracy (%)", notes=notes)


def _mark_clipped(frames: Frames) -> pd.Series:
    """Return the ending of each run's label, which says whether its gradients are clipped."""
    return frames.column("optim.clip").notna().map({True: ", clipped", False: ""})


def gap_to_allreduce(context: Context) -> Table:
    rates = {f"{NAMES['baseline']}, {rate:g} com/∇": {"rate": rate} for rate in sorted(context.frames.values("rate"))}
    frames = context.frames.labelled(rates | {NAMES["allreduce"]: {"method": "allreduce"}})
    frames = frames.assign(row=frames.column("row") + _mark_clipped(frames))
    shown = frames.summary(["row"], accuracy="test_accuracy", loss="average_train_loss")
    cells = {"test accuracy (%)": mean_deviation("accuracy"), "training loss": mean_deviation("loss", ".3f", 1.0)}
    notes = (f"{OVER_SEEDS}. com/∇: communications per gradient.", context.learning_rates(frames, "row"))
    return tabulate(shown, "{row}", cells, corner="average of all workers", notes=notes)


def networks_on_the_ring(context: Context) -> Table:
    rows = {label: case for label, case in RATE_ROWS.items() if case["method"] != "acid" or case["rate"] == 1}
    frames = context.frames.labelled(rows)
    titles = frames.column("model.name").map(lambda name: NETWORKS[name].title)
    frames = frames.assign(network=titles + _mark_clipped(frames))
    shown = frames.summary(["row", "network"], "test_accuracy", "test_loss")
    cells = {
        "{network} (%)": mean_deviation("test_accuracy"),
        "{network}: loss": mean_deviation("test_loss", ".3f", 1.0),
    }
    notes = (f"{OVER_SEEDS}; model: average of all workers.", context.learning_rates(frames, "row", "network"))
    return tabulate(shown, "{row}", cells, corner="test set", notes=notes)


def larger_setting_statistics(context: Context) -> Table:
    frames = context.frames.labelled(methods.with_others(RATE_ROWS, "rate", context.frames))
    each = frames.column("counts.gradients_per_worker")
    talks = frames.column("counts.communications").astype(float)
    measured = {
        "minutes": frames.column("virtual_seconds") / 60,
        "slowest": each.map(min),
        "fastest": each.map(max),
        "averagings": talks,
        "per_gradient": 2 * talks / frames.column("counts.gradients"),
    }
    keys = ["method", "rate", "workers"]
    shown = frames.assign(**measured).summary(["row", *keys], *measured)
    cells = {
        "virtual minutes": number("minutes"),
        "gradients, slowest worker": number("slowest", ".0f"),
        "gradients, fastest worker": number("fastest", ".0f"),
        "averagings": number("averagings", ".0f"),
        "communications per gradient": number("per_gradient"),
    }
    numbers = shown[[*keys, "runs", *measured]].fillna({"averagings": 0, "per_gradient": 0})
    corner = f"n = {context.settings.large.most_workers}"
    notes = ["Means over seeds.", cluster.describe_clock(cluster.read_clock(frames.runs.iloc[0].to_dict()))]
    return tabulate(shown, "{row}", cells, corner=corner, notes=notes, numbers=numbers)


RATIO = mean_deviation("ratio", ".3g", 1.0, ".2g")
MOMENTUM_ROWS: methods.Cases = {
    "rate 1": {"method": "baseline", "rate": 1.0},
    "rate 2": {"method": "baseline", "rate": 2.0},
    "A²CiD²": {"method": "acid", "dynamics": "exact"},
    "A²CiD², released dynamics": {"method": "acid", "dynamics": "released"},
}


def with_ratio(frames: Frames, rows: methods.Cases, row: str, *same: str) -> Frames:
    """Add `ratio` to the runs of `rows`: consensus distance relative to the run in `row` with equal seed and `same`."""
    frames = frames.labelled(rows)
    runs = frames.runs.assign(distance=consensus(frames))
    return frames.assign(ratio=runs["distance"] / reference(runs, runs["row"] == row, same, ["distance"])["distance"])


def conditions(context: Context) -> Table:
    same = ["optim.momentum", "data.partition"]
    frames = with_ratio(context.frames, MOMENTUM_ROWS, "rate 1", *same)
    frames = frames.assign(smaller=below(frames.runs, frames.runs["row"] == "rate 1", same))
    renamed = {
        "optim.momentum": "sgd_momentum",
        "optim.lr": "learning_rate",
        "data.partition": "partition",
        "ratio_deviation": "deviation",
    }
    columns = {"ratio": "ratio", "workers": "worker_test_accuracy_mean", "average": "test_accuracy"}
    shown = frames.summary([*same, "row", "optim.lr", "smaller"], **columns)
    names = shown["data.partition"]
    shown = shown.assign(data=names.map(PARTITION_NAMES), order=names.map(list(PARTITION_NAMES).index))
    shown = shown.sort_values(["optim.momentum", "order"], ascending=[False, True], kind="stable")
    cells: dict[str, Format] = {
        "{row}: distance / rate 1": lambda row: "" if row["row"] == "rate 1" else RATIO(row) + " †" * row["smaller"],
        "{row}: workers (%)": mean_deviation("workers"),
    }
    notes = (
        "Distance: consensus distance, mean over the training, relative to the baseline at one communication "
        "per gradient with the same seed; below 1 is better. †: the learning rate is smaller than that baseline's, "
        f"which alone makes the distance smaller. {OVER_SEEDS}.",
        context.learning_rates(frames, *same, "row"),
    )
    numbers = shown[shown["row"] != "rate 1"].rename(columns=renamed)
    numbers = numbers[
        ["sgd_momentum", "partition", "row", "learning_rate", "ratio", "deviation", "runs", "workers", "average"]
    ]
    shown = shown.rename(columns={"optim.momentum": "momentum"})
    return tabulate(shown, "momentum {momentum:g}, {data}", cells, corner="ring", notes=notes, numbers=numbers)


def quadratic(context: Context) -> Table:
    groups = ["optim.momentum", "optim.lr", "quadratic.heterogeneous"]
    shown = with_ratio(context.frames, MOMENTUM_ROWS, "rate 1", *groups).summary([*groups, "row"], "ratio")
    shown = shown[shown["row"] != "rate 1"].sort_values(groups, ascending=False, kind="stable")
    numbers = shown.drop(columns="diverged").rename(columns={"ratio_deviation": "deviation"})
    shown["data"] = shown["quadratic.heterogeneous"].map({True: "heterogeneous", False: "iid"})
    shown = shown.rename(columns={"optim.momentum": "momentum", "optim.lr": "lr"})
    row = "lr {lr:g}, momentum {momentum:g}, {data}"
    cells = {"{row}: distance / rate 1": RATIO}
    return tabulate(shown, row, cells, corner="quadratic, ring", numbers=numbers)


def heterogeneous_data(context: Context) -> Table:
    metrics = ("test_accuracy", "worker_test_accuracy_mean", "worker_test_accuracy_min")
    headers = ("average (%)", "workers, mean (%)", "workers, worst (%)")
    frames = context.frames.labelled(methods.with_others(GRAPH_ROWS, "graph", context.frames))
    shown = frames.summary(["row", "method", "graph"], *metrics)
    cells = dict(zip(headers, map(mean_deviation, metrics), strict=True))
    notes = (f"{OVER_SEEDS}. With all-reduce, all workers are equal.", context.learning_rates(frames, "row"))
    numbers = shown.drop(columns="row")
    return tabulate(shown, "{row}", cells, corner="test accuracy", notes=notes, numbers=numbers)


ENGINE_ROWS: methods.Cases = {
    f"{NAMES[method]}, {name}": {"method": method, "engine": engine}
    for method in ("baseline", "acid")
    for engine, name in (("virtual", "virtual time"), ("processes", "processes"))
}


def engines(context: Context) -> Table:
    frames = context.frames.completed.labelled(ENGINE_ROWS)
    talks = 2 * frames.column("counts.communications") / frames.column("counts.gradients")
    frames = frames.assign(per_gradient=talks, distance=consensus(frames))
    keys = ["method", "engine"]
    shown = frames.summary(["row", *keys], "per_gradient", "distance", "test_accuracy")
    shown = shown.join(distributions(frames.runs), on=keys)
    shown["difference"] = shown["variation"].where(shown["engine"] != "virtual")
    cells = {
        "communications per gradient": number("per_gradient"),
        **{f"{k} averagings (%)": number(f"share {k}", ".0f", 100) for k in range(3)},
        "3 or more (%)": number("share 3", ".0f", 100),
        "difference (%)": number("difference", ".0f", 100),
        "consensus distance": mean_deviation("distance", ".3g", 1.0, ".2g"),
        "test accuracy (%)": mean_deviation("test_accuracy"),
    }
    notes = (
        "Difference: total variation between the two distributions of averagings per gradient. "
        f"{OVER_SEEDS}. Real gradient times follow no gamma distribution: they depend on the load of the cores.",
    )
    numbers = shown[[*keys, "runs", "per_gradient", "distance", "variation"]]
    return tabulate(shown, "{row}", cells, corner="ring", notes=notes, numbers=numbers)


def distributions(runs: pd.DataFrame) -> pd.DataFrame:
    """Return the shares of gradients with 0, 1, 2, and 3 or more averagings before them, by method and engine.

    `variation` is the total variation distance from the distribution in virtual time.
    """
    keys = ["method", "engine"]
    every = [averagings_between_gradients(run) for run in runs.to_dict("records")]
    counts = pd.DataFrame([dict(enumerate(own)) for own in every]).sort_index(axis=1).fillna(0)
    shares = counts.div(counts.sum(axis=1), axis=0).set_index(pd.MultiIndex.from_frame(runs[keys]))
    shares = shares.groupby(keys).mean()
    virtual = shares.xs("virtual", level="engine").loc[shares.index.get_level_values("method")].to_numpy()
    table = {f"share {k}": shares.get(k, 0.0) for k in range(3)} | {"share 3": shares.loc[:, 3:].sum(axis=1)}
    return pd.DataFrame(table, index=shares.index).assign(variation=(shares - virtual).abs().sum(axis=1) / 2)


def averagings_between_gradients(run: Mapping[str, Any]) -> np.ndarray:
    """Count the gradients (k,) of a run that had 0, 1, ... averagings since their worker's previous gradient.

    Real processes have recorded these counts; in virtual time, they are computed from the schedule.
    """
    if isinstance(counted := run.get("counts.averagings_between_gradients"), list):
        return np.array(counted)
    clock = cluster.read_clock(run)
    graph = topology.build(run["graph"], int(run["workers"]), run["seed"])
    gradients = int(run["counts.gradients"])
    regular = {name: True for name in ("fixed_count", "in_turn") if run[name]}
    events = schedules.PAIRINGS[run["pairing"]](graph, run["rate"], gradients, run["seed"], clock, **regular)
    return np.bincount(between_gradients(events))


def between_gradients(events: schedules.Schedule) -> np.ndarray:
    """Return the number of averagings before each gradient since its worker's previous one, sorted by worker."""
    counts = []
    for worker in range(events.workers):
        averaging = events.kind[(events.i == worker) | (events.j == worker)] != schedules.GRADIENT
        counts.append(np.diff(np.cumsum(averaging)[~averaging], prepend=0))
    return np.concatenate(counts)


EXACT = {"dynamics": "exact", "optim.clip": None, "init": "common", "batch_norm": "recalibrate"}
RELEASED_ROWS: methods.Cases = {
    "exact dynamics": EXACT,
    "released dynamics": EXACT | {"dynamics": "released"},
    "exact dynamics, clipped gradients": EXACT | {"optim.clip": 1.0},
    "released dynamics, clipped gradients": EXACT | {"dynamics": "released", "optim.clip": 1.0},
    "exact dynamics, mean of independent initialisations": EXACT | {"init": "mean_of_independent"},
    "exact dynamics, BatchNorm statistics of worker 0": EXACT | {"batch_norm": "worker0"},
    "all as released": dict(zip(EXACT, ("released", 1.0, "mean_of_independent", "worker0"), strict=True)),
}


def released_code(context: Context) -> Table:
    columns = {"ratio": "ratio", "average": "test_accuracy", "workers": "worker_test_accuracy_mean"}
    shown = with_ratio(context.frames, RELEASED_ROWS, "exact dynamics").summary(["row", *EXACT], **columns)
    cells = {
        "distance / exact": RATIO,
        "average (%)": mean_deviation("average"),
        "workers, mean (%)": mean_deviation("workers"),
    }
    notes = (
        "Distance: consensus distance, mean over the training, relative to the first row with the same seed. Average: "
        f"test accuracy of the average of all workers; workers: mean over single workers. {OVER_SEEDS}.",
    )
    return tabulate(shown, "{row}", cells, corner="A²CiD², ring", notes=notes)

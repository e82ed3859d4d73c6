"""Builds our own tables on A²CiD²; those of the paper are in `paper_tables`.

`configs/acid/items.yaml` describes the tables and lists their runs.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np
import pandas as pd

from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.items.context import Context
from unlocked.items.measures import consensus
from unlocked.items.table import Table, make_number_format, mean_deviation, tabulate
from unlocked.papers.acid import cluster
from unlocked.papers.acid.items.methods import NAMES

OVER_SEEDS = "Mean ± standard deviation over seeds"


def gap_to_allreduce(context: Context) -> Table:
    rates = {f"{NAMES['baseline']}, {rate:g} com/∇": {"rate": rate} for rate in context.frames.values("rate")}
    frames = context.frames.labelled(rates | {NAMES["allreduce"]: {"method": "allreduce"}})
    clipped = frames.column("optim.clip").notna().map({True: ", clipped", False: ""})
    frames = frames.assign(row=frames.column("row") + clipped)
    shown = frames.summary(["row"], accuracy="test_accuracy", loss="average_train_loss")
    cells = {"test accuracy (%)": mean_deviation("accuracy"), "training loss": mean_deviation("loss", ".3f", 1.0)}
    notes = (f"{OVER_SEEDS}. com/∇: communications per gradient.", context.learning_rates(frames, "row"))
    return tabulate(shown, "{row}", cells, corner="average of all workers", notes=notes)


ENGINE_ROWS = {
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
    shown = shown.join(tabulate_averaging_shares(frames.runs), on=keys)
    shown["difference"] = shown["variation"].where(shown["engine"] != "virtual")
    cells = {
        "communications per gradient": make_number_format("per_gradient"),
        **{f"{k} averagings (%)": make_number_format(f"share {k}", ".0f", 100) for k in range(3)},
        "3 or more (%)": make_number_format("share 3", ".0f", 100),
        "difference (%)": make_number_format("difference", ".0f", 100),
        "consensus distance": mean_deviation("distance", ".3g", 1.0, ".2g"),
        "test accuracy (%)": mean_deviation("test_accuracy"),
    }
    notes = (
        "Difference: total variation between the two distributions of averagings per gradient. "
        f"{OVER_SEEDS}. Real gradient times follow no gamma distribution: they depend on the load of the cores.",
    )
    numbers = shown[[*keys, "runs", "per_gradient", "distance", "variation"]]
    return tabulate(shown, "{row}", cells, corner="ring", notes=notes, numbers=numbers)


def tabulate_averaging_shares(runs: pd.DataFrame) -> pd.DataFrame:
    """Return the shares of gradients with 0, 1, 2, and 3 or more averagings before them, by method and engine.

    `variation` is the total variation distance from the distribution in virtual time.
    """
    keys = ["method", "engine"]
    every = [averagings_between_gradients(run) for run in runs.to_dict("records")]
    counts = pd.DataFrame([dict(enumerate(run_counts)) for run_counts in every]).sort_index(axis=1).fillna(0)
    shares = counts.div(counts.sum(axis=1), axis=0).set_index(pd.MultiIndex.from_frame(runs[keys]))
    shares = shares.groupby(keys).mean()
    virtual = shares.xs("virtual", level="engine").loc[shares.index.get_level_values("method")].to_numpy()
    table = {f"share {k}": shares.get(k, 0.0) for k in range(3)} | {"share 3": shares.loc[:, 3:].sum(axis=1)}
    return pd.DataFrame(table, index=shares.index).assign(variation=(shares - virtual).abs().sum(axis=1) / 2)


def averagings_between_gradients(run: Mapping[str, Any]) -> np.ndarray:
    """Return a histogram of the number of averagings between two consecutive gradients of a worker.

    Real processes have recorded these counts; in virtual time, they are computed from the schedule.
    """
    if isinstance(counted := run.get("counts.averagings_between_gradients"), list):
        return np.array(counted)
    clock = cluster.read_clock(run)
    graph = topology.build(run["graph"], int(run["workers"]), run["seed"])
    gradients = int(run["counts.gradients"])
    regular = {name: True for name in ("fixed_count", "in_turn") if run[name]}
    events = schedules.PAIRINGS[run["pairing"]](graph, run["rate"], gradients, run["seed"], clock, **regular)
    return np.bincount(list_averagings_before_gradients(events))


def list_averagings_before_gradients(events: schedules.Schedule) -> np.ndarray:
    """Return the number of averagings before each gradient since its worker's previous one, sorted by worker."""
    counts = []
    for worker in range(events.workers):
        averaging = events.kind[(events.i == worker) | (events.j == worker)] != schedules.GRADIENT
        counts.append(np.diff(np.cumsum(averaging)[~averaging], prepend=0))
    return np.concatenate(counts)


EXACT = {"dynamics": "exact", "optim.clip": None, "init": "common", "batch_norm": "recalibrate"}
RELEASED_ROWS: dict[str, dict[str, Any]] = {
    "exact dynamics": EXACT,
    "released dynamics": EXACT | {"dynamics": "released"},
    "exact dynamics, clipped gradients": EXACT | {"optim.clip": 1.0},
    "released dynamics, clipped gradients": EXACT | {"dynamics": "released", "optim.clip": 1.0},
    "exact dynamics, mean of independent initialisations": EXACT | {"init": "mean_of_independent"},
    "exact dynamics, BatchNorm statistics of worker 0": EXACT | {"batch_norm": "worker0"},
    "all as released": dict(zip(EXACT, ("released", 1.0, "mean_of_independent", "worker0"), strict=True)),
}


def released_code(context: Context) -> Table:
    frames = context.frames.labelled(RELEASED_ROWS)
    exact = frames.completed.select(row="exact dynamics")
    reference = frames.column("seed").map(consensus(exact).set_axis(exact.column("seed")))
    columns = {"ratio": "ratio", "average": "test_accuracy", "workers": "worker_test_accuracy_mean"}
    shown = frames.assign(ratio=consensus(frames) / reference).summary(["row", *EXACT], **columns)
    cells = {
        "distance / exact": mean_deviation("ratio", ".3g", 1.0, ".2g"),
        "average (%)": mean_deviation("average"),
        "workers, mean (%)": mean_deviation("workers"),
    }
    notes = (
        "Distance: consensus distance, mean over the training, relative to the first row with the same seed. Average: "
        f"test accuracy of the average of all workers; workers: mean over single workers. {OVER_SEEDS}.",
    )
    return tabulate(shown, "{row}", cells, corner="A²CiD², ring", notes=notes)

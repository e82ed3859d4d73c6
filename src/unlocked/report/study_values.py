"""Reads the measures of a study from records, and names and formats them."""

import math
import re
from collections.abc import Mapping
from typing import Any

import pandas as pd

from unlocked.items.frames import Frames
from unlocked.planning.study_measures import TO_TARGET, is_percentage, is_rising
lazy from unlocked.papers.acid.common import learning_rate as gossip_rate
lazy from unlocked.papers.forward_gradient.training import learning_rate as forward_rate

ACCURACY = "test_accuracy"
TITLES = {
    "optim.lr": "learning rate",
    "optim.clip": "largest gradient norm",
    "optim.warmup_epochs": "warm-up epochs",
    "model.name": "network",
    "model.width": "width",
    "data.name": "data set",
    "data.size": "image size (pixels)",
    "evaluation.points": "evaluations",
    "clock.gradient_seconds": "time of a gradient (s)",
    "clock.latency": "latency (s)",
    "clock.bandwidth": "bandwidth (bytes/s)",
    "rate": "averagings per gradient",
    "train_loss": "training loss",
    "virtual_seconds": "simulated seconds",
    "time": "simulated seconds",
    "bytes": "megabytes sent",
    "step_seconds": "seconds for a step",
    "peak_memory": "peak memory (MiB)",
}


def get_title(key: str) -> str:
    """Return a setting or a measure in words."""
    words = re.sub(r"^(options|optim|clock)\.", "", key).replace("_", " ").replace(".", " ")
    return TITLES.get(key, words) + " (%)" * is_percentage(key)


def format_value(value: Any) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(format_value, value))}]"
    return f"{value:.9g}" if isinstance(value, float) else str(value).lower() if isinstance(value, bool) else str(value)


def format_like(value: float, size: float, measure: str, sign: str = "") -> str:
    """Format a value of a measure with the decimals that give `size` three digits; an accuracy with one."""
    decimals = 1 if is_percentage(measure) else max(0, 2 - math.floor(math.log10(abs(size) or 1)))
    return (f"{value:{sign}.{decimals}f}" if decimals < 6 and size < 1e9 else f"{value:{sign}.3g}").replace("-", "−")


def add_costs(frames: Frames) -> Frames:
    """Return frames with accuracies in percent, whose history has a column for each cost."""
    history = frames.history[frames.history["index"] == -1]
    rows = [(name, *row) for name, own in frames.column("counts.traffic").dropna().items() for row in [(0, 0, 0), *own]]
    traffic = pd.DataFrame(rows, columns=["run", "step", "communications", "bytes"]).set_index(["run", "step"])
    history = history.join(traffic.astype(float) / [1, 1e6], on=["run", "step"]).assign(
        value=history["value"].mask(history["metric"].map(is_percentage).astype(bool), 100 * history["value"]),
        epochs=history["epoch"],
        gradients=history["step"],
        time=history["virtual_time"] * history["run"].map(frames.column("clock.gradient_seconds")).astype(float),
    )
    return Frames(frames.runs, history)


def measure_runs(frames: Frames, measure: str, target: Mapping[str, float]) -> pd.DataFrame:
    """Return for each run the `value` of a measure, and whether that is only a bound, as it has `missed` the target.

    The frames are from `add_costs`. A run that diverged has missed any target, and has no other values.
    """
    diverged = frames.column("diverged").astype(bool)
    if measure.endswith(TO_TARGET):
        ((metric, threshold),) = target.items()
        rows = frames.rows(metric)
        cost = measure.removesuffix(TO_TARGET)
        hits = rows[rows["value"] >= threshold if is_rising(metric) else rows["value"] <= threshold]
        missed = diverged | ~frames.runs.index.isin(hits["run"])
        value = hits.groupby("run")[cost].min().reindex(frames.runs.index).mask(missed, rows.groupby("run")[cost].max())
        return pd.DataFrame({"value": value.astype(float), "missed": missed & (diverged | value.notna())})
    if measure == "peak_memory":
        value = frames.column("gpu_memory_mb").astype(float).fillna(frames.column("memory_mb").astype(float))
    else:
        value = frames.column("gradient_seconds" if measure == "step_seconds" else measure).astype(float)
    return pd.DataFrame({"value": value.mask(diverged) * (100 if is_percentage(measure) else 1), "missed": False})


def list_rates(run: Any) -> dict[str, float]:
    """Return the learning rates that apply in the first step, after the warm-up if there is one, and in the last."""
    last = run.total_gradients - run.get("workers", 1)
    steps = {"first": 0, "last": last}
    if run["optim.schedule"] == "large_batch" and run["optim.warmup_epochs"]:
        warm = math.ceil(run.optim.warmup_epochs * run.total_gradients / run.optim.epochs)
        steps = {"first": 0, "warm": min(last, warm) - 1, "last": last}
    return {when: (gossip_rate if run.paper == "acid" else forward_rate)(run, step) for when, step in steps.items()}

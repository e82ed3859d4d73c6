"""The curves of the paper's figures 2 to 9, and ours smoothed alike. docs/check.md describes the files."""

import functools
from collections.abc import Mapping
from typing import Any

import numpy as np
import pandas as pd

from unlocked._utils import paths
from unlocked.items.frames import Frames

FOLDER = paths.ROOT / "configs" / "forward_gradient"
ROW = 39  # steps between two values that the authors logged
EPOCH = 390  # steps
WINDOW = 50 * ROW  # steps in a plotted mean
SHORT_WINDOW = 20 * ROW  # for the cosines in the activities, and the epochs of all cosines
METHOD = ["model.name", "target", "guess", "distribution", "auxiliary", "space"]
QUANTITIES = {
    "train_loss": "training loss",
    "test_loss": "test loss",
    "block_train_loss": "local training loss",
    "block_test_loss": "local test loss",
    "cosine": "cosine",
}
_RECENT = {"train_loss": "recent_loss", "block_train_loss": "block_recent_loss", "cosine": "recent_cosine"}


@functools.cache
def read_published() -> pd.DataFrame:
    """Return a row for each published point, with the settings of its curve. Block -1 is the whole net."""
    points = pd.read_csv(FOLDER / "curves.csv").merge(pd.read_csv(FOLDER / "curve_points.csv"))
    block = points["block"].fillna(-1).where(points["last_step"].notna(), points["x"]).astype(int)
    points = points.assign(block=block, assumed=points["assumed"].fillna(""))
    return points.rename(columns={"last_step": "step", "x": "epoch", "value": "published"})


def _is_equal(value: Any, wanted: Any) -> bool:
    return bool(pd.isna(value) if pd.isna(wanted) else value == wanted)


def select_published(settings: Mapping[str, Any]) -> pd.DataFrame:
    """Return the published points over the training of a method. Where the paper leaves a setting open, any fits."""
    points = read_published().dropna(subset="step")
    fitting = [
        curve["curve"]
        for curve in points.drop_duplicates("curve").to_dict("records")
        if all(name in curve["assumed"].split() or _is_equal(settings.get(name), curve[name]) for name in METHOD)
    ]
    is_repeated = points["metric"].str.contains("test") & (points["step"] % EPOCH != 0)  # no test since the last point
    return points[points["curve"].isin(fitting) & ~is_repeated].astype({"step": int})


def _average_trailing(values: pd.DataFrame, lengths: pd.Series, window: int) -> pd.DataFrame:
    """Return the means over the last `window` steps, given means over shorter stretches by their last step.

    A mean is missing unless such stretches cover its steps exactly.
    """
    starts = np.maximum(0, values.index - window)

    def sum_window(parts: Any) -> Any:
        sums = parts.cumsum(skipna=False).reindex([0, *parts.index], fill_value=0)
        return sums.iloc[1:] - sums.reindex(starts).set_axis(parts.index)

    covered = sum_window(lengths)
    means = sum_window(values.mul(lengths, axis="index")).div(covered, axis="index")
    return means[covered == values.index - starts]


def smooth_history(history: pd.DataFrame, space: Any) -> pd.DataFrame:
    """Return the quantities that the paper plots, from the history of one run: metric, step, block and `ours`."""

    def tabulate(metric: str) -> pd.DataFrame:
        rows = history[(history["metric"] == metric) & (history["step"] > 0)]
        return rows.pivot(index="step", columns="index", values="value")

    parts = []
    for metric in QUANTITIES:
        window = SHORT_WINDOW if (metric, space) == ("cosine", "activity") else WINDOW
        means = []
        if metric in _RECENT and len(recent := tabulate(_RECENT[metric])):
            means.append(_average_trailing(recent, tabulate("recent_steps")[-1].reindex(recent.index), window))
        if metric != "cosine" and len(evaluated := tabulate(metric)):  # an evaluation's cosine is of fixed batches
            lengths = pd.Series(np.diff(evaluated.index, prepend=0), evaluated.index)
            means.append(_average_trailing(evaluated, lengths, window))
        for table in means:
            parts.append(table.reset_index().melt("step", var_name="block", value_name="ours").assign(metric=metric))
    rows = pd.concat(parts) if parts else pd.DataFrame(columns=["step", "block", "ours", "metric"])
    rows = rows.astype({"step": int, "block": int, "ours": float, "metric": str})
    return rows.drop_duplicates(["metric", "block", "step"]).sort_values("step", kind="stable")


def smooth_frames(frames: Frames) -> Frames:
    """Return the runs with their smoothed histories. As in the paper, the epoch is smoothed, too."""
    spaces = frames.column("space")
    parts = [smooth_history(rows, spaces[run]).assign(run=run) for run, rows in frames.history.groupby("run")]
    if not parts:
        return frames
    history = pd.concat(parts, ignore_index=True).rename(columns={"block": "index", "ours": "value"})
    window = np.where(history["metric"] == "cosine", SHORT_WINDOW, WINDOW)
    first_row = np.maximum(ROW, history["step"] - window + ROW)
    return Frames(frames.runs, history.assign(epoch=((first_row + history["step"]) / 2 - 1) * 128 / 50_000))

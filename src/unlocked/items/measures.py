"""Measures that reduce a metric to one number per run, so that figures and claims can compare runs.

They take `Frames` and return a series indexed by run id.
"""

import pandas as pd

from unlocked.items.frames import Frames


def mean_of_second_half(frames: Frames, metric: str) -> pd.Series:
    """Return the mean of a metric over all its indices and the second half of each run's gradients."""
    return _settled_by_index(frames, metric).groupby("run").mean().reindex(frames.runs.index)


def rise_in_second_half(frames: Frames, metric: str) -> pd.Series:
    """Return a metric's last index minus its first, each as a mean over the second half of the run."""
    values = _settled_by_index(frames, metric).groupby("run")
    return (values.last() - values.first()).reindex(frames.runs.index)


def last_to_first_ratio(frames: Frames, metric: str) -> pd.Series:
    """Return a metric's last value at its last index, divided by that at its first index."""
    rows = frames.history[frames.history["metric"] == metric].sort_values("step", kind="stable")
    values = rows.groupby(["run", "index"])["value"].last().groupby("run")
    return (values.last() / values.first()).reindex(frames.runs.index)


def _settled_by_index(frames: Frames, metric: str) -> pd.Series:
    rows = frames.history[frames.history["metric"] == metric]
    late = rows[rows["step"] >= rows.groupby("run")["step"].transform("max") / 2]
    return late.groupby(["run", "index"])["value"].mean()


def consensus(frames: Frames) -> pd.Series:
    """Return the mean consensus distance over all evaluations after the start, which are evenly spaced in gradients.

    The learning rate falls in the second half, so a mean over that half alone would mostly show how fast a method
    forgets earlier distances.
    """
    rows = frames.rows("consensus_distance")
    return rows[rows["step"] > 0].groupby("run")["value"].mean().reindex(frames.runs.index)

"""Measures that reduce a metric to one number per run, so that figures and claims can compare runs.

Except for `fit_exponent`, they take `Frames` and return a series indexed by run id.
"""

import numpy as np
import pandas as pd

from unlocked.items.frames import Frames


def mean_of_second_half(frames: Frames, metric: str) -> pd.Series:
    """Return the mean of a metric over all its indices and the second half of each run.

    The half is counted in gradients, or in virtual time if the run computes no gradients.
    """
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
    clock = rows["step"].where(rows.groupby("run")["step"].transform("max") > 0, rows["virtual_time"])
    late = rows[clock >= clock.groupby(rows["run"]).transform("max") / 2]
    return late.groupby(["run", "index"])["value"].mean()


def mean_over_training(frames: Frames, metric: str) -> pd.Series:
    """Return the mean of a metric over each run's evaluations after the start."""
    rows = frames.rows(metric)
    return rows[rows["step"] > 0].groupby("run")["value"].mean().reindex(frames.runs.index)


def consensus(frames: Frames) -> pd.Series:
    """Return the consensus distance of each run as one number.

    For a training, this is the mean over all evaluations after the start, which are evenly spaced in gradients. The
    learning rate falls in the second half, so a mean over that half alone would mostly show how fast a method forgets
    earlier distances. A study has a constant learning rate, and the mean is over its second half.
    """
    training = mean_over_training(frames, "consensus_distance")
    return training.where(frames.runs["study"] == "training", mean_of_second_half(frames, "consensus_distance"))


def fit_exponent(x: pd.Series, y: pd.Series) -> float:
    """Return the least-squares slope of log(y) against log(x)."""
    return float(np.polyfit(np.log(np.asarray(x, float)), np.log(np.asarray(y, float)), 1)[0])

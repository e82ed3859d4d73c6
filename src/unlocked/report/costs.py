"""Sums up what the runs of a scale have cost, for the manual."""

import pandas as pd

from unlocked.report.sources import Sources
from unlocked.vision.networks import NETWORKS


def tabulate_by_kind(sources: Sources) -> pd.DataFrame:
    """Return the number of planned runs, their median time and their core-hours for each kind of training."""
    runs = sources.frames.runs
    nets = runs["model.name"].map(lambda name: NETWORKS[name].title)
    kinds = nets.where(runs["paper"] == "acid", "forward gradients")  # on these a run's time depends most
    seconds = runs["wall_seconds"].groupby(kinds, sort=False)
    table = seconds.agg(["size", "median", "sum"]).assign(sum=seconds.sum() / 3600)
    return table.set_axis(["runs", "seconds of one (median)", "core-hours"], axis=1).rename_axis("what is trained")

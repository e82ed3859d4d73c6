"""Sums up what the runs of a scale have cost, for the manual."""

import pandas as pd

from unlocked.papers.run import Run
from unlocked.report.sources import Sources
from unlocked.vision.networks import NETWORKS


def tabulate_by_kind(sources: Sources) -> pd.DataFrame:
    """Return the number of planned runs, their median time and their core-hours for each kind of training."""
    job_costs = sources.frames.runs["wall_seconds"]
    seconds = job_costs.groupby([kind_of_training(sources.plan.runs[name]) for name in job_costs.index], sort=False)
    table = seconds.agg(["size", "median", "sum"]).assign(sum=seconds.sum() / 3600)
    return table.set_axis(["runs", "seconds of one (median)", "core-hours"], axis=1).rename_axis("what is trained")


def kind_of_training(run: Run) -> str:
    """Return the kind of training, on which a run's time depends most: its network, if any, or `forward gradients`."""
    if run.paper != "acid":
        return "forward gradients"
    return NETWORKS[run.model.name].title if hasattr(run, "model") else "no network"

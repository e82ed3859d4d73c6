"""Computes what every figure and table cost, from the records of its runs and Snakemake's benchmark files.

Each has two costs. "Alone" includes all its runs, which is what building only this figure or table takes. "Share"
splits the cost of every run evenly between the figures and tables that use it, so that all shares add up to the total.
"""

import itertools
import math
from collections.abc import Mapping, Sequence
from pathlib import Path

import pandas as pd

from unlocked._utils.units import plural
from unlocked.errors import DataError
from unlocked.items.table import NONE
from unlocked.papers.run import Run
from unlocked.planning import resources
from unlocked.planning.plan import Plan
from unlocked.report.sources import Sources
from unlocked.store.integrity import folder_of
from unlocked.store.migrations import read_summary
from unlocked.vision.networks import NETWORKS

TAKEN = ["s", "cpu_time", "max_rss"]  # benchmark columns: wall and CPU time in seconds, peak memory in MB
HEADER = {
    "alone_minutes": "minutes, alone",
    "share_minutes": "minutes, share",
    "core_minutes": "core minutes, share",
    "memory_mb": "memory, MB",
}
FORMATS = dict.fromkeys(HEADER, "{:.1f}") | {"memory_mb": "{:.0f}"}


def tabulate_costs(plan: Plan, results: Path) -> pd.DataFrame:
    """Return one row per figure or table, and a last row with the total, in which every job counts once.

    Items on request are left out. Raises `DataError` if a run or a figure has not been built yet.
    """
    folder = results / plan.scale.name
    items = plan.default_items
    drawn = pd.DataFrame({name: read_benchmark(folder / item.paper, item.id) for name, item in items.items()}).T
    # Snakemake cannot measure CPU time and memory of drawing, which happens in the preloaded process.
    drawn = drawn.assign(cpu_time=drawn["s"], max_rss=math.nan)
    read = {name: run for name, run in plan.default_runs.items() if plan.wanted_by[name]}
    job_costs = pd.concat(
        [drawn, pd.DataFrame({name: read_record_costs(run, results) for name, run in read.items()}).T]
    )
    costs = sum_by_item(job_costs, {name: [name, *item.runs] for name, item in items.items()})
    asked = [resources.estimate_job([plan.runs[run] for run in item.runs]) for item in items.values()]
    places = ["GPU" if job.gpu else plural(job.threads, "core") for job in asked]
    return costs.assign(on=[*places, ", ".join(sorted(set(places)))])


def tabulate_from_runs(sources: Sources) -> pd.DataFrame:
    """Return the same costs from the table of runs, without core minutes and the time spent on drawing."""
    job_costs = sources.runs.runs[["wall_seconds", "memory_mb"]].set_axis(["s", "max_rss"], axis=1).assign(cpu_time=0.0)
    needs = {name: list(sources.runs_of(item).index) for name, item in sources.plan.default_items.items()}
    job_costs = job_costs[job_costs.index.isin(set().union(*needs.values()))]
    return sum_by_item(job_costs, needs).drop(columns="core_minutes")


def tabulate_by_kind(sources: Sources) -> pd.DataFrame:
    """Return the number of planned runs, their median time and their core-hours for each kind of training."""
    job_costs = sources.runs.runs["wall_seconds"]
    job_costs = job_costs[job_costs.index.isin(sources.plan.runs)]
    seconds = job_costs.groupby([kind_of_training(sources.plan.runs[name]) for name in job_costs.index], sort=False)
    table = seconds.agg(["size", "median", "sum"]).assign(sum=seconds.sum() / 3600)
    return table.set_axis(["runs", "seconds of one (median)", "core-hours"], axis=1).rename_axis("what is trained")


def kind_of_training(run: Run) -> str:
    """Return the kind of training, on which a run's time depends most: its network, if any, or `forward gradients`."""
    if run.paper != "acid":
        return "forward gradients"
    return NETWORKS[run.model.name].title if hasattr(run, "model") else "no network"


def sum_by_item(job_costs: pd.DataFrame, needs: Mapping[str, Sequence[str]]) -> pd.DataFrame:
    """Return the costs of figures and tables, with the columns `HEADER`.

    `took` has the costs `TAKEN` of each job: training a run, or drawing a figure. `needs` lists the jobs of each figure
    or table; several may need the same job.
    """
    readers = pd.Series(list(itertools.chain(*needs.values()))).value_counts()
    share = job_costs.div(readers.reindex(job_costs.index), axis=0)
    rows = {}
    for name, parts in needs.items():
        alone = job_costs.loc[parts]
        part = share.loc[parts]
        minutes = alone["s"].sum(min_count=1) / 60  # NaN if no run has a recorded time
        rows[name] = (minutes, part["s"].sum() / 60, part["cpu_time"].sum() / 60, alone["max_rss"].max())
    spent = job_costs["s"].sum() / 60
    rows["everything"] = (spent, spent, job_costs["cpu_time"].sum() / 60, job_costs["max_rss"].max())
    return pd.DataFrame.from_dict(rows, orient="index", columns=list(HEADER)).rename_axis("item")


def read_record_costs(run: Run, results: Path) -> dict[str, float]:
    """Return the costs `TAKEN` of a run from its record, counting all its cores as busy throughout."""
    try:
        summary = read_summary(folder := folder_of(results, run))
    except OSError:
        raise DataError(f"{folder} has no record: build a figure or table that needs the run first") from None
    seconds = summary["durations"]["wall_seconds"]
    cores = run.processes * run.runtime.threads
    return {"s": seconds, "cpu_time": seconds * cores, "max_rss": summary["peak_memory_mb"]}


def read_benchmark(folder: Path, job: str) -> pd.Series:
    """Return the costs `TAKEN` of a drawing job from Snakemake's benchmark file."""
    path = folder / "benchmarks" / f"{job}.tsv"
    try:
        return pd.read_csv(path, sep="\t", na_values="-")[TAKEN].fillna(0.0).mean()
    except (OSError, KeyError, ValueError) as error:
        raise DataError(f"{path}: no benchmark ({type(error).__name__}); build the item first") from None


def as_markdown(costs: pd.DataFrame) -> str:
    """Format costs as a Markdown table, rounded, with a dash for missing values."""
    shown = costs.astype(object)
    for name in set(FORMATS) & set(costs):
        shown[name] = costs[name].map(FORMATS[name].format, na_action="ignore")
    align = ("left", *("right" if name in FORMATS else "left" for name in costs))
    return str(shown.rename(columns=HEADER).fillna(NONE).to_markdown(disable_numparse=True, colalign=align))

"""Defines the W&B report of a study: its table, and for each column the curves of its runs and of its tuning."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

lazy import wandb_workspaces.reports.v2 as library

from unlocked.errors import DataError
from unlocked.report.sources import Sources
from unlocked.report.study import Results
from unlocked.tracking import logger, reports, sync


def define_report(results: Results, table: str, to: dict[str, str] = reports.NOWHERE) -> Any:
    """Return the report. `table` is Markdown. Without a destination, this needs no server."""
    study = results.study
    blocks = [library.MarkdownBlock(text=table)]
    for column in study.columns:
        arms = [arm for arm in study.arms if arm.column == column]
        panels = [
            reports.make_panel("over_epochs", metric, place, len(arms)) for place, metric in enumerate(results.curves)
        ]
        runs = {arm.method: results.list_runs(arm) for arm in arms}
        blocks.append(library.H2(results.name_column(column) or "Curves"))
        if any(runs.values()):  # else the tuning is still under way
            blocks.append(_plot_runs(runs, ["Group"], panels, to))
        if study.file.is_tuned:
            panel = reports.make_panel("over_epochs", "test_accuracy", 0, sum(len(arm.candidates) for arm in arms))
            panel.title = "tuning: accuracy on the held-out training images"
            trials = {arm.method: [name for one in arm.candidates for name in one.trials] for arm in arms}
            keys = ("options" if key.startswith("options.") else key for key in study.file.tuned_settings)
            blocks.append(_plot_runs(trials, [f"config.{key}" for key in dict.fromkeys(keys)], [panel], to))
    return library.Report(**to, title=f"Study {study.path.stem}", blocks=blocks, width="fixed")


def write_report(results: Results, table: str, folder: Path) -> None:
    """Write the definition of the report as JSON, in the format of W&B's server."""
    reports.write_definition(define_report(results, table), folder / "wandb_report.json")


def upload_report(results: Results, table: str, sources: Sources) -> str:
    """Upload the runs and the report, and return its address. Raises `DataError` if that fails."""
    if not logger.is_reachable():
        raise DataError("nothing was uploaded: call again when W&B has a key and can be reached")
    to = reports.complete_destination(reports.find_destination(sources))
    sync.upload(sources, to)
    return reports.save_report(define_report(results, table, to), to)


def _plot_runs(runs: Mapping[str, Sequence[str]], by: list[str], panels: list[Any], to: dict[str, str]) -> Any:
    """Return panels with a set of runs for each method, grouped `by` some columns."""
    runsets = [
        library.Runset(**to, name=method, filters=f"Metric('Name') in {[*ids]} and {reports.NOT_DIVERGED}", groupby=by)
        for method, ids in runs.items()
        if ids
    ]
    return library.PanelGrid(runsets=runsets, panels=panels)

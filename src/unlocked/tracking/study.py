"""Defines the W&B report of a study: its table, and for each column the curves of its runs and of its tuning."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

lazy import wandb

from unlocked.errors import DataError
from unlocked.items.output import write_text
from unlocked.report.sources import Sources
from unlocked.report.study import Results
from unlocked.tracking import logger, reports, sync


def define_report(results: Results, table: str, to: dict[str, str] = reports.NOWHERE) -> Any:
    """Return the report. `table` is Markdown. Without a destination, this needs no server."""
    library = reports.import_reports_api()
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
    model = define_report(results, table)._to_model()
    write_text(folder / "wandb_report.json", model.model_dump_json(by_alias=True, exclude_none=True, indent=1))


def upload_report(results: Results, table: str, sources: Sources) -> str:
    """Upload the runs and the report, and return its address. Raises `DataError` if that fails."""
    if not logger.is_reachable():
        raise DataError("nothing was uploaded: call again when W&B has a key and can be reached")
    to = reports._name_entity(reports.find_destination(sources))
    sync.upload(sources, to)
    saved = reports.reuse_report_id(define_report(results, table, to), to).save()
    return reports._address(saved.url, to, wandb.setup().settings.app_url)


def _plot_runs(runs: Mapping[str, Sequence[str]], by: list[str], panels: list[Any], to: dict[str, str]) -> Any:
    """Return panels with a set of runs for each method, grouped `by` some columns."""
    library = reports.import_reports_api()
    runsets = [
        library.Runset(**to, name=method, filters=f"Metric('Name') in {[*ids]} and {reports.NOT_DIVERGED}", groupby=by)
        for method, ids in runs.items()
        if ids
    ]
    return library.PanelGrid(runsets=runsets, panels=panels)

"""Defines what W&B shows of a scale: a report per paper, and saved views of the runs as the project's first pages.

The reports use the same figures, captions, tables and verdicts as the HTML report. Their definitions need no server or
account and are written as JSON; uploading them, with the runs that they show, is a separate step that needs a key. W&B
is imported lazily, so that other commands start quickly.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

lazy import wandb
lazy import wandb_workspaces.reports.v2 as reports
lazy import wandb_workspaces.workspaces as workspaces
lazy from wandb_workspaces.workspaces._api import get_view_dict

from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError, SettingError
from unlocked.items.copies import note_copies
from unlocked.items.output import write_text
from unlocked.papers import PAPERS
from unlocked.planning.plan import Item
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.report import overview
from unlocked.report.evidence import EvidenceTable, gather_evidence, list_scales
from unlocked.report.sources import Sources, describe_item
from unlocked.report.templates import render_passage
from unlocked.store.record import Record
from unlocked.tracking import logger, summary_run, sync

X_AXIS = {"over_epochs": "epoch", "over_time": "virtual_time", "over_log_time": "virtual_time"}  # by kind of panel
LOGARITHMIC = ("loss", "distance", "error", "norm")  # metrics with these words in their names get a logarithmic axis
FIRST = 5  # number of panels in the saved view
NOT_DIVERGED = "SummaryMetric('status') != 'diverged'"  # filter: as in figures, diverged runs count in no mean
_FINISHED = f"SummaryMetric('status') != '{UNFINISHED}'"
NOWHERE = {"entity": "", "project": ""}  # destination of definitions that are not uploaded


def find_destination(sources: Sources) -> dict[str, str]:
    """Return the entity and project for uploads, from the settings or W&B's environment variables.

    The entity is an empty string if neither names one.
    """
    runtime = sources.plan.runtime
    to = logger.find_destination(runtime.get("wandb_project"), runtime.get("wandb_entity"))
    return {key: name or "" for key, name in to.items()}


def find_varied_settings(item: Item, sources: Sources) -> tuple[list[str], int]:
    """Return the settings, except the seed, in which an item's runs differ, and how many groups of runs they define."""
    rows = sources.settings_of(item.runs).astype(str)
    rows = rows.drop(columns="seed").loc[:, lambda all_: all_.nunique() > 1]
    return list(rows), max(1, len(rows.drop_duplicates()))


def list_shown_runs(item: Item, sources: Sources, *, diverged: bool = False) -> list[Record]:
    """Return the runs that an item's panels show, or those that they leave out because they `diverged`."""
    mirrored = (sources.mirrored[name] for name in item.runs if name in sources.mirrored)
    return [record for record in mirrored if record.diverged == diverged and not record.unfinished]


def list_logged_metrics(runs: Iterable[Record]) -> set[str]:
    """Return the W&B names of the metrics in the histories of some runs."""
    pairs = {
        pair for record in runs for pair in zip(record.history["metric"].tolist(), record.history["index"], strict=True)
    }
    return {metric if index < 0 else f"{metric}/{index}" for metric, index in pairs}


def make_panels(item: Item, sources: Sources, groups: int) -> list[Any]:
    """Return one panel for each metric of an item, with mean and range over seeds for every group of runs.

    Panels that would be empty are left out. If no run or curve is missing, such a metric raises `SettingError`.
    """
    runs = list_shown_runs(item, sources)
    over_time = list_logged_metrics(runs)
    final = over_time.union(*(record.summary["metrics"] for record in runs))
    complete = not item.left_out and len(runs) == len(item.runs)
    drawn: list[Any] = []
    for kind, metric in ((kind, metric) for kind, metrics in item.config.panels.items() for metric in metrics):
        if metric in (final if kind == "final" else over_time):
            drawn.append(make_panel(kind, metric, len(drawn), groups))
        elif complete:
            where = f"configs/{item.paper}/items.yaml: {item.id}.panels"
            raise SettingError(where, metric, "is a metric that no run of the item logs")
    return drawn


def make_panel(kind: str, metric: str, place: int, groups: int) -> Any:
    """Return a plot over time, or a bar plot of final values, at position `place` in a grid with two columns."""
    title = metric.replace("_", " ")
    x = X_AXIS.get(kind, "")
    common = {"groupby_aggfunc": "mean", "groupby_rangefunc": "minmax", "max_runs_to_show": groups}
    common["layout"] = reports.Layout(x=12 * (place % 2), y=7 * (place // 2), w=12, h=7)
    if kind == "final":
        return reports.BarPlot(title=f"final {title}", metrics=[metric], **common)
    logs = {"log_x": kind == "over_log_time", "log_y": any(word in metric for word in LOGARITHMIC)}
    return reports.LinePlot(title=title, x=x, y=[metric], title_x=x.replace("_", " "), **common, **logs)


def filter_by_tags(*tags: str) -> str:
    """Return a filter for runs that have all of these tags."""
    return " and ".join(f"Tags() in ['{logger.shorten_tag(tag)}']" for tag in tags)


def make_picture_grid(names: list[str], sources: Sources, to: dict[str, str]) -> Any:
    """Return a panel with figures, which are images of the scale's summary run."""
    filters = filter_by_tags("summary", f"scale:{sources.plan.scale.name}")
    layout = reports.Layout(x=0, y=0, w=24, h=12)
    return reports.PanelGrid(
        runsets=[reports.Runset(**to, name="summary", filters=filters)],
        panels=[reports.MediaBrowser(media_keys=names, num_columns=1, layout=layout)],
    )


def make_curve_grid(item: Item, sources: Sources, to: dict[str, str]) -> Any:
    """Return the panels of an item, which plot the runs that have the tags of this item and of the scale."""
    (keys, groups) = find_varied_settings(item, sources)
    runs = reports.Runset(
        **to,
        name=item.name,
        filters=filter_by_tags(f"item:{item.name}", f"scale:{sources.plan.scale.name}")
        + f" and {_FINISHED} and {NOT_DIVERGED}",
        order=[reports.OrderBy("Name", ascending=True)],
        groupby=[f"config.{key}" for key in keys],
    )
    return reports.PanelGrid(runsets=[runs], panels=make_panels(item, sources, groups))


def _show_unfinished(item: Item, sources: Sources, to: dict[str, str]) -> list[Any]:
    """Return a line and panels with the curves of an item's unfinished runs, one by one; nothing without any."""
    runs = [record for record in map(sources.mirrored.get, item.runs) if record and record.unfinished]
    if not runs:
        return []
    of_scale = filter_by_tags(f"scale:{sources.plan.scale.name}")
    filters = f"{of_scale} and Metric('Name') in {[record.run_id for record in runs]}"
    logged = list_logged_metrics(runs)
    is_early = "test_accuracy" not in logged  # any metric may still come
    plotted = {
        metric: None for metrics in item.config.panels.values() for metric in metrics if is_early or metric in logged
    }
    plotted |= dict.fromkeys(logged & {"recent_loss"})  # the only curve within the first epoch
    drawn = [make_panel("over_epochs", metric, place, len(runs)) for place, metric in enumerate(plotted)]
    return [
        reports.P(f"Unfinished: {'; '.join(f'{record.run_id}, {record.unfinished}' for record in runs)}."),
        reports.PanelGrid(runsets=[reports.Runset(**to, name=UNFINISHED, filters=filters)], panels=drawn),
    ]


def list_caveats(item: Item, sources: Sources) -> list[str]:
    """Return notes on where an item's W&B panels differ from its figure or table, e.g. by omitting runs."""
    sentences = []
    if lost := len(list_shown_runs(item, sources, diverged=True)):
        sentences.append(
            f"Not shown: {plural(lost, 'run')} that diverged. To see all runs, remove the filter on status."
        )
    if note := note_copies(sources.frames.runs.filter(item.runs, axis="index")):
        sentences.append(
            f"{note.strip()} Unlike our tables and figures, W&B's means over seeds do not keep them apart."
        )
    return sentences


def make_section(item: Item, sources: Sources, to: dict[str, str]) -> list[Any]:
    """Return an item's section: title, picture or table, caption, curves, and the command that rebuilds it."""
    shown = describe_item(item, sources)
    if not shown["built"]:
        seen = reports.MarkdownBlock(text="*Not built.*")
    elif shown["table"]:
        seen = reports.MarkdownBlock(text=shown["table"].markdown())
    else:
        seen = make_picture_grid([item.name], sources, to)
    blocks = [reports.H2(shown["title"]), seen, reports.P(shown["caption"])]
    if list_shown_runs(item, sources) and (grid := make_curve_grid(item, sources, to)).panels:
        blocks += [grid, *map(reports.P, list_caveats(item, sources))]
    blocks += _show_unfinished(item, sources, to)
    return [*blocks, reports.MarkdownBlock(text=f"Train what is missing, and draw: `{shown['command']}`")]


def define_reports(
    sources: Sources, to: dict[str, str] = NOWHERE, evidence: EvidenceTable | None = None
) -> dict[str, Any]:
    """Return the reports, keyed by paper. Without a destination, this needs no server."""
    scale = sources.plan.scale
    evidence = evidence or gather_evidence(list_scales(sources))
    by_paper = {}
    for key, paper in PAPERS.items():
        blocks = [
            reports.H1("Claims"),
            reports.MarkdownBlock(text=render_passage("wandb_opening", key, evidence=evidence)),
            make_picture_grid([overview.PICTURE.stem], sources, to),
            reports.TableOfContents(),
            reports.H1("Tables and figures"),
            *(block for item in sources.items(key) for block in make_section(item, sources, to)),
            reports.H1("Claims in detail"),
            reports.MarkdownBlock(text=render_passage("wandb_details", key, evidence=evidence)),
        ]
        title = f"{paper.short}, reproduced at the {scale.name} scale"
        about = f"{paper.title} ({paper.venue}). {scale.about_paper(key)}"
        by_paper[key] = reports.Report(**to, title=title, description=about, blocks=blocks, width="fixed")
    return by_paper


def make_saved_view(key: str, title: str, drawn: list[Any], filters: str, by: list[str], to: dict[str, str]) -> Any:
    """Return a saved view with the panels `drawn`, of the runs that have curves, are completed and pass `filters`.

    Runs are grouped `by` these columns. W&B finds the view again by its `key`.
    """
    runs = workspaces.RunsetSettings(
        filters=f"{filters} and {_FINISHED} and {NOT_DIVERGED}",
        groupby=[*map(workspaces.Metric, by)],
    )
    section = workspaces.Section(name="Mean and range over seeds", panels=drawn, is_open=True, pinned=True)
    settings = workspaces.WorkspaceSettings(x_axis="epoch")
    view = workspaces.Workspace(**to, name=title, sections=[section], settings=settings, runset_settings=runs)
    view._internal_name = f"nw-unlocked{key.replace('_', '')}-v"
    return view


def make_overview_view(sources: Sources, to: dict[str, str] = NOWHERE) -> Any:
    """Return a saved view of the scale's runs: the metrics that most figures use, with mean and range over seeds."""
    scale = sources.plan.scale.name
    items = sources.plan.items.values()
    plotted = Counter(metric for item in items for metrics in item.config.panels.values() for metric in metrics)
    drawn = [
        make_panel("over_epochs", metric, place, 10) for place, (metric, _) in enumerate(plotted.most_common(FIRST))
    ]
    return make_saved_view(scale, f"Runs, {scale} scale", drawn, filter_by_tags(f"scale:{scale}"), ["Group"], to)


def list_views(sources: Sources, to: dict[str, str] = NOWHERE) -> Iterator[Any]:
    """Yield the saved views that have curves: one for each item with the setting `view`, then that of all runs."""
    scale = sources.plan.scale.name
    for item in (item for paper in PAPERS for item in sources.items(paper) if item.config.view):
        logged = list_logged_metrics(list_shown_runs(item, sources))
        if metrics := [metric for metric in item.config.view if metric in logged]:
            _, groups = find_varied_settings(item, sources)
            drawn = [make_panel("over_epochs", metric, place, groups) for place, metric in enumerate(metrics)]
            filters = filter_by_tags(f"item:{item.name}", f"scale:{scale}")
            title = f"{PAPERS[item.paper].short}, {scale} scale: {item.config.title}"
            yield make_saved_view(scale + item.name, title, drawn, filters, ["Group"], to)
    if has_curves(sources):
        yield make_overview_view(sources, to)


def has_curves(sources: Sources) -> bool:
    return any(name in sources.mirrored for name in sources.plan.runs)


def write(sources: Sources) -> list[Path]:
    """Write the definitions of the reports, and return the paths of the files."""
    if not has_curves(sources):
        say(f"{sources.plan.scale.name}: there are no runs with their histories, so the reports have no curves")
    folder = sources.results / sources.plan.scale.name
    defined = define_reports(sources)
    return [write_definition(report, folder / f"wandb_report_{paper}.json") for paper, report in defined.items()]


def write_definition(report: Any, path: Path) -> Path:
    """Write a report as the JSON that saving it would send to W&B's server."""
    return write_text(path, report._to_model().model_dump_json(by_alias=True, exclude_none=True, indent=1) + "\n")


def describe_upload(sources: Sources, to: dict[str, str]) -> str:
    """Return a text that lists what an upload would send, and where to. Without a key, that is all runs."""
    there = {}
    if logger.has_key() and logger.is_reachable():
        to = complete_destination(to)
        there = sync.fetch_runs(sources, to)
    runs = sync.list_pending(sources, there).values()
    defined = define_reports(sources)
    where = f"{to['entity'] or '(the default entity of the key)'}/{to['project']}"
    lines = [f"to {where}: {plural(len(runs), 'run')}, {plural(len(defined), 'report')}"]
    lines += [f"  run {record.run_id}" for record in runs]
    return "\n".join([*lines, *(f"  report {definition.title!r}" for definition in defined.values())])


def complete_destination(to: dict[str, str]) -> dict[str, str]:
    """Return the destination with the key's default entity, if it names none."""
    if not (entity := to["entity"] or wandb.Api().default_entity):
        raise DataError("the key has no default entity: name one, --runtime wandb_entity=TEAM")
    return to | {"entity": str(entity)}


def upload(sources: Sources) -> list[str]:
    """Upload runs, summary, views and reports, and return the addresses of the last two.

    Without a key, no upload was meant, and there are none. Raises `DataError` if the upload fails.
    """
    if not logger.is_reachable():
        if logger.has_key():
            raise DataError("nothing was uploaded: run the command again when W&B can be reached and accepts the key")
        return []
    to = complete_destination(find_destination(sources))
    sync.upload(sources, to)
    evidence = gather_evidence(list_scales(sources))
    summary_run.send(sources, evidence, to)
    addresses = [save_report(report, to) for report in define_reports(sources, to, evidence).values()]
    return [*map(save_view, list_views(sources, to)), *addresses]


def save_report(report: Any, to: dict[str, str]) -> str:
    """Save a report in place of the project's with the same title, if there is one, and return its address."""
    for existing in wandb.Api().reports(f"{to['entity']}/{to['project']}"):  # the runs have created the project
        if existing.display_name == report.title:
            report.id = existing.id
    return quote(report.save().url, safe=":/=,")  # it has the title, with characters such as ²


def save_view(view: Any) -> str:
    """Save a view in place of the project's with the same name, if there is one, and return its address."""
    with suppress(ValueError):
        view._internal_id = get_view_dict(view.entity, view.project, view._internal_name)["id"]
    return str(view.save().url)

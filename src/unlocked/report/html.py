"""Writes the HTML page: one file with the table of evidence and all tables and figures, of all scales with results."""

import base64
import hashlib
import math
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import mean, stdev
from typing import Any

import pandas as pd

from unlocked._utils import paths
from unlocked.items.cell import TableCell
from unlocked.items.comparison import NOT_RUN, format_ours
from unlocked.items.frames import Frames
from unlocked.items.output import write_text
from unlocked.papers import PAPERS
from unlocked.planning.plan import Item
from unlocked.planning.selection import Selected
from unlocked.report import gallery, overview, templates
from unlocked.report.accuracies import list_accuracy_cells
from unlocked.report.cells import format_command
from unlocked.report.evidence import gather_evidence, list_scales
from unlocked.report.labels import label_runs, label_size
from unlocked.report.sources import Sources

DOWNLOADS = {"CSV": ".csv", "PDF": ".pdf", "LaTeX": ".tex"}
LARGEST_DOWNLOAD = 300_000  # bytes; larger files are not embedded in the page


def _describe_version(item: Item, sources: Sources, built: dict[str, Any] | None) -> dict[str, Any]:
    """Return an item as one scale has it, with its label, its files and the command that trains it."""
    stem = sources.find_stem(item)
    files = {label: path for label, suffix in DOWNLOADS.items() if (path := stem.with_suffix(suffix)).is_file()}
    shown = sorted(gallery.find_shown_runs(item, sources))
    runs = [sources.plan.possible_runs[name] for name in shown]
    pairs = item.pair_with_cells(runs) if item.config.paper_setting else []
    label = label_runs(pairs, sources).brief if pairs else label_size(runs, sources)
    return {
        "scale": sources.plan.scale.name,
        "built": built,
        "runs": shown,
        "label": label if shown or not item.possible_runs else NOT_RUN,
        "downloads": {label: path for label, path in files.items() if path.stat().st_size <= LARGEST_DOWNLOAD},
        "command": sources.command(item.name, item.runs),
        "time": sources.time_runs(item.runs),
    }


def _list_versions(name: str, scales: Sequence[Sources], asked_for: Sources) -> list[dict[str, Any]]:
    """Return an item's version at each scale with results, nearest to the paper first; else one unbuilt version."""
    versions: list[dict[str, Any]] = []
    for sources in scales:
        item = sources.plan.items[name]
        built = sources.read_built(item)
        is_repeated = bool(versions) and not item.possible_runs  # what needs no runs is the same at every scale
        if built and not is_repeated and gallery.has_results(item, sources):
            versions.append(_describe_version(item, sources, built) | {"is_asked_for": sources is asked_for})
    return versions or [_describe_version(asked_for.plan.items[name], asked_for, None)]


def _measure_cell(cell: TableCell, selection: str, sources: Sources) -> dict[str, Any]:
    """Return our accuracy for a published cell at one scale, with its label, cost and command."""
    names = [name for name in cell.possible if name in sources.rows]
    if len({sources.rows[name]["data_checksum"] for name in names}) > 1:  # a mean is of one copy of the images
        names = list(sources.gather(names)[0].runs.index)
    percents = [100 * sources.rows[name]["test_accuracy"] for name in names if not sources.rows[name]["diverged"]]
    summary = {
        "ours": mean(percents) if percents else math.nan,
        "ours_deviation": stdev(percents) if len(percents) > 1 else math.nan,
        "runs": len(percents),
        "diverged": len(names) - len(percents),
    }
    begun = [name for name in cell.possible if name in sources.catalogue.unfinished][:1]
    pairs = [(cell, sources.plan.possible_runs[name]) for name in names or begun]
    label = label_runs(pairs, sources).full if pairs else f"at the scale {sources.plan.scale.name}"
    finished = names
    accuracy = "no result yet" if begun and not names else format_ours(summary)
    names = names or begun or [cell.possible[0]]
    seeds = ",".join(str(sources.plan.possible_runs[name].seed) for name in names)
    return {
        "accuracy": accuracy,
        "runs": finished,
        "label": label,
        "command": format_command(sources, f"{selection} seed={seeds}", names, sources.has_packed(names)),
        "time": sources.time_runs(names),
    }


def _list_published(name: str, scales: Sequence[Sources], asked_for: Sources) -> dict[str, list[dict[str, Any]]]:
    """Group a table's cells by published accuracy, each with our results at every scale that trained it."""
    items = [sources.plan.items[name] for sources in scales]
    offered = scales[0], asked_for  # these have a command also where they have no run
    by_value: dict[str, list[dict[str, Any]]] = {}
    for cells in zip(*map(list_accuracy_cells, items), strict=True):
        selection = Selected(items[0], cells[0], ()).words
        ours = [
            _measure_cell(cell, selection, sources)
            for cell, sources in zip(cells, scales, strict=True)
            if any(run in sources.rows for run in cell.possible)
            or (any(sources is one for one in offered) and cell.possible)
        ]
        by_value.setdefault(cells[0].printed, []).append({"settings": selection.removeprefix(name), "ours": ours})
    return by_value


def tabulate_provenance(scales: Sequence[Sources]) -> dict[str, pd.DataFrame]:
    """Return tables of scales, commits, versions, machines and data sets, with their numbers of finished runs."""
    labelled = (
        sources.frames.runs.assign(scale=" ".join([sources.plan.scale.name, *sources.plan.overrides]))
        for sources in scales
        if sources.rows
    )
    column = Frames(pd.concat(labelled, ignore_index=True), pd.DataFrame()).column
    changed = column("dirty").map({True: " (with local changes)", False: ""}).fillna("")
    machines = {"Hardware": column("hardware").map(_format_pairs), "Device": column("runtime.device")}
    data = {"Data set": column("data.name"), "Source": column("data_source")}
    tables = {
        "Scales": {"Scale": column("scale"), "Origin": column("origin").replace("", "recorded here")},
        "Code": {"Commit": column("commit").fillna("unknown") + changed},
        "Versions": {"Packages": column("versions").map(_format_pairs)},
        "Machines": {**machines, "Threads per run": column("threads")},
        "Data": {**data, "SHA-256": column("data_checksum")},
    }
    return {
        title: pd.DataFrame(columns).groupby(list(columns), sort=False).size().reset_index(name="Runs")
        for title, columns in tables.items()
    }


def _format_pairs(values: Mapping[str, Any]) -> str:
    return ", ".join(f"{key} {value}" for key, value in values.items())


def render(sources: Sources) -> str:
    """Return the HTML page. It contains all that it shows, and loads nothing."""
    scales = list_scales(sources)
    evidence = gather_evidence(scales)
    asked_for = next(scale for scale in reversed(scales) if scale.plan.scale.name == sources.plan.scale.name)
    entries = {
        item.name: {
            "item": item,
            "versions": _list_versions(item.name, scales, asked_for),
            "published": _list_published(item.name, scales, asked_for),
            "claims": evidence.list_claims_in(item.name),
        }
        for paper in PAPERS
        for item in gallery.sort_items(sources.items(paper))
    }
    script = (templates.FOLDER / "page.js").read_text(encoding="utf-8")
    return templates.load_template("page.html.j2").render(
        evidence=evidence,
        entries=entries,
        distances=pd.read_csv(paths.current_path(templates.DISTANCES)),
        picture=paths.current_path(overview.PICTURE),
        picture_caption=overview.CAPTION,
        provenance=tabulate_provenance(scales),
        script=script,
        script_hash=base64.b64encode(hashlib.sha256(script.encode()).digest()).decode(),
    )


def write(sources: Sources, out: Path) -> Path:
    return write_text(out, render(sources))

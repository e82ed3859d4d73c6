"""Lists cells of the papers with the published value, ours, the cost here, and the command that trains them."""

import functools
import json
import os
import shlex
import textwrap
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import pandas as pd

from unlocked._utils import paths
from unlocked._utils.console import say
from unlocked._utils.units import human_time, plural
from unlocked.items.comparison import compare_cells, format_ours, format_published
from unlocked.items.context import Context, data_titles
from unlocked.items.frames import Frames
from unlocked.items.table import NONE, Row
from unlocked.papers.run import Run
from unlocked.planning import captions
from unlocked.planning.differences import list_differences
from unlocked.planning.plan import Item
from unlocked.planning.selection import Selected, note_unmatched, select_cells
from unlocked.planning.shipped_files import OWN
from unlocked.report import build
from unlocked.report.sources import Sources
from unlocked.settings import flatten

_MEASURED = ("ours", "ours_deviation", "runs", "diverged", "unfinished")


def list_cells(sources: Sources, selection: str) -> list[dict[str, Any]]:
    """Return a row of plain values for each selected cell. A curve's value is its final test accuracy."""
    plan = sources.plan
    cells = select_cells(plan, selection)
    for note in note_unmatched(selection, cells):
        say(note)
    catalogue = sources.catalogue
    measure = functools.cache(lambda name: _measure_item(plan.items[name], sources))
    rows = []
    for selected in cells:
        frames, values = measure(selected.item.name)
        value = values[selected.item.experiments.index(selected.cell)]
        missing = [name for name in selected.runs if not catalogue.has_result(name)]
        is_shipped = not missing and not catalogue.recorded.issuperset(selected.runs)
        ours = frames.runs.filter(selected.cell.possible, axis="index")
        rows.append(
            _describe_cell(selected)
            | {name: None if pd.isna(value.get(name)) else value[name] for name in _MEASURED}
            | {
                "our_data": data_titles(ours),
                "conditions": sorted({*ours.get("conditions", pd.Series()).dropna()}),
                "differences": _name_differences(sources, selected, ours),
                "missing": missing,
                "shipped": is_shipped,
                "seconds": {name: round(catalogue.estimate_seconds(name), 1) for name in selected.runs},
                "command": format_command(sources, selected.selection, selected.runs, is_shipped),
            }
        )
    return rows


def _name_differences(sources: Sources, selected: Selected, finished: pd.DataFrame) -> str:
    """Name how a cell's finished runs, or else those that would be trained, differ from the published experiment."""
    planned = [flatten(sources.plan.possible_runs[name].identity()) for name in selected.runs]
    paper = selected.item.paper
    by_run = [list_differences(paper, selected.cell, run) for run in finished.to_dict("records") or planned]
    return captions.name_differences(paper, by_run)


def _describe_cell(selected: Selected) -> dict[str, Any]:
    cell = selected.cell
    return {
        "item": selected.item.name,
        "settings": dict(cell.settings),
        "metric": cell.metric,
        "published": cell.value,
        "published_deviation": cell.deviation,
    }


def _measure_item(item: Item, sources: Sources) -> tuple[Frames, list[Row]]:
    """Return an item's finished runs, and the row of `compare_cells` for each of its cells and curves."""
    if all(cell.metric == "accuracy" for cell in item.cells):
        frames, _ = sources.gather(item.runs)
        unfinished = sources.catalogue.unfinished
        numbers = compare_cells(Context(item.name, "", "", "", frames, cells=item.experiments, unfinished=unfinished))
    else:  # the table's function knows how its values are computed
        context = build.gather_context(item, sources)
        frames = context.frames
        numbers = build.draw_item(item, context).numbers
    return frames, numbers.to_dict("records")


def format_command(sources: Sources, selection: str, runs: Iterable[str] = (), again: bool = False) -> str:
    """Return the command that trains a selection with the settings of `sources`, in the precision of `runs`."""
    plan = sources.plan
    settings = {
        "scale": plan.scale.source,
        "cells": selection,
        "again": "true" if again else "",
        "set": " ".join(plan.overrides),
    }
    home = Path.cwd() if paths.ROOT == paths.WHEEL_COPY else paths.ROOT  # where the command works
    for key, folder, usual in (("results", sources.results, "results"), ("figures", sources.figures, "paper_figures")):
        settings[key] = "" if folder.resolve() == (home / usual).resolve() else os.path.abspath(folder)
    if plan.scale.source != plan.scale.name and Path.cwd() != home:  # a sheet's path
        settings["scale"] = os.path.abspath(plan.scale.source)
    if sources.figures == sources.results / OWN:
        del settings["figures"]
    precisions = {plan.possible_runs[name].get("runtime.precision", "float32") for name in runs}
    settings["precision"] = "".join(precisions - {"float32"}) if len(precisions) == 1 else ""
    settings |= {key: str(value) for key, value in plan.runtime.items() if (key, value) != ("reuse", "shipped")}
    words = (f"{key}={shlex.quote(value)}" for key, value in settings.items() if value)
    return " ".join([paths.PROGRAM, "--config", *words])


def format_cells(sources: Sources, rows: Sequence[Row], selection: str) -> str:
    """Return the rows of `list_cells` as a table for each item, and the command that trains what they lack."""
    by_item: dict[str, list[Row]] = {}
    for row in rows:
        by_item.setdefault(row["item"], []).append(row)
    parts = [_format_item(sources, sources.plan.items[name], item_rows) for name, item_rows in by_item.items()]
    papers = dict.fromkeys(sources.plan.items[name].paper for name in by_item)
    parts += filter(None, map(sources.plan.scale.texts.warnings.get, papers))
    done = sum(row["runs"] + row["diverged"] > 0 for row in rows)
    last = f"Results at the scale {sources.plan.scale.name}: {done} of {plural(len(rows), 'cell')}."
    selection = selection or " ".join(sources.plan.scale.columns)
    if missing := {name: row["seconds"][name] for row in rows for name in row["missing"]}:
        cost = f"{plural(len(missing), 'run')}, about {human_time(sum(missing.values()))} one after the other"
        last += f" To train what is missing ({cost}):\n  {format_command(sources, selection)}"
    elif shipped := [name for row in rows if row["shipped"] for name in row["seconds"]]:
        last += f" To train the shipped runs here:\n  {format_command(sources, selection, shipped, again=True)}"
    return "\n\n".join([*parts, last])


def _format_item(sources: Sources, item: Item, rows: Sequence[Row]) -> str:
    """Return an item's title and setting, what its selected cells have in common, and a line for each."""
    described = [{**row["settings"], "metric": row["metric"]} for row in rows]
    settings = pd.DataFrame(described, dtype=object).map(lambda value: NONE if pd.isna(value) else str(value).lower())
    shared = [name for name in settings if settings[name].nunique() == 1]
    table = settings.drop(columns=shared).join(pd.DataFrame(map(_format_values, rows)))
    runs = [sources.plan.possible_runs[name] for row in rows for name in row["seconds"]]
    theirs = item.config.paper_setting.strip()
    setting = captions.compare_settings(theirs, item.pair_with_cells(runs), sources.image_copies) if theirs else ""
    common = " ".join(f"{name}={settings[name].iloc[0]}" for name in shared)
    lines = [f"{item.name} ({item.config.title})", setting or "Ours are computed without training.", common]
    lines.append(table.to_markdown(index=False, tablefmt="simple", disable_numparse=True))
    conditions = Counter(text for row in rows for text in row["conditions"])
    lines += [f"{plural(count, 'cell')}: trained {text}." for text, count in conditions.items()]
    if len(rows) == 1 and runs:
        lines.append(_format_settings(runs[0]))
    return "\n".join(filter(None, lines))


def _format_settings(run: Run) -> str:
    """Return all settings of a run but its seed, as words that a sheet's columns have too."""
    settings = {
        name: value for name, value in flatten(run.identity()).items() if name not in ("paper", "scale", "seed")
    }
    words = (f"{name}={json.dumps(value, separators=(',', ':')).strip('"')}" for name, value in settings.items())
    return textwrap.fill(f"All settings: {' '.join(words)}", 120, break_on_hyphens=False, subsequent_indent="  ")


def _format_values(row: Row) -> Mapping[str, str]:
    seconds = [*row["seconds"].values()]
    finished = row["runs"] + row["diverged"]
    ours = format_ours(row) + (f"; another seed at {row['unfinished']}" if finished and row["unfinished"] else "")
    return {
        "published": format_published(row),
        "ours": ours,
        "seeds": str(finished) if finished and seconds else NONE,
        "trained on": row["our_data"] or NONE,
        "one run here": human_time(seconds[0]) if seconds else NONE,
    }

"""Draws the tables and figures of a shipped scale again without training (`--config reuse=shipped`).

Runs are read from `runs.zip`, which contains their histories. If runs are missing there, a figure is drawn from its CSV
file, and a table keeps its cells. Style, titles and captions are then those of the current version, but all numbers are
the shipped ones, except for a claim that lacked runs and now has the histories of all: it is judged again.
"""

import json
import pkgutil
from dataclasses import replace
from pathlib import Path

import pandas as pd

from unlocked._utils.console import say
from unlocked.analysis import claims, verdict_items
from unlocked.errors import DataError
from unlocked.items import output
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.table import Table
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.planning.shipped_files import TABLE, find_file
from unlocked.report import build as builds
from unlocked.report.pending import MissingRuns
from unlocked.report.sources import FIGURES, Sources
from unlocked.store.catalogue import was_shipped
from unlocked.store.record import Record, to_frames


def build(item: Item, plan: Plan, results: Path, figures: Path) -> list[Path]:
    """Build an item from shipped results; returns the paths of its files. Raises `DataError` if it was not shipped."""
    has_table = (figures / plan.scale.name / TABLE).is_file()
    sources = Sources(plan, results, figures if has_table else FIGURES)
    path = find_file(FIGURES, item.stem(Path(), plan.scale.name).with_suffix(".csv"))
    try:
        return builds.write_item(item, sources, figures)
    except MissingRuns as missing:
        if item.additions:
            raise
        if not was_shipped(item, plan.scale.name, FIGURES):
            shipped = DataError(f"{path}: {item.name} was not shipped; without reuse=shipped its runs are trained")
            raise shipped if plan.only_shipped else missing from None
        if not sources.catalogue.recorded.isdisjoint(item.possible_runs):
            say(f"{item.name} keeps its shipped numbers, because {missing}")
        return _draw_numbers(item, Sources(plan, results, FIGURES), path, figures)


def _draw_numbers(item: Item, sources: Sources, path: Path, figures: Path) -> list[Path]:
    """Build an item from its shipped CSV file."""
    stem = item.stem(Path(), sources.plan.scale.name)
    refuse_changed_runs(item, sources)
    context = builds.make_context(item, sources.plan, runs_without_histories(item, sources))
    numbers = output.read_numbers(path)
    if item.paper == CLAIMS:
        numbers = _judge_completed(numbers, known_runs(item, sources), context)
    drawn = draw_from_csv(item, replace(context, numbers=numbers), path)
    return output.save(drawn, figures / stem, context)


def _judge_completed(shipped: pd.DataFrame, records: list[Record], context: Context) -> pd.DataFrame:
    """Return the shipped verdicts, with new ones for the claims that lacked runs and now have records of all."""
    with_history = {record.run_id for record in records}
    lacking = {*shipped.loc[shipped["verdict"] == claims.NOT_RUN, "id"]}
    completed = {
        name: claim for name, claim in context.claims.items() if name in lacking and with_history.issuperset(claim.runs)
    }
    if not (completed and records):
        return shipped
    judged = verdict_items.judge_claims(replace(context, claims=completed, frames=to_frames(records)))
    rows = [
        judged[judged["id"] == name] if name in completed else old for name, old in shipped.groupby("id", sort=False)
    ]
    return pd.concat(rows, ignore_index=True)


def refuse_changed_runs(item: Item, sources: Sources) -> None:
    """Raise `DataError` if the settings ask for other runs than those behind the item's shipped numbers."""
    table = sources.shipped_table
    shipped = {name for name, items in table["items"].items() if item.name in items} if len(table) else set()
    if item.paper == CLAIMS and shipped and shipped <= {*item.runs} and not sources.plan.overrides:
        return  # claims that need more runs were shipped as not run
    if shipped != {*item.runs}:
        lost = len(shipped - {*item.runs})
        new = len({*item.runs} - shipped)
        what = f"these settings leave out {lost} and add {new} of the {len(shipped)} runs that its numbers are from"
        raise MissingRuns(f"{item.name}: {what}: undo them, or train without reuse=shipped")


def known_runs(item: Item, sources: Sources) -> list[Record]:
    """Return those of the item's runs, in its order, that are recorded here or were shipped with their histories."""
    return sources.load_records(item.runs)


def runs_without_histories(item: Item, sources: Sources) -> Frames:
    """Return the item's runs from the table of runs, with their settings and without histories."""
    return Frames(sources.with_settings(sources.runs_of(item)), sources.runs.history.head(0))


def draw_from_csv(item: Item, context: Context, path: Path) -> output.Figure | Table:
    """Build an item from its CSV file.

    A table that cannot be computed from this file keeps the cells in its JSON file; a figure raises `DataError`.
    """
    assert context.numbers is not None
    function = pkgutil.resolve_name(item.config.build)
    if output.can_draw_from_csv(function):
        drawn: output.Figure | Table = function(context)
        return drawn
    if item.config.kind == "table":
        about = json.loads(path.with_suffix(".json").read_text(encoding="utf-8"))
        return replace(Table.from_json(about["table"]), numbers=context.numbers)
    raise DataError(f"{item.name}: its runs were not shipped, and {item.config.build} draws nothing without them")

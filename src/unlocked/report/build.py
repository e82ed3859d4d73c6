"""Builds an item (a figure or table) from its recorded and shipped runs: calls its function and writes its files."""

import functools
import io
import pkgutil
from dataclasses import replace
from pathlib import Path

lazy from matplotlib.figure import Figure

from unlocked._utils.units import plural
from unlocked.items import output
from unlocked.items.context import Context, note_learning_rate, note_of_copies
from unlocked.items.copies import note_copies
from unlocked.items.frames import Frames
from unlocked.items.table import Table
from unlocked.papers import PAPERS
from unlocked.planning.differences import complete_experiment
from unlocked.planning.plan import Item, Plan
from unlocked.report.pending import MissingRuns, note_conditions, note_restarts, note_unfinished
from unlocked.report.sources import Sources
from unlocked.store.catalogue import can_draw


def gather_context(item: Item, sources: Sources) -> Context:
    """Return the context for an item's function, from all that is known of its runs."""
    plan = sources.plan
    item = (plan.items[item.name] if plan.origin else item).drop_unread()
    wanted = [name for name in item.possible_runs if name in plan.runs]
    lacking = sources.catalogue.list_lacking_history(item)
    frames, others = sources.gather([name for name in wanted if name not in lacking], item.config.over_time)
    unfinished = {name: text for name, text in sources.catalogue.unfinished.items() if name in wanted}
    missing = [name for name in wanted if name not in frames.runs.index and name not in others]
    is_misplaced = bool(item.cells and wanted) and not sources.results.exists()
    if (is_misplaced and frames.runs.empty and not unfinished) or not can_draw(
        item, {*frames.runs.index, *others.index}
    ):
        lacks = f"{len(missing)} of its {plural(len(wanted), 'run')} have no record in {sources.results}"
        selection = "" if wanted else f" cells={item.name}"
        raise MissingRuns(f"{lacks}: {sources.command(item.name)}{selection}")
    shown = item.showing({*frames.runs.index, *unfinished}) if item.experiments else item
    context = make_context(shown, plan, frames)
    notes = note_copies(frames.runs, others) + note_conditions(frames.runs) + note_restarts(frames.runs)
    caption = context.caption + notes + note_unfinished(unfinished)
    if unfinished and item.config.over_time:  # first, as the setting names epochs that these curves do not have
        caption = f"{note_unfinished(unfinished).strip()} Each is a thin line, without a band. {context.caption}{notes}"
    return replace(context, caption=caption, unfinished=unfinished, planned=len(shown.runs or item.possible_runs))


def make_context(item: Item, plan: Plan, frames: Frames) -> Context:
    """Return the context for an item's function, given the data of its runs."""
    rate = note_learning_rate(frames.runs) if item.config.kind == "figure" else ""  # tables state the rates in a note
    copies = frames.runs.index[frames.column("data_copies").fillna("") != ""]
    return Context(
        name=item.name,
        title=item.title,
        caption=plan.caption(item, copies) + rate + note_of_copies(frames.runs),
        scale=plan.scale.name,
        frames=frames,
        seeds=plan.scale.seeds,
        claims=plan.claims,
        planned=len(item.runs),
        label=item.config.label,
        rates=describe_rates(item, plan),
        cells=item.cells,
        source=PAPERS[item.paper].source if item.paper in PAPERS else "",
    )


def describe_rates(item: Item, plan: Plan) -> str:
    """Say whether an item's runs have the paper's learning rates, for the notes of tables."""
    pairs = item.pair_with_cells(map(plan.possible_runs.__getitem__, item.runs))
    is_papers = all(run["optim.lr"] == complete_experiment(run.paper, cell)["optim.lr"] for cell, run in pairs)
    return "the paper's for each method" if pairs and is_papers else "the scale's own, not tuned by method"


def build(item: Item, plan: Plan, results: Path, figures: Path) -> list[Path]:
    """Build an item, write its files to `figures/<scale>/<paper>/` and return their paths."""
    context = gather_context(item, Sources(plan, results, figures))
    return output.save(draw_item(item, context), item.stem(figures, plan.scale.name), context)


def draw_item(item: Item, context: Context) -> output.Figure | Table:
    """Draw the figure or make the table."""
    drawn: output.Figure | Table = pkgutil.resolve_name(item.config.build)(context)
    return drawn


@functools.cache
def preload() -> None:
    """Draw a small figure in all formats, so that forks of this process have fonts and file writers loaded."""
    figure = Figure()
    figure.subplots().set_title("$x_1$")
    for kind in output.METADATA:
        figure.savefig(io.BytesIO(), format=kind)

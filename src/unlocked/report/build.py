"""Builds an item (a figure or table): reads its runs, calls its function and writes its files."""

from __future__ import annotations

import functools
import io
import pkgutil
from collections.abc import Iterable
from pathlib import Path

from unlocked.items import output
from unlocked.items.context import Context, note_of_copies, note_of_rate
from unlocked.items.frames import Frames
from unlocked.items.table import Table
from unlocked.papers import PAPERS
from unlocked.planning import published
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.settings import flatten
from unlocked.store import integrity, record


def load_existing_records(names: Iterable[str], plan: Plan, results: Path) -> list[record.Record]:
    """Load the records of the runs with these ids. Runs without a readable record are left out."""
    return list(record.load_readable(integrity.folder_of(results, plan.runs[name]) for name in names))


def context_of(item: Item, plan: Plan, results: Path) -> Context:
    """Load an item's runs and return the context for its function.

    Every run needs a record, except for items about claims: claims without records are shown as not run.
    """
    if item.paper == CLAIMS:
        records = load_existing_records(item.runs, plan, results)
    else:
        records = [record.load(integrity.folder_of(results, plan.runs[name])) for name in item.runs]
    return context(item, plan, record.to_frames(records))


def context(item: Item, plan: Plan, frames: Frames) -> Context:
    """Return the context for an item's function, given the data of its runs."""
    rate = note_of_rate(frames.runs) if item.config.kind == "figure" else ""  # tables state the rates in a note
    return Context(
        name=item.name,
        title=item.title,
        caption=plan.caption(item) + rate + note_of_copies(frames.runs),
        scale=plan.scale.name,
        frames=frames,
        seeds=plan.scale.seeds,
        settings=plan.scale.papers.get(item.paper),
        claims=plan.claims,
        planned=len(item.runs),
        label=item.config.label,
        rates=describe_rates(item.paper, plan),
        cells=item.cells,
        source=PAPERS[item.paper].source if item.paper in PAPERS else "",
    )


def describe_rates(paper: str, plan: Plan) -> str:
    """Describe how the learning rates of a paper's runs were chosen, for the notes of tables."""
    if not any(cell.choice for cell in plan.scale.cells.get(paper, ())):
        own = plan.scale.papers.get(paper)
        if own and own.recipes and "optim.lr" not in flatten(own.training):
            return "the paper's for each method"
        return "the scale's own, not tuned by method"
    workers = getattr(plan.scale.papers[paper], "largest", 0)
    return "chosen for each method by accuracy" + f" with {workers} workers" * bool(workers) + ", on other seeds"


def build(item: Item, plan: Plan, results: Path, figures: Path) -> list[Path]:
    """Build an item, write its files to `figures/<scale>/<paper>/` and return their paths."""
    known = context_of(item, plan, results)
    return output.save(draw_item(item, known), item.stem(figures, plan.scale.name), known)


def draw_item(item: Item, known: Context) -> output.Figure | Table:
    """Draw the figure or make the table. Tables get extra columns with the values that the paper published."""
    drawn: output.Figure | Table = pkgutil.resolve_name(item.config.build)(known)
    if isinstance(drawn, Table):
        return published.add_published(drawn, published.select_user_values(item.paper, item.id))
    return drawn


@functools.cache
def preload() -> None:
    """Draw a small figure in all formats, so that forks of this process have fonts and file writers loaded."""
    from matplotlib.figure import Figure

    figure = Figure()
    figure.subplots().set_title("$x_1$")
    for kind in output.METADATA:
        figure.savefig(io.BytesIO(), format=kind)

"""What tables and figures say of runs that are not finished, or were not trained as usual."""

from collections.abc import Mapping
from pathlib import Path

import pandas as pd

from unlocked._utils.units import plural
from unlocked.errors import DataError
from unlocked.items import output, style
from unlocked.items.comparison import NOT_RUN
from unlocked.items.context import Context
from unlocked.items.table import Table
from unlocked.planning.plan import Item
from unlocked.report.sources import Sources
from unlocked.store.record import to_frames

_NAMED = 4  # most runs whose progress or restarts a caption gives


class MissingRuns(DataError):
    """An item cannot be drawn from the runs that there are."""


def note_unfinished(unfinished: Mapping[str, str]) -> str:
    """Return a sentence for a caption, given how far each unfinished run has come; empty without any."""
    stages = list(dict.fromkeys(unfinished.values()))
    listed = ", ".join(stages[:_NAMED]) + (", and others" if len(stages) > _NAMED else "")
    return f" Unfinished, and in no mean or final value: {plural(len(unfinished), 'run')} ({listed})." if stages else ""


def note_restarts(runs: pd.DataFrame) -> str:
    """Return a sentence for a caption on the runs that resumed from half-precision checkpoints, if any."""
    restarts = runs["restarts"].dropna() if "restarts" in runs else pd.Series()
    named = "".join(f" The run {name} {text}." for name, text in restarts.iloc[:_NAMED].items())
    if len(restarts) > _NAMED:
        named += f" So did {len(restarts) - _NAMED} more, at other times."
    return named


def note_conditions(runs: pd.DataFrame) -> str:
    """Return a sentence for a caption on each group of runs that was trained in a lower precision, or has a remark."""
    conditions = runs["conditions"].dropna() if "conditions" in runs else pd.Series()
    sentences = []
    for text, group in conditions.groupby(conditions, sort=False):
        named = f" ({', '.join(group.index)})" if len(group) <= _NAMED else ""
        which = "Ours" if len(group) == len(runs) else f"{len(group)} of our {len(runs)} runs{named}"
        sentences.append(f" {which} {'was' if len(group) == 1 else 'were'} trained {text}.")
    return "".join(sentences)


def write_placeholder(item: Item, sources: Sources) -> list[Path]:
    """Write an item's files with the runs that it waits for in place of its results."""
    catalogue = sources.catalogue
    runs = sources.plan.items[item.name].runs or item.possible_runs
    waiting = [name for name in runs if name in catalogue.unfinished or name not in catalogue.list_drawable(item)]
    numbers = pd.DataFrame({"run": waiting, "state": [catalogue.unfinished.get(name, NOT_RUN) for name in waiting]})
    text = f"Not drawn yet: it waits for {len(waiting)} of {plural(len(runs), 'run')}."
    drawn: Table | output.Figure = Table.of_texts(numbers)
    if item.config.kind == "figure":
        canvas, ax = style.new(width=style.COLUMN, height=0.6)
        ax.set_axis_off()
        ax.text(0.5, 0.5, text, ha="center", va="center")
        drawn = output.Figure(canvas, numbers)
    caption = text + note_unfinished(
        {name: catalogue.unfinished[name] for name in runs if name in catalogue.unfinished}
    )
    scale = sources.plan.scale.name
    context = Context(item.name, item.title, caption, scale, to_frames([]), planned=len(runs), label=item.config.label)
    return output.save(drawn, item.stem(sources.figures, scale), context)

"""Our values beside the published ones, cell by cell: as numbers, and as a table in the paper's layout."""

import math
from collections.abc import Callable, Mapping, Sequence

import pandas as pd

from unlocked.items.context import Context
from unlocked.items.copies import mark_copies, name_copies
from unlocked.items.table import NONE, OURS, PUBLISHED, Row, Table, mean_deviation

NOT_RUN = "not run"
Place = Callable[[Row], Sequence[tuple[str, str]]]  # returns (row, column) of every place at which a cell is printed


def compare_cells(context: Context, measures: Mapping[str, pd.Series] | None = None) -> pd.DataFrame:
    """Return one row for each published cell of an item, with our value beside the paper's.

    Args:
        context: The item's context.
        measures: One value per run for each metric of the cells other than `accuracy`, in the paper's unit.

    Returns:
        The columns `item`, the settings of the paper's experiment, `metric`; `ours` and `ours_deviation` over the
        `runs` that did not diverge (missing without any), `diverged`; `published` and `published_deviation` as text,
        with the paper's digits, and `published_runs`. If runs have different copies of a data set, also `our_copy`.
        If some are `unfinished`, that column says how far the first of a cell has come.
    """
    frames = context.frames
    measures = {"accuracy": 100 * frames.column("test_accuracy").astype(float), **(measures or {})}
    diverged = frames.column("diverged").astype(bool)
    names = list(dict.fromkeys(name for cell in context.cells for name in cell.settings))
    copies = name_copies(frames.runs)
    rows = []
    for cell in context.cells:
        finished = [name for name in cell.runs if name in diverged.index and name not in context.unfinished]
        progress = next(filter(None, map(context.unfinished.get, cell.runs)), None)
        measure = measures.get(cell.metric, pd.Series(math.nan, diverged.index))
        values = pd.Series([measure[name] for name in finished if not diverged[name]], dtype=float)
        rows.append(
            {
                "item": cell.item,
                **{name: cell.settings.get(name) for name in names},
                "metric": cell.metric,
                "ours": values.mean(),
                "ours_deviation": values.std(),
                "runs": len(values),
                "diverged": len(finished) - len(values),
                "published": cell.value,
                "published_deviation": cell.deviation,
                "published_runs": cell.repeats,
                **({"our_copy": copies.get(finished[0]) if finished else None} if len(copies) else {}),
                **({"unfinished": progress} if context.unfinished else {}),
            }
        )
    return pd.DataFrame(rows)


def look_up_setting(context: Context, name: str) -> pd.Series:
    """Return a setting of our runs for each row of `compare_cells`; it is missing for cells without a finished run."""
    values = context.frames.column(name)
    firsts = [next((run for run in cell.runs if run in values.index), None) for cell in context.cells]
    return values.reindex(firsts).reset_index(drop=True)


def format_ours(cell: Row, spec: str = ".1f") -> str:
    """Return our value in a row of `compare_cells` as text: mean and deviation, `epoch 12 of 100` or `not run`."""
    if cell["runs"] or cell["diverged"]:
        return mean_deviation("ours", spec, 1.0)(cell)
    return progress if isinstance(progress := cell.get("unfinished"), str) else NOT_RUN


def format_published(cell: Row) -> str:
    """Return the paper's value in a row of `compare_cells` as the paper prints it; a dash if it has none."""
    return " ± ".join(filter(None, (cell["published"], cell["published_deviation"]))) or NONE


def tabulate_cells(
    context: Context,
    numbers: pd.DataFrame,
    place: Place,
    *,
    corner: str,
    notes: Sequence[str] = (),
    ours: Callable[[Row], str] = format_ours,
) -> Table:
    """Make a table in which each of the paper's columns appears twice: with our values, and with the published ones.

    Rows and columns have the order in which they first appear in `numbers`.

    Args:
        context: The item's context.
        numbers: The result of `compare_cells`, which is also the table's CSV file.
        place: Where a cell is printed. A cell that spans columns in the paper is repeated in each.
        corner: Header of the column with the row labels.
        notes: Notes below the table, before those on the published values.
        ours: Format of our values.
    """
    printed: dict[str, dict[str, str]] = {}
    marks = mark_copies(context.frames.runs)
    for cell in numbers.to_dict("records"):
        mark = marks.get(cell.get("our_copy"), "")
        for row, column in place(cell):
            pair = {column + OURS: ours(cell) + mark, column + PUBLISHED: format_published(cell)}
            printed.setdefault(row, {}).update(pair)
    texts = pd.DataFrame(list(printed.values()), index=pd.Index(printed, name=corner)).fillna(NONE)
    numeric = (False, *[True] * len(texts.columns))
    notes = (
        *(f"{mark} Trained on {name}." for name, mark in marks.items()),
        *notes,
        *_describe_sources(context, numbers),
    )
    return Table.of_texts(texts.reset_index(), numeric=numeric, notes=notes, numbers=numbers)


def _describe_sources(context: Context, numbers: pd.DataFrame) -> list[str]:
    """Return notes that say how many runs are behind our values and the paper's, and where the paper's are from."""
    seeds = numbers["runs"] + numbers["diverged"]
    counts = sorted({*seeds} - {0})
    run = "finished" if context.unfinished else "run"
    if not counts:
        ours = f"Ours: none of these experiments was {run} at this scale."
    else:
        several = f"mean ± standard deviation over {' or '.join(str(n) for n in counts if n > 1)} seeds"
        if 1 in counts:
            several += "; without ±, one seed"
        ours = "Ours: one seed." if counts == [1] else f"Ours: {several}."
        if empty := (seeds == 0).sum():
            ours += f" {empty} of {len(seeds)} cells were not {run} at this scale."
    repeats = " or ".join(f"{n:g}" for n in sorted(numbers["published_runs"].dropna().unique()))
    spread = f" ±: standard deviation over {repeats} runs." if repeats else ""
    return [ours, f"Published: {context.label} of {context.source}.{spread}"]

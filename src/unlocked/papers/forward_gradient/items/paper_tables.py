"""Builds the paper's own tables, 1 to 12, with the published values beside ours."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

import pandas as pd

from unlocked._utils.units import format_fraction, join_words
from unlocked.forward_gradient.method import Method
from unlocked.items.comparison import NOT_RUN, compare_cells, look_up_setting, tabulate_cells
from unlocked.items.context import Context
from unlocked.items.table import Row, Table
from unlocked.papers.forward_gradient.items.names import SPACES
from unlocked.papers.forward_gradient.items.tables import sort_by_method
from unlocked.vision.data import DATASETS
from unlocked.vision.networks import NETWORKS

Label = Callable[[Row], str]  # names a cell by one of its settings; empty if the cell does not have it
VJP = "vector-Jacobian product"
JVP = "Jacobian-vector product"


def table_1(_: Context) -> Table:
    rows = [
        ("local or NTK", "global", "backward-unlocked", f"a local {VJP} and a {JVP}"),
        ("local or NTK", "local", "update-unlocked", f"a local {VJP}"),
        ("random", "global", "backward-unlocked", f"a {JVP}"),
        ("random", "local", "update-unlocked", f"a local {JVP}"),
    ]
    notes = (
        "Backward-unlocked: a block is updated without a backward pass through the later blocks, but after their "
        "forward pass. Update-unlocked: it waits for neither.",
        "The paper's classification; nothing is measured.",
    )
    return Table.of_texts(pd.DataFrame(rows, columns=["guess", "target", "unlocking", "computed"]), notes=notes)


def _label_data(cell: Row) -> str:
    theirs = DATASETS[cell["data.name"]].title
    ours = cell["our_data"]
    return theirs if pd.isna(ours) or ours == cell["data.name"] else f"{DATASETS[ours].title} (paper: {theirs})"


def _label_blocks(cell: Row) -> str:
    return f"{NETWORKS[cell['model.name']].blocks} blocks"


def _label_width(cell: Row) -> str:
    return f"width {cell['model.width']:g}"


def _label_auxiliary(cell: Row) -> str:
    return cell["auxiliary"] if pd.notna(cell.get("auxiliary")) else ""


def _label_space(cell: Row) -> str:
    return SPACES.get(cell.get("space", ""), "")


def _label_guess(cell: Row) -> str:
    if cell["guess"] == "random":
        return f"{cell['distribution'].capitalize()} guess"
    return Method(cell["target"], cell["guess"]).label


def _label_target(cell: Row) -> str:
    return f"{cell['target']} target" if _label_space(cell) else ""


def _tabulate(context: Context, rows: Sequence[Label], columns: Sequence[Label], *notes: str) -> Table:
    """Make a table of accuracies whose rows and columns are named by these labels.

    A method without a space, such as backpropagation, stands under both, unless it has a column of its own.
    """

    def name(cell: Row, labels: Sequence[Label]) -> str:
        return ", ".join(filter(None, (label(cell) for label in labels)))

    def place(cell: Row) -> list[tuple[str, str]]:
        spans_both = not _label_space(cell) and _label_guess not in columns
        cells = [{**cell, "space": space} for space in SPACES] if spans_both else [cell]
        return [(name(cell, rows), name(placed, columns)) for placed in cells]

    numbers = _compare(context)
    notes = (*notes, *_describe_stand_ins(context, numbers), *_describe_runs(context))
    return tabulate_cells(context, numbers, place, corner="test accuracy (%)", notes=notes)


def _describe_stand_ins(context: Context, numbers: pd.DataFrame) -> list[str]:
    """Return a note on which of our data stand for the paper's, and which data sets share their runs."""
    others = numbers[numbers["our_data"].notna() & (numbers["our_data"] != numbers["data.name"])]
    sentences = [
        f"Our values for {join_words(DATASETS[name].title for name in theirs)} are from {DATASETS[ours].title}."
        for ours, theirs in others.groupby("our_data", sort=False)["data.name"].unique().items()
    ]
    trained = [cell.runs for cell in context.cells if cell.runs]
    if len({*trained}) < len(trained):
        sentences.append("Cells that differ only in the data set show the same runs.")
    return [" ".join(sentences)] if sentences else []


def _compare(context: Context) -> pd.DataFrame:
    """Return the result of `compare_cells` with the data set, the learning rate and the size of our runs."""
    numbers = compare_cells(context)
    ours = look_up_setting(context, "data.name")
    data = ours.groupby(numbers["data.name"]).transform("first")  # also for cells that were not run
    sizes = zip(look_up_setting(context, "model.width"), look_up_setting(context, "optim.epochs"), strict=True)
    described = [NOT_RUN if pd.isna(width) else f"width {width:g}, {epochs:g} epochs" for width, epochs in sizes]
    return numbers.assign(our_data=data, our_learning_rate=look_up_setting(context, "optim.lr"), our_size=described)


def _describe_runs(context: Context) -> list[str]:
    """Return notes on what in our runs may differ from the paper's: auxiliary nets and learning rates."""
    frames = context.frames
    runs = context.frames.runs
    if runs.empty:
        return []
    cells = [(cell, name) for cell in context.cells for name in cell.runs if name in runs.index]
    notes = []
    widths = frames.column("model.auxiliary_width").astype(float).fillna(runs["model.width"])
    hidden = [(cell, name) for cell, name in cells if cell.settings.get("auxiliary") in ("cnn", "mlp")]
    narrowest = min((widths[name] / cell.settings["model.width"] for cell, name in hidden), default=1)
    if narrowest < 1:
        share = format_fraction(narrowest)
        notes.append(f"Our auxiliary nets have {share} of the paper's width, which weakens local guesses and targets.")
    methods = sort_by_method(frames)
    rates = context.learning_rates(methods, "method")
    if methods.runs.groupby("method")["optim.lr"].nunique().max() > 1:
        rates += " The table's CSV file has the rate of each cell."
    return [*notes, rates]


global_target = partial(_tabulate, rows=[_label_guess, _label_auxiliary], columns=[_label_data, _label_space])  # 2, 3
table_4 = partial(_tabulate, rows=[_label_blocks, _label_auxiliary], columns=[_label_guess, _label_space])
table_5 = partial(_tabulate, rows=[_label_guess, _label_auxiliary], columns=[_label_blocks, _label_space])
table_6 = partial(_tabulate, rows=[_label_blocks], columns=[_label_auxiliary])
table_8 = partial(_tabulate, rows=[_label_width, _label_guess, _label_auxiliary], columns=[_label_space])
table_9 = partial(_tabulate, rows=[_label_data, _label_blocks, _label_auxiliary], columns=[_label_guess, _label_space])
table_10 = partial(_tabulate, rows=[_label_width, _label_auxiliary], columns=[_label_guess, _label_space])
table_11 = partial(_tabulate, rows=[_label_auxiliary], columns=[_label_blocks, _label_space])


def table_7(context: Context) -> Table:
    """The cells of each data set stand together."""
    order = list(dict.fromkeys(cell.settings["data.name"] for cell in context.cells))
    cells = tuple(sorted(context.cells, key=lambda cell: order.index(cell.settings["data.name"])))
    rows = [_label_data, _label_guess, _label_auxiliary]
    return _tabulate(replace(context, cells=cells), rows, [_label_blocks, _label_space])


def table_12(context: Context) -> Table:
    note = "Unlike in every other table, the paper's random guesses are better in the activities than in the weights."
    return _tabulate(context, [_label_target, _label_guess], [_label_blocks, _label_space], note)

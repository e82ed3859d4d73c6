"""Names and order of the methods in tables, and our table on the size of the auxiliary nets."""

from collections.abc import Iterable
from typing import Any

import pandas as pd

from unlocked.forward_gradient import guesses
from unlocked.forward_gradient.method import Method
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.table import Row, Table, mean_deviation, tabulate
from unlocked.papers.forward_gradient.items.names import SPACES
from unlocked.vision.auxiliary import HIDDEN

SEEDS_NOTE = "Mean ± standard deviation over seeds; –: not run at this scale."
CORNER = "test (training) accuracy, %"
ACCURACY = mean_deviation("test_accuracy", beside="train_accuracy")
ACCURACIES = ("test_accuracy", "train_accuracy", "best_test_accuracy")


def guess_order() -> list[str]:
    """Return the guesses in the order of tables: the target itself, none, those from auxiliary nets, noise."""
    order = ("target", "nothing", "head", "error", "noise")
    return sorted(guesses.names(), key=lambda name: order.index(guesses.get(name).source))


def method_name(run: Row) -> str:
    """Return the name of a run's method in tables, e.g. `global target, local guess, weights`."""
    method = Method(run["target"], run["guess"])
    if not method.is_projected:
        return method.label
    usual = run["averaged"] == (run["space"] == "weight")
    unusual = "" if usual else ", averaged" if run["averaged"] else ", per sample"
    return f"{method.of_target.label} target, {method.label}, {SPACES[run['space']]}{unusual}"


def sort_by_method(frames: Frames) -> Frames:
    """Sort the runs by method, and add the method's name as the column `method`.

    Methods without a projection come first. Both groups are sorted by target, guess (from auxiliary nets, then noise),
    space, auxiliary net and seed.
    """

    def order(run: Row) -> tuple[Any, ...]:
        projected = Method(run["target"], run["guess"]).is_projected
        guess = guess_order().index(run["guess"])
        settings = run.get("space") == "weight", not run.get("averaged"), str(run.get("auxiliary")), run["seed"]
        return projected, run["target"], guess, *settings

    runs = frames.runs.to_dict("records")
    table = frames.runs.assign(method=[method_name(run) for run in runs])
    return Frames(table.iloc[sorted(range(len(runs)), key=lambda k: order(runs[k]))], frames.history)


def repeat_under_values(numbers: pd.DataFrame, column: str, values: Iterable[str]) -> pd.DataFrame:
    """Repeat rows that have no value in a column for each of `values`, so that tables show them under every value.

    Other rows are kept if they have one of the values. Rows of the same method stay together.
    """
    has_none = numbers[column].isna() | (numbers[column] == "none")
    parts = [numbers[has_none | (numbers[column] == value)].assign(**{column: value}) for value in values]
    return pd.concat(parts).set_index("method").loc[numbers["method"].unique()].reset_index()


def auxiliary_width(context: Context) -> Table:
    frames = sort_by_method(context.frames)
    width = frames.column("model.auxiliary_width").astype(float).fillna(frames.runs["model.width"])
    channels = (HIDDEN["cnn"] * width).round().where(frames.column("auxiliary").notna())
    frames = frames.assign(channels=channels.map(lambda count: "none" if pd.isna(count) else f"{count:.0f}"))
    numbers = frames.summary(["method", "target", "guess", "space", "averaged", "channels"], *ACCURACIES)
    shown = repeat_under_values(numbers, "channels", [f"{count:.0f}" for count in sorted(channels.dropna().unique())])
    notes = SEEDS_NOTE, "Backpropagation uses no auxiliary net.", context.learning_rates(frames, "method")
    cells = {"{channels} hidden channels": ACCURACY}
    return tabulate(shown, "{method}", cells, corner=CORNER, notes=notes, numbers=numbers)

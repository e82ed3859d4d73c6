"""Names and order of the methods in tables, and our table on the size of the auxiliary nets."""

from typing import Any

import pandas as pd

from unlocked.forward_gradient import guesses
from unlocked.forward_gradient.method import Method
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.table import Row, Table, mean_deviation, tabulate
from unlocked.papers.forward_gradient.items.names import SPACES
from unlocked.vision.auxiliary import HIDDEN

SOURCES = ("target", "nothing", "head", "error", "noise")  # of guesses, in the order of tables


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
    names = sorted(guesses.names(), key=lambda name: SOURCES.index(guesses.get(name).source))

    def order(run: Row) -> tuple[Any, ...]:
        projected = Method(run["target"], run["guess"]).is_projected
        settings = run.get("space") == "weight", not run.get("averaged"), str(run.get("auxiliary")), run["seed"]
        return projected, run["target"], names.index(run["guess"]), *settings

    runs = frames.runs.to_dict("records")
    table = frames.runs.assign(method=[method_name(run) for run in runs])
    return Frames(table.iloc[sorted(range(len(runs)), key=lambda k: order(runs[k]))], frames.history)


def auxiliary_width(context: Context) -> Table:
    """A method without an auxiliary net stands in every column."""
    frames = sort_by_method(context.frames)
    width = frames.column("model.auxiliary_width").astype(float).fillna(frames.runs["model.width"])
    channels = (HIDDEN["cnn"] * width).round().where(frames.column("auxiliary").notna())
    frames = frames.assign(channels=channels.map(lambda count: "none" if pd.isna(count) else f"{count:.0f}"))
    by = ["method", "target", "guess", "space", "averaged", "channels"]
    numbers = frames.summary(by, "test_accuracy", "train_accuracy", "best_test_accuracy")
    counts = [f"{count:.0f}" for count in sorted(channels.dropna().unique())]
    columns = [numbers[numbers["channels"].isin([count, "none"])].assign(channels=count) for count in counts]
    shown = pd.concat(columns).set_index("method").loc[numbers["method"].unique()].reset_index()
    notes = (
        "Mean ± standard deviation over seeds; –: not run at this scale.",
        "Backpropagation uses no auxiliary net.",
        context.learning_rates(frames, "method"),
    )
    cells = {"{channels} hidden channels": mean_deviation("test_accuracy", beside="train_accuracy")}
    return tabulate(shown, "{method}", cells, corner="test (training) accuracy, %", notes=notes, numbers=numbers)

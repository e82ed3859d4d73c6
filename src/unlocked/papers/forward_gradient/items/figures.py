"""Our figure of test accuracy against the learning rate."""

from typing import Any

import pandas as pd

from unlocked.forward_gradient.method import Method
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.output import Canvas, drawn_from
from unlocked.papers.forward_gradient.items.tables import sort_by_method


def choose_look(target: str, guess: str) -> dict[str, Any]:
    """Return label, colour and line width of a method's curve."""
    cell = Method(target, guess)
    return {"label": cell.label, "color": cell.colour, "linewidth": 1.1}


RATE_PANELS = {"none": "no guess", "activity": "guess in the activities", "weight": "guess in the weights"}


def choose_look_over_rates(target: str, guess: str, space: str, averaged: bool) -> dict[str, Any]:
    """Return the look of a method's curve over learning rates.

    Its colour shows the guess, its line style the target and the kind of coefficient.
    """
    look = choose_look(target, guess)
    if space == "weight" and not averaged:
        return look | {"linestyle": ":", "label": f"{look['label']}, per sample"}
    if target == "local" and guess != "local":
        return look | {"linestyle": "--", "label": f"{look['label']}, local target"}
    return look


BY_RATE = ["target", "guess", "space", "averaged", "optim.lr"]


def accuracies_by_rate(context: Context) -> pd.DataFrame:
    """Return test and training accuracy of every method by learning rate."""
    frames = sort_by_method(context.frames)
    filled = {name: frames.column(name).astype(object).fillna("none") for name in ("space", "averaged")}
    return frames.assign(**filled).summary(["method", *BY_RATE], "test_accuracy", "train_accuracy")


@drawn_from(accuracies_by_rate)
def learning_rate(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(1, len(RATE_PANELS), height=2.3, sharey=True)
    for ax, (space, title) in zip(axes, RATE_PANELS.items(), strict=True):
        chosen = numbers[numbers["space"] == space]
        for (target, guess, _, averaged), rows in chosen.groupby(BY_RATE[:-1], sort=False):
            rows = rows.sort_values("optim.lr")
            look = {"marker": "o", "markersize": 2.5, "elinewidth": 0.6}
            look |= choose_look_over_rates(target, guess, space, str(averaged) == "True")
            ax.errorbar(rows["optim.lr"], 100 * rows["test_accuracy"], 100 * rows["test_accuracy_deviation"], **look)
        ax.set(xscale="log", title=title, xlabel="learning rate")
        style.set_log_ticks(ax, sorted(chosen["optim.lr"].unique()))
    axes[0].set_ylabel("test accuracy (%)")
    style.shared_legend(figure, 4)
    return figure

"""Our figure of test accuracy against the learning rate."""

from typing import Any

from unlocked.forward_gradient.method import Method
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.output import Figure
from unlocked.papers.forward_gradient.items.tables import sort_by_method

RATE_PANELS = {"none": "no guess", "activity": "guess in the activities", "weight": "guess in the weights"}


def choose_look(target: str, guess: str, space: str, averaged: bool) -> dict[str, Any]:
    """Return the look of a method's curve over learning rates.

    Its colour shows the guess, its line style the target and the kind of coefficient.
    """
    method = Method(target, guess)
    look = {"label": method.label, "color": method.colour, "linewidth": 1.1}
    if space == "weight" and not averaged:
        return look | {"linestyle": ":", "label": f"{method.label}, per sample"}
    if target == "local" and guess != "local":
        return look | {"linestyle": "--", "label": f"{method.label}, local target"}
    return look


def learning_rate(context: Context) -> Figure:
    frames = sort_by_method(context.frames)
    filled = {name: frames.column(name).astype(object).fillna("none") for name in ("space", "averaged")}
    by = ["target", "guess", "space", "averaged"]
    numbers = frames.assign(**filled).summary(["method", *by, "optim.lr"], "test_accuracy", "train_accuracy")
    figure, axes = style.new(1, len(RATE_PANELS), height=2.3, sharey=True)
    for ax, (space, title) in zip(axes, RATE_PANELS.items(), strict=True):
        chosen = numbers[numbers["space"] == space]
        for (target, guess, _, averaged), rows in chosen.groupby(by, sort=False):
            rows = rows.sort_values("optim.lr")
            look = {"marker": "o", "markersize": 2.5, "elinewidth": 0.6}
            look |= choose_look(target, guess, space, str(averaged) == "True")
            ax.errorbar(rows["optim.lr"], 100 * rows["test_accuracy"], 100 * rows["test_accuracy_deviation"], **look)
        ax.set(xscale="log", title=title, xlabel="learning rate")
        style.set_log_ticks(ax, sorted(chosen["optim.lr"].unique()))
    axes[0].set_ylabel("test accuracy (%)")
    style.shared_legend(figure, 4)
    return Figure(figure, numbers)

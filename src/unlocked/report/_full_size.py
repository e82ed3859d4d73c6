"""The shipped run of a published accuracy at the paper's own setting, as README, gallery, page and W&B show it."""

from __future__ import annotations

import functools
from dataclasses import dataclass

import pandas as pd

from unlocked.items import style
from unlocked.items.cell import TableCell
from unlocked.items.output import Canvas
from unlocked.planning.plan import Plan
from unlocked.planning.shipped_files import PARTIAL
from unlocked.report._check import load_shipped
from unlocked.store.record import Record

PAPER = "forward_gradient"
ITEM = "forward_gradient_table_8"
TITLE = "One accuracy at the paper's own setting, as shipped"
METHOD = "table 8 of forward gradients: the local guess of linear nets in the weights, with 16 blocks at width 0.5"
PICTURE = PARTIAL / "paper" / "full_size.png"
_SETTINGS = {"model.width": 0.5, "guess": "local", "auxiliary": "linear", "space": "weight"}


@dataclass(frozen=True)
class FullSize:
    record: Record
    cell: TableCell

    @property
    def published(self) -> str:
        return f"{self.cell.value} ± {self.cell.deviation}"

    def describe(self) -> str:
        """Return our value beside the published one, with all that qualifies it."""
        one = self.record
        last = one.series("test_accuracy").iloc[-1]
        accuracy = round(100 * last["value"], 1)
        if one.unfinished:
            ours = f"unfinished, with {accuracy} % after {last['epoch']:.0f} of {one.run['optim.epochs']:g} epochs"
        else:
            lead = accuracy - float(self.cell.value)
            ours = f"{accuracy} %, {abs(lead):.1f} points {'lower' if lead < 0 else 'higher'}"
        restarts = one.describe_restarts() or "went on from the exact checkpoint after every pause"
        return (
            f"The paper has {self.published} % over {self.cell.repeats} runs, and ours is {ours}. That is the test "
            f"accuracy on CIFAR-10 in {METHOD}. Our run has one seed, and {restarts}."
        )

    def list_points(self) -> pd.DataFrame:
        """Return all that the picture shows: accuracies in percent, and the epochs of restarts."""
        history = self.record.history
        points = history.loc[history["metric"].isin(["test_accuracy", "train_accuracy"]), ["metric", "epoch", "value"]]
        restarts = [pd.DataFrame({"metric": ["restart"], "epoch": epoch}) for epoch in self.record.restarts]
        return pd.concat([points.assign(value=100 * points["value"]), *restarts], ignore_index=True).round(4)

    def draw(self, points: pd.DataFrame) -> Canvas:
        """Draw the whole training, and its second half enlarged if the run has come that far."""
        epochs = self.record.run["optim.epochs"]
        starts = [0, epochs / 2] if points["epoch"].max() > 0.6 * epochs else [0]
        width = style.PAGE if len(starts) > 1 else 1.4 * style.COLUMN
        figure, (axes,) = style.new(1, len(starts), width=width, squeeze=False)
        for ax, start in zip(axes, starts, strict=True):
            shown = points[points["epoch"] >= start]
            test = shown[shown["metric"] == "test_accuracy"]
            look = style.UNFINISHED if self.record.unfinished else {}
            ax.plot(test["epoch"], test["value"], color=style.BLUE, label="ours, test (one seed)", **look)
            if not start:
                train = shown[shown["metric"] == "train_accuracy"]
                ax.plot(train["epoch"], train["value"], ":", color=style.BLUE, label="ours, training batches")
            for epoch in shown.loc[shown["metric"] == "restart", "epoch"]:
                ax.axvline(epoch, color=style.ORANGE, linewidth=0.8, label="restart from a small state")
            label = f"published, test: {self.published}"
            mean, deviation = float(self.cell.value), float(self.cell.deviation)
            ax.errorbar(epochs, mean, deviation, fmt="D", color=style.BLACK, markersize=3, capsize=2, label=label)
            ax.set(xlabel="epoch", ylabel="accuracy (%)", xlim=(start, start + 1.03 * (epochs - start)))
        if len(starts) > 1:
            style.panel(axes, ["the whole training", "its second half"])
        style.shared_legend(figure, 2 * len(starts))
        return figure


@functools.cache
def load_full_size() -> FullSize | None:
    """Return the run with its published cell; None unless it is shipped with at least one test."""
    for one in load_shipped(ITEM):
        if all(one.run.get(name) == value for name, value in _SETTINGS.items()) and len(one.series("test_accuracy")):
            cells = Plan("paper", only=[ITEM]).item(ITEM).cells
            return FullSize(one, next(cell for cell in cells if one.run_id in cell.possible))
    return None

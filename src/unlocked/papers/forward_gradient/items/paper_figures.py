"""Draws the paper's own figures, 2 to 9, and our agreement with its tables. Figure 1 is in `schematic`.

Blocks are counted from 0 here, as in the paper.
"""

from __future__ import annotations

from typing import Any

import pandas as pd
from matplotlib.lines import Line2D
from matplotlib.ticker import MaxNLocator

from unlocked.forward_gradient.method import Method
from unlocked.items import style
from unlocked.items.agreement import draw_agreement, measure_agreement
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.output import Canvas, drawn_from
from unlocked.items.table import Row
from unlocked.papers.forward_gradient.items.tables import SPACES, by_method
from unlocked.vision.networks import NETWORKS

METHOD = ["target", "guess", "space"]
LOSSES = {"train_loss": "training loss", "test_loss": "test loss"}
AUXILIARY_COLOURS = {"cnn": style.BLUE, "mlp": style.ORANGE, "linear": style.GREEN}


def _look(target: str, guess: str, space: Any) -> dict[str, Any]:
    """Return the options of a method's line: its guess has a colour, and lines of the activities are dashed."""
    method = Method(target, guess)
    if not method.is_projected:
        return {"label": method.label, "color": method.colour, "linewidth": 1.1}
    is_local = target == "local"
    return {
        "label": f"{method.label}{', local target' * is_local}, {SPACES[space]}",
        "color": style.ORANGE if is_local else method.colour,
        "linestyle": "--" if space == "activity" else "-",
        "linewidth": 1.1,
    }


def _draw_losses(numbers: pd.DataFrame, along: str, label: str, **marks: Any) -> tuple[Canvas, Any]:
    """Draw the training and the test loss of every method side by side, against the column `along`."""
    figure, axes = style.new(1, 2, height=2.3, sharey=True)
    panels = [(ax, loss, along) for ax, loss in zip(axes, LOSSES, strict=True)]
    style.draw_curves(numbers, panels, METHOD, lambda *method: _look(*method) | marks)
    axes[0].set_ylabel(label)
    axes[0].set_ylim(bottom=0)
    style.panel(axes, list(LOSSES.values()))
    style.shared_legend(figure, 4)
    return figure, axes


def _final_local_losses(context: Context) -> pd.DataFrame:
    """Return the final losses of the auxiliary net on every block but the last: of the probe, if the run has any."""
    frames = by_method(context.frames).assign(space=context.frames.column("space"))
    has_probes = frames.column("probes").notna()
    history = frames.history
    prefix = history["run"].map(has_probes.map({True: "probe_", False: "block_"}))
    parts = [history[history["metric"] == prefix + loss].assign(metric=loss) for loss in LOSSES]
    blocks = NETWORKS[frames.runs["model.name"].iloc[0]].blocks
    own = Frames(frames.runs, pd.concat(parts).query(f"0 <= index < {blocks - 1}"))
    curves = pd.concat(own.completed.curve(loss, [*METHOD, "index"]) for loss in LOSSES)
    final = curves[curves["step"] == curves["step"].max()].drop(columns=["step", "epoch"])
    lost = frames.runs.groupby(METHOD, dropna=False, sort=False)["diverged"].sum().reset_index()
    return lost.merge(final, how="left", on=METHOD).rename(columns={"index": "block"})


@drawn_from(_final_local_losses)
def losses_by_block(numbers: pd.DataFrame, _: Context) -> Canvas:
    """Figures 2 and 7."""
    figure, axes = _draw_losses(numbers, "block", "loss of the auxiliary net (nats)", marker="o", markersize=2.4)
    for ax in axes:
        ax.set(xlabel="block", xticks=sorted(numbers["block"].dropna().unique()))
    return figure


def _losses(context: Context) -> pd.DataFrame:
    return by_method(context.frames).curves(list(LOSSES), METHOD)


@drawn_from(_losses)
def losses_over_epochs(numbers: pd.DataFrame, _: Context) -> Canvas:
    """Figures 3 and 6."""
    figure, axes = _draw_losses(numbers, "epoch", "cross-entropy (nats)")
    for ax in axes:
        ax.set_xlabel("epochs")
        ax.xaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 5, 10]))
    return figure


def _local_losses_and_cosines(context: Context) -> pd.DataFrame:
    """Return the local losses and the cosine over the training, for the first, the middle and the last local block."""
    frames = context.frames
    history = context.frames.history
    if frames.values("space") == [
        "weight"
    ]:  # the mean over a block's tensors replaces the cosine of all of them joined
        tensors = history[history["metric"].str.startswith("cosine/")]
        means = tensors.groupby(["run", "step", "epoch", "index"], as_index=False)["value"].mean()
        history = pd.concat([history[history["metric"] != "cosine"], means.assign(metric="cosine")])
    last = NETWORKS[frames.runs["model.name"].iloc[0]].blocks - 2
    shown = Frames(frames.runs, history[history["index"].isin((0, last // 2, last))]).completed
    metrics = ("block_train_loss", "block_test_loss", "cosine")
    curves = pd.concat(shown.curve(metric, ["auxiliary", "index"]) for metric in metrics)
    lost = frames.runs.groupby("auxiliary", sort=False)["diverged"].sum().reset_index()
    kept = curves[(curves["step"] > 0) | (curves["metric"] == "cosine")]
    return lost.merge(kept, how="left", on="auxiliary").rename(columns={"index": "block"})


@drawn_from(_local_losses_and_cosines)
def local_guesses(numbers: pd.DataFrame, _: Context) -> Canvas:
    """Figures 4, 5, 8 and 9."""
    figure, axes = style.new(2, 3, height=3.5, sharex=True, sharey="row")

    def look(auxiliary: str) -> dict[str, Any]:
        return {"label": auxiliary, "color": AUXILIARY_COLOURS.get(auxiliary, style.PURPLE), "linewidth": 1.1}

    for block, (top, bottom) in zip(sorted(numbers["block"].dropna().unique()), axes.T, strict=False):
        own = numbers[(numbers["block"] == block) | numbers["block"].isna()]
        style.draw_curves(own, [(top, "block_train_loss", "epoch"), (bottom, "cosine", "epoch")], ["auxiliary"], look)
        for auxiliary, curve in own[own["metric"] == "block_test_loss"].groupby("auxiliary"):
            style.curve(top, curve["epoch"], curve, look(auxiliary) | {"label": "_test", "linestyle": ":"})
        top.set_title(f"block {block:.0f}")
        bottom.axhline(0, color="0.6", linewidth=0.6)
        bottom.set_xlabel("epochs")
        bottom.xaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 5, 10]))
    axes[0, 0].set_ylabel("local loss (nats)")
    highest = numbers.loc[numbers["metric"] == "block_train_loss", "high"].max()
    axes[0, 0].set_ylim(0, min(axes[0, 0].get_ylim()[1], 1.3 * highest))  # a spike of a test loss would flatten all
    axes[1, 0].set_ylabel("cosine of guess and target")
    handles, labels = axes[0, 0].get_legend_handles_labels()
    handles += [Line2D([], [], color="0.3", linewidth=1.1, linestyle=line) for line in ("-", ":")]
    style.legend_below(figure, handles, [*labels, *LOSSES.values()], len(handles))
    return figure


@drawn_from(measure_agreement)
def agreement(numbers: pd.DataFrame, _: Context) -> Canvas:
    def look(cell: Row) -> tuple[str, str]:
        method = Method(cell["target"], cell["guess"])
        return method.label, method.colour

    return draw_agreement(numbers, look)

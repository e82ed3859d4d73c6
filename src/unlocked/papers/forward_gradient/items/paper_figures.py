"""Draws the paper's own figures, 2 to 9, and our agreement with its tables. Figure 1 is in `schematic`.

Blocks are counted from 0 here, as in the paper. Runs of the paper's size are drawn on top of the published curves, and
others beside them.
"""

from typing import Any

import pandas as pd

from unlocked.forward_gradient.method import Method
from unlocked.items import style
from unlocked.items.agreement import draw_agreement, measure_agreement
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.output import Canvas, Figure
from unlocked.items.table import Row
from unlocked.papers.forward_gradient import plotted, published_curves
from unlocked.papers.forward_gradient.items import overlay
from unlocked.papers.forward_gradient.items.names import SPACES
from unlocked.papers.forward_gradient.items.tables import sort_by_method
from unlocked.vision.networks import NETWORKS

METHOD = ["target", "guess", "space"]
LOSSES = {"train_loss": "training loss", "test_loss": "test loss"}
AUXILIARY_COLOURS = {"cnn": style.BLUE, "mlp": style.ORANGE, "linear": style.GREEN}


def _has_papers_size(context: Context) -> bool:
    return all(map(plotted.has_papers_size, context.frames.runs.to_dict("records")))


def _select_published(context: Context) -> pd.DataFrame:
    points = published_curves.read_published()
    return points[points["item"] == context.name.removeprefix("forward_gradient_")]


def _name_epochs(numbers: pd.DataFrame, context: Context) -> pd.DataFrame:
    """Return curves with their true `epoch`. If they are smoothed, they are drawn at the `smoothed_epoch`."""
    if not _has_papers_size(context):
        return numbers
    return numbers.assign(epoch=numbers["step"] / published_curves.EPOCH, smoothed_epoch=numbers["epoch"])


def _add_legend(figure: Canvas, is_overlaid: bool, columns: int) -> None:
    keys = {"training": overlay.LINE, "test": overlay.TEST}
    if is_overlaid:
        published = overlay.POINTS | overlay.UNDER
        keys |= {"published": published, "published test": overlay.TEST | published | {"marker": "s"}}
    overlay.add_legend(figure, keys, columns)


def _draw_losses(numbers: pd.DataFrame, context: Context, along: str, label: str, **marks: Any) -> Canvas:
    """Draw training and test losses against the column `along`: a panel for each space, and the paper's panel."""

    def look(target: str, guess: str, _space: Any) -> dict[str, Any]:
        method = Method(target, guess)
        if method.is_projected and target == "local":
            return {"label": f"{method.label}, local target", "color": style.ORANGE, **marks}
        return {"label": method.label, "color": method.colour, **marks}

    published = _select_published(context)
    is_overlaid = _has_papers_size(context)
    is_start = is_overlaid and along == "epoch"
    figure, axes = style.new(1, 3, height=2.3)
    axes[1].sharey(axes[0])
    for ax, space in zip(axes, ("activity", "weight"), strict=False):
        ours = numbers[numbers["space"].isna() | (numbers["space"] == space)]
        is_open = published["space"].isna() | published["assumed"].str.contains("space")
        theirs = published[is_open | (published["space"] == space)]
        if is_overlaid and space == "activity":
            overlay.draw_ours(axes[2], ours, list(LOSSES), along, METHOD, look)
        if is_start:
            ours, theirs = overlay.select_start(numbers, ours, theirs)
        x = "step" if is_start else along
        overlay.draw_ours(ax, ours, list(LOSSES), x, METHOD, look)
        if is_overlaid:
            overlay.draw_published(ax, theirs, x, METHOD, look, is_under=True)
        overlay.label_axis(ax, x)
    overlay.draw_published(axes[2], published, along, METHOD, look, is_under=is_overlaid)
    overlay.label_axis(axes[2], along)
    for ax in axes[2:] if is_start else axes:
        ax.set_ylim(bottom=0)
    axes[0].set_ylabel(label)
    titles = [f"{'the start' if is_start else 'ours'}, {SPACES[space]}" for space in ("activity", "weight")]
    style.set_panel_titles(axes, [*titles, "the paper's panel" if is_overlaid else "published, at the paper's setting"])
    _add_legend(figure, is_overlaid, 4)
    return figure


def _final_local_losses(context: Context) -> pd.DataFrame:
    """Return the final losses of the auxiliary net on every block but the last: of the probe, if the run has any."""
    frames = sort_by_method(context.frames).assign(space=context.frames.column("space"))
    has_probes = frames.column("probes").notna()
    history = frames.history
    prefix = history["run"].map(has_probes.map({True: "probe_", False: "block_"}))
    parts = [history[history["metric"] == prefix + loss].assign(metric=loss) for loss in LOSSES]
    blocks = NETWORKS[frames.runs["model.name"].iloc[0]].blocks
    local_losses = Frames(frames.runs, pd.concat(parts).query(f"0 <= index < {blocks - 1}"))
    curves = pd.concat(local_losses.completed.curve(loss, [*METHOD, "index"]) for loss in LOSSES)
    final = curves[curves["step"] == curves["step"].max()].drop(columns=["step", "epoch"])
    lost = frames.runs.groupby(METHOD, dropna=False, sort=False)["diverged"].sum().reset_index()
    return lost.merge(final, how="left", on=METHOD).rename(columns={"index": "block"})


def losses_by_block(context: Context) -> Figure:
    """Figures 2 and 7."""
    numbers = _final_local_losses(context)
    figure = _draw_losses(numbers, context, "block", "loss of the auxiliary net (nats)", marker="o", markersize=2.4)
    return Figure(figure, numbers)


def losses_over_epochs(context: Context) -> Figure:
    """Figures 3 and 6."""
    frames = published_curves.smooth_frames(context.frames) if _has_papers_size(context) else context.frames
    numbers = sort_by_method(frames).curves(list(LOSSES), METHOD)
    return Figure(_draw_losses(numbers, context, "epoch", "cross-entropy (nats)"), _name_epochs(numbers, context))


def _local_losses_and_cosines(context: Context) -> pd.DataFrame:
    """Return the local losses and the cosine over the training, for the first, the middle and the last local block."""
    frames = context.frames
    history = context.frames.history
    if _has_papers_size(context):
        history = published_curves.smooth_frames(frames).history
    elif frames.values("space") == ["weight"]:  # the mean over a block's tensors replaces the cosine of all joined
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


def local_guesses(context: Context) -> Figure:
    """Figures 4, 5, 8 and 9: two rows of ours, or of the start of the training, above the paper's two rows."""

    def look(auxiliary: str) -> dict[str, Any]:
        return {"label": auxiliary, "color": AUXILIARY_COLOURS.get(auxiliary, style.PURPLE)}

    numbers = _local_losses_and_cosines(context)
    published = _select_published(context)
    is_overlaid = _has_papers_size(context)
    along, upper, lower = ("step", "the start", "all epochs") if is_overlaid else ("epoch", "ours", "published")
    figure, axes = style.new(4, 3, height=6.2)
    blocks = sorted({*numbers["block"].dropna()} or {*published["block"]})
    for block, column in zip(blocks, axes.T, strict=False):
        for row, metrics in enumerate((["block_train_loss", "block_test_loss"], ["cosine"])):
            ours = numbers[(numbers["block"] == block) | numbers["block"].isna()]
            theirs = published[(published["block"] == block) & published["metric"].isin(metrics)]
            overlay.draw_published(column[row + 2], theirs, "epoch", ["auxiliary"], look, is_under=is_overlaid)
            if is_overlaid:
                overlay.draw_ours(column[row + 2], ours, metrics, "epoch", ["auxiliary"], look)
                ours, theirs = overlay.select_start(numbers, ours, theirs)
                overlay.draw_published(column[row], theirs, along, ["auxiliary"], look, is_under=True)
            overlay.draw_ours(column[row], ours, metrics, along, ["auxiliary"], look)
        for (top, bottom), title, x in ((column[:2], upper, along), (column[2:], lower, "epoch")):
            top.set_title(f"{title}, block {block:.0f}")
            top.sharex(bottom)
            top.tick_params(labelbottom=False)
            bottom.autoscale(axis="x")
            bottom.axhline(0, color="0.6", linewidth=0.6)
            overlay.label_axis(bottom, x)
    highest = numbers.loc[numbers["metric"] == "block_train_loss", "high"].max()
    for ours_ax, published_ax in zip(axes[0], axes[2], strict=True):  # a spike of a test loss would flatten all
        ours_ax.set_ylim(None if is_overlaid else 0, min(ours_ax.get_ylim()[1], 1.3 * highest))
        published_ax.set_ylim(0, 2.6)
    for ax, label in zip(axes[:, 0], 2 * ["local loss (nats)", "cosine of guess and target"], strict=True):
        ax.set_ylabel(label)
    _add_legend(figure, is_overlaid, 4 if is_overlaid else 6)
    return Figure(figure, _name_epochs(numbers, context))


def agreement(context: Context) -> Figure:
    def look(cell: Row) -> tuple[str, str]:
        method = Method(cell["target"], cell["guess"])
        return method.label, method.colour

    cells = measure_agreement(context)
    return Figure(draw_agreement(cells, look), cells)

"""Draws single runs on the published curves: the picture of the check."""

from typing import Any

import numpy as np
import pandas as pd
from matplotlib import colormaps
from matplotlib.colors import to_hex

from unlocked.forward_gradient.method import Method
from unlocked.items import style
from unlocked.items.frames import Frames
from unlocked.items.output import Canvas
from unlocked.papers.forward_gradient.items import overlay
from unlocked.papers.forward_gradient.items.names import name_method
from unlocked.papers.forward_gradient.published_curves import EPOCH, QUANTITIES, select_published, smooth_history

METRICS = ("train_loss", "block_train_loss", "cosine")
_DOTS = overlay.UNDER | overlay.POINTS | {"linestyle": "", "markersize": 7, "alpha": 0.45}
# for methods that share a guess
_SPARE = (style.SKY, style.PURPLE, style.ORANGE, *colormaps["viridis"](np.linspace(0.9, 0, 24)))


def list_points(frames: Frames) -> pd.DataFrame:
    """Return our values and the published ones up to the end of the epoch; of local curves, the last block's."""
    colours: dict[str, Any] = {}
    parts = []
    last = EPOCH * -(-frames.history["step"].max() // EPOCH)
    for name, settings in frames.runs.to_dict("index").items():
        label = name_method(settings)
        wanted = (Method(settings["target"], settings["guess"]).colour, *_SPARE)
        colours.setdefault(label, next(colour for colour in map(to_hex, wanted) if colour not in colours.values()))
        theirs = select_published(settings)
        is_shown = theirs["metric"].isin(METRICS) & theirs["block"].isin([-1, theirs["block"].max()])
        theirs = theirs.loc[is_shown & (theirs["step"] <= last), ["metric", "block", "step", "published"]]
        ours = smooth_history(frames.history[frames.history["run"] == name], settings.get("space"))
        ours = ours.merge(theirs[["metric", "block"]].drop_duplicates())
        parts.append(ours.merge(theirs, how="outer").assign(run=name, label=label, colour=colours[label]))
    return pd.concat(parts, ignore_index=True).round(5)


def draw_first_steps(points: pd.DataFrame) -> Canvas:
    """Draw the result of `list_points`, with a panel for each quantity."""
    metrics = [metric for metric in METRICS if metric in {*points["metric"]}]
    width = style.PAGE if len(metrics) > 1 else style.COLUMN
    is_repeated = points.duplicated(["metric", "step", "published"])  # by other seeds, or the other space
    points = points.assign(published=points["published"].mask(is_repeated))
    figure, (axes,) = style.new(1, len(metrics), width=width, height=2.2, squeeze=False)
    for ax, metric in zip(axes, metrics, strict=True):
        for (label, colour), rows in points[points["metric"] == metric].groupby(["label", "colour"], sort=False):
            theirs = rows.dropna(subset="published")
            ax.plot(theirs["step"], theirs["published"], color=colour, **_DOTS)
            for _, ours in rows.dropna(subset="ours").groupby("run"):
                ax.plot(ours["step"], ours["ours"], color=colour, label=label, **style.UNFINISHED)
        ax.set_xlim(left=0)
        ax.set_ylabel("cosine of guess and target" if metric == "cosine" else f"{QUANTITIES[metric]} (nats)")
        overlay.label_axis(ax, "step")
    style.set_panel_titles(
        axes, ["the whole net" if metric == "train_loss" else "the last block with a guess" for metric in metrics]
    )
    overlay.add_legend(figure, {"published": _DOTS, "ours, a line for each seed": {"linewidth": 0.8}}, len(metrics))
    return figure

"""Draws the picture of README, HTML page and W&B reports: for each paper, the shipped runs nearest to its setting."""

import itertools
from collections.abc import Sequence
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from unlocked._utils import paths
from unlocked.items import style
from unlocked.items.output import Canvas
from unlocked.papers.acid.items.methods import choose_look_by_rate
from unlocked.report.accuracies import Training
from unlocked.report.sources import Sources

PICTURE = paths.ROOT / "docs" / "overview.png"
CAPTION = "Test accuracy over the epochs, of the shipped runs nearest to each paper's setting"
_COLOURS = (style.BLUE, style.BLACK, style.ORANGE, style.GREEN, style.PURPLE, style.SKY)
_PUBLISHED: dict[str, Any] = {"marker": "D", "markersize": 4, "linestyle": ""}
_RESTART: dict[str, Any] = {"marker": "|", "markersize": 7, "linestyle": ""}


def list_ring_points(sources: Sources) -> pd.DataFrame:
    """Return the accuracy over the epochs on the large ring, given the scale `paper`."""
    frames, _ = sources.gather(sources.plan.item("acid_small_images").runs)
    return frames.curves(["test_accuracy"], ["method", "rate"]).round(4)


def list_training_points(trainings: Sequence[Training]) -> pd.DataFrame:
    """Return the tests of forward gradients in percent, their restarts, and the published values at their ends."""
    rows = []
    for training in trainings:
        if training.item.paper != "forward_gradient":
            continue
        record = training.record
        tests = record.series("test_accuracy")
        percents = 100 * tests["value"]
        points = [("test", *point) for point in zip(tests["epoch"], percents, strict=True)]
        points += [("restart", epoch, np.interp(epoch, tests["epoch"], percents)) for epoch in record.restarts]
        points.append(("published", record.run["optim.epochs"], float(training.cell.value)))
        label = f"{training.method} (unfinished)" if record.unfinished else training.method
        rows += [(label, record.run_id, *point) for point in points]
    return pd.DataFrame(rows, columns=["label", "run", "kind", "epoch", "percent"]).round(4)


def draw_overview(ring: pd.DataFrame, trainings: pd.DataFrame) -> Canvas:
    """Draw the results of `list_ring_points` and `list_training_points` side by side."""
    figure, (left, right) = style.new(1, 2, height=3.1)
    style.draw_curves(ring, [(left, "test_accuracy", "epoch")], ["method", "rate"], choose_look_by_rate)
    style.show_percent(left)
    _draw_trainings(right, trainings)
    keys = [Line2D([], [], color="0.35", label="published", **_PUBLISHED)]
    keys.append(Line2D([], [], color="0.35", label="restart from a small state", **_RESTART))
    for ax, more in ((left, []), (right, keys)):
        ax.set(xlabel="epoch", ylabel="test accuracy (%)")
        handles = {handle.get_label(): handle for handle in (*ax.get_legend_handles_labels()[0], *more)}
        ax.legend(handles=list(handles.values()), loc="upper center", bbox_to_anchor=(0.5, -0.2))
    titles = ["A²CiD²: ring of 64, 8 pixels, 1/8 of the width", "forward gradients: the paper's own setting"]
    style.set_panel_titles((left, right), titles)
    return figure


def _draw_trainings(ax: Axes, points: pd.DataFrame) -> None:
    colours = dict(zip(points["label"].unique(), itertools.cycle(_COLOURS)))
    for (label, _, kind), rows in points.groupby(["label", "run", "kind"], sort=False):
        look = {"test": {"label": label, "linewidth": 1}, "restart": _RESTART, "published": _PUBLISHED}[kind]
        ax.plot(rows["epoch"], rows["percent"], color=colours[label], **look)

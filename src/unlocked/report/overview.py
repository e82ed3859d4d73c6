"""Draws the picture of README, HTML page and W&B reports: the shipped runs at the papers' own setting."""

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
from unlocked.papers import PAPERS
from unlocked.report.accuracies import Training

PICTURE = paths.ROOT / "docs" / "overview.png"
CAPTION = "Test accuracy over the epochs, of the shipped runs at the papers' own setting"
_COLOURS = (style.BLUE, style.BLACK, style.ORANGE, style.GREEN, style.PURPLE, style.SKY)
_PUBLISHED: dict[str, Any] = {"marker": "D", "markersize": 4, "linestyle": ""}
_RESTART: dict[str, Any] = {"marker": "|", "markersize": 7, "linestyle": ""}


def list_training_points(trainings: Sequence[Training]) -> pd.DataFrame:
    """Return the test accuracies in percent, their restarts, and the published values at their ends."""
    rows = []
    for training in trainings:
        record = training.record
        tests = record.series("test_accuracy")
        percents = 100 * tests["value"]
        points = [("test", *point) for point in zip(tests["epoch"], percents, strict=True)]
        points += [("restart", epoch, np.interp(epoch, tests["epoch"], percents)) for epoch in record.restarts]
        points.append(("published", record.run["optim.epochs"], float(training.cell.value)))
        label = f"{training.method} (unfinished)" if record.unfinished else training.method
        rows += [(training.item.paper, label, record.run_id, *point) for point in points]
    return pd.DataFrame(rows, columns=["paper", "label", "run", "kind", "epoch", "percent"]).round(4)


def draw_overview(points: pd.DataFrame) -> Canvas:
    """Draw the result of `list_training_points`, with a panel for each paper that has runs."""
    papers = dict(iter(points.groupby("paper")))
    figure, axes = style.new(1, len(papers), height=2.2 if len(papers) == 1 else 3.1, squeeze=False)
    keys = [Line2D([], [], color="0.35", label="published", **_PUBLISHED)]
    keys.append(Line2D([], [], color="0.35", label="restart in half precision", **_RESTART))
    beside: dict[str, Any] = {"loc": "center left", "bbox_to_anchor": (1.02, 0.5)}
    place = beside if len(papers) == 1 else {"loc": "upper center", "bbox_to_anchor": (0.5, -0.2)}
    for ax, (paper, own) in zip(axes.flat, papers.items(), strict=True):
        _draw_trainings(ax, own)
        ax.set(xlabel="epoch", ylabel="test accuracy (%)", title=f"{PAPERS[str(paper)].short}: the paper's own setting")
        handles = {handle.get_label(): handle for handle in (*ax.get_legend_handles_labels()[0], *keys)}
        ax.legend(handles=list(handles.values()), **place)
    return figure


def _draw_trainings(ax: Axes, points: pd.DataFrame) -> None:
    colours = dict(zip(points["label"].unique(), itertools.cycle(_COLOURS)))
    for (label, _, kind), rows in points.groupby(["label", "run", "kind"], sort=False):
        look = {"test": {"label": label, "linewidth": 1}, "restart": _RESTART, "published": _PUBLISHED}[kind]
        ax.plot(rows["epoch"], rows["percent"], color=colours[label], **look)

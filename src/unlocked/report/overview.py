"""Draws the picture of README, HTML page and W&B reports: the shipped runs at the papers' own setting."""

from collections.abc import Sequence
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from unlocked._utils import paths
from unlocked.analysis.accuracy import MET, MISSED, find_band
from unlocked.items import style
from unlocked.items.output import Canvas
from unlocked.papers import PAPERS
from unlocked.papers.acid.items.methods import choose_look_by_rate
from unlocked.report.accuracies import Training

PICTURE = paths.ROOT / "docs" / "overview.png"
CAPTION = "Our test accuracies against the published ones at the papers' own setting, and the training on a ring of 64"
_LOOKS: dict[str, dict[str, Any]] = {
    MET: {"color": style.GREEN, "marker": "o", "markersize": 4.5, "linestyle": ""},
    MISSED: {"color": style.RED, "marker": "X", "markersize": 5.5, "linestyle": ""},
}
_BAND = "0.85"
_ON_THE_RING = (None, "ring")  # all-reduce has no graph


def list_training_points(trainings: Sequence[Training]) -> pd.DataFrame:
    """Return the judged accuracies, and the training losses (`epoch`, `loss`) of the first seed on the ring of 64."""
    rows = []
    for training in (training for training in trainings if training.is_shown and training.verdict in _LOOKS):
        run, cell = training.record.run, training.cell
        values = {"ours": training.accuracy, "published": cell.value, "band": find_band(cell)}
        rows.append({"paper": run.paper, "label": training.method, "verdict": training.verdict, **values})
        if (run.get("workers"), run.seed, run["data.name"]) == (64, 0, "cifar10") and run.get("graph") in _ON_THE_RING:
            losses = training.record.series("train_loss")
            curve = {"run": run.id, "method": run["method"], "rate": run.get("rate")}
            rows += [curve | {"epoch": row.epoch, "loss": row.value} for row in losses.itertuples()]
    return pd.DataFrame(rows).round(5)


def draw_overview(points: pd.DataFrame) -> Canvas:
    """Draw the result of `list_training_points`."""
    accuracies = points.dropna(subset="verdict")
    height = 1.0 + 0.15 * len(accuracies)
    figure, (left, beside, right) = style.new(1, 3, width=7.6, height=height, width_ratios=[1, 0.45, 1.2])
    _draw_accuracies(left, beside, accuracies)
    for _, curve in points.groupby("run", sort=False):
        right.plot(curve["epoch"], curve["loss"], **choose_look_by_rate(*curve.iloc[0][["method", "rate"]]))
    right.set(
        xlabel="epoch", ylabel="training loss", yscale="log", title="64 workers: gossip on a ring, and all-reduce"
    )
    right.legend(loc="lower left")
    return figure


def _draw_accuracies(ax: Axes, beside: Axes, accuracies: pd.DataFrame) -> None:
    """Draw a row for each run: its distance from the published value, and `beside` that both numbers."""
    beside.set_axis_off()
    text: dict[str, Any] = {"fontsize": 7, "va": "center", "ha": "right"}
    labels = []
    for paper, rows in accuracies.groupby("paper", sort=False):
        labels.append(PAPERS[str(paper)].short)
        for y, row in enumerate(rows.itertuples(), len(labels)):
            ax.barh(y, 2 * row.band, left=-row.band, height=0.6, color=_BAND, zorder=1)
            ax.plot(float(row.ours) - float(row.published), y, **_LOOKS[row.verdict])
            beside.text(0.3, y, row.ours, **text)
            beside.text(0.8, y, row.published, style="italic", **text)
        labels += [*rows["label"]]
    beside.text(0.3, 0, "ours", weight="bold", **text)
    beside.text(0.8, 0, "paper", weight="bold", style="italic", **text)
    ax.axvline(0, color="0.35", linewidth=0.7, zorder=1.5)
    ax.set_yticks(range(len(labels)), labels)
    for tick in ax.get_yticklabels():
        tick.set_fontweight("normal" if tick.get_text() in accuracies["label"].array else "bold")
    ax.use_sticky_edges = False
    ax.set(ylim=(len(labels) - 0.4, -0.6), xlabel="ours − paper (points)", title="test accuracy (%), one seed")
    beside.set_ylim(ax.get_ylim())
    ax.tick_params(axis="y", length=0)
    ax.grid(False)
    handles: list[Any] = [Line2D([], [], label=name, **look) for name, look in _LOOKS.items()]
    handles.append(Patch(color=_BAND, label="tolerance"))
    ax.legend(handles=handles, loc="center right", handlelength=1, borderaxespad=0)

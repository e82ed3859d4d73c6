"""The look of all figures: sizes, fonts, colours, markers and legends, and mean curves over time.

It is defined in one place so that a method looks the same everywhere.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import matplotlib
import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.figure import Figure
from matplotlib.ticker import FixedLocator, LogLocator, MaxNLocator, NullFormatter, NullLocator

matplotlib.use("agg")

COLUMN = 3.3  # inches: width of one column of a conference paper
PAGE = 6.8  # of two columns
RC = {
    "font.family": "serif",
    "font.serif": ["STIXGeneral", "DejaVu Serif"],
    "mathtext.fontset": "stix",
    "font.size": 8,
    "axes.titlesize": 8,
    "axes.labelsize": 8,
    "legend.fontsize": 7,
    "xtick.labelsize": 7,
    "ytick.labelsize": 7,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "grid.linewidth": 0.4,
    "grid.color": "0.88",
    "lines.linewidth": 1.3,
    "legend.frameon": False,
    "legend.handlelength": 2.2,
    "svg.fonttype": "path",
    "svg.hashsalt": "unlocked",
    "pdf.fonttype": 42,
}
# The palette of Okabe and Ito, which colour-blind readers can distinguish
BLACK = "#000000"
ORANGE = "#E69F00"
SKY = "#56B4E9"
GREEN = "#009E73"
BLUE = "#0072B2"
RED = "#D55E00"
PURPLE = "#CC79A7"
PUBLISHED = "published"  # the `gid` of lines that are not ours
UNFINISHED: dict[str, Any] = {
    "linewidth": 0.8,
    "alpha": 1,
    "marker": "o",
    "markevery": [-1],
    "markersize": 3.5,
    "mfc": "white",
}


def new(
    rows: int = 1, columns: int = 1, *, width: float = PAGE, height: float = 2.2, **options: Any
) -> tuple[Figure, Any]:
    """Return a figure in the project's style and its axes (an array, unless there is only one)."""
    matplotlib.rcParams.update(RC)
    figure = Figure(figsize=(width, height), layout="constrained")
    return figure, figure.subplots(rows, columns, **options)


def set_log_ticks(ax: Axes, values: Sequence[float]) -> None:
    """Set exactly these values as ticks of a logarithmic x axis."""
    ax.set_xticks(values, [f"{value:g}" for value in values])
    for label in ax.get_xticklabels() if len(values) > 6 else ():
        label.set(rotation=45, rotation_mode="anchor", horizontalalignment="right")
    ax.xaxis.set_minor_locator(NullLocator())


def set_panel_titles(axes: Iterable[Axes], titles: Sequence[str]) -> None:
    """Set the titles of the panels, preceded by (a), (b), ..."""
    for letter, ax, title in zip("abcdefgh", axes, titles, strict=False):
        ax.set_title(f"({letter}) {title}", loc="left")


def legend_below(figure: Figure, handles: Sequence[Any], labels: Sequence[str], columns: int) -> None:
    """Add one legend for all panels below the figure."""
    if any("(unfinished: " in label for label in labels):  # these labels are long
        columns = min(columns, 2 if figure.get_figwidth() >= PAGE else 1)
    figure.legend(handles, labels, loc="upper center", bbox_to_anchor=(0.5, 0.0), ncols=columns)


def shared_legend(figure: Figure, columns: int) -> None:
    """Replace the legends of all panels by one below the figure."""
    handles: dict[str, Any] = {}
    for ax in figure.axes:
        handles |= dict(zip(*reversed(ax.get_legend_handles_labels()), strict=True))
        if rows := ax.get_legend():
            rows.remove()
    legend_below(figure, list(handles.values()), list(handles), columns)


def legends_below(axes: Iterable[Axes], columns: Sequence[int]) -> None:
    """Add a legend below each panel. `columns` has the number of columns for each."""
    for ax, count in zip(axes, columns, strict=True):
        if any("(unfinished: " in str(line.get_label()) for line in ax.lines):
            count = 1
        if ax.has_data():
            ax.legend(loc="upper center", bbox_to_anchor=(0.5, -0.22), ncols=count, columnspacing=1.0)
        else:
            ax.text(0.5, 0.5, "not run", transform=ax.transAxes, ha="center", va="center")


MOST_BETWEEN = 20  # maximum number of ticks without a label on an axis


def label_log_axis(axis: Axis) -> None:
    """Label a logarithmic axis with plain numbers (0.2, 0.5, 1, ...) if it spans no more than two decades.

    An axis with nothing to show becomes linear, because matplotlib could not draw it.
    """
    low, high = sorted(axis.get_view_interval())
    if axis.get_scale() == "log" and low <= 0:
        set_scale = axis.axes.set_xscale if axis is axis.axes.xaxis else axis.axes.set_yscale
        set_scale("linear")
    if axis.get_scale() != "log" or high / low > 100 or isinstance(axis.get_major_locator(), FixedLocator):
        return

    def seen(digits: Sequence[float]) -> int:
        return sum(low <= digit * 10.0**power <= high for digit in digits for power in range(-12, 12))

    between: Sequence[float] = range(1, 10)
    for digits in ((1, 2, 5), (1, 2, 3, 5, 7)):
        if seen(digits) > 2:
            axis.set_major_locator(LogLocator(subs=digits))
            break
    else:
        axis.set_major_locator(MaxNLocator(4, steps=[1, 2, 5, 10], min_n_ticks=3))
        finer = ([tenths / 10 for tenths in range(10, 100, step)] for step in (1, 2, 5))
        between = next((digits for digits in finer if seen(digits) <= MOST_BETWEEN), between)
    axis.set_major_formatter("{x:.10g}")
    axis.set_minor_locator(LogLocator(subs=between))  # show that the axis is logarithmic
    axis.set_minor_formatter(NullFormatter())


def draw_curve(ax: Axes, x: Any, data: pd.DataFrame, look: Mapping[str, Any], *, band: bool = True) -> None:
    """Plot the column `mean` against x, and a band from `low` to `high`. `look` contains options of `Axes.plot`.

    Rows of unfinished runs become thin lines that end in a hollow marker, with their progress in the label.
    """
    if "unfinished" in data and (is_unfinished := data["unfinished"].notna()).any():
        options = {**look, **UNFINISHED, "marker": look.get("marker") or UNFINISHED["marker"]}
        for progress, rows in data.assign(x=np.asarray(x)).groupby("unfinished"):
            options["label"] = f"{look.get('label', '_')} (unfinished: {progress})"
            ax.plot(rows["x"], rows["mean"], **options)
        if is_unfinished.all():
            return
        x = np.asarray(x)[~is_unfinished]
        data = data[~is_unfinished]
    (line,) = ax.plot(x, data["mean"], **look)
    if band:
        ax.fill_between(x, data["low"], data["high"], color=line.get_color(), alpha=0.15, linewidth=0)


Panel = tuple[Axes, str, str]  # axes, metric, column for the x axis


def draw_curves(
    numbers: pd.DataFrame,
    panels: Sequence[Panel],
    by: Sequence[str],
    look: Callable[..., dict[str, Any]],
    *,
    band: bool = True,
) -> None:
    """Draw a curve for each group of runs into every panel: the mean over the runs, and their range as a band.

    Args:
        numbers: The values to draw, from `Frames.curves`.
        panels: For each panel its axes, the metric, and the column for the x axis.
        by: Settings that define the groups.
        look: Function from the values of these settings to options of `Axes.plot`, including the label. If runs
            diverged, their number is added to the label.
        band: Whether to draw the range.
    """
    for key, rows in numbers.groupby(list(by), dropna=False, sort=False):
        options = look(*key)
        lost = int(rows["diverged"].max())
        if lost:
            count = lost + int(rows["runs"].fillna(0).max())
            options = options | {"label": f"{options['label']} ({lost} of {count} diverged)"}
        for ax, metric, x in panels:
            data = rows[(rows["metric"] == metric) & rows[x].notna()]
            if len(data) or "unfinished" not in rows or rows["unfinished"].isna().any():
                draw_curve(ax, data[x], data, options, band=band)

"""Draws the table of verdicts on the claims of all papers, and the figure that compares effects with thresholds."""

import math
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from matplotlib.ticker import LogLocator

from unlocked.analysis import claims
from unlocked.analysis.accuracy import NOT_JUDGED
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.output import Figure
from unlocked.items.table import Table

AXIS = {
    "ratio": "ratio",
    "percentage points": "difference in percentage points",
    "exponent": "exponent (slope on logarithmic axes)",
    "cosine": "cosine, or difference of cosines",
}  # axis labels by unit, in the order of the panels
LOOKS = {  # colour and marker of each verdict; either is enough to tell them apart
    claims.REPRODUCED: (style.GREEN, "o"),
    claims.NOT_REPRODUCED: (style.RED, "X"),
    claims.INCONCLUSIVE: (style.ORANGE, "D"),
    claims.COMPUTED: (style.BLUE, "P"),
    claims.TOO_FEW: ("0.5", "s"),
    NOT_JUDGED: ("0.5", "h"),
}
DASHED: dict[str, Any] = {"color": "0.35", "linestyle": (0, (2, 1.2)), "linewidth": 0.9}
MUTED = "0.45"  # the papers' own values


def verdicts(context: Context) -> Table:
    """Return a table of all claims, each followed by its parts with effect, threshold and verdict at this scale."""
    return claims.as_table(claims.tabulate_verdicts(context.claims, context.frames))


def effects(context: Context) -> Figure:
    """Plot each part that has an effect: mean, interval, threshold and claimed range; one panel per unit."""
    numbers = claims.tabulate_verdicts(context.claims, context.frames)
    drawn = numbers.dropna(subset="effect")
    panels = {unit: drawn[drawn["unit"] == unit] for unit in AXIS if unit in set(drawn["unit"])}
    height = 0.15 * len(drawn) + 0.36 * len(panels)
    ratios = [len(rows) + 0.4 for rows in panels.values()]
    figure, axes = style.new(len(panels), 1, height=height, squeeze=False, height_ratios=ratios)
    for ax, (unit, rows) in zip(axes[:, 0], panels.items(), strict=True):
        draw_panel(ax, rows, unit)
    _write_beside(axes[0, 0], -1.0, "at this scale alone", "published", weight="bold")
    handles: dict[str, Any] = {
        name: Line2D([], [], color=color, marker=marker, markersize=4.5)
        for name, (color, marker) in LOOKS.items()
        if name in set(drawn["verdict"])
    }
    handles |= {"threshold": Line2D([], [], **DASHED), "where the claim lies": Patch(color="0.93")}
    style.legend_below(figure, list(handles.values()), list(handles), 4)
    return Figure(figure, numbers)


def draw_panel(ax: Axes, rows: pd.DataFrame, unit: str) -> None:
    """Draw all rows that have the same unit, the first one at the top."""
    span = find_x_limits(rows, log=unit == "ratio")
    if unit == "ratio":
        ax.set_xscale("log")
        ax.xaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
        ax.xaxis.set_major_formatter("{x:g}")
        ax.minorticks_off()
    labels = rows["id"] + " " + rows["statistic"].str.replace("χ₁", r"$\chi_1$")  # the font has no subscripts
    ax.set(xlim=span, ylim=(len(rows) - 0.4, -0.6))
    ax.set_xlabel(AXIS[unit], fontsize=7, labelpad=1)
    ax.set_yticks(range(len(rows)), labels)
    ax.tick_params(axis="y", length=0, pad=6)  # leaves room for an arrow
    ax.tick_params(labelsize=6)
    ax.grid(False, axis="y")
    for y, row in enumerate(rows.itertuples()):
        draw_row(ax, y, row, span)


def draw_row(ax: Axes, y: int, row: Any, span: tuple[float, float]) -> None:
    """Draw the row of one part: claimed range, thresholds, interval, mean, and the numbers as text.

    An arrow marks an interval that extends beyond the panel.
    """
    edges = [y - 0.42, y + 0.42]
    ax.fill_betweenx(edges, max(row.above, span[0]), min(row.below, span[1]), color="0.93", linewidth=0, zorder=0)
    for threshold in filter(math.isfinite, (row.above, row.below)):
        ax.plot([threshold] * 2, edges, **DASHED)
    color, marker = LOOKS[row.verdict]
    ax.plot([max(row.low, span[0]), min(row.high, span[1])], [y, y], color=color, linewidth=1.3)
    for edge, arrow, leaves in ((span[0], "<", row.low < span[0]), (span[1], ">", row.high > span[1])):
        if leaves:
            ax.plot(edge, y, arrow, color=color, markersize=4, clip_on=False)
    ax.plot(row.effect, y, marker, color=color, markersize=4.5, markeredgecolor="white", markeredgewidth=0.4)
    _write_beside(ax, y, claims.describe_effect(row._asdict()), claims.format_interval(row.printed_effect))


def _write_beside(ax: Axes, y: float, ours: str, theirs: str, **look: Any) -> None:
    """Write our effect and the paper's in two columns to the right of a panel."""
    place = {"xy": (1, y), "xycoords": ax.get_yaxis_transform(), "textcoords": "offset points"}
    look |= {"fontsize": 6, "va": "center", "annotation_clip": False, **place}
    ax.annotate(ours, xytext=(6, 0), color="0.2", **look)
    ax.annotate(theirs, xytext=(94, 0), color=MUTED, style="italic", **look)


def find_x_limits(rows: pd.DataFrame, log: bool) -> tuple[float, float]:
    """Return the x range of a panel, which includes all effects and thresholds.

    Intervals are included up to half of that range on either side, so that a very long one does not compress the rest.
    """
    scale = math.log if log else float
    points = [scale(x) for column in ("effect", "above", "below") for x in rows[column] if math.isfinite(x)]
    reach = max(max(points) - min(points), 0.2)
    whole = [scale(x) for column in ("low", "high") for x in rows[column].dropna() if not log or x > 0]
    left = max(min([*points, *whole]), min(points) - 0.5 * reach) - 0.08 * reach
    right = min(max([*points, *whole]), max(points) + 0.5 * reach) + 0.08 * reach
    return (math.exp(left), math.exp(right)) if log else (left, right)

"""How far our accuracies agree with a paper's: the rank correlation of the cells, and which of two cells is better.

A small scale cannot reach the paper's accuracies, but it can reproduce what beats what.
"""

import itertools
import math
from collections.abc import Callable, Iterator
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from unlocked._utils.units import plural
from unlocked.items import style
from unlocked.items.comparison import compare_cells, look_up_setting
from unlocked.items.context import Context
from unlocked.items.output import Canvas
from unlocked.items.table import Row
from unlocked.vision.data import DATASETS

FEWEST = 3  # cells for a rank correlation
POINT: dict[str, Any] = {"linestyle": "", "marker": "o", "markersize": 3.2, "markeredgewidth": 0}


def measure_agreement(context: Context) -> pd.DataFrame:
    """Return the item's cells of accuracies, as `compare_cells` does, with four more columns.

    `orderings` is the number of cells that the paper shows to be clearly worse than this one, and `reproduced` the
    number of those that are worse in our runs, too. Two cells are compared if they are of one table and data set.
    They are clearly ordered if they are further apart than the sum of their deviations;
    where the paper prints none, the median of those that it prints is taken. `our_data` is our runs' data set.

    Of cells that share their runs, only one is `counted`: the first whose data set is ours, or else the first.
    """
    cells = compare_cells(context).assign(run_ids=[cell.runs for cell in context.cells])
    is_accuracy = cells["metric"] == "accuracy"
    cells = cells[is_accuracy].reset_index(drop=True)
    our_data = look_up_setting(context, "data.name")[is_accuracy].tolist()
    deviations = pd.to_numeric(cells["published_deviation"], errors="coerce")
    cells = cells.assign(published=cells["published"].astype(float), published_deviation=deviations)
    preferred = (cells["data.name"] != pd.Series(our_data, dtype=object)).sort_values(kind="stable").index
    cells["counted"] = ~cells["run_ids"][preferred].duplicated() & (cells["runs"] + cells["diverged"] > 0)
    orderings = [0] * len(cells)
    reproduced = [0] * len(cells)
    for better, lead in list_orderings(cells):
        orderings[better] += 1
        reproduced[better] += lead > 0
    return cells.drop(columns="run_ids").assign(orderings=orderings, reproduced=reproduced, our_data=our_data)


def list_orderings(cells: pd.DataFrame) -> Iterator[tuple[int, float]]:
    """Yield the better cell of each pair that the paper clearly orders, and its lead in our runs."""
    deviations = cells["published_deviation"]
    scored = _scored(cells.assign(spread=deviations.fillna(deviations.median()).fillna(0.0)))
    for _, table in scored.groupby(["item", "data.name"]):
        for better, worse in itertools.permutations(table.itertuples(), 2):
            if round(better.published - worse.published - better.spread - worse.spread, 6) > 0:
                yield better.Index, better.score - worse.score


def correlate_ranks(cells: pd.DataFrame) -> float:
    """Return Spearman's correlation of our values and the published ones; NaN if too few cells were run.

    Cells are ranked within their data set, because it takes no method to find that ImageNet is harder than CIFAR-10.
    """
    groups = _scored(cells).groupby("data.name")
    sizes = groups["score"].transform("size")
    ranks = (groups[["score", "published"]].rank() - 0.5).div(sizes, axis=0)[sizes > 1]
    if len(ranks) < FEWEST or ranks.nunique().min() < 2:
        return math.nan
    return float(ranks["score"].corr(ranks["published"]))


def rate_agreement(cells: pd.DataFrame) -> tuple[float, float, int]:
    """Return the rank correlation, how many clear orderings `ours` reproduces (ties count half), and their total."""
    leads = [lead for _, lead in list_orderings(cells)]
    return correlate_ranks(cells), sum((lead > 0) + (lead == 0) / 2 for lead in leads), len(leads)


def _scored(cells: pd.DataFrame) -> pd.DataFrame:
    """Return the cells with results, and our value as `score`. If all runs diverged, the score is the worst."""
    scored = cells[cells.get("counted", cells["runs"] + cells["diverged"] > 0)]
    return scored.assign(score=scored["ours"].fillna(0.0))


def draw_agreement(cells: pd.DataFrame, look: Callable[[Row], tuple[str, str]]) -> Canvas:
    """Draw the result of `measure_agreement`. `look` returns the label and the colour of a cell's method."""
    scored = _scored(cells)
    data_sets = scored.groupby("data.name", sort=False)
    panels = len(data_sets) + 1
    columns = min(panels, 2 if panels == 4 else 3)
    rows = math.ceil(panels / columns)
    figure, grid = style.new(rows, columns, height=0.3 + 2.2 * rows, squeeze=False)
    axes = list(grid.flat)
    titles = []
    for ax, (name, own) in zip(axes, data_sets, strict=False):
        _draw_cells(ax, own, look)
        titles.append(f"{DATASETS[name].title}: {plural(len(own), 'cell')}{_name_correlation(own, ', ρ = ')}")
    _draw_orderings(axes[panels - 1], cells)
    for ax in axes[panels:]:
        ax.remove()
    style.set_panel_titles(axes, [*titles, "clear orderings"])
    figure.suptitle(_sum_up(cells), fontsize=8)
    colours = dict(look(cell) for cell in scored.to_dict("records"))
    handles = [Line2D([], [], color=colour, **POINT) for colour in colours.values()]
    style.legend_below(figure, handles, list(colours), max(1, len(colours)))
    return figure


def _sum_up(cells: pd.DataFrame) -> str:
    reproduced = cells["reproduced"].sum()
    orderings = cells["orderings"].sum()
    share = f" ({100 * reproduced / orderings:.0f} %)" if orderings else ""
    correlation = _name_correlation(cells, "; rank correlation within data sets ")
    filled = (cells["runs"] + cells["diverged"] > 0).sum()
    counted = len(_scored(cells))
    run = f"{filled} of {len(cells)} cells run"
    if counted < filled:
        run += f", {counted} distinct"
    return f"{run}{correlation}; {reproduced} of {orderings} clear orderings reproduced{share}"


def _name_correlation(cells: pd.DataFrame, before: str) -> str:
    value = correlate_ranks(cells)
    return "" if math.isnan(value) else f"{before}{value:.2f}".replace("-", "−")


def _draw_cells(ax: Axes, scored: pd.DataFrame, look: Callable[[Row], tuple[str, str]]) -> None:
    """Draw a point for each cell, with the deviations as bars. Our axis names data other than the paper's."""
    for cell in scored.to_dict("records"):
        bars = {"xerr": cell["published_deviation"], "yerr": cell["ours_deviation"]}
        options = POINT | {axis: size for axis, size in bars.items() if pd.notna(size)}
        options |= {} if cell["runs"] else {"marker": "x", "markeredgewidth": 1}
        ax.errorbar(cell["published"], cell["score"], color=look(cell)[1], alpha=0.8, elinewidth=0.5, **options)
    stand_ins = sorted({*scored.get("our_data", pd.Series()).dropna()} - {*scored["data.name"]})
    where = "".join(f"\non {DATASETS[name].title}" for name in stand_ins)
    ax.set(xlabel="published test accuracy (%)", ylabel=f"our test accuracy (%){where}")


def _draw_orderings(ax: Axes, cells: pd.DataFrame) -> None:
    """Draw a bar for each table: the share of its clear orderings that our runs reproduce."""
    tables = cells.groupby("item", sort=False)[["reproduced", "orderings"]].sum()
    shares = (100 * tables["reproduced"] / tables["orderings"]).fillna(0.0)
    bars = ax.barh([name.replace("_", " ").capitalize() for name in tables.index], shares, 0.6, color=style.SKY)
    counts = [f"{ours} of {total}" if total else "none" for ours, total in tables.itertuples(index=False)]
    ax.bar_label(bars, counts, padding=3, fontsize=7)
    ax.axvline(50, color="0.4", linewidth=0.6, linestyle="--")
    ax.set(xlim=(0, 135), xticks=range(0, 101, 25), xlabel="orderings reproduced (%)")
    ax.set_ylim(len(tables) - 0.5 + max(0, 4 - len(tables)) / 2, -0.5 - max(0, 4 - len(tables)) / 2)
    ax.grid(False)

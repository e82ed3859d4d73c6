"""Draws the curves and the tuning of a study."""

import math
import textwrap
from collections.abc import Sequence
from typing import Any

import pandas as pd
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from unlocked import registry
from unlocked.items import output, style
from unlocked.planning.study import Study
from unlocked.planning.study_measures import TO_TARGET, is_rising
from unlocked.report.study import Results
from unlocked.report.study_values import format_value, get_title

COLOURS = (style.BLACK, style.BLUE, style.RED, style.GREEN, style.ORANGE, style.PURPLE, style.SKY)
DASHES = ("-", "--", "-.", ":")
MOST_SPREAD = 4  # if one curve is more than so many times as long as another, the axis of costs is logarithmic


def _get_look(study: Study, method: str) -> dict[str, Any]:
    place = list(study.file.methods).index(method)
    registered = (registry.find_look(*change)[1] for change in study.file.get_changes(method).items())
    colour = next(filter(None, registered), COLOURS[place % len(COLOURS)])
    return {"color": colour, "linestyle": DASHES[place % len(DASHES)]}


def _add_panels(results: Results, quantities: Sequence[Any]) -> tuple[Figure, dict[tuple[Any, Any], Any]]:
    """Return a figure with a legend, and its axes by quantity and column. A quantity's panels share their y axis."""
    study = results.study
    places = [(quantity, column) for quantity in quantities for column in study.columns]
    in_a_group = len(study.columns) if len(study.columns) > 2 or len(places) == 4 else len(places)
    across = math.ceil(in_a_group / math.ceil(in_a_group / (5 if len(study.columns) > 2 else 4)))
    rows_of_group = math.ceil(in_a_group / across)
    down = len(places) // in_a_group * rows_of_group
    size = {"width": style.PAGE if across > 1 else style.COLUMN, "height": 0.4 + 1.35 * down}
    figure, grid = style.new(down, across, **size, squeeze=False)
    groups = grid.reshape(-1, rows_of_group * across)
    for ax in groups[:, in_a_group:].flat:
        ax.remove()
    axes = dict(zip(places, groups[:, :in_a_group].flat, strict=True))
    for (quantity, column), ax in axes.items():
        ax.set_title(results.name_column(column), parse_math=False)
        if ax is not (first := axes[quantity, study.columns[0]]):
            ax.sharey(first)
            if not ax.get_subplotspec().is_first_col():
                ax.tick_params(labelleft=False, which="both")
                ax.yaxis.label.set_visible(False)
    names = list(study.file.methods)
    handles = [Line2D([], [], **_get_look(study, name)) for name in names]
    style.legend_below(figure, handles, [" "] * len(names), 4 if across > 1 else 3)
    for text, name in zip(figure.legends[0].get_texts(), names, strict=True):
        text.set(text=name, parse_math=False)  # as a label, a name could be read as a formula, or be hidden
    return figure, axes


def draw_curves(results: Results) -> output.Figure:
    study = results.study
    curves = [(metric, cost) for metric, costs in results.curves.items() for cost in costs]
    figure, axes = _add_panels(results, curves)
    drawn = []
    ends: dict[Any, list[float]] = {ax: [] for ax in axes.values()}
    for arm in study.arms:
        frames = results.frames.where(results.frames.runs.index.isin(results.list_runs(arm))).completed
        for metric, cost in curves:
            ax = axes[(metric, cost), arm.column]
            curve = frames.curve(metric, [], cost).query("step > 0 and (mean > 0 or @is_rising(@metric))")
            marker = "o" if len(curve) == 1 else ""
            style.draw_curve(ax, curve[cost], curve, _get_look(study, arm.method) | {"marker": marker})
            ax.set(xlabel=get_title(cost), ylabel=get_title(metric))
            if not is_rising(metric) and len(curve):
                ax.set_yscale("log")
            ends[ax] += [end] if (end := curve[cost].max()) > 0 else []
            drawn.append(curve.assign(**results.label_rows(arm)))
    for ((metric, _), _), ax in axes.items():
        if ends[ax] and max(ends[ax]) > MOST_SPREAD * min(ends[ax]):
            ax.set_xscale("log", nonpositive="mask")
        if metric in study.file.target:
            ax.axhline(study.file.target[metric], color="0.6", linewidth=0.5, zorder=0)
    return output.Figure(figure, pd.concat(drawn))


def draw_tuning(results: Results) -> output.Figure:
    file = results.study.file
    methods = list(file.methods)
    figure, axes = _add_panels(results, file.tuned_settings)
    title = textwrap.fill(results.name_measure(file.tuned_measure).replace("test ", "validation "), 24)
    drawn = []
    for arm in (arm for arm in results.study.arms if file.get_grid(arm.method)):
        look = _get_look(results.study, arm.method)
        chosen = arm.choose(results.scores)
        finished = [one for one in arm.candidates if all(name in results.scores for name in one.trials)]
        means = [*map(results.measure_trials, finished)]
        for key in file.get_grid(arm.method):
            ax = axes[key, arm.column]
            values = [*{value: None for method in methods for value in file.get_grid(method).get(key, ())}]
            values = sorted(values) if all(type(value) in (int, float) for value in values) else values
            places = [values.index(candidate.values[key]) for candidate in finished]
            measured = pd.Series([mean["tuned_measure"] for mean in means], places, dtype=float)
            best = measured.groupby(level=0).agg("max" if is_rising(file.tuned_measure) else "min")
            ax.plot(best.index, best, marker="o", markersize=2.5, **look)
            lost = best.index[best.isna()] + 0.08 * (methods.index(arm.method) - (len(methods) - 1) / 2)
            edge = 0 if is_rising(file.tuned_measure) else 1  # where the worst values are
            on_edge = {"transform": ax.get_xaxis_transform(), "clip_on": False, "in_layout": False}
            ax.plot(lost, [edge] * len(lost), "x", color=look["color"], **on_edge)
            if chosen:
                place = values.index(chosen.values[key])
                ax.plot(place, best[place], "*", color=look["color"], markersize=8)
            ax.set_xticks(range(len(values)), [*map(format_value, values)], parse_math=False)
            ax.set(xlabel=get_title(key), ylabel=title, xlim=(-0.3, len(values) - 0.7))
        for candidate, mean in zip(finished, means, strict=True):
            drawn.append(results.label_rows(arm) | dict(candidate.values) | mean | {"chosen": candidate is chosen})
    numbers = pd.DataFrame(drawn, columns=None if drawn else ["method", "validation_accuracy", "tuned_measure"])
    if file.tuned_measure.endswith(TO_TARGET) and numbers["tuned_measure"].min() > 0:
        for ax in axes.values():
            ax.set_yscale("log")
    return output.Figure(figure, numbers.rename(columns={"tuned_measure": f"validation {file.tuned_measure}"}))

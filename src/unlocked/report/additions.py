"""Adds the methods of the setting `compare` to a finished table or figure.

The item's own function is called again, with the added runs under the names and settings of the runs that they are
compared with. So it computes and places their values as it does the paper's, without knowing the method.
"""

import itertools
import pkgutil
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.collections import PolyCollection
from matplotlib.lines import Line2D

from unlocked._utils.units import plural
from unlocked.analysis.inference import summarise
from unlocked.items import style
from unlocked.items.comparison import NOT_RUN
from unlocked.items.context import Context
from unlocked.items.copies import note_copies
from unlocked.items.frames import Frames
from unlocked.items.output import Figure
from unlocked.items.table import ADDED, NONE, OURS, Table
from unlocked.planning.item import Addition
from unlocked.planning.plan import Item
from unlocked.planning.selection import Selected
from unlocked.report.sources import Sources

_COLOURS = ("#7B3294", "#01665E", "#8C510A", "#C51B7D")  # none is that of a method of the papers
_MARKERS = "Ds^vPX*"


def add_methods(
    drawn: Figure | Table, item: Item, context: Context, sources: Sources
) -> tuple[Figure | Table, Context]:
    """Return a table with the rows, or a figure with the curves, of the item's additions; and its context."""
    caption = context.caption
    lines: dict[str, Line2D] = {}
    for addition, colour in zip(item.additions, itertools.cycle(_COLOURS)):
        pairs = _Pairs(item, replace(addition, colour=addition.colour or colour), context, sources)
        if isinstance(drawn, Table):
            drawn = pairs.add_rows(drawn)
        else:
            drawn = pairs.add_curves(drawn, lines)
            caption += f" {pairs.describe()} {pairs.compare_accuracies()}"
    if isinstance(drawn, Figure) and lines:
        labels = [label.replace("$", r"\$") for label in lines]
        drawn.canvas.legend([*lines.values()], labels, loc="lower center", bbox_to_anchor=(0.5, 1.0))
    return drawn, replace(context, caption=caption)


def _summarise_differences(differences: pd.Series) -> dict[str, float]:
    """Return mean, interval and number of the seeds' differences. One is missing if a run is, or has diverged."""
    if not (values := differences.dropna().tolist()):
        return {"pairs": 0}
    effect = summarise(values)
    return {"difference": effect.value, "difference_low": effect.low, "difference_high": effect.high, "pairs": effect.n}


def _format_difference(summary: Mapping[str, float]) -> str:
    if not summary["pairs"]:
        return "no pair of runs"
    interval = " [{difference_low:+.2f}, {difference_high:+.2f}]" if pd.notna(summary["difference_low"]) else ""
    return ("{difference:+.2f}" + interval).format_map(summary) + f" ({plural(int(summary['pairs']), 'seed')})"


class _Pairs:
    """The finished runs of an addition, each under the name of the paper's run that it is compared with."""

    def __init__(self, item: Item, addition: Addition, context: Context, sources: Sources) -> None:
        self._item = item
        self._addition = addition
        self._label = f"{ADDED} {addition.label}"
        self._paper = context.frames
        self._progress = next(filter(None, map(sources.catalogue.unfinished.get, addition.runs.values())), NOT_RUN)
        self._added, _ = sources.gather([*dict.fromkeys(addition.runs.values())])
        names = {old: new for old, new in addition.runs.items() if new in self._added.runs.index}
        runs = self._added.runs.loc[[*names.values()]].set_axis(pd.Index(names, name="run", dtype="str"))
        runs = runs.drop(columns=[*sources.settings_of(names.values())])
        runs = runs.join(sources.settings_of(names).drop(columns=[*runs], errors="ignore"))
        history = self._added.history
        histories = [history[history["run"] == new].assign(run=old) for old, new in names.items()]
        self._frames = Frames(runs, pd.concat(histories or [history], ignore_index=True))
        places = enumerate(item.cells, len(item.curves))
        cells = tuple(replace(cell, runs=cell.possible * (place in addition.places)) for place, cell in places)
        self._context = replace(context, cells=cells, unfinished={})

    def _build(self, frames: Frames) -> Any:
        return pkgutil.resolve_name(self._item.config.build)(replace(self._context, frames=frames))

    def describe(self) -> str:
        """Return what the addition is, and whether its data differ from those of the paper's runs."""
        both = pd.concat([self._paper.runs.filter(self._addition.runs, axis="index"), self._added.runs])
        lost = len(self._added.diverged)
        text = f"{ADDED} Not the paper's: the same seeds, learning rate and settings, but {self._addition.changes}"
        if lost:
            text += f" ({lost} diverged)"
        return f"{text}." + note_copies(both[~both.index.duplicated()])

    def _measure(self, frames: Frames, names: Iterable[str]) -> pd.Series:
        return self._build(frames.where(frames.runs.index.isin(names))).numbers["ours"]

    def add_rows(self, table: Table) -> Table:
        """Return a table with two more rows for each row of the compared cells: values, and differences."""
        if self._frames.runs.empty:
            return _append_rows(table, {self._label: {table.columns[1]: self._progress}}, self.describe(), [])
        built = self._build(self._frames)
        place, format_value = built.layout
        seeds = self._frames.runs.groupby("seed").groups.items()
        by_seed = {
            seed: self._measure(self._frames, names) - self._measure(self._paper, names) for seed, names in seeds
        }
        cells = built.numbers.query("runs + diverged > 0").to_dict("index")
        is_one_row = len({row for cell in cells.values() for row, _ in place(cell)}) == 1
        rows: dict[str, dict[str, str]] = {}
        numbers = []
        for index, cell in cells.items():
            difference = _summarise_differences(pd.DataFrame(by_seed).loc[index])
            for row, column in place(cell):
                name = self._label if is_one_row else f"{self._label}, in place of {row}"
                rows.setdefault(name, {})[column + OURS] = format_value(cell)
                rows.setdefault(f"{ADDED} difference to {row}", {})[column + OURS] = _format_difference(difference)
            kept = {key: value for key, value in cell.items() if not key.startswith(("published", "our_"))}
            numbers.append(kept | self._columns | difference)
        note = f"{self.describe()} Differences are paired by seed; in brackets, the 95 % interval."
        return _append_rows(table, rows, note, numbers)

    @property
    def _columns(self) -> dict[str, str]:
        return {"added": self._label, "changes": self._addition.changes}

    def add_curves(self, figure: Figure, lines: dict[str, Line2D]) -> Figure:
        """Draw into a figure, and enter the new `lines` by their labels. Return it with their numbers."""
        if self._frames.completed.runs.empty:
            return figure
        others = self._paper.runs.drop(index=self._frames.runs.index, errors="ignore")  # panels depend on all runs
        built = self._build(Frames(pd.concat([self._frames.runs, others.assign(diverged=False)]), self._frames.history))
        for source, target in zip(built.canvas.axes, figure.canvas.axes, strict=True):
            self._copy_curves(source, target, lines)
        numbers = built.numbers.dropna(subset="mean").assign(**self._columns)
        return replace(figure, numbers=pd.concat([figure.numbers, numbers]))

    def _copy_curves(self, source: Any, target: Axes, lines: dict[str, Line2D]) -> None:
        curves = [line for line in source.lines if len(line.get_xdata()) and line.get_transform() is source.transData]
        curves = [line for line in curves if line.get_gid() != style.PUBLISHED]
        names = {line.get_color(): line.get_label() for line in curves if not line.get_label().startswith("_")}
        colour = self._addition.colour
        for curve in curves:
            name = names[curve.get_color()] if curve.get_label().startswith("_") else curve.get_label()
            label = f"{self._label}, in place of {name}"
            marker = _MARKERS[[*lines, label].index(label) % len(_MARKERS)]
            look = {"linestyle": curve.get_linestyle(), "marker": marker, "markersize": 2.8, "markevery": 0.15}
            lines.setdefault(label, *target.plot(*curve.get_data(), color=colour, linewidth=1.1, zorder=4, **look))
        bands = [path.vertices for band in source.collections for path in band.get_paths()]
        target.add_collection(PolyCollection(bands, color=colour, alpha=0.15, linewidth=0), autolim=False)
        if curves:
            limits = (*source.get_ylim(), *target.get_ylim())
            target.set_ylim(min(limits), max(limits))
            for text in target.texts:
                text.set_visible(text.get_text() != NOT_RUN)

    def compare_accuracies(self) -> str:
        """Return a sentence with the paired difference in the final test accuracy, for each compared curve."""
        added, paper = (
            frames.completed.column("test_accuracy").astype(float) for frames in (self._frames, self._paper)
        )
        parts = []
        for cell in map(self._item.experiments.__getitem__, self._addition.places):
            difference = _summarise_differences(100 * (added - paper).filter(cell.possible))
            parts.append(
                f"{_format_difference(difference)} to {Selected(self._item, cell, ()).words.partition(' ')[2]}"
            )
        return f"Paired difference of the final test accuracy in points [95 % interval]: {'; '.join(parts)}."


def _append_rows(table: Table, rows: Mapping[str, Mapping[str, str]], note: str, numbers: list[Any]) -> Table:
    texts = [(name, *(cells.get(column, NONE) for column in table.columns[1:])) for name, cells in rows.items()]
    all_numbers = pd.concat([table.numbers, pd.DataFrame(numbers)], ignore_index=True)
    return replace(table, rows=(*table.rows, *texts), notes=(*table.notes, note), numbers=all_numbers)

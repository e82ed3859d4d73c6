"""Selects cells and curves of the papers by what they are: `forward_gradient_table_8 model.width=0.5 guess=local`.

A word names a table, a figure or a paper, or gives a setting of the paper's experiment; commas separate alternatives.
`published` selects by the printed value, and `seed` says which runs of the cells are meant. A semicolon starts another
selection.
"""

import itertools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.items.cell import TableCell, matches
from unlocked.papers import PAPERS
from unlocked.planning.item import Item, Planned
from unlocked.planning.words import parse_setting, parse_words


@dataclass(frozen=True)
class Selected:
    """A cell or curve, the item that shows it, and the runs that are asked for."""

    item: Item
    cell: TableCell
    runs: tuple[str, ...]
    seeds: tuple[int, ...] = ()  # if the selection names them

    @property
    def selection(self) -> str:
        """The `words`, with the seeds that were asked for."""
        return _format_words([self.words], {"seed": self.seeds} if self.seeds else {})

    @property
    def words(self) -> str:
        """The text that selects this experiment: its item, and the settings that tell it from the others."""
        settings = self.cell.settings
        others = [cell.settings for cell in self.item.experiments]
        telling = {key: value for key, value in settings.items() if any(other.get(key) != value for other in others)}
        for other in others:
            if matches(other, telling):
                telling |= {key: None for key in other if key not in settings}
        return _format_words([self.item.name], {key: [value] for key, value in telling.items()})


def select_cells(plan: Planned, text: str, any_seed: bool = False) -> list[Selected]:
    """Return the cells that a text selects, and the curves of the figures that it names.

    Unless it gives seeds, a cell has the runs that the scale gives it, or one if the scale leaves it out; with
    `any_seed`, it has one for each of the scale's seeds. Raises `SettingError` if nothing is selected.
    """
    if ";" in text:
        return _join_selections(select_cells(plan, part, any_seed) for part in text.split(";") if part.strip())
    names, wanted = parse_words(text)
    seeds = wanted.pop("seed", None)
    cells = _filter_cells(_list_candidates(plan, names), names, wanted)
    if seeds is None:
        return [Selected(i, cell, cell.possible if any_seed else cell.runs or cell.possible[:1]) for i, cell in cells]
    seed_of = {name: plan.possible_runs[name].seed for _, cell in cells for name in cell.possible}
    for seed in seeds:
        if seed not in (possible_seeds := sorted({*seed_of.values()})):
            advice = "" if seed in plan.scale.seeds else '; set="seeds=[…]" adds others'
            raise SettingError("seed", seed, f"these cells have the seeds {possible_seeds}{advice}")
    return [
        Selected(item, cell, tuple(name for name in cell.possible if seed_of[name] in seeds), tuple(seeds))
        for item, cell in cells
    ]


def _join_selections(selections: Iterable[list[Selected]]) -> list[Selected]:
    """Return each cell once, with the runs of all selections that have it."""
    joined: dict[str, Selected] = {}
    for selected in itertools.chain(*selections):
        before = joined.get(selected.words, selected)
        runs = tuple(name for name in selected.cell.possible if name in (*before.runs, *selected.runs))
        seeds = tuple(sorted({*before.seeds, *selected.seeds})) if before.seeds and selected.seeds else ()
        joined[selected.words] = Selected(selected.item, selected.cell, runs, seeds)
    return list(joined.values())


def note_unmatched(text: str, cells: Iterable[Selected]) -> list[str]:
    """Return a line for each table, figure or paper that a text names but that has none of the cells."""
    matched = {name for selected in cells for name in (selected.item.name, selected.item.paper)}
    return [f"nothing of {name} is selected: ask for it alone" for name in parse_words(text)[0] if name not in matched]


def _format_value(value: Any) -> str:
    return "null" if value is None else str(value).lower()


def _format_words(names: Iterable[str], wanted: Mapping[str, Sequence[Any]]) -> str:
    return " ".join([*names, *(f"{key}={','.join(map(_format_value, values))}" for key, values in wanted.items())])


def _list_candidates(plan: Planned, names: Sequence[str]) -> list[tuple[Item, TableCell]]:
    """Return the cells and curves of the named items, and the tables' accuracies of the named papers or of all."""
    items = {name: item for name, item in plan.items.items() if item.config.label and item.experiments}
    for name in names:
        if name in plan.items and name not in items:
            raise SettingError("cells", name, "has no published cells or trained curves: build it as a target")
        choose("cells", name, [*PAPERS, *items])
    candidates = []
    for item in items.values():
        if item.name in names:
            candidates += [(item, cell) for cell in item.experiments]
        elif item.paper in (names or PAPERS) and item.config.kind == "table":
            candidates += [(item, cell) for cell in item.cells if cell.metric == "accuracy"]
    return candidates


def _filter_cells(
    candidates: Sequence[tuple[Item, TableCell]], names: Sequence[str], wanted: Mapping[str, list[Any]]
) -> list[tuple[Item, TableCell]]:
    """Return the candidates with the wanted settings, or raise `SettingError` with the nearest selection."""
    described = [{**cell.settings, "published": parse_setting(cell.value or "none")} for _, cell in candidates]
    for key, values in wanted.items():
        choose("cells: setting", key, [*dict.fromkeys(name for settings in described for name in settings), "seed"])
        allowed = dict.fromkeys(_format_value(settings.get(key)) for settings in described)
        for value in values:
            choose(f"cells: {key}", _format_value(value), allowed)
    if matching := [pair for pair, settings in zip(candidates, described, strict=True) if matches(settings, wanted)]:
        return matching
    nearest = max(described, key=lambda settings: sum(settings.get(key) in values for key, values in wanted.items()))
    instead = _format_words(names, {key: [nearest[key]] for key in wanted if key in nearest})
    raise SettingError("cells", _format_words(names, wanted), f"matches no cell; the nearest is {instead!r}")

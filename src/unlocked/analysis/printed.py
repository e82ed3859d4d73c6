"""Judges a part of a claim by the numbers that its paper prints, with the statistic and threshold that our runs get.

Cells of different experiments are no sample of anything, so there is no interval and no test: the mean over the pairs
of cells has to lie in the claimed range, on each data set.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from unlocked.analysis import statistics
from unlocked.errors import SettingError, choose
from unlocked.items.cell import TableCell, matches
from unlocked.planning.schema import Part
from unlocked.vision.data import DATASETS

SUPPORTED = "supported"
NOT_SUPPORTED = "not supported"
MIXED = "mixed"  # holds on some of the paper's data sets
FIGURE_ONLY = "figure only"  # the paper prints no numbers
WORST_FIRST = (NOT_SUPPORTED, MIXED, SUPPORTED, FIGURE_ONLY, "")
METRICS = {"test_accuracy": "accuracy"}  # names of measures in the cells, where they differ


@dataclass(frozen=True)
class Finding:
    """What a paper's own numbers say about a part of a claim. The verdict is empty if it prints nothing on it."""

    verdict: str = ""
    effect: float = math.nan
    pairs: int = 0  # pairs of cells
    hold: int = 0  # those of them that lie in the claimed range
    note: str = ""  # where the numbers are printed, and the effect on each data set


def judge_part(part: Part, cells: Sequence[TableCell], low: float, high: float) -> Finding:
    """Return whether the paper's numbers on a part lie between `low` and `high`.

    Raises `SettingError` if the part asks for pairs that are not among the paper's `cells`.
    """
    printed = part.printed

    def holds(effect: float) -> bool:
        return low < round(effect, 9) < high  # 94.1 - 93.1 is not quite 1

    if printed.figure:
        return Finding(FIGURE_ONLY, note=printed.figure)
    if printed.value is not None:
        return Finding(SUPPORTED if holds(printed.value) else NOT_SUPPORTED, printed.value, note=printed.source)
    if not printed.cells:
        return Finding()
    name = choose("printed: statistic", printed.statistic or part.statistic, statistics.AVERAGES)
    return _judge_pairs(_find_cells(part, cells), statistics.AVERAGES[name], holds)


def _find_cells(part: Part, cells: Sequence[TableCell]) -> list[tuple[TableCell, TableCell]]:
    """Return the pairs of cells that a part compares."""
    pairing = dict(part.printed.arguments or part.arguments)
    measure = pairing.pop("measure", "")
    wanted = {**part.printed.cells, "metric": METRICS.get(measure, measure)}
    described = [{**cell.settings, "item": cell.item, "metric": cell.metric} for cell in cells]
    try:
        pairs = statistics.find_pairs({k: own for k, own in enumerate(described) if matches(own, wanted)}, **pairing)
    except statistics.RunMismatchError:
        raise SettingError("printed.cells", wanted, f"must select pairs of the paper's cells: {part.says}") from None
    return [(cells[first], cells[second]) for first, second in pairs]


def _judge_pairs(
    pairs: Sequence[tuple[TableCell, TableCell]],
    average: Callable[[Sequence[tuple[float, float]]], float],
    holds: Callable[[float], bool],
) -> Finding:
    by_data: dict[str, list[tuple[float, float]]] = {}
    for first, second in pairs:
        by_data.setdefault(first.settings.get("data.name", ""), []).append((float(first.value), float(second.value)))
    values = [pair for data_pairs in by_data.values() for pair in data_pairs]
    effects = {_title(data): average(data_pairs) for data, data_pairs in by_data.items()}
    held = [*map(holds, effects.values())]
    verdict = SUPPORTED if all(held) else MIXED if any(held) else NOT_SUPPORTED
    listed = ", ".join(f"{title} {effect:.3g}".replace(" -", " −") for title, effect in effects.items())
    note = f"{_name_items({cell.item for pair in pairs for cell in pair})}: {listed}"
    return Finding(verdict, average(values), len(values), sum(holds(average([pair])) for pair in values), note)


def _title(data: str) -> str:
    return DATASETS[data].title if data in DATASETS else data


def _name_items(items: set[str]) -> str:
    """Return items as the paper numbers them, e.g. `figure 3, table 4, table 10`."""
    return ", ".join(item.replace("_", " ") for item in sorted(items, key=lambda item: (item[0], len(item), item)))

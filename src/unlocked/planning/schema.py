"""The entries of `items.yaml` and `claims.yaml`, as typed settings."""

import itertools
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from unlocked.errors import choose
from unlocked.items.cell import TableCell, matches
from unlocked.papers import PAPERS
from unlocked.settings import Settings, setting

MEASURES = {  # of a comparison, with the unit of its effect
    "accuracy": "percentage points",
    "minutes": "ratio",
    "train_loss": "ratio",
    "consensus_distance": "ratio",
    "probe_loss_growth": "ratio",
    "pairing": "ratio",
    "communications": "exponent",
    "cosine": "cosine",
    "cosine_rise": "cosine",
}
PANELS = ("over_epochs", "over_time", "over_log_time", "final")
SUFFIXES = {"figure": ("pdf", "png", "svg", "csv", "json"), "table": ("md", "tex", "csv", "json")}

type Pair = tuple[TableCell, ...]  # two cells, or one whose measure is itself the effect


def expand_grid(grid: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield all combinations of the values in the lists of a grid; the last setting changes fastest."""
    return (dict(zip(grid, point, strict=True)) for point in itertools.product(*map(as_list, grid.values())))


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


@dataclass(frozen=True)
class ItemConfig(Settings):
    """One entry of `configs/<paper>/items.yaml`: a figure or table."""

    kind: str = setting("figure", "figure or table", names=tuple(SUFFIXES))
    title: str = setting("", "what it shows")
    caption: str = setting("", "text below it")
    label: str | None = setting(None, 'its number in the paper, e.g. "Figure 5"')
    paper_setting: str = setting("", "data, network and length of the paper's own experiments, for the caption")
    build: str = setting("", "dotted path of the function that creates it: (context) -> Figure | Table")
    panels: dict[str, Any] = setting(None, "metrics in the W&B report, by kind of panel", empty=dict)
    experiments: tuple[dict[str, Any], ...] = setting((), "grids of a figure's curves, in the paper's settings")
    cells_of: tuple[str, ...] = setting((), "tables whose published cells and runs it shows together")
    view: tuple[str, ...] = setting((), "metrics in a saved W&B view of its runs")
    over_time: bool = setting(False, "whether it is a figure of curves over the training, which draws unfinished runs")

    def check(self) -> None:
        for kind in self.panels:
            choose("panels", kind, PANELS)


@dataclass(frozen=True)
class Part(Settings):
    """One comparison of a claim: pairs of a paper's cells or curves, and where their mean effect should lie."""

    says: str = setting("", "short description of the effect")
    cells: dict[str, Any] = setting(None, "the cells or curves, by their `item` and settings", empty=dict)
    measure: str = setting("accuracy", "what is compared; cells have the first two", names=tuple(MEASURES))
    of: dict[str, Any] = setting(None, "settings of the first of a pair; a list has alternatives", empty=dict)
    to: dict[str, Any] | None = setting(None, "settings of the second; null: the measure itself is the effect")
    above: float | None = setting(None, "lower end of the claimed range")
    below: float | None = setting(None, "upper end of the claimed range")
    computed: dict[str, Any] = setting(
        None, "in place of runs: a `function` of `computed.py`, and its arguments", empty=dict
    )
    printed: float | None = setting(None, "the effect, if the paper prints it in place of cells")
    refused: str = setting("", "acknowledges that the paper's own numbers fail the comparison, and says where")

    def check(self) -> None:
        self.refuse_unless(self.bounds[0] < self.bounds[1], "below", "must be larger than above")
        self.refuse_unless((self.above, self.below) != (None, None), "above", "or below must be given")

    @property
    def bounds(self) -> tuple[float, float]:
        return -math.inf if self.above is None else self.above, math.inf if self.below is None else self.below

    @property
    def unit(self) -> str:
        return MEASURES[self.measure]

    def select(self, cells: Iterable[TableCell]) -> list[TableCell]:
        """Return those of a paper's cells, or for other measures of its curves, that the comparison is among."""
        metric = self.measure if self.measure in ("accuracy", "minutes") else None
        described = ((cell, {**cell.settings, "item": cell.item}) for cell in cells if self.cells)
        return [
            cell
            for cell, settings in described
            if matches(settings, self.cells) and (cell.metric if cell.value else None) == metric
        ]

    def find_pairs(self, cells: Sequence[TableCell]) -> list[Pair]:
        """Return the pairs of cells that differ as `of` and `to` say, and are otherwise alike.

        A setting that only one of them has does not count: a random guess is compared with each auxiliary net's.
        """
        firsts = [cell for cell in cells if matches(cell.settings, self.of)]
        if self.to is None:
            return [(cell,) for cell in firsts]
        seconds = [cell for cell in cells if matches(cell.settings, self.to)]
        named = {*self.of, *self.to}

        def are_alike(first: TableCell, second: TableCell) -> bool:
            return all(
                key in named or second.settings.get(key, value) == value for key, value in first.settings.items()
            )

        return [pair for pair in itertools.product(firsts, seconds) if pair[0] is not pair[1] and are_alike(*pair)]


@dataclass(frozen=True)
class ClaimConfig(Settings):
    """One entry of `configs/claims.yaml`: a paper's claim, as comparisons of its cells."""

    paper: str = setting("", "the paper that makes it", names=PAPERS)
    claim: str = setting("", "the claim in one sentence")
    source: str = setting("", "where the paper makes the claim")
    main: bool = setting(False, "whether it is a main claim of its paper, whose runs are trained first")
    conditions: str = setting("", "what a reader needs to know about the comparisons")
    shown_in: tuple[str, ...] = setting((), "tables and figures that show what is computed")
    parts: dict[str, Any] = setting(None, "the comparisons, keyed by name", empty=dict)

"""A table or figure with its runs, and the part of a plan that selections of cells read."""

import itertools
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol

from unlocked.items.cell import TableCell
from unlocked.papers.run import Run
from unlocked.planning.schema import SUFFIXES, ItemConfig
from unlocked.planning.sheet import Scale


@dataclass(frozen=True)
class Item:
    """A table or figure and the runs from which it is made."""

    paper: str  # or CLAIMS, for items about the claims of all papers
    id: str
    config: ItemConfig
    runs: tuple[str, ...]
    cells: tuple[TableCell, ...] = ()  # the published cells that it shows, each with our runs
    left_out: int = 0  # how many of its `experiments` the scale does not run
    curves: tuple[TableCell, ...] = ()  # these experiments, as cells without a published value
    optional: tuple[str, ...] = ()  # runs beside those of its experiments that it shows if they are there
    unread: frozenset[str] = frozenset()  # those of them that it only has so that they are trained
    on_request: bool = False  # whether it is built only if it is named as a target

    @property
    def experiments(self) -> tuple[TableCell, ...]:
        """The paper's experiments that it shows: curves, then cells."""
        return (*self.curves, *self.cells)

    @property
    def possible_runs(self) -> tuple[str, ...]:
        """The ids of all runs that it can show, in the paper's order."""
        return tuple(
            dict.fromkeys(itertools.chain(*(cell.possible for cell in self.experiments), self.optional, self.runs))
        )

    def pair_with_cells(self, runs: Iterable[Run]) -> list[tuple[TableCell, Run]]:
        """Return each run with every cell and curve that it stands for. One without any is held against the first."""
        pairs = []
        for run in runs:
            cells = [cell for cell in self.experiments if run.id in cell.possible]
            pairs += [(cell, run) for cell in cells or self.experiments[:1]]
        return pairs

    def showing(self, runs: Container[str]) -> Item:
        """Return a copy of the item that shows only those of its possible runs that are in `runs`."""

        def keep(names: Iterable[str]) -> tuple[str, ...]:
            return tuple(name for name in names if name in runs)

        cells = tuple(replace(cell, runs=keep(cell.possible)) for cell in self.cells)
        curves = tuple(replace(curve, runs=keep(curve.possible)) for curve in self.curves)
        left_out = sum(not curve.runs for curve in curves)
        return replace(self, runs=keep(self.possible_runs), cells=cells, curves=curves, left_out=left_out)

    def drop_unread(self) -> Item:
        """Return a copy of the item with only the runs that it reads."""
        runs, optional = (tuple(one for one in names if one not in self.unread) for names in (self.runs, self.optional))
        return replace(self, runs=runs, optional=optional)

    @property
    def name(self) -> str:
        """The name, unique over all papers, e.g. `acid_figure_5`."""
        return f"{self.paper}_{self.id}"

    @property
    def title(self) -> str:
        """What the item shows, preceded by the paper's number if there is one: `Figure 5: ...`."""
        label = self.config.label
        title = self.config.title
        return f"{label}: {title}" if label else title[:1].upper() + title[1:]

    @property
    def suffixes(self) -> tuple[str, ...]:
        """The suffixes of the item's files."""
        return SUFFIXES[self.config.kind]

    def stem(self, figures: Path, scale: str) -> Path:
        """Return the path of the item's files without suffix."""
        return figures / scale / self.paper / self.id


class Planned(Protocol):
    """The attributes of a `Plan` that selections and studies use."""

    scale: Scale
    overrides: tuple[str, ...]
    items: dict[str, Item]
    possible_runs: dict[str, Run]

    def change_run(self, run: Run, changes: Mapping[str, Any], item: str) -> Run: ...

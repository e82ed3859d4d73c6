"""The entries of `items.yaml` and `claims.yaml`, as typed settings: what a figure, a table or a claim needs."""

import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.papers import PAPERS
from unlocked.papers.run import PaperScale
from unlocked.planning import chosen_rates
from unlocked.settings import Settings, setting

UNITS = ("ratio", "percentage points", "exponent", "cosine", "rank correlation")
PANELS = ("over_epochs", "over_time", "over_log_time", "final")
SUFFIXES = {"figure": ("pdf", "png", "svg", "csv", "json"), "table": ("md", "tex", "csv", "json")}


def expand_grid(grid: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield all combinations of the values in the lists of a grid; the last setting changes fastest."""
    return (dict(zip(grid, point, strict=True)) for point in itertools.product(*map(as_list, grid.values())))


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


@dataclass(frozen=True)
class Need(Settings):
    """A grid of runs. Each key is a setting, each value a single value or a list of values."""

    grid: dict[str, Any] = setting(None, "settings of the runs", empty=dict)
    regimes: tuple[str, ...] = setting((), "training setups of the scale in which the grid is run")

    def points(self, seeds: Sequence[int], scale: PaperScale, regimes: Sequence[str] = ()) -> Iterator[dict[str, Any]]:
        """Yield the settings of each run: one training setup after the other, all seeds of a grid point in a row.

        `regimes` names the training setups if the need itself names none.
        """
        grid = {**self.grid, "seed": self.grid.get("seed", list(seeds))}
        for regime in [chosen_rates.read_regime(scale, name) for name in self.regimes or regimes] or [{}]:
            for point in expand_grid(grid):
                yield regime | point


@dataclass(frozen=True)
class ItemConfig(Settings):
    """One entry of `configs/<paper>/items.yaml`: a figure or table."""

    kind: str = setting("figure", "figure or table", names=tuple(SUFFIXES))
    title: str = setting("", "what it shows")
    caption: str = setting("", "text below it")
    label: str | None = setting(None, 'its number in the paper, e.g. "Figure 5"')
    paper_setting: str = setting("", "data, network and length of the paper's own experiments, for the caption")
    build: str = setting("", "dotted path of the function that creates it: (context) -> Figure | Table")
    note: str = setting("", "what is different at a scale, e.g. which part of the grid is left out")
    panels: dict[str, Any] = setting(None, "metrics in the W&B report, by kind of panel", empty=dict)
    needs: tuple[Need, ...] = setting((), "runs, each repeated with the scale's seeds")
    experiments: tuple[dict[str, Any], ...] = setting(
        (), "grids of the paper's experiments, in the paper's settings; the scale translates and thins them"
    )
    cells_of: tuple[str, ...] = setting((), "tables whose published cells and runs it shows together")
    regimes: tuple[str, ...] = setting((), "training setups of the scale, for needs that name none")
    seeds: int | None = setting(None, "how many of the scale's seeds are used; null: all", least=1)
    pilot: tuple[str, ...] = setting(
        (), "stored learning rates, e.g. mlp*; if the scale has them, the runs that chose them replace `needs`"
    )
    view: tuple[str, ...] = setting((), "metrics in a saved W&B view of its runs")
    on_request: bool = setting(False, "whether it is built only if it is named as a target")
    over_time: bool = setting(False, "whether it is a figure of curves over the training, which draws unfinished runs")

    def check(self) -> None:
        for kind in self.panels:
            choose("panels", kind, PANELS)


@dataclass(frozen=True)
class Printed(Settings):
    """What the paper itself prints on one part of a claim: cells of its tables, one value, or only a figure."""

    cells: dict[str, Any] = setting(
        None, "the cells to which the part's statistic is applied, by their `item` and settings", empty=dict
    )
    statistic: str = setting("", "for cells: another statistic than the part's, if ours is not one of runs")
    arguments: dict[str, Any] = setting(None, "for cells: arguments of that statistic", empty=dict)
    value: float | None = setting(None, "the effect, if the paper prints it instead of cells")
    source: str = setting("", "where the paper prints that value")
    figure: str = setting("", "the figure that shows the effect, if the paper prints no numbers")
    refused: str = setting("", "acknowledges that the paper's own numbers fail the part, and says where")

    def check(self) -> None:
        given = [name for name in ("cells", "value", "figure") if getattr(self, name) not in (None, "", {})]
        if len(given) > 1:
            raise SettingError(given[1], getattr(self, given[1]), f"must not be given together with {given[0]}")
        self.refuse_unless(self.value is None or bool(self.source), "source", "must say where the value is printed")


@dataclass(frozen=True)
class Part(Settings):
    """One measurable statement of a claim: an effect, and the side of a threshold on which it should lie."""

    says: str = setting("", "short description of the effect")
    unit: str = setting("ratio", "unit of the effect", names=UNITS)
    statistic: str = setting("", "name of a registered statistic")
    arguments: dict[str, Any] = setting(None, "arguments of the statistic, e.g. which runs it compares", empty=dict)
    above: float | None = setting(None, "threshold; set exactly one of above, below, between")
    below: float | None = setting(None, "threshold; set exactly one of above, below, between")
    between: tuple[float, ...] | None = setting(None, "lower and upper threshold")
    margin: float | None = setting(
        None, "distance from the threshold within which there is no difference; for ratios, relative to it", above=0
    )
    limit: bool = setting(False, "whether it tests the claim beyond the paper's case, without effect on the verdict")
    caveat: str = setting("", "for a limit: a few words with which reports show it next to the claim's verdict")
    runs: dict[str, Any] = setting(
        None, "the runs to which the statistic is applied, by their settings; empty: all of the claim", empty=dict
    )
    printed: Printed = setting(Printed(), "what the paper prints on it")

    def check(self) -> None:
        given = [name for name in ("above", "below", "between") if getattr(self, name) is not None]
        if len(given) != 1:
            raise SettingError("threshold", ", ".join(given) or None, "must be exactly one of above, below, between")
        ordered = self.between is None or (len(self.between) == 2 and self.between[0] < self.between[1])
        self.refuse_unless(ordered, "between", "must be two numbers, the lower one first")
        self.refuse_idle("margin", self.between is None, "one threshold")
        self.refuse_idle("caveat", self.limit, "limit = true")


@dataclass(frozen=True)
class ClaimConfig(Settings):
    """One entry of `configs/claims.yaml`: a paper's claim in measurable form."""

    paper: str = setting("", "the paper that it is about", names=PAPERS)
    kind: str = setting(
        "published",
        "made by the paper (published), by us (ours), by another paper (others), or a check of a formula (check)",
        names=("published", "ours", "others", "check"),
    )
    claim: str = setting("", "the claim in one sentence")
    source: str = setting("", "where the paper makes the claim")
    main: bool = setting(False, "whether it is a main claim of its paper, whose runs are trained first")
    conditions: str = setting("", "conditions under which it is tested here")
    settings: tuple[str, ...] = setting((), "settings of the runs that are printed with the conditions")
    needs: tuple[Need, ...] = setting((), "runs, each repeated with the scale's seeds")
    regimes: tuple[str, ...] = setting((), "training setups of the scale, for needs that name none")
    seeds: tuple[int, ...] = setting((), "seeds to use instead of the scale's", least=0, most=2**63 - 1)
    parts: dict[str, Any] = setting(None, "measurable statements, keyed by name", empty=dict)
    experiments: tuple[dict[str, Any], ...] = setting(
        (), "more runs: grids in the paper's settings, which the scale translates"
    )
    values: dict[str, Any] = setting(
        None, "values that the entry uses as `${claim.<name>}`, so that a scale can change them", empty=dict
    )
    note: str = setting("", "what is different at a scale; printed with the conditions")

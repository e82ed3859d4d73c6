"""Lists the runs that the figures and tables of a scale need, each run once. The Snakefile reads everything from here.

Each row of the scale's sheets gives the cells and curves that it names their possible runs, one per seed. A plan holds
those of the column `seeds`, and `Plan.including` adds others that were asked for or are found on disk.

Does not import torch, because Snakemake imports this module at every start.
"""

import copy
import itertools
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from unlocked.errors import DataError, SettingError, choose
from unlocked.forward_gradient.method import PRECISIONS
from unlocked.items.cell import TableCell, matches
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import captions, config, published
from unlocked.planning.config import CONFIGS, list_runtime_names, read_yaml
from unlocked.planning.differences import define_row
from unlocked.planning.item import Item as Item
from unlocked.planning.schema import ClaimConfig, ItemConfig, Pair, Part, expand_grid
from unlocked.planning.sheet import Row, load_scale
from unlocked.planning.study import Study, plan_study, read_study
from unlocked.planning.words import parse_words
from unlocked.plugins import load_plugins
from unlocked.settings import build, flatten, list_dotted_names, prefixing_errors

CLAIMS = "claims"  # group of the items about claims; the other groups are the papers
SCALED = ("data.name", "model.width")  # settings in which a run may differ from its published cell
SAME_GRADIENTS = "{gradients}"  # in a caption: how many gradients the runs compute
NO_ROW = "the sheet has no row for it"


@dataclass(frozen=True)
class Claim:
    """A claim, and the pairs of cells or curves that each of its parts compares."""

    id: str
    config: ClaimConfig
    parts: Mapping[str, Part]
    pairs: Mapping[str, Sequence[Pair]]
    is_judged: bool = True  # false at a scale that is too small for verdicts

    @property
    def cells(self) -> list[TableCell]:
        return [cell for pairs in self.pairs.values() for pair in pairs for cell in pair]


def _has_trainings(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of `items.yaml` shows runs of its own: those have panels in W&B's report."""
    return "panels" in entry and "cells_of" not in entry


class Plan:
    """All figures, tables, claims and runs of a scale, or only the items in `only` with the runs that they need.

    `overrides` are changes to the sheets (`key=value`), `runtime` says how runs are executed. With the file of a
    `study`, the plan holds the runs of this study, and no items.
    """

    def __init__(
        self,
        scale: str,
        overrides: Iterable[str] = (),
        runtime: Mapping[str, Any] | None = None,
        only: Iterable[str] | None = None,
        study: Path | None = None,
    ) -> None:
        self.overrides = tuple(overrides)
        self.runtime = config.join_plugins(runtime or {})
        load_plugins(self.runtime.get("plugins", ""))
        for name in self.runtime:
            choose("runtime", name, sorted(list_runtime_names(*PAPERS) | list_dotted_names(config.OwnMethods)))
        self.scale = load_scale(scale, self.overrides)
        for paper in PAPERS:  # refuses wrong runtime settings even if nothing is trained
            config.complete_run(paper, {}, self._select_runtime(paper))
        self.possible_runs: dict[str, Run] = {}  # also those that are trained only if they are asked for
        self.claims: dict[str, Claim] = {}  # empty unless an item about claims is included
        self._entries = {
            f"{group}_{key}": (group, str(key), entry)
            for group in (*PAPERS, CLAIMS)
            for key, entry in read_yaml(CONFIGS / group / "items.yaml").items()
        }
        self._rows = self._sort_rows()
        self._runs_of_row: dict[str, dict[int, str]] = {}
        self._agreed: dict[str, dict[str, Any]] = {}
        self._planned: dict[str, Item] = {}
        self._experiments: dict[str, tuple[list[TableCell], list[TableCell]]] = {}
        self.origin: Plan | None = None  # the plan whose runs `preferring` has replaced
        self._shown_for: Mapping[str, str] = {}
        self.study: Study | None = None
        if study:
            file = read_study(study)
            only = [choose("study.like", parse_words(file.like)[0][0], self._entries)]
        chosen = self._entries.keys() if only is None else {choose("item", name, self._entries) for name in only}
        self.items = {name: self._get_item(name) for name in self._entries if name in chosen}
        if study:
            self.study = plan_study(self, study, file)
            self.items = {}
            self.runs = self.possible_runs = self.study.runs
            return
        self.runs = self._collect_runs()

    def _sort_rows(self) -> dict[str, list[tuple[Row, Mapping[str, Any]]]]:
        """Return the rows that name each item or paper, each with the settings of the cells that it stands for."""
        rows: dict[str, list[tuple[Row, Mapping[str, Any]]]] = {name: [] for name in (*self._entries, *PAPERS)}
        shown = [*PAPERS, *(name for name, (*_, entry) in self._entries.items() if _has_trainings(entry))]
        for row in self.scale.rows:
            for name, wanted in row.cells:
                try:
                    rows[choose("cells", name, shown)].append((row, wanted))
                except SettingError as error:
                    raise DataError(f"{row.place}: {error}") from None
        return rows

    def _select_runtime(self, paper: str) -> dict[str, Any]:
        return {f"runtime.{key}": value for key, value in self.runtime.items() if key in list_runtime_names(paper)}

    def _list_shared(self, paper: str) -> dict[str, Any]:
        """Return the settings that the call gives to all runs of a paper."""
        return {**self.scale.columns[paper], **self._select_runtime(paper), "scale": self.scale.name}

    def _find_agreed_settings(self, paper: str, prefix: str) -> dict[str, Any]:
        """Return the settings in which the rows of some items agree, as far as their kinds have them."""
        if prefix not in self._agreed:
            rows = [
                row.settings for row in self.scale.rows if any(f"{name} ".startswith(prefix) for name, _ in row.cells)
            ]
            names = [list_dotted_names(PAPERS[paper].kind_of(config.read_training(paper) | dict(row))) for row in rows]
            self._agreed[prefix] = {
                key: value
                for key, value in {key: value for row in rows for key, value in row.items()}.items()
                if all(key in row and row[key] == value for row, own in zip(rows, names, strict=True) if key in own)
            }
        return self._agreed[prefix]

    def change_run(self, run: Run, changes: Mapping[str, Any], item: str) -> Run:
        """Return a run of an item with some changes.

        Settings that only its new kind has are those that the item's other rows share, or else all tables' rows.
        """
        kept = flatten(run.settings())
        if "space" in changes:  # the run has derived this from its own space
            kept.pop("averaged", None)
        of_tables, of_item = (
            self._find_agreed_settings(run.paper, name) for name in (f"{run.paper}_table", f"{item} ")
        )
        settings = config.read_training(run.paper) | of_tables | of_item | self._list_shared(run.paper) | kept
        kind = PAPERS[run.paper].kind_of(settings | dict(changes))
        settings = {key: value for key, value in settings.items() if key in list_dotted_names(kind)}
        return config.build_run_dropping_unused(kind, settings | dict(changes), changes)[0].with_local_data()

    def _list_experiments(self, name: str) -> tuple[list[TableCell], list[TableCell]]:
        """Return the curves and the published cells of an item, without runs."""
        if name not in self._experiments:
            group, key, entry = self._entries[name]
            points = (point for grid in entry.get("experiments", ()) for point in expand_grid(grid))
            curves = [TableCell(key, point, "accuracy", "") for point in points]
            self._experiments[name] = curves, [cell for cell in published.read_cells(group) if cell.item == key]
        return self._experiments[name]

    def _find_cells(self, row: Row) -> list[TableCell]:
        """Return the cells and curves that a row stands for."""
        named = ((itertools.chain(*self._list_experiments(name)), wanted) for name, wanted in row.cells if wanted)
        return [cell for cells, wanted in named for cell in cells if matches(cell.settings, wanted)]

    def _add_runs(self, row: Row) -> dict[int, str]:
        """Add the runs of a row, and return their ids by seed."""
        if row.place not in self._runs_of_row:
            try:
                settings = define_row(row.paper, self._find_cells(row), row.settings)
                first = config.complete_run(row.paper, settings, self._list_shared(row.paper)).with_local_data()
            except SettingError as error:
                if self._list_shared(row.paper).get(error.setting, error) == error.value:
                    raise
                raise SettingError(f"{row.place}: {error.setting}", error.value, error.right) from None
            runs = {seed: replace(first, seed=seed) for seed in sorted(row.seeds + row.more_seeds)}
            self._runs_of_row[row.place] = {
                seed: self.possible_runs.setdefault(run.id, run).id for seed, run in runs.items()
            }
        return self._runs_of_row[row.place]

    def _list_runs(self, rows: Iterable[Row]) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the runs of some rows that are trained by default, and all of them."""
        runs = [(name, seed in row.seeds) for row in rows for seed, name in self._add_runs(row).items()]
        return tuple({name: None for name, is_default in runs if is_default}), tuple(dict(runs))

    def _get_item(self, name: str) -> Item:
        if name not in self._planned:
            group, key, values = self._entries[name]
            with prefixing_errors(f"configs/{group}/items.yaml: {key}"):
                item = Item(group, key, build(ItemConfig, values), ())
            if group == CLAIMS:
                self._planned[name] = self._plan_verdicts(item)
            elif item.config.cells_of:
                cells = [cell for table in item.config.cells_of for cell in self._get_item(f"{group}_{table}").cells]
                runs = dict.fromkeys(run for cell in cells for run in cell.runs)
                self._planned[name] = replace(item, runs=tuple(runs), cells=tuple(cells))
            else:
                self._planned[name] = self._plan_item(item, _has_trainings(values))
        return self._planned[name]

    def _plan_item(self, item: Item, has_trainings: bool) -> Item:
        """Return an item with the runs of its rows. One of ours whose rows have no `seeds` is built on request."""
        curves, cells = self._list_experiments(item.name)
        if not has_trainings:
            return replace(item, cells=tuple(cells))
        rows = self._match_rows(item, [*curves, *cells])
        filled = [self._fill_cell(cell, rows.get(index)) for index, cell in enumerate([*curves, *cells])]
        default, others = self._list_runs(row for row, wanted in self._rows[item.name] if not wanted)
        item = replace(item, curves=tuple(filled[: len(curves)]), cells=tuple(filled[len(curves) :]), optional=others)
        runs = {*default, *(name for cell in filled for name in cell.runs)}
        if runs or item.config.label:
            return item.showing(runs)
        return replace(item.showing({*item.possible_runs}), on_request=True)

    def _match_rows(self, item: Item, cells: Sequence[TableCell]) -> dict[int, Row]:
        """Return the row of each cell that has one, by the cell's position."""
        rows: dict[int, Row] = {}
        for row, wanted in self._rows[item.name]:
            positions = [index for index, cell in enumerate(cells) if wanted and matches(cell.settings, wanted)]
            takes_others = (
                not item.config.label or item.config.kind == "figure" or PAPERS[item.paper].tabulates_other_runs
            )
            if not positions and (wanted or not takes_others):
                raise DataError(f"{row.place}: cells selects nothing of {item.name}: `unlocked cells` lists its cells")
            for index in positions:
                if (other := rows.setdefault(index, row)) is not row:
                    raise DataError(f"{row.place}: cells selects one of {item.name} that has a row: {other.place}")
        return rows

    def _fill_cell(self, cell: TableCell, row: Row | None) -> TableCell:
        """Return a cell with the runs of its row, or with the reason why it cannot be trained."""
        if row is None:
            return replace(cell, refusal=NO_ROW)
        for key, value in self.scale.columns[row.paper].items():
            if cell.value and key not in SCALED and cell.settings.get(key, value) != value:
                return replace(cell, refusal=f"`set` makes {key} {value}")
        try:
            runs, possible = self._list_runs([row])
        except SettingError as error:
            if row.seeds or not self.scale.columns[row.paper]:
                raise
            return replace(cell, refusal=str(error))
        return replace(cell, runs=runs, possible=possible)

    def _plan_verdicts(self, item: Item) -> Item:
        """Return an item about claims, with the runs of their cells, and of the rows that name only a paper."""
        entries = read_yaml(CONFIGS / "claims.yaml")
        self.claims = self.claims or {key: self._plan_claim(key, entry) for key, entry in entries.items()}
        cells = [cell for claim in self.claims.values() for cell in claim.cells]
        default, others = self._list_runs(row for paper in PAPERS for row, _ in self._rows[paper])
        compared = dict.fromkeys(name for cell in cells for name in cell.possible)
        unread = tuple(name for name in others if name not in compared)
        item = replace(item, optional=(*compared, *unread), unread=frozenset(unread))
        return item.showing({*default, *(name for cell in cells for name in cell.runs)})

    def _plan_claim(self, key: str, entry: Mapping[str, Any]) -> Claim:
        with prefixing_errors(f"configs/claims.yaml: {key}"):
            claim = build(ClaimConfig, entry)
            parts = {name: build(Part, values) for name, values in claim.parts.items()}
        pairs = {}
        for name, part in parts.items():
            items = (self._get_item(f"{claim.paper}_{item}") for item in part.cells.get("item", ()))
            pairs[name] = part.find_pairs(part.select(cell for item in items for cell in item.experiments))
            if part.cells and not pairs[name]:
                raise SettingError(f"configs/claims.yaml: {key}.{name}.cells", part.cells, "must have pairs to compare")
        return Claim(key, claim, parts, pairs, self.scale.texts.judges_claims)

    def _collect_runs(self) -> dict[str, Run]:
        needed = {name for item in self.items.values() for name in item.runs}
        needed |= {name for name, shown in self._shown_for.items() if shown in needed}
        return {name: run for name, run in self.possible_runs.items() if name in needed}

    def including(self, runs: Iterable[str]) -> Plan:
        """Return a copy of the plan that also shows these runs, in every cell and curve that they belong to."""
        added = {*runs}
        wider = {
            name: item.showing(added.union(item.runs))
            for name, item in self.items.items()
            if added.intersection(item.possible_runs).difference(item.runs)
        }
        if not wider:
            return self
        plan = copy.copy(self)
        plan.items = self.items | wider
        plan.runs = plan._collect_runs()
        return plan

    def find_variants(self, names: Iterable[str]) -> dict[str, list[Run]]:
        """Return the runs among `names` that are possible runs in a lower precision, by the id of the one in float32.

        There are none if the call names its precision.
        """
        others = {*names}.difference(self.possible_runs) if "precision" not in self.runtime and not self.study else ()
        stems = {name.rpartition("-")[0] for name in others}
        variants: dict[str, list[Run]] = {}
        for name, run in self.possible_runs.items() if stems else ():
            if name.rpartition("-")[0] in stems and run.runtime.precision == "float32":
                for precision in PRECISIONS:
                    with suppress(SettingError):  # not every method has every precision
                        runtime = replace(run.runtime, precision=precision)
                        if (variant := replace(run, runtime=runtime)).id in others:
                            variants.setdefault(name, []).append(variant)
        return variants

    def preferring(self, shown_for: Mapping[str, str], runs: Mapping[str, Run]) -> Plan:
        """Return a copy of the plan whose cells show other runs, e.g. one in bfloat16 for one that nobody has trained.

        Args:
            shown_for: The run that cells show, by the id of each run that it stands for.
            runs: The possible runs, with the new ones.
        """
        if not shown_for:
            return self
        plan = copy.copy(self)
        plan.origin, plan._shown_for, plan.possible_runs = self, shown_for, dict(runs)
        plan._runs_of_row = {
            place: {seed: shown_for.get(name, name) for seed, name in by_seed.items()}
            for place, by_seed in self._runs_of_row.items()
        }
        plan._planned, plan.claims = {}, {}
        plan.items = {name: plan._get_item(name) for name in self.items}
        plan.runs = plan._collect_runs()
        return plan

    def item(self, name: str) -> Item:
        """Return the item with this name, e.g. `acid_figure_5`."""
        return self.items[choose("item", name, self.items)]

    @property
    def default_items(self) -> dict[str, Item]:
        """The items that the workflow builds if no target is named."""
        return {name: item for name, item in self.items.items() if not item.on_request}

    @property
    def default_runs(self) -> dict[str, Run]:
        """All runs but those that only items on request need."""
        asked = {name for item in self.items.values() if item.on_request for name in item.runs}
        asked -= {name for item in self.default_items.values() for name in item.runs}
        return {name: run for name, run in self.runs.items() if name not in asked}

    def items_of(self, run: str) -> list[str]:
        """Return the names of the items that read a run, or that of the study."""
        if self.study:
            return [f"study_{self.study.path.stem}"]
        shown = self._shown_for.get(run, run)
        return [name for name, item in self.items.items() if shown in item.runs and shown not in item.unread]

    @property
    def only_shipped(self) -> bool:
        """Whether nothing is trained and all items are drawn from the shipped results."""
        return self.runtime.get("reuse") == "shipped"

    def caption(self, item: Item, copies: Iterable[str] = ()) -> str:
        """Return the caption of an item. It begins with what was trained; the runs `copies` had altered images."""
        runs = [self.possible_runs[name] for name in item.runs]
        entry = item.config
        if entry.paper_setting:
            first = captions.compare_settings(entry.paper_setting.strip(), item.pair_with_cells(runs), copies)
        else:
            first = captions.describe_training(item.paper, runs)
        sentences = [
            first,
            captions.note_left_out(item.left_out),
            self.scale.texts.notes.get(item.name, ""),
            entry.caption.replace(SAME_GRADIENTS, captions.note_gradients(runs)),
        ]
        return re.sub(r"(?<![\d.])(\d+)\.0(?![\d.]\d|\d)", r"\1", " ".join(" ".join(sentences).split()))

    def describe(self, paper: str | None = None) -> dict[str, Any]:
        """Return the whole plan as plain values: items, runs with their cost, and totals without items on request."""
        runs = {name: run for name, run in self.runs.items() if paper in (None, run.paper)}
        costs = {name: run.estimate() for name, run in runs.items()}
        items = [item for item in self.items.values() if paper in (None, item.paper)]
        counted = [costs[name] for name in self.default_runs if name in costs]
        return {
            "scale": self.scale.name,
            "about": self.scale.texts.about,
            "items": [
                {
                    "name": item.name,
                    "kind": item.config.kind,
                    "label": item.config.label,
                    "title": item.config.title,
                    "runs": list(item.runs),
                    "on_request": item.on_request,
                }
                for item in items
            ],
            "runs": [
                {"id": name, "paper": run.paper, "settings": run.identity(), **asdict(costs[name])}
                for name, run in runs.items()
            ],
            "total": {
                "items": sum(not item.on_request for item in items),
                "runs": len(counted),
                "gradients": sum(cost.gradients for cost in counted),
                "seconds": round(sum(cost.seconds for cost in counted), 1),
                "memory_mb": max((cost.memory_mb for cost in counted), default=0),
            },
        }


PRELOADED: list[Plan] = []  # holds the workflow's plan if this process was preloaded with it


def get_plan(
    scale: str,
    overrides: Iterable[str],
    runtime: Mapping[str, Any],
    only: Iterable[str] | None,
    study: Path | None = None,
) -> Plan:
    """Return the preloaded plan if it has these settings (it may hold more than `only`), else a new `Plan`."""
    load_plugins(config.join_plugins(runtime).get("plugins", ""))
    wanted = scale, tuple(overrides), dict(runtime)
    for plan in PRELOADED:
        if (plan.scale.source, plan.overrides, plan.runtime) == wanted and (plan.study and plan.study.path) == study:
            return plan
    return Plan(*wanted, only, study)

"""Lists the runs that the figures and tables of a scale need, each run once. The Snakefile reads everything from here.

Every cell and curve of the papers has its possible runs, one per seed. A plan holds those that the scale trains by
default, and `Plan.including` adds others that were asked for or are found on disk.

Does not import torch, because Snakemake imports this module at every start.
"""

import copy
import functools
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from unlocked._utils import paths
from unlocked._utils.console import say
from unlocked.errors import SettingError, choose
from unlocked.items.cell import TableCell, matches
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import captions, chosen_rates, config, migrations, published, shipped_files
from unlocked.planning.additions import plan_additions
from unlocked.planning.config import CONFIGS, RunFactory, Scale, list_runtime_names, read_yaml
from unlocked.planning.item import Item as Item
from unlocked.planning.schema import ClaimConfig, ItemConfig, Need, Part, as_list, expand_grid
from unlocked.planning.selection import parse_words
from unlocked.planning.study import Study, plan_study, read_study
from unlocked.plugins import load_plugins
from unlocked.settings import build, flatten, list_dotted_names, prefixing_errors

CLAIMS = "claims"  # group of the items about claims; the other groups are the papers
CLAIM_VALUE = re.compile(r"\$\{claim\.(\w+)\}")
_Point = dict[str, Any]  # the settings in which a run differs from the scale's `training`
Resolver = Callable[[Mapping[str, Any]], dict[str, Any]]  # `config.build_resolver`


@dataclass(frozen=True)
class Claim:
    """A claim and the runs on which it is tested."""

    id: str
    config: ClaimConfig
    parts: Mapping[str, Part]
    runs: Mapping[str, Run]
    more_seeds: Sequence[int] = ()  # count only once all their runs are recorded
    cells: Sequence[TableCell] = ()  # all that its paper prints
    scale_seeds: Sequence[int] = ()  # the claim's own runs can have more or fewer


def _insert_values(entry: Any, values: Mapping[str, Any]) -> Any:
    """Return a claim's entry, or a piece of it, with each `${claim.<name>}` replaced by that value."""
    if isinstance(entry, Mapping):
        return {key: _insert_values(piece, values) for key, piece in entry.items()}
    if isinstance(entry, list):
        return [_insert_values(piece, values) for piece in entry]
    if not isinstance(entry, str):
        return entry
    if whole := CLAIM_VALUE.fullmatch(entry):
        return values[choose("values", whole[1], values)]
    return CLAIM_VALUE.sub(lambda match: str(values[choose("values", match[1], values)]), entry)


def _choose_item(name: str, names: Iterable[str]) -> str:
    migrations.refuse_removed_item(name)
    return choose("item", name, names)


class Plan:
    """All figures, tables, claims and runs of a scale, or only the items in `only` with the runs that they need.

    `overrides` are changes to the scale file (`key=value`), `runtime` says how runs are executed. With the file of a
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
        self.runtime = config.join_own_methods(runtime or {})
        load_plugins(self.runtime.get("plugins", ""))
        self.scale: Scale = config.load_scale(scale, self.overrides)
        self.possible_runs: dict[str, Run] = {}  # also those that are trained only if they are asked for
        self.items: dict[str, Item] = {}
        self.claims: dict[str, Claim] = {}  # empty unless an item about claims is included
        self._ids: dict[tuple[Any, ...], str] = {}  # run ids by paper and grid point
        self.factories = {key: self._build_factory(key) for key in PAPERS}
        if shipped := self.scale.head.shipped:
            choose(
                "shipped", shipped, sorted(path.parent.name for path in paths.FIGURES.glob(f"*/{shipped_files.TABLE}"))
            )
        entries = {group: read_yaml(CONFIGS / group / "items.yaml") for group in (*PAPERS, CLAIMS)}
        self._refuse_unknown_items(entries)
        for paper in PAPERS:
            self._check_thinning(paper, entries[paper])
        item_names = [f"{group}_{key}" for group, of_group in entries.items() for key in of_group]
        self.study: Study | None = None
        if study:
            file = read_study(study)
            self._add_items(entries, [choose("study.like", parse_words(file.like)[0][0], item_names)])
            self.study = plan_study(self, study, file)
            self.items = {}
            self.runs = self.possible_runs = self.study.runs
            return
        self._add_items(entries, item_names if only is None else [_choose_item(name, item_names) for name in only])
        self._add_comparisons(item_names)
        self.runs = self._collect_runs()
        if only is None:
            self._note_idle_settings()

    def _add_items(self, entries: Mapping[str, Mapping[str, Any]], names: Container[str]) -> None:
        """Add the named items and their runs. `entries` are the files `items.yaml` by group."""
        resolve = config.build_resolver(self.scale)
        for group, of_group in entries.items():
            if chosen := [key for key in of_group if f"{group}_{key}" in names]:
                self._read_items(group, of_group, chosen, resolve)

    def _add_comparisons(self, item_names: list[str]) -> None:
        for name, addition in [*plan_additions(self, self.runtime.get("compare", ""), item_names)]:
            item = self.items[name]
            runs = tuple(dict.fromkeys([*item.runs, *addition.runs.values()]))
            self.items[name] = replace(item, runs=runs, additions=(*item.additions, addition))

    def _collect_runs(self) -> dict[str, Run]:
        needed = {name for item in self.items.values() for name in item.runs}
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
        for cached in ("wanted_by", "default_runs"):
            vars(plan).pop(cached, None)
        plan.items = self.items | wider
        plan.runs = plan._collect_runs()
        return plan

    def _note_idle_settings(self) -> None:
        """Print which user-defined `training` settings have no effect, because items set other values."""
        changed = flatten(config.from_dotlist(self.overrides))
        if self.scale.name not in config.SCALES:
            in_file = {paper: {"training": scale.training} for paper, scale in self.scale.papers.items()}
            changed = flatten(in_file) | changed
        for key, value in changed.items():
            paper, _, name = key.partition(".training.")
            runs = (run for run in self.runs.values() if run.paper == paper)
            if (
                name
                and not name.startswith("runtime.")
                and all(flatten(run.identity()).get(name) != value for run in runs)
            ):
                say(f"{key} = {value!r} has no effect: every figure and table sets it itself")

    def _add_tried_runs(self, paper: str, patterns: Sequence[str]) -> list[str]:
        """Add the runs that chose the stored learning rates whose names match a pattern, and return their ids."""
        rates = [rate for rate in self.scale.rates[paper] if any(fnmatchcase(rate.name, like) for like in patterns)]
        return [
            self._add_run(paper, point) for rate in rates for point in rate.list_points(self.scale.head.pilot_seeds)
        ]

    def _build_factory(self, paper: str) -> RunFactory:
        """Return the factory of a paper's runs. Invalid shared settings are refused even if nothing is trained."""
        base = RunFactory(PAPERS[paper], self.scale, self._select_runtime(paper))
        with prefixing_errors(f"{paper}.training"):
            base.run({})
        return base

    def _select_runtime(self, paper: str) -> dict[str, Any]:
        """Return the `runtime` settings that runs of this paper have. Refuse one that no paper has."""
        for name in self.runtime:
            choose("runtime", name, sorted(list_runtime_names(*PAPERS) | list_dotted_names(config.OwnMethods)))
        return {name: value for name, value in self.runtime.items() if name in list_runtime_names(paper)}

    def _refuse_unknown_items(self, entries: Mapping[str, Mapping[str, Any]]) -> None:
        """Raise `SettingError` if the scale changes an item that does not exist."""
        for paper, paper_scale in self.scale.papers.items():
            for key in paper_scale.items:
                choose(f"{paper}.items", key, entries[paper])

    def _check_thinning(self, paper: str, entries: Mapping[str, Any]) -> None:
        """Raise `SettingError` if the scale thins experiments by a setting or a value that none of them has."""
        if not (rules := self.scale.papers[paper].thinning):
            return
        grids = [grid for entry in entries.values() for grid in entry.get("experiments", ())]
        values_by_key: dict[str, set[str]] = {"item": {*entries}}
        for settings in (*(cell.settings for cell in published.read_cells(paper)), *grids):
            for key, value in settings.items():
                values_by_key.setdefault(key, {"None"}).update(map(str, as_list(value)))
        with prefixing_errors(f"{paper}.thinning"):
            for key, value in (pair for rule in rules for pair in flatten(rule.when).items()):
                allowed = sorted(values_by_key[choose("when", key, values_by_key)])
                for alternative in as_list(value):
                    choose(key, f"{alternative:g}" if isinstance(alternative, float) else str(alternative), allowed)

    def _read_items(self, group: str, entries: Mapping[str, Any], chosen: Iterable[str], resolve: Resolver) -> None:
        """Add the `chosen` items among the `entries` of a group's `items.yaml`, and their runs."""
        changes = self.scale.papers[group].items if group in PAPERS else {}
        shared = self._read_claims(resolve) if group == CLAIMS else []

        @functools.cache
        def read_item(key: str) -> Item:
            entry = resolve({key: {**entries[key], **changes.get(key, {})}})[str(key)]
            with prefixing_errors(f"configs/{group}/items.yaml: {key}"):
                item = self._plan_item(group, str(key), build(ItemConfig, entry), "needs" in entries[key])
                tables = [read_item(choose("cells_of", name, entries)) for name in item.config.cells_of]
            cells = [cell for table in tables for cell in table.cells]
            runs = dict.fromkeys([*shared, *item.runs, *(name for cell in cells for name in cell.runs)])
            return replace(item, runs=tuple(runs), cells=(*item.cells, *cells))

        self.items |= {f"{group}_{key}": read_item(key) for key in chosen}

    def _plan_item(self, group: str, key: str, entry: ItemConfig, has_grids: bool) -> Item:
        """Add the runs of an item and return it.

        Its cells and curves are looked up among the runs of its `needs`. A missing one copies the most similar of
        these runs if `items.yaml` itself has `needs` (`has_grids`); otherwise the scale translates its settings.
        A table without `needs` is trained only if all its cells are accuracies, and else computes them.
        """
        seeds = self.scale.seeds[: entry.seeds]
        if entry.pilot and (tried := self._add_tried_runs(group, entry.pilot)):
            return Item(group, key, entry, tuple(dict.fromkeys(tried)))
        points = (
            grid_point
            for need in entry.needs
            for grid_point in need.points(seeds, self.scale.papers[group], entry.regimes)
        )
        needed = {self._add_run(group, point): point for point in points}
        cells = [cell for cell in published.read_cells(group) if cell.item == key]
        curves = [
            TableCell(key, grid_point, "accuracy", "") for grid in entry.experiments for grid_point in expand_grid(grid)
        ]
        if not (cells or curves) or not (needed or all(cell.metric == "accuracy" for cell in cells)):
            return Item(group, key, entry, tuple(needed), tuple(cells))
        matched = self._match_cells(group, [*curves, *cells], needed)
        others = sorted(needed.keys() - {name for cell in matched for name in cell.runs})
        if others and not curves and not self.scale.papers[group].tabulates_other_runs:
            right = f'is in no cell of this table; to add a row: --config compare="{group}_{key} CELLS with CHANGES"'
            raise SettingError("needs", others[0], right)
        if curves and others:
            matched = [replace(cell, refusal="" if cell.runs else "its figure shows other runs") for cell in matched]
        else:
            matched = [self._add_experiment(group, cell, seeds, needed, has_grids) for cell in matched]
        item = Item(
            group, key, entry, tuple(needed), tuple(matched[len(curves) :]), curves=tuple(matched[: len(curves)])
        )
        return item.showing({*needed, *self._list_default_runs(item)})

    def _match_cells(self, paper: str, cells: Sequence[TableCell], runs: Iterable[str]) -> list[TableCell]:
        """Return the cells, each with those of the runs that have its settings."""
        settings = {name: flatten(self.possible_runs[name].identity()) for name in runs}
        matched = []
        for cell in cells:
            wanted = self.scale.papers[paper].translate(cell.settings) if settings else None
            fitting = tuple(name for name, of_run in settings.items() if wanted is not None and matches(of_run, wanted))
            matched.append(replace(cell, runs=fitting, possible=fitting))
        return matched

    def _add_experiment(
        self, paper: str, cell: TableCell, seeds: Sequence[int], needed: Mapping[str, _Point], has_grids: bool
    ) -> TableCell:
        """Return a cell with a possible run for each seed, or with the reason why it cannot be trained."""
        paper_scale = self.scale.papers[paper]
        point = paper_scale.translate(cell.settings)
        if cell.runs:
            point = needed[cell.runs[0]]
        elif point is None:  # the scale names nothing that stands for this data set
            rest = {key: value for key, value in cell.settings.items() if key != "data.name"}
            point = {**(paper_scale.translate(rest) or {}), "data.name": cell.settings["data.name"]}
        elif needed and has_grids:
            point = self._adapt_nearest(paper, point, needed)
        try:
            possible = [self._add_run(paper, point | {"seed": seed}) for seed in seeds]
        except SettingError as error:
            if not needed and self._count_seeds(paper, cell) != 0:
                raise
            return replace(cell, refusal=str(error))
        return replace(cell, possible=tuple(dict.fromkeys([*possible, *cell.runs])))

    def _adapt_nearest(self, paper: str, wanted: _Point, needed: Mapping[str, _Point]) -> _Point:
        """Return the grid point of the most similar of the `needed` runs, changed to the `wanted` settings."""

        def measure_similarity(name: str) -> tuple[int, list[bool]]:
            run = self.possible_runs[name]
            return len(wanted.keys() & list_dotted_names(type(run))), [
                run.get(key) == value for key, value in wanted.items()
            ]

        point = needed[max(needed, key=measure_similarity)] | wanted
        of_kind = list_dotted_names(PAPERS[paper].kind_of(self.factories[paper].shared | point))
        return {key: value for key, value in point.items() if key in of_kind}

    def _list_default_runs(self, item: Item) -> Iterator[str]:
        """Yield the runs of an item's cells and curves that are trained by default, besides its `needs`."""
        shipped = self._find_shipped(item.paper)
        if shipped and self._is_unchanged:
            yield from shipped_files.read_seconds(paths.FIGURES / shipped / shipped_files.TABLE)
        elif not item.config.needs or (
            shipped and item.config.needs == _plan_shipped_items(shipped)[item.name].config.needs
        ):
            for cell in item.experiments:
                yield from cell.possible[: self._count_seeds(item.paper, cell)]

    def _find_shipped(self, paper: str) -> str | None:
        """Return the scale whose shipped runs decide which of a paper's experiments are trained, if there is one."""
        is_thinned = any(text.startswith(f"{paper}.thinning") for text in self.overrides)
        return None if is_thinned or self.scale.papers[paper].thinning else self.scale.head.shipped

    @property
    def _is_unchanged(self) -> bool:
        """Whether the runs have the ids of the shipped ones."""
        return self.scale.name == self.scale.head.shipped and not self.overrides and "precision" not in self.runtime

    def _count_seeds(self, paper: str, cell: TableCell) -> int | None:
        """Return the most seeds with which an experiment is trained by default; None if there is no limit."""
        paper_scale = self.scale.papers[paper]
        if paper_scale.translate(cell.settings) is None:
            return 0
        if (shipped := self._find_shipped(paper)) and not self._is_unchanged:
            shipped_cells = _plan_shipped_items(shipped)[f"{paper}_{cell.item}"].experiments
            same = next((other for other in shipped_cells if other.settings == cell.settings), None)
            return None if same is None or (same.runs and same.runs == same.possible) else len(same.runs)
        experiment = {**cell.settings, "item": cell.item}
        return min(
            (rule.seeds for rule in paper_scale.thinning if matches(experiment, flatten(rule.when))), default=None
        )

    def _read_claims(self, resolve: Resolver) -> list[str]:
        """Fill `claims` and return the ids of the runs that they need."""
        head = self.scale.head
        entries = read_yaml(CONFIGS / "claims.yaml")
        for name in head.undecided:
            choose("undecided", name, entries)
        for paper, paper_scale in self.scale.papers.items():
            of_paper = [key for key, entry in entries.items() if entry["paper"] == paper]
            entries |= {
                choose(f"{paper}.claims", key, of_paper): entries[key] | paper_scale.claims[key]
                for key in paper_scale.claims
            }
        for key, entry in entries.items():
            with prefixing_errors(f"configs/claims.yaml: {key}"):
                claim = build(ClaimConfig, resolve(_insert_values(entry, entry.get("values") or {})))
                self.claims[str(key)] = self._plan_claim(str(key), claim)
        return [name for claim in self.claims.values() for name in claim.runs]

    def _plan_claim(self, key: str, claim: ClaimConfig) -> Claim:
        """Add the runs of a claim and return it, without limits that are the same as a deciding part at this scale."""
        head = self.scale.head
        paper_scale = self.scale.papers[claim.paper]
        parts = {name: self._build_part(name, part) for name, part in claim.parts.items()}
        deciding = {part.says for part in parts.values() if not part.limit}
        parts = {name: part for name, part in parts.items() if not (part.limit and part.says in deciding)}
        if self.scale.rates[claim.paper]:
            chosen_rates.check_seeds(head.pilot_seeds, claim.seeds)
        points = (paper_scale.translate(experiment) for grid in claim.experiments for experiment in expand_grid(grid))
        needs = [*claim.needs, *(Need(point) for point in points if point is not None)]
        added = self._add_runs(claim.paper, needs, claim.seeds or head.seeds_of(key), claim.regimes)
        runs = {name: self.possible_runs[name] for name in added}
        more_seeds = () if claim.seeds else head.more_seeds
        if claim.main and not more_seeds:  # so that a budget gets its verdict from the first three
            more_seeds = (claim.seeds or head.seeds_of_claims)[3:]
        return Claim(key, claim, parts, runs, more_seeds, published.read_cells(claim.paper), head.seeds)

    def _build_part(self, name: str, entry: Mapping[str, Any]) -> Part:
        with prefixing_errors(f"parts.{name}"):
            return build(Part, entry)

    def _add_runs(
        self, paper: str, needs: Iterable[Need], seeds: Sequence[int], regimes: Sequence[str] = ()
    ) -> Iterator[str]:
        for need in needs:
            for point in need.points(seeds, self.scale.papers[paper], regimes):
                yield self._add_run(paper, point)

    def _add_run(self, paper: str, point: Mapping[str, Any]) -> str:
        """Add the run of a grid point if it is new, and return its id."""
        key = (paper, *sorted((name, str(value)) for name, value in point.items()))
        if key not in self._ids:
            run = self.factories[paper].run(point).with_local_data()
            self._ids[key] = run.id
            self.possible_runs.setdefault(run.id, run)
        return self._ids[key]

    def item(self, name: str) -> Item:
        """Return the item with this name, e.g. `acid_figure_5`."""
        return self.items[_choose_item(name, self.items)]

    @functools.cached_property
    def wanted_by(self) -> dict[str, list[Item]]:
        """The items that read each run, keyed by run id, in the plan's order."""
        readers: dict[str, list[Item]] = {name: [] for name in self.runs}
        for item in self.items.values():
            for name in item.runs:
                readers.setdefault(name, []).append(item)
        return readers

    @property
    def default_items(self) -> dict[str, Item]:
        """The items that the workflow builds if no target is named."""
        return {name: item for name, item in self.items.items() if not item.config.on_request}

    @functools.cached_property
    def default_runs(self) -> dict[str, Run]:
        """All runs but those that only items on request need."""
        asked = {name for item in self.items.values() if item.config.on_request for name in item.runs}
        asked -= {name for item in self.default_items.values() for name in item.runs}
        return {name: run for name, run in self.runs.items() if name not in asked}

    def items_of(self, run: str) -> list[str]:
        """Return the names of the items that read a run, or that of the study."""
        if self.study:
            return [f"study_{self.study.path.stem}"]
        return [item.name for item in self.wanted_by.get(run, ())]

    @property
    def only_shipped(self) -> bool:
        """Whether nothing is trained and all items are drawn from the shipped results."""
        return self.runtime.get("reuse") == "shipped"

    def caption(self, item: Item) -> str:
        """Return the caption of an item. It begins with the data and the networks of its runs."""
        runs = [self.possible_runs[name] for name in item.without_additions().runs]
        entry = item.config
        if entry.paper_setting:
            first = captions.compare_settings(item.paper, entry.paper_setting.strip(), runs, self.scale)
        else:
            first = captions.describe_training(item.paper, runs)
        sentences = [first, captions.note_left_out(item.left_out), entry.note, entry.caption]
        return re.sub(r"(?<![\d.])(\d+)\.0(?![\d.]\d|\d)", r"\1", " ".join(" ".join(sentences).split()))

    def describe(self, paper: str | None = None) -> dict[str, Any]:
        """Return the whole plan as plain values: items, runs with their cost, and totals without items on request."""
        runs = {name: run for name, run in self.runs.items() if paper in (None, run.paper)}
        costs = {name: run.estimate() for name, run in runs.items()}
        items = [item for item in self.items.values() if paper in (None, item.paper)]
        counted = [cost for name, cost in costs.items() if name in self.default_runs]
        return {
            "scale": self.scale.name,
            "about": self.scale.about,
            "items": [
                {
                    "name": item.name,
                    "kind": item.config.kind,
                    "label": item.config.label,
                    "title": item.config.title,
                    "runs": list(item.runs),
                    "on_request": item.config.on_request,
                }
                for item in items
            ],
            "runs": [
                {"id": name, "paper": run.paper, "settings": run.identity(), **vars(costs[name])}
                for name, run in runs.items()
            ],
            "total": {
                "items": sum(not item.config.on_request for item in items),
                "runs": len(counted),
                "gradients": sum(cost.gradients for cost in counted),
                "seconds": round(sum(cost.seconds for cost in counted), 1),
                "memory_mb": max((cost.memory_mb for cost in counted), default=0),
            },
        }


@functools.cache
def _plan_shipped_items(shipped: str) -> dict[str, Item]:
    """Return the items of a shipped scale, whose choice of cells and seeds the changed scale follows."""
    return Plan(shipped).items


PRELOADED: list[Plan] = []  # holds the workflow's plan if this process was preloaded with it


def get_plan(
    scale: str,
    overrides: Iterable[str],
    runtime: Mapping[str, Any],
    only: Iterable[str] | None,
    study: Path | None = None,
) -> Plan:
    """Return the preloaded plan if it has these settings (it may hold more than `only`), else a new `Plan`."""
    load_plugins(config.join_own_methods(runtime).get("plugins", ""))
    wanted = scale, tuple(overrides), dict(runtime)
    for plan in PRELOADED:
        if (plan.scale.name, plan.overrides, plan.runtime) == wanted and (plan.study and plan.study.path) == study:
            return plan
    return Plan(*wanted, only, study)

"""Chooses what a call of the workflow trains and draws, from the catalogue of runs."""

from __future__ import annotations

import functools
import heapq
import itertools
import math
import operator
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from unlocked._utils.units import human_time, join_words, plural
from unlocked.errors import SettingError
from unlocked.items.cell import matches
from unlocked.planning._selection import Selected, note_unmatched, select_cells
from unlocked.planning._shipped import UNFINISHED
from unlocked.planning.plan import Item, Plan
from unlocked.store.catalogue import Catalogue, can_draw, was_shipped
from unlocked.vision import data

LONG = 300.0  # estimated seconds from which a run is worth more than one thread
MOST_THREADS = 16
TURNS = ("headline", "first seed", "more seeds", "beyond the papers")  # in the order in which runs are trained
_OURS = len(TURNS) - 1


@dataclass(frozen=True)
class Request:
    """What a call asks for; see the settings of the workflow."""

    cells: str = ""
    hours: float | None = None
    again: bool = False
    at_once: int = 1  # trainings that run at the same time
    targets: Collection[str] = ()  # names of the items to which the call is limited; empty: no limit


@dataclass(frozen=True)
class Choice:
    """The runs and items of a call."""

    catalogue: Catalogue
    runs: Mapping[str, str]  # by id, in the order of training: a line about the run, empty if its record is valid
    items: Collection[str]
    notes: Sequence[str] = ()  # lines that sum up the choice
    cells: str = ""  # the selection
    seconds: Mapping[str, float] = field(default_factory=dict)  # expected of the runs without a result
    is_whole: bool = False  # whether items are drawn from records of all their runs, and from nothing else
    pauses: bool = False  # whether a training's job can succeed without a record
    hours: float | None = None
    threads: Mapping[str, int] = field(default_factory=dict)  # of the runs that get idle cores


def choose_all(plan: Plan, catalogue: Catalogue) -> Choice:
    """Return the choice of a call without limits; with `reuse=shipped`, no runs and the items that need none."""
    if not plan.only_shipped:
        return Choice(catalogue, dict.fromkeys(plan.runs, ""), plan.items, is_whole=True)
    here = catalogue.recorded.union(catalogue.unfinished)
    begun = [name for name, item in plan.items.items() if item.experiments and here & {*item.runs}]
    begun = [name for name in begun if can_draw(plan.items[name], catalogue.list_drawable(plan.items[name]))]
    shipped = [name for name, item in plan.items.items() if was_shipped(item, plan.scale.name)]
    return Choice(catalogue, {}, {*begun, *shipped})


def choose_runs(plan: Plan, catalogue: Catalogue, request: Request) -> Choice:
    """Return what to train and to draw. Raises `SettingError` if no cell matches."""
    scope = [plan.items[name] for name in request.targets or plan.default_items]
    compared = _select_compared(plan, scope, catalogue, request)
    cells = [*compared, *(_select(plan, scope, request) if request.cells or not compared else ())]
    is_narrow = bool(request.cells or compared)
    ours = [] if is_narrow else [item for item in scope if not item.config.cells_of]
    turns = _assign_turns(cells, ours)
    is_done = catalogue.is_valid if request.again else catalogue.has_result
    seconds = {
        name: catalogue.estimate_seconds(name)
        for name in turns
        if not is_done(name) and operator.lt(*catalogue.find_stretch(name))
    }
    begun = {name for name in seconds if catalogue.find_checkpoint(name)}
    waiting = sorted(seconds, key=lambda name: (name not in begun, turns[name], seconds[name]))
    notes = note_unmatched(request.cells, cells) + _note_results(turns, catalogue, request.again)
    if request.hours:
        waiting = _keep_obtainable(waiting, plan, notes)
    chosen, duration = _fit_budget({name: seconds[name] for name in waiting}, request)
    takes = f", about {human_time(duration)} with {request.at_once} at a time" * bool(chosen)
    later = f"; {len(waiting) - len(chosen)} more are left for the next call" * (len(waiting) > len(chosen))
    runs = {
        name: f"{UNFINISHED if name in begun else TURNS[turns[name][0]]:<18}{human_time(seconds[name]):>8}  {name}"
        for name in chosen
    }
    pauses = bool(request.hours or plan.runtime.get("until"))
    if not pauses:  # so that `--forcerun` reaches them
        runs |= {name: "" for name in turns if name in catalogue.recorded and name not in runs}
    asked = {one.item.name for one in cells} if is_narrow else {item.name for item in scope if item.config.label}
    touched = [
        item
        for item in scope
        if item.name in (*asked, *request.targets) or not runs.keys().isdisjoint(item.possible_runs)
    ]
    touched = [item for item in touched if item.experiments or not is_narrow]
    items = [item.name for item in touched if can_draw(item, catalogue.list_drawable(item).union(runs))]
    paired = {name for selected in compared for addition in selected.item.additions for name in addition.runs}
    if lacking := sum(name not in runs and not catalogue.has_result(name) for name in paired):
        notes.append(f"missing or outdated: {plural(lacking, 'run')} of the compared cells; again=true trains them")
    notes.append(f"chosen: {plural(len(chosen), 'run')}{takes}{later}")
    return Choice(catalogue, runs, items, notes, request.cells, seconds, pauses=pauses, hours=request.hours)


def _select_compared(plan: Plan, scope: Sequence[Item], catalogue: Catalogue, request: Request) -> list[Selected]:
    """Return the cells of the setting `compare` with the added runs, and with their own if they are wanted `again`."""
    cells = []
    for item in (item for item in plan.items.values() if item.additions):
        if item not in scope:
            raise SettingError("compare", item.name, "is in none of the targets: leave them out")
        is_blank = item.curves and not any(map(catalogue.has_result, item.without_additions().possible_runs))
        if is_blank and not (request.again or request.cells):
            raise SettingError("compare", item.name, "has no curves at this scale yet: again=true trains them, too")
        for addition in item.additions:
            for cell in map(item.experiments.__getitem__, addition.places):
                paired = tuple(name for name in cell.possible if name in addition.runs)
                cells.append(Selected(item, cell, tuple(addition.runs[name] for name in paired)))
                cells += [Selected(item, cell, paired)] * request.again
    return cells


def _select(plan: Plan, scope: Sequence[Item], request: Request) -> list[Selected]:
    """Return the requested cells among those of some items; without a selection, all their cells and curves."""
    if not request.cells:
        return [
            Selected(item, cell, cell.possible if request.hours else cell.runs)
            for item in scope
            for cell in item.experiments
        ]
    shown = {(item.paper, cell.item) for item in scope for cell in item.experiments}
    cells = select_cells(plan, request.cells, any_seed=bool(request.hours))
    if not (kept := [one for one in cells if (one.item.paper, one.item.id) in shown]):
        raise SettingError("cells", request.cells, f"is in none of the targets: build {cells[0].item.name}")
    for one in kept:
        if one.cell.refusal and not request.hours:
            raise SettingError("cells", one.words, f"cannot be trained at this scale, where {one.cell.refusal}")
    return kept


def _assign_turns(cells: Iterable[Selected], items: Iterable[Item]) -> dict[str, tuple[int, int]]:
    """Return for each run its place in `TURNS`, and the number of its seed or, if no cell has it, of its item."""
    pairs = [((_OURS, number), name) for number, item in enumerate(items) for name in item.runs]
    for one in cells:
        is_headline = any(matches(one.cell.settings, wanted) for wanted in one.item.config.headline)
        pairs += [((2 if seed else 0 if is_headline else 1, seed), name) for seed, name in enumerate(one.runs)]
    turns: dict[str, tuple[int, int]] = {}
    for turn, name in sorted(pairs):
        turns.setdefault(name, turn)
    return turns


def _note_results(wanted: Collection[str], catalogue: Catalogue, again: bool) -> list[str]:
    """Return lines on results that are shown although this call and today's code did not make them."""
    notes = []
    if not again and (packed := sum(name in catalogue.packed and name not in catalogue.recorded for name in wanted)):
        notes.append(f"shipped or packed earlier: {plural(packed, 'run')}; again=true trains them here, too")
    if stale := sum(not catalogue.is_valid(name) for name in catalogue.recorded):
        notes.append(f"made by other code or damaged: {plural(stale, 'record')}; only chosen ones are replaced")
    return notes


def _keep_obtainable(names: Sequence[str], plan: Plan, notes: list[str]) -> list[str]:
    """Return the runs whose data are here or can be downloaded, and add a note on the others."""
    is_missing = functools.cache(data.needs_fetching_by_hand)
    runs = (plan.possible_runs[name] for name in names)
    missing = {
        run.id: own.name for run in runs if (own := run.data_set) and is_missing(own.name, run.runtime.data_root)
    }
    if missing:
        which = join_words(sorted({*missing.values()}))
        notes.append(f"left out for lack of {which}: {plural(len(missing), 'run')}; `unlocked doctor` says what to get")
    return [name for name in names if name not in missing]


def _fit_budget(seconds: Mapping[str, float], request: Request) -> tuple[list[str], float]:
    """Return the runs that begin in time if each in turn takes the first free core or GPU, and when the call ends."""
    limit = 3600 * (request.hours or math.inf)
    ends = [0.0] * min(request.at_once, len(seconds))
    chosen = []
    for name, own in seconds.items():
        if ends[0] < limit:
            heapq.heapreplace(ends, ends[0] + own)
            chosen.append(name)
    return chosen, min(limit, max(ends, default=0.0))


def share_cores(choice: Choice, wanted: Iterable[str], cores: int) -> Choice:
    """Return a choice in which long runs get the cores that would be idle while the `wanted` runs are trained."""
    catalogue = choice.catalogue
    waiting = list(itertools.islice(itertools.filterfalse(catalogue.is_valid, wanted), cores))
    count = min(cores // max(1, len(waiting)), MOST_THREADS)
    runs = (catalogue.runs[name] for name in waiting if count > 1)
    alone = (run for run in runs if (run.device, run.processes, run.runtime.threads) == ("cpu", 1, 1) and run.network)
    if not (threads := {run.id: count for run in alone if run.estimate().seconds > LONG}):
        return choice
    note = (
        f"idle cores: threads={count} for {plural(len(threads), 'long run')}; that changes rounding, threads=1 does not"
    )
    return replace(choice, threads=threads, notes=[*choice.notes, note])

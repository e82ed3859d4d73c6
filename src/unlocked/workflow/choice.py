"""The function from settings and targets to the runs that a call trains and the items that it draws. It only reads."""

import functools
import heapq
import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from unlocked._utils.units import human_time, join_words, plural
from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.planning.selection import Selected, note_unmatched, select_cells
from unlocked.planning.study import Study
from unlocked.store.catalogue import Catalogue, can_draw, was_shipped
from unlocked.store.checkpoints import explain_unused
from unlocked.vision import data
from unlocked.workflow.setup import Setup
lazy from unlocked.report.study_tuning import read_scores

GROUPS = ("papers", *PAPERS, CLAIMS)
OF_EVERYTHING = ("all", "runs", "report", "gallery", "wandb_report", "snakemake_report")  # targets
BEGUN, MAIN_CLAIMS, CELLS, OTHERS, MORE_SEEDS = range(5)  # the order in which runs are trained
LONG = 300.0  # estimated seconds from which a run is worth more than one thread
MOST_THREADS = 16


@dataclass(frozen=True)
class Choice:
    """What a call trains and draws."""

    runs: Mapping[str, float]  # the seconds that each is expected to take, in the order of training
    items: Sequence[str]  # those of the targets that can be drawn afterwards
    cells: Sequence[Selected] = ()  # what `cells` selects
    threads: int = 1  # of long runs, which share the cores that would be idle
    notes: Sequence[str] = ()  # lines for the user
    is_exact: bool = True  # false if a target is a path or another workflow's, which needs only some of the runs
    after_tuning: Sequence[float] = ()  # the seconds of a study's runs that are not chosen yet


def list_items(plan: Plan, target: str) -> list[Item]:
    """Return the items that a target stands for. A path, or a rule of another workflow, may need any."""
    if target in plan.items:
        return [plan.items[target]]
    if target not in (*GROUPS, *OF_EVERYTHING):
        return list(plan.items.values())
    items = plan.default_items.values()
    if target == "papers":
        return [item for item in items if item.config.label]
    return [item for item in items if target not in GROUPS or item.paper == target]


def choose_work(setup: Setup, targets: Collection[str] = (), at_once: int = 1, cores: int = 1) -> Choice:
    """Return the choice of a call that trains `at_once` runs at a time, and may use so many `cores` of this machine.

    Raises `SettingError` if the settings do not fit the targets.
    """
    settings = setup.settings
    catalogue = setup.catalogue
    plan = setup.plan.including(catalogue.recorded)
    if plan.only_shipped:
        return Choice({}, _list_shipped(plan, catalogue))
    _refuse_targets(setup, targets)
    if plan.study:
        return _choose_for_study(setup, plan.study, at_once)
    scope = list({item.name: item for target in targets or ["all"] for item in list_items(plan, target)}.values())
    cells = _select(setup, scope) if settings.cells else []
    wanted = _list_wanted(setup, scope, cells)
    waiting = _sort_runs(setup, _drop_done(setup, scope, wanted))
    notes = note_unmatched(settings.cells, cells) + _note_results(setup, wanted, waiting)
    if settings.hours:
        waiting = _drop_without_data(plan, waiting, notes)
    runs, duration = _fit_budget({name: catalogue.estimate_seconds(name) for name in waiting}, settings.hours, at_once)
    notes += _note_trainings(setup, runs)
    threads = 1 if "threads" in plan.runtime else min(cores // max(1, min(len(runs), at_once)), MOST_THREADS) or 1
    if threads > 1 and any(can_use_threads(plan, name) and plan.possible_runs[name].device == "cpu" for name in runs):
        notes.append(f"long runs get threads={threads}, the idle cores; that changes rounding, and threads=1 does not")
    is_exact = bool(cells) or all(target in (*plan.items, *GROUPS, *OF_EVERYTHING) for target in targets)
    if runs and is_exact:
        later = f"; {len(waiting) - len(runs)} more are left for the next call" if len(waiting) > len(runs) else ""
        notes.append(f"{plural(len(runs), 'run')} to train, {at_once} at a time: roughly {human_time(duration)}{later}")
    return Choice(runs, _list_drawn(catalogue, scope, cells, runs), cells, threads, notes, is_exact)


def list_chosen_runs(setup: Setup) -> list[str]:
    """Return the runs of a study that count, as far as its finished tuning has chosen them, seed after seed."""
    assert setup.plan.study
    scores = _score_trials(setup.catalogue, setup.plan.study)
    chosen = filter(None, (arm.choose(scores) for arm in setup.plan.study.arms))
    return [name for names in zip(*(candidate.runs for candidate in chosen), strict=True) for name in names]


def _score_trials(catalogue: Catalogue, study: Study) -> dict[str, Any]:
    """Return the score of each trial that has a valid record."""
    folders = [*map(catalogue.folder, filter(catalogue.is_valid, dict.fromkeys(study.trials)))]
    return read_scores(study, folders) if folders else {}


def _choose_for_study(setup: Setup, study: Study, at_once: int) -> Choice:
    """Return a study's untrained trials and chosen runs. The estimate also counts runs that await the tuning."""
    catalogue = setup.catalogue
    wanted = [*study.trials, *list_chosen_runs(setup)]
    waiting = _drop_done(setup, (), {*wanted})
    waiting.sort(key=lambda name: (not catalogue.find_checkpoint(name), wanted.index(name)))
    seconds = {name: catalogue.estimate_seconds(name) for name in waiting}
    runs, _ = _fit_budget(seconds, setup.settings.hours, at_once)
    scores = _score_trials(catalogue, study)
    untuned = [arm for arm in study.arms if not arm.is_tuned(scores)]
    for name in (name for arm in untuned for name in arm.candidates[0].runs if not catalogue.is_valid(name)):
        seconds[name] = catalogue.estimate_seconds(name)
    notes = _note_trainings(setup, runs)
    if runs:
        trials = len(seconds.keys() & study.trials)
        duration = human_time(_fit_budget(seconds, None, at_once)[1])
        counts = f"{plural(trials, 'run')} to tune and {len(seconds) - trials} to compare"
        notes.append(f"{study.path} needs {counts}, {at_once} at a time: roughly {duration}")
    return Choice(runs, [], notes=notes, after_tuning=[seconds[name] for name in seconds.keys() - waiting])


def list_waiting(setup: Setup) -> set[str]:
    """Return the runs that a call without limits would train if every item were a target."""
    scope = list(setup.plan.including(setup.catalogue.recorded).items.values())
    return set() if setup.plan.only_shipped else set(_drop_done(setup, scope, _list_wanted(setup, scope, ())))


def can_use_threads(plan: Plan, name: str) -> bool:
    """Return whether a run gets idle cores: it is long and in one process, and they can train or decode for it."""
    run = plan.possible_runs[name]
    has_work = run.device == "cpu" or run.decoding_seconds(1) > 0
    return has_work and (run.processes, run.runtime.threads) == (1, 1) and run.estimate().seconds > LONG


def _list_shipped(plan: Plan, catalogue: Catalogue) -> list[str]:
    """Return the shipped items, and the papers' items for which there are local runs."""
    here = catalogue.recorded.union(catalogue.unfinished)

    def is_begun(item: Item) -> bool:
        return bool(item.experiments and here & {*item.possible_runs}) and can_draw(item, catalogue.list_drawable(item))

    return [name for name, item in plan.items.items() if was_shipped(item, plan.scale.name) or is_begun(item)]


def _refuse_targets(setup: Setup, targets: Collection[str]) -> None:
    for target in targets:
        if setup.plan.study and target != "all" and target in (*OF_EVERYTHING, *GROUPS):
            raise SettingError("target", target, "is one of the papers': a study needs no target")
        if setup.pauses and target.endswith("summary.json"):
            raise SettingError("target", target, "is left only by a run that does not pause: select it by `cells`")


def _select(setup: Setup, scope: Sequence[Item]) -> list[Selected]:
    """Return the cells of the setting `cells` that the targets show."""
    settings = setup.settings
    shown = {(item.paper, cell.item) for item in scope for cell in item.experiments}
    cells = select_cells(setup.plan, settings.cells, any_seed=bool(settings.hours))
    if not (kept := [one for one in cells if (one.item.paper, one.item.id) in shown]):
        raise SettingError("cells", settings.cells, f"is in none of the targets: build {cells[0].item.name}")
    for one in kept:
        if one.cell.refusal and not settings.hours:
            raise SettingError("cells", one.words, f"cannot be trained at this scale, where {one.cell.refusal}")
    return kept


def _list_wanted(setup: Setup, scope: Sequence[Item], cells: Sequence[Selected]) -> set[str]:
    """Return the runs that a call asks for. A budget of hours also fills the cells that the scale leaves out."""
    if cells:
        return {name for one in cells for name in one.runs}
    return {name for item in scope for name in (item.possible_runs if setup.settings.hours else item.runs)}


def _drop_done(setup: Setup, scope: Sequence[Item], wanted: set[str]) -> list[str]:
    """Return the runs that lack a result, and have not come as far as `until`."""
    catalogue = setup.catalogue
    done = set(filter(catalogue.is_valid, wanted))
    done |= _list_packed(setup, scope, wanted - done)
    ranges = {name: catalogue.find_remaining_range(name) for name in wanted - done}
    return [name for name, (first, last) in ranges.items() if first < last]


def _list_packed(setup: Setup, scope: Sequence[Item], names: set[str]) -> set[str]:
    """Return those of the runs whose shipped or packed results stand for a training.

    They do not once the user has edited code that trains, nor if an item needs a history that was not kept.
    """
    if setup.settings.again:
        return set()
    catalogue = setup.catalogue
    packed = set(filter(catalogue.has_result, names)).difference(*map(catalogue.list_lacking_history, scope))
    if setup.plan.runtime.get("reuse", "same_code") == "same_code":
        packed -= {name for name in packed & catalogue.shipped if catalogue.runs[name].find_edits()}
    return packed


def _sort_runs(setup: Setup, names: Sequence[str]) -> list[str]:
    """Return runs in the order of training, so that a budget ends with verdicts and whole tables.

    Runs under way are followed by the cheapest pair for each part of the main claims; by the papers' cells and
    curves, seed after seed; by our own items, one after the other; and by the `more_seeds` of rows without a cell.
    """
    plan = setup.plan
    seconds = setup.catalogue.estimate_seconds
    ranks: dict[str, tuple[int, int]] = {}
    for claim in (claim for claim in plan.claims.values() if claim.config.main):
        for pairs in claim.pairs.values():
            firsts = [[cell.possible[0] for cell in pair] for pair in pairs if all(cell.possible for cell in pair)]
            costs = [(sum(plan.possible_runs[name].estimate().seconds for name in runs), runs) for runs in firsts]
            ranks |= dict.fromkeys(min(costs, default=(0, []))[1], (MAIN_CLAIMS, 0))
    for item in plan.items.values():
        for cell in item.experiments:
            for seed, name in enumerate(cell.possible):
                ranks.setdefault(name, (CELLS, seed))
    for number, item in enumerate(plan.items.values()):
        for name in item.runs:
            ranks.setdefault(name, (OTHERS, number))
    ranks |= {name: (MORE_SEEDS, plan.possible_runs[name].seed) for name in names if name not in ranks}
    ranks |= {name: (BEGUN, 0) for name in names if setup.catalogue.find_checkpoint(name)}
    return sorted(names, key=lambda name: (ranks[name], seconds(name), name))


def _drop_without_data(plan: Plan, names: Sequence[str], notes: list[str]) -> list[str]:
    """Return the runs whose data are here or can be downloaded, and add a note on the others."""
    is_missing = functools.cache(data.needs_fetching_by_hand)
    missing = {}
    for run in map(plan.possible_runs.__getitem__, names):
        if is_missing(run.data.name, run.runtime.data_root):
            missing[run.id] = run.data.name
    if missing:
        which = join_words(sorted({*missing.values()}))
        notes.append(f"left out for lack of {which}: {plural(len(missing), 'run')}; `unlocked doctor` says what to get")
    return [name for name in names if name not in missing]


def _fit_budget(seconds: Mapping[str, float], hours: float | None, at_once: int) -> tuple[dict[str, float], float]:
    """Return the runs that start within the budget if each takes the first free slot, and the total seconds.

    Priorities alone would leave Snakemake thousands of jobs to start, or to submit to a cluster, after the deadline.
    """
    limit = 3600 * (hours or math.inf)
    ends = [0.0] * min(at_once, len(seconds))
    chosen = {}
    for name, duration in seconds.items():
        if ends[0] < limit:
            heapq.heapreplace(ends, ends[0] + duration)
            chosen[name] = duration
    return chosen, min(limit, max(ends, default=0.0))


def _list_drawn(
    catalogue: Catalogue, scope: Sequence[Item], cells: Sequence[Selected], runs: Collection[str]
) -> list[str]:
    """Return the items that can be drawn after this call. With `cells`, only the numbered items that show them."""
    if cells:
        selected = {name for one in cells for name in one.runs}
        named = {one.item.name for one in cells}
        showing = (item for item in scope if item.experiments and selected.intersection(item.possible_runs))
        scope = [*showing, *(item for item in scope if item.name in named)]
    there = catalogue.recorded.union(catalogue.packed, runs)
    return [*{item.name: None for item in scope if can_draw(item, there | catalogue.list_drawable(item))}]


def _note_results(setup: Setup, wanted: set[str], waiting: Sequence[str]) -> list[str]:
    """Return lines on the results that are not made by this call."""
    catalogue = setup.catalogue
    notes = []
    packed = [name for name in wanted.difference(catalogue.recorded, waiting) if catalogue.has_result(name)]
    if packed and not setup.settings.again:
        notes.append(f"shipped or packed earlier: {plural(len(packed), 'run')}; again=true trains them here, too")
    edits = (path for name in filter(catalogue.has_result, waiting) for path in catalogue.runs[name].find_edits())
    if not setup.settings.again and (edited := next(edits, None)):
        notes.append(f"{edited} was edited, so shipped runs are trained again; reuse=same_config keeps them")
    if stale := sum(not catalogue.is_valid(name) for name in catalogue.recorded - wanted):
        notes.append(f"made by other code or damaged, and not asked for: {plural(stale, 'record')}")
    return notes


def _note_trainings(setup: Setup, names: Collection[str]) -> list[str]:
    """Return what one should know before these runs are trained."""
    plan = setup.plan
    runs = [plan.possible_runs[name] for name in names]
    notes = [*dict.fromkeys(plan.scale.texts.warnings.get(run.paper, "") for run in runs)]
    for run in runs:
        notes += [explain_unused(saved, run) for saved in setup.catalogue.list_saved(run.id)[:1] if not saved.fits(run)]
    return list(filter(None, notes))

"""Plans a study: a user's comparison of methods, from one file (docs/studies.md).

The plan holds the runs of every point of the tuning grid, so all ids are known before any training. Tuning only picks
among them.
"""

import functools
import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

from unlocked.errors import SettingError, choose
from unlocked.items.cell import TableCell
from unlocked.papers.run import Run
from unlocked.planning.differences import list_differences
from unlocked.planning.item import Planned
from unlocked.planning.schema import as_list, expand_grid
from unlocked.planning.selection import Selected, select_cells
from unlocked.planning.study_measures import RESOURCES, check_measures
from unlocked.planning.words import parse_words
from unlocked.planning.yaml_reader import read_yaml
from unlocked.settings import EXPONENT_NUMBER, Settings, build, flatten, list_dotted_names, prefixing_errors, setting

MOST_RUNS = 10_000  # that a study may plan: every point of a grid has all tuning seeds and all seeds
OWN_GRID = "tune."  # starts the entries of a method that are grids


type Change = Callable[[Run, Mapping[str, Any]], Run]


@dataclass(frozen=True)
class StudyFile(Settings):
    """The entries of a study's file."""

    like: str = setting("", "one cell or curve of a paper, from whose settings all methods start")
    methods: dict[str, Any] = setting(None, "the settings that each method changes, by its name", empty=dict)
    baseline: str | None = setting(None, "the method from which differences are taken; null: the first")
    plugins: tuple[str, ...] = setting((), "files beside the study, or modules, that register methods")
    scale: str = setting("quick", "the scale, or a sheet beside the study, that gives `like` its data and size")
    settings: dict[str, Any] = setting(None, "settings that all methods change", empty=dict)
    vary: dict[str, Any] = setting(None, "one setting, with a value for each column of the table", empty=dict)
    tune: dict[str, Any] = setting(None, "settings with the values that every method tries", empty=dict)
    measures: tuple[str, ...] = setting(
        ("test_accuracy",), "what the table shows; the first is tuned for", nonempty=True
    )
    target: dict[str, Any] = setting(None, "the metric and value of the measures that end in _to_target", empty=dict)
    curves: dict[str, Any] = setting(None, "metrics, each with what it is drawn against", empty=dict)
    published: bool = setting(False, "whether the table shows published accuracies beside its rows")
    seeds: tuple[int, ...] = setting((), "seeds of the compared runs; empty: the scale's", least=0, most=2**63 - 1)
    tuning_seeds: tuple[int, ...] = setting((100,), "seeds of the tuning", least=0, most=2**63 - 1, nonempty=True)
    validation: float = setting(0.2, "share of the training images that the tuning holds out", above=0, below=1)

    def check(self) -> None:
        names, wanted = parse_words(self.like)
        example = "must be one cell without seeds, e.g. 'acid_table_4 method=acid graph=ring workers=16'"
        self.refuse_unless(len(names) == 1 and "seed" not in wanted, "like", example)
        self.refuse_unless(bool(self.methods), "methods", "must name some, e.g. {theirs: {}, ours: {guess: mine}}")
        for name, changes in self.methods.items():
            if not (isinstance(name, str) and name.strip() and name.isprintable()):
                raise SettingError("methods", name, "must be a name of one line: put it in quotes")
            if not isinstance(changes, dict | None):
                raise SettingError(f"methods.{name}", changes, "must be settings, e.g. {guess: mine}")
        if self.baseline is not None:
            choose("baseline", self.baseline, self.methods)
        self.refuse_unless(len(flatten(self.vary)) <= 1, "vary", "must be one setting, e.g. {workers: [4, 16]}")
        for name in ("seeds", "tuning_seeds", "measures"):
            self.refuse_unless(len({*self[name]}) == len(self[name]), name, "must differ from each other")
        for name in ("tuning_seeds", "validation"):
            self.refuse_idle(name, self.is_tuned, "a grid in `tune`")

    @property
    def is_tuned(self) -> bool:
        return bool(self.tune) or any(map(self.get_own_grid, self.methods))

    @property
    def tuned_measure(self) -> str:
        """What the tuning serves: the first measure, but none of this machine, which would choose by chance."""
        return next((name for name in self.measures if name not in RESOURCES), "test_accuracy")

    def get_changes(self, method: str) -> dict[str, Any]:
        return _split_method(self.methods[method])[0]

    def get_own_grid(self, method: str) -> dict[str, list[Any]]:
        return _read_grid(f"methods.{method}.tune", _split_method(self.methods[method])[1])

    def get_grid(self, method: str) -> dict[str, list[Any]]:
        """Return what a method tunes. Its own values of a setting take the place of the shared ones."""
        return self.tune | self.get_own_grid(method)

    @property
    def tuned_settings(self) -> list[str]:
        return [*{key: None for method in self.methods for key in self.get_grid(method)}]

    def is_at_edge(self, method: str, key: str, value: Any) -> bool:
        """Return whether a value is the smallest or the largest of several tried numbers. Nothing lies below 0."""
        grid = self.get_grid(method)[key]
        is_ordered = len(grid) > 1 and all(type(tried) in (int, float) for tried in grid)
        return is_ordered and value != 0 and value in (min(grid), max(grid))


def _split_method(entries: Mapping[str, Any] | None) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a method's changes and its own grid, by dotted name."""
    flat = flatten(entries or {})
    grid = {key.removeprefix(OWN_GRID): value for key, value in flat.items() if key.startswith(OWN_GRID)}
    return {key: value for key, value in flat.items() if not key.startswith(OWN_GRID)}, grid


class Score(NamedTuple):
    """How good trials are, as means in the order in which they decide. Larger is better; NaN if one has diverged."""

    reached: float = math.nan  # 0 for a trial that has missed the target, else 1
    merit: float = math.nan  # the tuned measure, negated if less is better; 0 after a miss
    progress: float = math.nan  # the best value of the target's metric, likewise; without a target, the accuracy


@dataclass(frozen=True)
class Candidate:
    """A point of the tuning grid, for one method in one column."""

    values: Mapping[str, Any]
    trials: tuple[str, ...]  # runs that measure it on the validation set
    runs: tuple[str, ...]  # runs that count if it is chosen, one for each seed

    def score(self, scores: Mapping[str, Score]) -> Score:
        """Return the mean score of the trials; NaN if one has diverged or is missing."""
        return Score(*map(fmean, zip(*(scores.get(name, Score()) for name in self.trials), strict=True)))


@dataclass(frozen=True)
class Arm:
    """A method in one column of the table."""

    method: str
    column: Any  # the value of the varied setting
    candidates: tuple[Candidate, ...]
    published: TableCell | None = None

    def is_tuned(self, scores: Mapping[str, Score]) -> bool:
        return all(name in scores for candidate in self.candidates for name in candidate.trials)

    def choose(self, scores: Mapping[str, Score]) -> Candidate | None:
        """Return the first of the best candidates; None while trials are missing, or if all have diverged.

        `scores` are those of the finished runs, by id.
        """
        if not self.candidates[0].trials:
            return self.candidates[0]
        stable = [candidate for candidate in self.candidates if not math.isnan(candidate.score(scores).reached)]
        if not (stable and self.is_tuned(scores)):
            return None
        return max(stable, key=lambda candidate: candidate.score(scores))


@dataclass(frozen=True)
class Study:
    """A study with all runs that it may need. Its file has dotted names, and its defaults are filled in."""

    path: Path
    file: StudyFile
    like: Selected
    start: Run  # that cell's, with the `settings` of all methods
    arms: tuple[Arm, ...]
    runs: dict[str, Run]

    @property
    def trials(self) -> list[str]:
        return [name for arm in self.arms for candidate in arm.candidates for name in candidate.trials]

    @property
    def varied(self) -> str:
        """The setting that gives the table its columns; empty if there is none."""
        return next(iter(self.file.vary), "")

    @property
    def columns(self) -> list[Any]:
        return list(self.file.vary.get(self.varied, [None]))


def read_study(path: Path) -> StudyFile:
    """Read a study's file. Raises `SettingError` for a mistake that can be seen without a plan."""
    values = read_yaml(path)
    with prefixing_errors("study"):
        file = build(StudyFile, values)
        file = replace(
            file,
            baseline=file.baseline or next(iter(file.methods)),
            plugins=tuple(str(path.parent / name) if name.endswith(".py") else name for name in file.plugins),
            scale=str(path.parent / file.scale) if file.scale.lower().endswith(".csv") else file.scale,
            settings=flatten(file.settings),
            vary=_read_grid("vary", file.vary),
            tune=_read_grid("tune", file.tune),
            curves=_read_grid("curves", {metric: as_list(axes) for metric, axes in file.curves.items()}),
        )
        _refuse_clashes(file)
    return file


def _read_grid(entry: str, grid: Mapping[str, Any]) -> dict[str, list[Any]]:
    """Return lists of values by dotted name. YAML leaves numbers like `1e-3` as text."""
    lists = {}
    for key, values in flatten(grid).items():
        if not (isinstance(values, list) and values) or any(isinstance(value, list | dict) for value in values):
            raise SettingError(f"{entry}.{key}", values, "must be a list of numbers or names")
        lists[key] = [float(value) if re.fullmatch(EXPONENT_NUMBER, str(value)) else value for value in values]
        if len({*lists[key]}) < len(values):
            raise SettingError(f"{entry}.{key}", values, "must have each value once")
    return lists


def _refuse_clashes(file: StudyFile) -> None:
    """Raise `SettingError` for a setting that the study makes itself, or that it would overwrite."""
    entries = [
        ("tune", file.tune, {}),
        ("vary", file.vary, file.tune),
        ("settings", file.settings, file.tune | file.vary),
    ]
    for name in file.methods:
        grid = file.get_grid(name)
        entries += [
            (f"methods.{name}", file.get_changes(name), grid | file.vary),
            (f"methods.{name}.tune", grid, file.vary),
        ]
    for entry, changes, grids in entries:
        for key, value in changes.items():
            if key.partition(".")[0] in ("seed", "scale", "runtime") or key == "data.validation":
                raise SettingError(f"{entry}.{key}", value, "cannot be set here: it is the same for the whole study")
            if key in grids:
                raise SettingError(f"{entry}.{key}", value, "is also in `tune` or `vary`: keep one")


def _complete_seeds(plan: Planned, file: StudyFile) -> StudyFile:
    if not file.seeds or any(text.startswith("seeds=") for text in plan.overrides):
        file = replace(file, seeds=plan.scale.seeds)
    if file.is_tuned and {*file.seeds} & {*file.tuning_seeds}:
        raise SettingError("tuning_seeds", list(file.tuning_seeds), "must have none of the `seeds` that count")
    return file


def _refuse_size(file: StudyFile) -> None:
    points = sum(math.prod(map(len, (file.vary | file.get_grid(name)).values())) for name in file.methods)
    runs = points * (len(file.seeds) + file.is_tuned * len(file.tuning_seeds))
    if runs > MOST_RUNS:
        right = f"with all methods, columns and seeds, are {runs:,} possible runs: at most {MOST_RUNS:,} are planned"
        raise SettingError("tune" if file.is_tuned else "seeds", file.tuned_settings or len(file.seeds), right)


def plan_study(plan: Planned, path: Path, file: StudyFile) -> Study:
    """Return a study with its runs. The plan must hold the item of `like`."""
    runs: dict[str, Run] = {}

    def add_runs(run: Run, seeds: Sequence[int]) -> tuple[str, ...]:
        run.check_data()
        added = [replace(run, seed=seed) for seed in seeds]
        runs.update({run.id: run for run in added})
        return tuple(run.id for run in added)

    def plan_candidate(name: str, method: Run, given: Mapping[str, Any], values: Mapping[str, Any]) -> Candidate:
        with prefixing_errors(f"methods.{name}.tune" if file.get_own_grid(name) else "tune"):
            run = _change_keeping(change, method, values, given)
        named = {*given, *values}
        if "clock.bandwidth" in named and "wait" not in named and run.get("pairing") == "availability":
            run = change(run, {"wait": True})  # else its seconds would not tell what a method sends
        held_out = {"data.validation": file.validation}
        trials = add_runs(change(run, held_out), file.tuning_seeds) if values else ()
        return Candidate(values, trials, add_runs(run, file.seeds))

    with prefixing_errors("study"):
        file = _complete_seeds(plan, file)
        _refuse_size(file)
        like = _select_cell(plan, file.like)
        change = functools.partial(plan.change_run, item=like.item.name)
        with prefixing_errors("settings"):
            start = change(plan.possible_runs[like.runs[0]], file.settings)
        if share := start.data.validation:
            right = "would test on the images that the study tunes on: leave it out, and give the share as `validation`"
            raise SettingError("data.validation", share, right)
        arms = []
        for column in expand_grid(file.vary):
            with prefixing_errors("vary"):
                varied = change(start, column)
            shared = {**file.settings, **column}
            for name, method in _plan_methods(change, varied, shared, file).items():
                given = shared | file.get_changes(name)
                points = expand_grid(file.get_grid(name))
                candidates = tuple(plan_candidate(name, method, given, values) for values in points)
                cell = _find_published(like, method) if file.published else None
                arms.append(Arm(name, next(iter(column.values()), None), candidates, cell))
        if file.published and not any(arm.published for arm in arms):
            right = f"needs `scale: paper`, and a method with all settings of a cell of {like.item.name}"
            raise SettingError("published", True, right)
        _refuse_idle_settings(file, arms, runs)
        check_measures(file.measures, file.target, file.curves, runs.values())
    return Study(path, file, like, start, tuple(arms), runs)


def _find_published(like: Selected, run: Run) -> TableCell | None:
    """Return the accuracy in the table of `like` whose experiment a run is, before any tuning."""
    accuracies = (cell for cell in like.item.cells if cell.metric == "accuracy")
    settings = {name: value for name, value in flatten(run.identity()).items() if name != "optim.lr"}
    return next((cell for cell in accuracies if not list_differences(run.paper, cell, settings)), None)


def _change_keeping(change: Change, run: Run, changes: Mapping[str, Any], given: Mapping[str, Any]) -> Run:
    """Return a changed run with all earlier `given` settings that its kind has, which a change may derive anew."""
    run = change(run, changes)
    return change(
        run, {key: value for key, value in {**given, **changes}.items() if key in list_dotted_names(type(run))}
    )


def _refuse_idle_settings(file: StudyFile, arms: Sequence[Arm], runs: Mapping[str, Run]) -> None:
    """Raise `SettingError` for a setting of all methods that each of them lacks, or sets itself."""
    kinds = {arm.method: type(runs[arm.candidates[0].runs[0]]) for arm in arms}
    for entry in ("settings", "vary"):
        for key, value in file[entry].items():
            names = (
                name for name, kind in kinds.items() if key in list_dotted_names(kind) or key.startswith("options.")
            )
            if all(key in file.get_changes(name) | file.get_grid(name) for name in names):
                raise SettingError(f"{entry}.{key}", value, "has no effect: every method lacks it, or sets it itself")


def _select_cell(plan: Planned, text: str) -> Selected:
    """Return the one cell with trainings that `like` selects."""
    with prefixing_errors("like"):
        cells = {selected.runs[:1]: selected for selected in select_cells(plan, text)}
    first, *others = cells.values()
    if others:
        raise SettingError("like", text, f"must be one cell, but selects {len(cells)}, such as {first.words!r}")
    if not first.runs:
        raise SettingError("like", text, f"has no trainings at this scale. {first.cell.refusal}".strip())
    return first


def _plan_methods(change: Change, start: Run, shared: Mapping[str, Any], file: StudyFile) -> dict[str, Run]:
    """Return a run of each method by its name."""
    runs: dict[str, Run] = {}
    for name in file.methods:
        changes = file.get_changes(name)
        with prefixing_errors(f"methods.{name}"):
            run = _change_keeping(change, start, changes, shared)
        alike = (other for other in runs if file.get_grid(other) == file.get_grid(name))
        if twin := next((other for other in alike if runs[other].id == run.id), None):
            raise SettingError(f"methods.{name}", changes, f"gives the runs of {twin!r}: change another setting")
        runs[name] = run
    return runs

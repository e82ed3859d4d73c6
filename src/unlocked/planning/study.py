"""Plans a study: a user's comparison of methods, from one file (docs/studies.md).

The plan holds the runs of every point of the tuning grid, so all ids are known before any training. Tuning only picks
among them.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.papers.run import Run
from unlocked.planning.additions import change_run, refuse_unpaired
from unlocked.planning.item import Planned
from unlocked.planning.schema import expand_grid
from unlocked.planning.selection import Selected, select_cells
from unlocked.planning.words import parse_words
from unlocked.planning.yaml_reader import read_yaml
from unlocked.settings import EXPONENT_NUMBER, Settings, build, flatten, list_dotted_names, prefixing_errors, setting


@dataclass(frozen=True)
class StudyFile(Settings):
    """The entries of a study's file."""

    like: str = setting("", "one cell or curve of a paper, from whose settings all methods start")
    methods: dict[str, Any] = setting(None, "the settings that each method changes, by its name", empty=dict)
    baseline: str | None = setting(None, "the method from which differences are taken; null: the first")
    plugins: tuple[str, ...] = setting((), "files beside the study, or modules, that register methods")
    scale: str = setting("quick", "the scale that gives `like` its data and size")
    settings: dict[str, Any] = setting(None, "settings that all methods change", empty=dict)
    vary: dict[str, Any] = setting(None, "one setting, with a value for each column of the table", empty=dict)
    tune: dict[str, Any] = setting(None, "settings with the values that every method tries", empty=dict)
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
        for name in ("seeds", "tuning_seeds"):
            self.refuse_unless(len({*self[name]}) == len(self[name]), name, "must differ from each other")
        for name in ("tuning_seeds", "validation"):
            self.refuse_idle(name, bool(self.tune), "a grid in `tune`")


@dataclass(frozen=True)
class Candidate:
    """A point of the tuning grid, for one method in one column."""

    values: Mapping[str, Any]
    trials: tuple[str, ...]  # runs that measure it on the validation set
    runs: tuple[str, ...]  # runs that count if it is chosen, one for each seed

    def score(self, accuracies: Mapping[str, float]) -> float:
        """Return the mean accuracy of the trials; NaN if one has diverged or is missing."""
        return fmean(accuracies.get(name, math.nan) for name in self.trials)


@dataclass(frozen=True)
class Arm:
    """A method in one column of the table."""

    method: str
    column: Any  # the value of the varied setting
    candidates: tuple[Candidate, ...]

    def is_tuned(self, accuracies: Mapping[str, float]) -> bool:
        return all(name in accuracies for candidate in self.candidates for name in candidate.trials)

    def choose(self, accuracies: Mapping[str, float]) -> Candidate | None:
        """Return the first of the best candidates; None while trials are missing, or if all have diverged.

        `accuracies` are those of the finished runs by id, with NaN for a run that diverged.
        """
        if not self.candidates[0].trials:
            return self.candidates[0]
        stable = [candidate for candidate in self.candidates if not math.isnan(candidate.score(accuracies))]
        if not (stable and self.is_tuned(accuracies)):
            return None
        return max(stable, key=lambda candidate: candidate.score(accuracies))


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

    def is_at_edge(self, key: str, value: Any) -> bool:
        """Return whether a value is the smallest or the largest of several tried numbers. Nothing lies below 0."""
        grid = self.file.tune[key]
        is_ordered = len(grid) > 1 and all(type(tried) in (int, float) for tried in grid)
        return is_ordered and value != 0 and value in (min(grid), max(grid))


def read_study(path: Path) -> StudyFile:
    """Read a study's file. Raises `SettingError` for a mistake that can be seen without a plan."""
    values = read_yaml(path)
    with prefixing_errors("study"):
        file = build(StudyFile, values)
        file = replace(
            file,
            methods={name: flatten(changes or {}) for name, changes in file.methods.items()},
            baseline=file.baseline or next(iter(file.methods)),
            plugins=tuple(str(path.parent / name) if name.endswith(".py") else name for name in file.plugins),
            settings=flatten(file.settings),
            vary=_read_grid("vary", file.vary),
            tune=_read_grid("tune", file.tune),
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
    entries = {"tune": file.tune, "vary": file.vary, "settings": file.settings}
    entries |= {f"methods.{name}": changes for name, changes in file.methods.items()}
    for entry, changes in entries.items():
        with prefixing_errors(entry):
            refuse_unpaired(changes)
            for grid in ("tune", "vary"):
                if grid != entry and (key := min(changes.keys() & file[grid].keys(), default=None)):
                    raise SettingError(key, changes[key], f"is also in `{grid}`, which holds for all methods: keep one")


def plan_study(plan: Planned, path: Path, file: StudyFile) -> Study:
    """Return a study with its runs. The plan must hold the item of `like`."""
    runs: dict[str, Run] = {}

    def add_runs(run: Run, seeds: Sequence[int], changes: Mapping[str, Any]) -> tuple[str, ...]:
        added = [change_run(plan, run, {**changes, "seed": seed}) for seed in seeds]
        added[0].check()  # against the images that are there
        runs.update({run.id: run for run in added})
        return tuple(run.id for run in added)

    def plan_candidate(method: Run, given: Mapping[str, Any], values: Mapping[str, Any]) -> Candidate:
        with prefixing_errors("tune"):
            run = _keep_given(plan, change_run(plan, method, values), {**given, **values})
        trials = add_runs(run, file.tuning_seeds, {"data.validation": file.validation}) if values else ()
        return Candidate(values, trials, add_runs(run, file.seeds, {}))

    with prefixing_errors("study"):
        if not file.seeds or any(text.startswith("seeds=") for text in plan.overrides):
            file = replace(file, seeds=plan.scale.seeds)
        if file.tune and {*file.seeds} & {*file.tuning_seeds}:
            raise SettingError("tuning_seeds", list(file.tuning_seeds), "must have none of the `seeds` that count")
        like = _select_cell(plan, file.like)
        with prefixing_errors("settings"):
            start = change_run(plan, plan.possible_runs[like.runs[0]], file.settings)
        if share := start.get("data.validation"):
            right = "would test on the images that the study tunes on: leave it out, and give the share as `validation`"
            raise SettingError("data.validation", share, right)
        arms = []
        for column in expand_grid(file.vary):
            with prefixing_errors("vary"):
                varied = change_run(plan, start, column)
            shared = {**file.settings, **column}
            for name, method in _plan_methods(plan, varied, shared, file.methods).items():
                given = shared | file.methods[name]
                candidates = tuple(plan_candidate(method, given, values) for values in expand_grid(file.tune))
                arms.append(Arm(name, next(iter(column.values()), None), candidates))
        _refuse_idle_settings(file, arms, runs)
    return Study(path, file, like, start, tuple(arms), runs)


def _keep_given(plan: Planned, run: Run, given: Mapping[str, Any]) -> Run:
    """Return a run with all `given` settings that its kind has. A later change may have derived them anew."""
    return change_run(plan, run, {key: value for key, value in given.items() if key in list_dotted_names(type(run))})


def _refuse_idle_settings(file: StudyFile, arms: Sequence[Arm], runs: Mapping[str, Run]) -> None:
    """Raise `SettingError` for a setting of all methods that each of them lacks, or sets itself."""
    kinds = {arm.method: type(runs[arm.candidates[0].runs[0]]) for arm in arms}
    for entry in ("settings", "vary"):
        for key, value in file[entry].items():
            names = (
                name for name, kind in kinds.items() if key in list_dotted_names(kind) or key.startswith("options.")
            )
            if all(key in file.methods[name] for name in names):
                raise SettingError(f"{entry}.{key}", value, "has no effect: every method lacks it, or sets it itself")


def _select_cell(plan: Planned, text: str) -> Selected:
    """Return the one cell with trainings that `like` selects."""
    with prefixing_errors("like"):
        cells = {selected.runs[:1]: selected for selected in select_cells(plan, text)}
    first, *others = cells.values()
    if others:
        raise SettingError("like", text, f"must be one cell, but selects {len(cells)}, such as {first.words!r}")
    if not first.runs or plan.possible_runs[first.runs[0]].get("optim.epochs") is None:
        raise SettingError("like", text, f"has no trainings at this scale. {first.cell.refusal}".strip())
    return first


def _plan_methods(plan: Planned, start: Run, shared: Mapping[str, Any], methods: Mapping[str, Any]) -> dict[str, Run]:
    """Return a run of each method by its name."""
    runs: dict[str, Run] = {}
    for name, changes in methods.items():
        with prefixing_errors(f"methods.{name}"):
            run = _keep_given(plan, change_run(plan, start, changes), {**shared, **changes})
        if twin := next((other for other in runs if runs[other].id == run.id), None):
            raise SettingError(f"methods.{name}", changes, f"gives the runs of {twin!r}: change another setting")
        runs[name] = run
    return runs

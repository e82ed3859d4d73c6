"""Reads Snakemake's `config` into a plan and folders, and names the files of runs and items.

Snakemake imports this at every start, perhaps in a Python that has neither torch nor pandas.
"""

import itertools
import re
import shlex
from collections.abc import Container, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from unlocked import revision
from unlocked.errors import SettingError, choose
from unlocked.papers import PAPERS
from unlocked.planning import config, published, study_files
from unlocked.planning.differences import read_recipe
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.planning.sheet import About
from unlocked.planning.shipped_files import OWN, is_shipped
from unlocked.planning.study import read_study
from unlocked.settings import Settings, build, list_dotted_names, setting
from unlocked.store.catalogue import Catalogue
from unlocked.store.integrity import is_full, refuse_impossible

NO_BRACES = r"[^{}]+"  # for folder names, because Snakemake reads braces as wildcards
TRUTH = {"true": True, "false": False}  # Snakemake passes these words of a command line on as text


@dataclass(frozen=True)
class WorkflowSettings(Settings):
    """Settings for `--config`, besides those for how runs are executed."""

    scale: str = setting("quick", "quick, photographs, paper, or your own sample sheet, FILE.csv")
    set: tuple[str, ...] = setting(
        (), "values in place of the sheet's columns, e.g. 'seeds=[0] acid.training.optim.lr=0.05'"
    )
    results: str = setting("results", "folder for the run records; its name must not contain braces", pattern=NO_BRACES)
    figures: str = setting(
        "paper_figures", "folder for the tables and figures; its name must not contain braces", pattern=NO_BRACES
    )
    wandb_upload: bool = setting(False, "whether `wandb_report` uploads runs and reports to W&B, if an API key is set")
    log: str = setting(
        "brief", "what the terminal shows: a progress bar (brief) or all of Snakemake's log", names=("brief", "full")
    )
    cells: str = setting(
        "", "train only these cells, e.g. 'forward_gradient_table_8 model.width=0.5'; `;` separates selections"
    )
    study: str = setting("", "a file that describes your own comparison of methods, to build in place of the papers")
    hours: float | None = setting(None, "trainings pause after this time, and the next call goes on", above=0, most=1e6)
    again: bool = setting(False, "whether to train runs that are shipped or packed, and have no record here")


@dataclass(frozen=True)
class Setup:
    """The settings of a call, their plan, and what is on disk of its runs."""

    settings: WorkflowSettings
    plan: Plan
    figures: Path
    catalogue: Catalogue

    @property
    def results(self) -> Path:
        return Path(self.settings.results)

    @property
    def pauses(self) -> bool:
        """Whether a training can stop before it has a record."""
        return bool(self.settings.hours or self.plan.runtime.get("until"))

    @property
    def is_limited(self) -> bool:
        """Whether the call trains only some of the runs of its targets, or only a part of them."""
        return self.pauses or bool(self.settings.cells)

    def explain_full_disk(self) -> str:
        """Return a line if the disk of the results, of the figures or of Snakemake's own files is full."""
        folder = next(filter(is_full, (self.results, self.figures, Path())), None)
        return f"{folder.absolute()} has no space left: free some, and the next call goes on" if folder else ""

    def format_options(self, without: Container[str] = ()) -> str:
        """Return the settings as options of the `unlocked` command, `without` some of the runtime settings."""
        runtime = {key: value for key, value in self.plan.runtime.items() if key not in without}
        words = ["--scale", self.plan.scale.source, "--results", str(self.results)]
        if self.plan.study:
            words += ["--study", str(self.plan.study.path)]
        if self.plan.overrides:
            words += ["--set", *self.plan.overrides]
        if runtime:
            words += ["--runtime", *(f"{key}={'null' if value is None else value}" for key, value in runtime.items())]
        return shlex.join(words)

    def list_deadline_options(self, started: float) -> list[str]:
        """Return the option of `unlocked train` for `hours`, in a call that began at the Unix time `started`."""
        return [f"--deadline {started + 3600 * self.settings.hours}"] if self.settings.hours else []

    def list_files(self, item: Item) -> dict[str, str]:
        """Return the files of an item by suffix."""
        return {suffix: f"{item.stem(self.figures, self.plan.scale.name)}.{suffix}" for suffix in item.suffixes}

    def digest_item(self, item: Item, trained: Container[str] = ()) -> str:
        """Return a digest of an item's code, texts and published values, and of its runs once some are `trained`."""
        parts: list[Any] = [revision.select_paper(revision.loaded_sources(), item.paper), item]
        parts += [self.plan.scale.seeds, self.plan.scale.texts]
        if item.paper == CLAIMS:
            parts += [claim.config for claim in self.plan.claims.values()]
            parts += map(published.read_cells, PAPERS)
        parts += map(read_recipe, PAPERS)
        for name in itertools.chain(*map(self.catalogue.list_precisions, item.possible_runs)):
            if name in trained or (name in self.catalogue.recorded and self.catalogue.is_valid(name)):
                parts.append((name, self.catalogue.runs[name].code))
            else:
                parts.append((self.catalogue.has_result(name), self.catalogue.unfinished.get(name)))
        return revision.digest(repr(parts), self.settings.results)


def read_setup(values: Mapping[str, Any]) -> Setup:
    """Return the setup for Snakemake's `config`. Raises an error of one line for a setting that cannot work."""
    values = {key: TRUTH.get(value, value) if isinstance(value, str) else value for key, value in values.items()}
    study = Path(str(values["study"])) if values.get("study") else None
    if study:
        values = _add_study(values, study)
    runtime = {key: value for key, value in values.items() if key not in list_dotted_names(WorkflowSettings)}
    known = sorted(
        list_dotted_names(WorkflowSettings) | list_dotted_names(config.OwnMethods) | config.list_runtime_names(*PAPERS)
    )
    for key in runtime:
        if key.partition(".")[0] in {*PAPERS, "seeds", *list_dotted_names(About)}:
            raise SettingError("--config", key, f'is a setting of the scale: --config set="{key}=..."')
        choose("--config", key, known)
    settings = _read_settings({key: value for key, value in values.items() if key not in runtime})
    results = Path(settings.results)
    figures = Path(settings.figures)
    refuse_impossible(results)
    refuse_impossible(figures)
    plan = Plan(settings.scale, settings.set, runtime, study=study)
    if plan.study:
        study_files.refuse_overwriting(figures, tunes=plan.study.file.is_tuned)
    setup = Setup(settings, plan, figures, Catalogue(plan, results, figures))
    if plan.only_shipped and (setup.is_limited or settings.again):
        raise SettingError("reuse", "shipped", "trains nothing: leave it out, shipped runs count without it")
    if setup.is_limited and "figures" not in values and is_shipped(figures, plan.scale):
        return replace(setup, figures=results / OWN)  # so that git can still update the shipped files
    return setup


def _add_study(values: Mapping[str, Any], path: Path) -> dict[str, Any]:
    """Return Snakemake's `config` with what a study's file says. It uses no shipped runs, whose data may differ."""
    file = read_study(path)
    for key, value in values.items():
        if key == "cells" or (key, value) in (("reuse", "shipped"), ("again", False)):
            raise SettingError(key, value, "is for the papers' tables and figures, not for a study")
    plugins = [*file.plugins, *filter(None, [config.join_plugins(values).get("plugins")])]
    return {"scale": file.scale, "figures": str(path.with_suffix("")), **values, "plugins": plugins, "again": True}


def _read_settings(given: dict[str, Any]) -> WorkflowSettings:
    """Return the workflow's settings. `set` and `cells` can be one text or a list of words."""
    if isinstance(given.get("set", 0), str | None):  # None if `set=` has no value
        given["set"] = [*filter(None, re.split(r"\s+(?![^\[]*\])", given["set"] or ""))]
    if isinstance(given.get("cells"), list):
        given["cells"] = " ".join(map(str, given["cells"]))
    if "study" in given and not given["study"]:
        raise SettingError("study", "", "must name a file, see docs/studies.md")
    if "cells" in given and not str(given["cells"] or "").strip("; "):
        raise SettingError("cells", "", "must name a table, a figure or a setting: `unlocked cells` lists them")
    settings = build(WorkflowSettings, given)
    if any("runtime.until" in text for text in settings.set):
        raise SettingError("set", " ".join(settings.set), "cannot pause runs: use --config until=EPOCHS")
    return settings

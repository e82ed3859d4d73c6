"""Functions for the Snakefile: they read settings and provide the targets, inputs and parameters of its rules.

They are here so that tests can call them. Snakemake imports this module at every start, so it imports neither torch nor
pandas.
"""

from __future__ import annotations

import errno
import functools
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from unlocked import revision
from unlocked._utils.console import say
from unlocked._utils.paths import PROGRAM
from unlocked.errors import DataError, SettingError, StorageError, choose, storage_error
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import config, published
from unlocked.planning._selection import select_cells
from unlocked.planning._shipped import OWN, PARTIAL, is_shipped
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.planning.resources import Resources, estimate_job
from unlocked.settings import Settings, build, dotted, setting
from unlocked.store.catalogue import Catalogue
from unlocked.store.integrity import closest_existing, refuse_impossible
from unlocked.workflow import snakemake_patches, targets, terminal
from unlocked.workflow._choice import Choice, Request, choose_all, choose_runs, share_cores
from unlocked.workflow.progress import Progress, count_at_once, what_to_open
from unlocked.workflow.scheduling import Call

STARTED = time.time()
FULL_BYTES = 2**20  # free space below which a disk counts as full
OF_TRAININGS = (
    "items",
    "claims",
    "training",
    "adjustments",
    "regimes",
    "pilot",
)  # parts of a scale that `settings_digest` leaves out
SHORT = 0.1  # runs shorter than this fraction of `job_minutes` can share a job
_MANY_RUNS = 100  # a call that trains more takes minutes at least
NO_BRACES = r"[^{}]+"  # for folder names, because Snakemake reads braces as wildcards
_CHECK = {  # the settings of the target `check`, unless the call gives others
    "scale": "paper",
    "cells": "forward_gradient_figure_4 auxiliary=cnn seed=0",
    "until": 0.5,
    "again": True,
}
TRUTH = {"true": True, "false": False}  # Snakemake passes these words of a command line on as text


@dataclass(frozen=True)
class WorkflowSettings(Settings):
    """Settings for `--config`, besides those for how runs are executed."""

    scale: str = setting("quick", "name of a file in `configs/scales`: quick, reduced, photographs, gpu, paper")
    set: tuple[str, ...] = setting((), "changes to the scale's settings, e.g. 'seeds=[0] acid.training.optim.lr=0.05'")
    results: str = setting("results", "folder for the run records; its name must not contain braces", pattern=NO_BRACES)
    figures: str = setting(
        "paper_figures", "folder for the tables and figures; its name must not contain braces", pattern=NO_BRACES
    )
    wandb_upload: bool = setting(False, "whether `wandb_report` uploads runs and reports to W&B, if an API key is set")
    log: str = setting(
        "brief", "what the terminal shows: a progress bar (brief) or all of Snakemake's log", names=("brief", "full")
    )
    cells: str = setting(
        "", "train only these cells, e.g. 'forward_gradient_table_8 model.width=0.5'; `unlocked cells` lists them"
    )
    hours: float | None = setting(None, "trainings pause after this time, and the next call goes on", above=0, most=1e6)
    again: bool = setting(False, "with `cells`, `hours`, `until` or `compare`: also train runs that are shipped")


@dataclass(frozen=True)
class Setup:
    """The plan of a workflow and the folders for its results."""

    plan: Plan
    results: Path
    figures: Path
    wandb_upload: bool
    log: str = "brief"
    choice: Choice | None = None

    @functools.cached_property
    def chosen(self) -> Choice:
        return self.choice or choose_all(self.plan, Catalogue(self.plan, self.results, self.figures))

    @classmethod
    def read_or_exit(cls, values: Mapping[str, Any], workflow: Any = None) -> Setup:
        """Create the setup from Snakemake's `config` and its `workflow` object.

        If a setting or a published value is invalid, print one line and end Snakemake.
        """
        values = {key: TRUTH.get(value, value) if isinstance(value, str) else value for key, value in values.items()}
        values = _preset_check(values, workflow) if _is_check(workflow) else values
        runtime = {key: value for key, value in values.items() if key not in dotted(WorkflowSettings)}
        given = {key: value for key, value in values.items() if key not in runtime}
        try:
            for key in runtime:
                if key.partition(".")[0] in {*PAPERS, *dotted(config.ScaleHead)}:
                    raise SettingError("--config", key, f'is a setting of the scale: --config set="{key}=..."')
                choose(
                    "--config",
                    key,
                    sorted(dotted(WorkflowSettings) | dotted(config.OwnMethods) | config.runtime_names(*PAPERS)),
                )
            own = _read_settings(given)
            for paper in PAPERS:
                published.read_user_values(paper)
            results = Path(own.results)
            figures = Path(own.figures)
            for folder in (results, figures):
                refuse_impossible(folder)
            if any("runtime.until" in text for text in own.set):
                raise SettingError("set", " ".join(own.set), "cannot pause runs: use --config until=EPOCHS")
            plan, choice = _choose(Plan(own.scale, own.set, runtime), own, workflow)
            if not (choice.is_whole or plan.only_shipped) and "figures" not in given:
                figures = results / OWN if is_shipped(figures, plan.scale) and not _list_files() else figures
            return cls(plan, results, figures, own.wandb_upload, own.log, choice)
        except (SettingError, DataError, StorageError) as error:
            sys.exit(f"unlocked: {error}")

    def options(self, *more: object, runtime: bool = True) -> str:
        """Return this setup as options of the `unlocked` command, followed by the arguments `more`.

        `runtime` says whether to include the settings for how runs are executed. They are always included if only
        shipped results are used, and so are those that decide which runs there are.
        """
        all_values = runtime or self.plan.only_shipped
        deciding = {"precision", *["reuse"] * (not self.chosen.is_whole), *dotted(config.OwnMethods)}
        values = [
            f"{key}={'null' if value is None else value}"
            for key, value in self.plan.runtime.items()
            if all_values or key in deciding
        ]
        words = ["--scale", self.plan.scale.name, "--results", self.results]
        words += ["--set", *self.plan.overrides] if self.plan.overrides else []
        words += ["--runtime", *values] if values else []
        return shlex.join(map(str, [*words, *more]))

    def call(self, workflow: Any) -> Call:
        """Return the description of this call of Snakemake, given its `workflow` object."""
        return Call(self.plan, self.results, self.options(), workflow, self.chosen)

    @property
    def packs_runs(self) -> bool:
        """Whether the call writes the table of runs, which needs some that are recorded here."""
        if self.figures == self.results / OWN:  # a table there would hide runs that are shipped later
            return False
        return bool(self.chosen.runs) and "compare" not in self.plan.runtime  # a user's methods are not shipped


def is_main(workflow: Any) -> bool:
    """Return whether Snakemake was called with our Snakefile, and not with one that imports it."""
    return _is_ours(workflow.main_snakefile)


def _is_check(workflow: Any) -> bool:
    return workflow is not None and is_main(workflow) and "check" in _parse_targets(*sys.argv)


def _preset_check(values: Mapping[str, Any], workflow: Any) -> dict[str, Any]:
    """Return the settings of the check, and pass them on to a cluster's jobs, which have other targets."""
    added = [f"{key}={value}" for key, value in _CHECK.items() if key not in values]
    workflow.config_settings.config_args = [*(workflow.config_settings.config_args or ()), *added]
    return {**_CHECK, **values}


def _refuse_unpublished(plan: Plan, own: WorkflowSettings) -> None:
    """Raise `SettingError` if the check would train a run whose curves the paper does not plot."""
    from unlocked.report._check import FIGURES, is_published

    if len(_parse_targets(*sys.argv)) > 1:
        raise SettingError("target", "check", "has settings of its own: build other targets in another call")
    for name in (name for cell in select_cells(plan, own.cells) for name in cell.runs):
        if not is_published(
            plan.possible_runs[name], [key for key in FIGURES if name in plan.items[key].possible_runs]
        ):
            right = "select curves of forward_gradient_figure_3 to 6, 8 or 9, at the size of scale=paper"
            raise SettingError("cells", own.cells, f"has {name}, whose curves are not published: {right}")


def _read_settings(given: dict[str, Any]) -> WorkflowSettings:
    """Return the workflow's settings. `set` and `cells` can be one text or a list of words."""
    if isinstance(given.get("set", 0), str | None):  # None if `set=` has no value
        given["set"] = [*filter(None, re.split(r"\s+(?![^\[]*\])", given["set"] or ""))]
    if isinstance(given.get("cells"), list):
        given["cells"] = " ".join(map(str, given["cells"]))
    if "cells" in given and not str(given["cells"] or "").strip():
        raise SettingError("cells", "", "must name a table, a figure or a setting: `unlocked cells` lists them")
    return build(WorkflowSettings, given)


def _choose(plan: Plan, own: WorkflowSettings, workflow: Any) -> tuple[Plan, Choice]:
    """Return the plan with recorded and requested cells, and the choice among them."""
    catalogue = Catalogue(plan, Path(own.results), Path(own.figures))
    pauses = bool(own.hours or plan.runtime.get("until"))
    if workflow is not None and not workflow.is_main_process:  # a cluster's job, whose run the main process chose
        plan = plan.including(plan.possible_runs)
        return plan, replace(choose_all(plan, catalogue), pauses=pauses, hours=own.hours)
    if _is_check(workflow):
        _refuse_unpublished(plan, own)
    words = _parse_targets(*sys.argv) if workflow else []  # Snakemake reads its targets only after the Snakefile
    named = [name for word in words for name in ([word] if word in plan.items else _list_group(plan, word))]
    is_local = not targets.runs_on_cluster(sys.argv[1:])
    at_once = count_at_once(plan, workflow, is_local) if workflow else 1
    request = Request(own.cells, own.hours, own.again, at_once, () if "all" in words else dict.fromkeys(named))
    if own.cells or pauses or ("compare" in plan.runtime and not plan.only_shipped):
        _refuse_limits(plan, words)
        choice = choose_runs(plan, catalogue, request)
        plan = plan.including({*catalogue.recorded, *catalogue.unfinished, *choice.runs})
        if pauses and any(path.endswith("summary.json") for path in _list_files()):
            choice = replace(
                choice, pauses=False, hours=None, notes=["a record is a target, so `hours` is no deadline"]
            )
    else:
        own.refuse_idle("again", False, "cells or hours, until or compare")
        plan = plan.including({*catalogue.recorded, *(catalogue.unfinished if plan.only_shipped else ())})
        choice = choose_all(plan, catalogue)
    if is_local and "threads" not in plan.runtime and not _list_files():
        wanted = {name for item in request.targets or plan.default_items for name in plan.items[item].runs}
        choice = share_cores(choice, wanted if choice.is_whole else choice.runs, min(at_once, os.cpu_count() or 1))
    return plan, choice


def _refuse_limits(plan: Plan, words: Sequence[str]) -> None:
    """Raise `SettingError` if a call cannot be limited to some runs, or to a part of them."""
    if plan.only_shipped:
        raise SettingError("reuse", "shipped", "trains nothing: leave it out, `cells` and `hours` keep shipped runs")
    if "pilot" in words:
        raise SettingError("target", "pilot", "trains the whole sweep: leave out `cells`, `hours` and `until`")
    if (until := plan.runtime.get("until")) and any(word.endswith("summary.json") for word in words):
        raise SettingError("until", until, "leaves no record, which is a target: select the run by `cells`")


def _list_files() -> list[str]:
    """Return the targets of this call that are paths."""
    return [word for word in _parse_targets(*sys.argv) if not word.isidentifier()]


@functools.cache
def _parse_targets(program: str, *words: str) -> list[str]:
    """Return the targets of Snakemake's command line, e.g. not the `all` of `--cores all`; none for other programs."""
    if "snakemake" not in program:
        return []
    from snakemake.cli import get_argument_parser

    return list(get_argument_parser().parse_known_args(words)[0].targets or ())


def _list_group(plan: Plan, group: str | None) -> list[str]:
    """Return the items of a paper, of the claims, the numbered ones (`papers`) or all, without those on request."""
    items = plan.default_items.values()
    return [item.name for item in items if group in (None, item.paper) or (group == "papers" and item.config.label)]


def refuse_unknown_targets(arguments: Sequence[str], snakefile: str) -> None:
    """End Snakemake with one line if its command line names an unknown target.

    `snakefile` is the main Snakefile of the call. If it is not ours, nothing is checked: a workflow that includes this
    one has other targets.
    """
    program, *words = arguments
    if "snakemake" not in program or not _is_ours(snakefile):
        return
    named = [word for word in _parse_targets(*arguments) if word.isidentifier()]
    if line := targets.explain_unknown(words, config.ROOT, named) or targets.explain_repeated_config(words):
        sys.exit(f"unlocked: {line}")


def _is_ours(snakefile: str) -> bool:
    return Path(snakefile).resolve() == config.ROOT / "Snakefile"


class Display:
    """What a call of Snakemake prints when it starts, runs and ends.

    A workflow that imports this one keeps Snakemake's whole log on the terminal.
    """

    def __init__(self, setup: Setup, call: Call) -> None:
        self.setup = setup
        self.call = call
        self.progress: Progress | None = None
        workflow = call.workflow
        wants_all = setup.log == "full" or workflow.output_settings.verbose
        self.is_brief = workflow.is_main_process and is_main(workflow) and not wants_all
        if self.is_brief:
            terminal.shorten_log(workflow)

    def start(self) -> None:
        """Print what will be done, and begin to show the progress."""
        tell_unsettled(self.setup)
        self.progress = Progress(self.call)
        self.progress.start(bar=self.is_brief)
        if self.is_brief and self.setup.plan.scale.name == "quick" and len(self.progress.runs) > _MANY_RUNS:
            say(f"meanwhile, our results are in docs/gallery.md; as one page: {PROGRAM} report --scale photographs")

    def report_success(self) -> None:
        """Print what was built, and what to open."""
        self._sum_up()
        if self.setup.chosen.pauses:
            self._pack_runs()
        if _is_check(self.call.workflow):
            picture = self.setup.results / self.setup.plan.scale.name / "check.png"
            sys.exit(self._run_command("curves", self.setup.chosen.cells, "--out", str(picture)))
        self._show_cells()
        say(what_to_open(self.call, self.setup.figures))

    def report_failure(self) -> None:
        """Print what was built, what failed, and why."""
        self._sum_up()
        if (
            self.setup.chosen.runs
            and not self.setup.chosen.is_whole
            and self.progress
            and (held := self.progress.list_held_back())
        ):
            say("drawing them without the runs that failed")
            self._run_command("item", *held, stdout=subprocess.DEVNULL)
            self._pack_runs()
            self._show_cells()
        explain_failure(self.setup)

    def _pack_runs(self) -> None:
        """Add the runs to the table of runs, whose rule is left out if there may be none: after failures or pauses."""
        setup = self.setup
        if setup.packs_runs and Catalogue(setup.plan, setup.results, setup.figures).recorded:
            table = setup.figures / setup.plan.scale.name / "runs.csv"
            self._run_command("runs", "--out", str(table), stdout=subprocess.DEVNULL)

    def _show_cells(self) -> None:
        """Print the selected cells with our values beside the published ones, or else how many have a result."""
        setup = self.setup
        if setup.chosen.cells:
            self._run_command("cells", setup.chosen.cells)
        elif compared := [item for item in setup.plan.items.values() if item.additions]:
            for path in (Path(files_of(setup, item).get("md", "")) for item in compared):
                lines = path.read_text(encoding="utf-8").splitlines() if path.is_file() else []
                print(*(line for line in lines if line.startswith(("|", "‡"))), sep="\n")
        elif self.progress and any(setup.plan.items[job.rule.name].cells for job in self.progress.drawings):
            catalogue = Catalogue(setup.plan, setup.results, setup.figures)
            there = catalogue.recorded.union(catalogue.packed)
            filled = [not there.isdisjoint(one.cell.possible) for one in select_cells(setup.plan, "")]
            say(f"{sum(filled)} of {len(filled)} cells with a published accuracy have a result at this scale")

    def _run_command(self, *words: str, stdout: int | None = None) -> int:
        options = shlex.split(self.setup.options("--figures", self.setup.figures))
        options = [word for word in options if not word.startswith("until=")]  # costs and commands are for the rest
        return subprocess.run(
            [sys.executable, "-m", "unlocked", *words, *options], stdout=stdout, check=False
        ).returncode

    def _sum_up(self) -> None:
        if self.progress is not None:
            say(self.progress.end())


def calm_scheduler(workflow: Any) -> None:
    """Keep Snakemake's scheduler from taking the time of the trainings, see `snakemake_patches`."""
    snakemake_patches.allow_one_timer(workflow.scheduler)
    snakemake_patches.allow_signals(workflow.scheduler)
    snakemake_patches.sample_by_priority(workflow.scheduler)
    snakemake_patches.show_cluster_errors(workflow.scheduler)


def enter_environment(snakemake_python: str) -> None:
    """Let rules call `python -m unlocked`: with this package, and with the Python that runs Snakemake.

    With `--software-deployment-method conda`, the environment named by a rule takes precedence.
    """
    os.environ["PYTHONUTF8"] = "1"  # independent of the locale
    os.environ["MPLBACKEND"] = "agg"  # a notebook passes on its own, which this environment may lack
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # otherwise each job would compile its imports again
    os.environ.pop("SLURM_STEP_NUM_TASKS", None)  # in the shell of `srun -n 4 --pty`, jobs are no ranks of that step
    os.environ["PYTHONPATH"] = os.pathsep.join([str(config.ROOT / "src"), os.environ.get("PYTHONPATH", "")])
    os.environ["PATH"] = os.pathsep.join([str(Path(snakemake_python).parent), os.environ.get("PATH", "")])


def files_of(setup: Setup, item: Item) -> dict[str, str]:
    return {suffix: f"{item.stem(setup.figures, setup.plan.scale.name)}.{suffix}" for suffix in item.suffixes}


def files_of_items(setup: Setup, group: str | None = None) -> list[str]:
    """Return the files of all items, or of one group's (a paper, `papers` or the claims), without those on request.

    With `reuse=shipped`, `cells` or `hours`, only items that can be drawn are included. `reuse=shipped` adds the
    shipped ones on request if it leaves no others, or if only a few runs of the scale are shipped.
    """
    plan = setup.plan
    names = [name for name in _list_group(plan, group) if name in setup.chosen.items]
    if plan.only_shipped and (not names or (PARTIAL / plan.scale.name).is_dir()):
        names += [name for name in sorted({*setup.chosen.items} - {*names}) if group in (None, plan.items[name].paper)]
        names = names or _list_group(plan, group)  # if there is nothing to draw, the job of every item reports it
    return [file for name in names for file in files_of(setup, plan.items[name]).values()]


def as_parameter(value: Any) -> Callable[[Any], Any]:
    """Return a value as a parameter of a rule. The function keeps Snakemake from reading its braces as wildcards."""
    return lambda wildcards: value


@functools.cache
def resources_of(run: Run, attempt: int = 1) -> Resources:
    """Return the resources that a run's job requests. Cached, because Snakemake asks for them often."""
    return estimate_job([run], attempt)


def group_of(plan: Plan, run: Run) -> str | None:
    """Return the Snakemake group of a run, or None. On a cluster, the short runs of a group can share a job."""
    short = run.estimate().seconds < 60 * plan.scale.head.job_minutes * SHORT
    return "short_runs" if short and run.processes == 1 else None


def runs_of_processes(setup: Setup) -> str:
    """Return a regular expression that matches the runs with one process per worker and no others."""
    return "|".join(name for name, run in setup.plan.runs.items() if run.processes > 1) or "none"


def runs_of_one_process(setup: Setup) -> str:
    """Return a regular expression that matches all other runs, also those that the plan does not have."""
    return f"(?!(?:{runs_of_processes(setup)})/)[^/]+-[0-9a-f]{{8}}"


def item_code(item: Item) -> str:
    """Return a digest of everything that affects how an item is drawn, except runs and scale.

    This is the code, its title and caption, its published values, and
    `claims.yaml` for items about claims.
    """
    own = item.config
    parts = [*revision.select_paper(revision.loaded_sources(), item.paper).values(), own.title, own.caption]
    parts += map(repr, (*item.cells, *item.additions))
    if own.kind == "table":
        parts.append(published.digest(item.paper, item.id))
    if item.paper == CLAIMS:
        parts.append((config.CONFIGS / "claims.yaml").read_text(encoding="utf-8"))
        parts += [repr(published.read_cells(paper)) for paper in PAPERS]
    return revision.digest(*parts)


def settings_digest(setup: Setup, item: Item) -> str:
    """Return a digest of the scale's settings for an item's paper, or for the claims.

    Settings of trainings are left out, because the records contain them.
    """
    papers = setup.plan.scale.papers
    if item.paper == CLAIMS:
        known = {key: own.claims for key, own in papers.items() if own.claims}
    else:
        known = {key: value for key, value in vars(papers[item.paper]).items() if key not in OF_TRAININGS}
    return revision.digest(repr(known), repr(setup.plan.scale.seeds))


def code_parameter(item: Item) -> Callable[[Any], str]:
    """Return `item_code` as a parameter of a rule, so that it is computed only for the items that a call builds."""
    return lambda wildcards: item_code(item)


def outputs(setup: Setup, item: Item, report: Callable[..., Any]) -> dict[str, Any]:
    """Return the files of an item by suffix. The one for Snakemake's report is wrapped in its function `report`."""
    files = files_of(setup, item)
    kind = item.config.kind
    if not setup.chosen.is_whole:  # items may be drawn from their old files, which must not be deleted
        from snakemake.ioflags import update

        files = {suffix: update(path) for suffix, path in files.items()}
    shown = "png" if kind == "figure" else "csv"
    about = {"category": PAPERS[item.paper].title if item.paper in PAPERS else "Claims of both papers"}
    about |= {"caption": "../report/item.rst", "subcategory": f"{kind}s"}
    return {**files, shown: report(files[shown], labels={"item": item.title, "kind": kind}, **about)}


def check_folders(setup: Setup) -> None:
    """End Snakemake with one line, before any job, if the folder for results or figures is not writable."""
    for folder in (setup.results, setup.figures):
        if not os.access(existing := closest_existing(folder), os.W_OK):
            sys.exit(f"unlocked: {existing} cannot be written: make it writable, or --config results=... figures=...")


def tell_unsettled(setup: Setup) -> None:
    """Print a line if learning rates are not chosen yet, so that methods use the scale's default."""
    if line := setup.plan.scale.unsettled:
        say(line)


def explain_failure(setup: Setup) -> None:
    """Print the errors of failed jobs again, each once, at the end of Snakemake's output.

    An error is the last line of a job's log.
    """
    logs = [path for path in setup.results.rglob("logs/**/*.log") if path.stat().st_mtime >= STARTED]
    last = [path.read_text(encoding="utf-8", errors="replace").rstrip().rpartition("\n")[2] for path in logs]
    lines = [line for line in dict.fromkeys(last) if line.startswith("unlocked: ")]
    if not lines and shutil.disk_usage(closest_existing(setup.results)).free < FULL_BYTES:  # no log could be written
        lines = [f"unlocked: {storage_error(OSError(errno.ENOSPC, ''), setup.results)}"]
    print(*lines, sep="\n", file=sys.stderr)

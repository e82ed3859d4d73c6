"""Decides which runs a Snakemake call has to train.

Snakemake only compares modification times; here a run is trained if its record is missing, damaged, or was made with
other settings or code. So records can be copied, whatever their modification times. This module is imported at every
start of Snakemake, so it must not import torch or pandas.
"""

from __future__ import annotations

import atexit
import functools
import math
import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from unlocked._utils.console import say
from unlocked.errors import choose
from unlocked.papers.run import Run
from unlocked.planning.plan import Item, Plan
from unlocked.store import integrity
from unlocked.store.catalogue import Catalogue
from unlocked.store.checkpoints import explain_unused
from unlocked.store.migrations import resolve_record_folder
from unlocked.workflow import fork_server
from unlocked.workflow._choice import Choice, choose_all

AGAIN = "UNLOCKED_AGAIN"  # environment variable of jobs: the runs to train again although they have a valid record
_DEADLINE = "UNLOCKED_DEADLINE"  # environment variable by which a cluster's jobs get the deadline of the whole call
EVERY = "*"  # value of that variable for all runs
RULES = "train", "train_processes"


def is_newer_than_items(records: Iterable[str], files: Iterable[str]) -> bool:
    """Return whether a record is newer than the files drawn from it.

    Uses the time at which the record was copied here (ctime), because copies can keep old modification times.
    """
    drawn = min((os.stat(path).st_mtime for path in files if os.path.exists(path)), default=math.inf)
    return any(os.stat(path).st_ctime > drawn for path in records)


class Call:
    """One call of Snakemake: which runs and items it makes again, and how its training jobs run.

    `workflow` is Snakemake's object of this name, `options` are the command-line options of all training jobs.
    With a `choice`, only its runs are trained.
    """

    def __init__(self, plan: Plan, results: Path, options: str, workflow: Any, choice: Choice | None = None) -> None:
        self.plan = plan
        self.choice = choice or choose_all(plan, Catalogue(plan, results))
        self.results = results
        self.options = options
        self.workflow = workflow
        self.rules = {
            *map(workflow.modifier.modify_rulename, RULES)
        }  # a workflow that imports this one can rename them
        on_cpu = plan.runtime.get("device", "cpu") == "cpu"
        self.forks = on_cpu and plan.runtime.get("threads", 1) == 1  # whether jobs are forks of the preloaded process
        self.is_valid = self.choice.catalogue.is_valid
        self.listen = functools.cache(lambda: fork_server.listen(plan))
        self.start_early = functools.cache(self._start_early)
        self.say_once = functools.cache(say)
        self._tell_choice = functools.cache(self._print_choice)
        self.forced = functools.cache(self._forced)
        if workflow.is_main_process and self.choice.hours:
            os.environ[_DEADLINE] = f"{time.time() + 3600 * self.choice.hours:.1f}"
        if not workflow.is_main_process:  # in a cluster job, whose runs share one preloaded process
            self.listen()
        elif not on_cpu and workflow.local_exec and "gpu" not in workflow.global_resources:
            workflow.register_resource("gpu", 1)  # one training at a time; `--resources gpu=N` allows more

    def folder(self, name: str) -> Path:
        """Return the folder of a run's record."""
        return self.choice.catalogue.folder(name)

    def summaries(self, runs: Iterable[str]) -> list[str]:
        """Return the files by which Snakemake tracks runs: `summary.json`, or a mark if they can pause."""
        if self.choice.pauses:
            return [str(self.folder(name).parent / "logs" / f"{name}.turn") for name in runs]
        return [self._summary(self.folder(name)) for name in runs]

    def _summary(self, folder: Path) -> str:
        """Return the path of a record's summary.

        Release 0.1.0 named the folders of records differently. The path of such a record contains `/./`, so that it
        matches no rule's output and Snakemake does not try to make it.
        """
        if (place := resolve_record_folder(folder)) != folder and self.is_valid(folder.name):
            return f"{place.parent}/./{place.name}/summary.json"
        return str(folder / "summary.json")

    def needs_of_run(self, name: str) -> list[str]:
        """Return the input files of a run's training job: the description of its data set, if it uses one.

        Snakemake calls this while it plans, so a run without a valid record is also marked here to be trained. With
        `--touch` its record is accepted instead, as made by the current code. Raises `SettingError` if the plan has no
        such run.
        """
        data = (self.plan.runs.get(name) or self.plan.runs[choose("run", name, self.plan.runs)]).data_set
        if self.workflow.is_main_process and not self.is_valid(name):
            self._make_again(self.summaries([name]))
            self._note_checkpoint(name)
            if name not in self.choice.threads:
                self.start_early()
            if warning := self.plan.scale.papers[self.plan.runs[name].paper].warning:
                self.say_once(warning)
            if self.workflow.touch and not self.workflow.dryrun:
                integrity.override_validity(self.folder(name), self.plan.runs[name].code)
        return [str(self.results / "data" / f"{data.name}.json")] if data else []

    def _note_checkpoint(self, name: str) -> None:
        """Say if a run's furthest checkpoint is from other code, and how to go on with it."""
        for saved in self.choice.catalogue.list_saved(name)[:1]:
            if not saved.fits(self.plan.runs[name]):
                self.say_once(explain_unused(saved, self.plan.runs[name]))

    def needs_of_item(self, item: Item, files: Iterable[str]) -> Callable[[Any], list[str]]:
        """Return the function by which Snakemake gets an item's input files: the records that the item reads.

        The function also marks the item to be drawn again if a record is missing, invalid or newer than the item's
        `files`. If the call trains only some runs or none, the item is always drawn again.
        """

        def needs(_: object) -> list[str]:
            self._tell_choice()
            read = self.summaries(name for name in item.runs if name in self.choice.runs)
            if self.workflow.is_main_process and not (
                self.choice.is_whole and all(map(self.is_valid, item.runs)) and not is_newer_than_items(read, files)
            ):
                self._make_again(files)
            return read

        return needs

    def _print_choice(self) -> None:
        """Sum up the choice. A dry run lists its runs, too, below Snakemake's own output."""
        if self.workflow.dryrun and self.choice.notes:
            atexit.register(print, *filter(None, self.choice.runs.values()), *self.choice.notes, sep="\n")
        else:
            for line in self.choice.notes:
                say(line)

    def list_chosen(self) -> list[str]:
        """Return the records that a choice asks for, also for items that cannot be drawn yet."""
        self._tell_choice()
        return [] if self.choice.is_whole else self.summaries(self.choice.runs)

    @functools.cached_property
    def priorities(self) -> dict[str, int]:
        """The priority of each item and run.

        The papers' items come before ours. Among both, drawing comes before training, the cheapest item is trained
        first, and of an item's runs the longest. The runs of a choice keep its order.
        """
        seconds = {name: run.estimate().seconds for name, run in self.plan.runs.items()}
        items = sorted(self.plan.items.values(), key=lambda item: sum(map(seconds.__getitem__, item.runs)))
        order = [] if self.choice.is_whole else [*self.plan.items, *self.choice.runs]
        for group in ([item for item in items if item.config.label], items):
            order += [item.name for item in group]
            order += [name for item in group for name in sorted(item.runs, key=seconds.__getitem__, reverse=True)]
        return {name: place for place, name in enumerate(reversed([*order, *seconds]))}

    def prioritise(self, name: str) -> Callable[[Any], int]:
        """Return the function by which Snakemake gets an item's priority."""
        return lambda wildcards: self.priorities[name]

    def _make_again(self, files: Iterable[str]) -> None:
        """Mark existing files to be made again, as `--forcerun` does."""
        self.workflow.dag.forcefiles.update(filter(os.path.exists, files))

    def _start_early(self) -> None:
        """Start loading torch while Snakemake is still planning, if it will train on this machine."""
        workflow = self.workflow
        acts = workflow.executor_plugin is not None and not workflow.dryrun and not workflow.touch
        if acts and workflow.local_exec and self.forks:
            self.listen()
            fork_server.wake()

    def begin(self) -> dict[str, Run]:
        """Return the runs that will be trained; called before the first job."""
        self.listen()
        jobs = [] if self.workflow.touch else self.workflow.dag.needrun_jobs()
        return {job.wildcards.run: self.plan.runs[job.wildcards.run] for job in jobs if job.rule.name in self.rules}

    def _forced(self) -> list[str]:
        """Return the runs that options like `--forcerun` name, or `[EVERY]` for all runs.

        The main process stores them in the environment, through which jobs on other machines get them.
        """
        if self.workflow.is_main_process:
            asked = self.workflow.dag_settings
            names = {*asked.forcerun, *(asked.targets if asked.forcetargets else ())}
            every = asked.forceall or not self.rules.isdisjoint(names)
            os.environ[AGAIN] = EVERY if every else " ".join(Path(name).parent.name for name in names)
        return os.environ.get(AGAIN, "").split()

    def options_of(self, name: str) -> str:
        """Return the command-line options of a run's training job."""
        again = not {name, EVERY}.isdisjoint(self.forced())
        is_here = self.workflow.is_main_process and self.workflow.local_exec
        alone = not self.forks or (self.plan.runs[name].processes > 1 and not is_here)
        options = self.options
        if threads := self.choice.threads.get(name):
            options += f" --runtime threads={threads}"
            alone = True
        if self.choice.hours:
            options += f" --deadline {os.environ.get(_DEADLINE) or time.time() + 3600 * self.choice.hours}"
        return options + " --again" * again + " --alone" * alone

"""Shows the progress of a running workflow and the time left, and at its end what was built and what failed.

A terminal gets one bar that is redrawn; a log file gets a line now and then. How far a training has come is read from
its log, so this works the same on a laptop and on a cluster.
"""

import functools
import logging
import re
import shutil
import sys
import threading
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from unlocked._utils.console import say
from unlocked._utils.units import human_time, plural
from unlocked.store import integrity
from unlocked.workflow.choice import LONG
from unlocked.workflow.setup import Setup

DRAWING = 1.0  # estimated seconds of a job that trains nothing
EVERY = 30.0  # least seconds between two lines; later a tenth of the time so far, so that days take few lines
BAR = 20  # characters
FOLLOWED = 2  # most trainings at a time whose logs are shown
STEP = re.compile(r"\S+ (?P<done>\d+)/(?P<total>\d+) (?:(?:.* )?test_accuracy=(?P<accuracy>[\d.]+))?")
ERASE = "\r\x1b[K"  # the line of the bar


class Progress:
    """Follows the jobs of Snakemake's `workflow` in a thread. `seconds` are the estimates of the runs."""

    def __init__(self, workflow: Any, setup: Setup, seconds: Mapping[str, float], is_brief: bool) -> None:
        self.workflow = workflow
        self.setup = setup
        self.runs: dict[Any, str] = {}
        self.drawings: list[Any] = []
        self.estimates = seconds
        self.seconds: dict[Any, float] = {}
        self.shares: dict[Any, float] = {}  # of each job, how much is done
        self.lines_read: dict[Any, int] = {}
        self._add_jobs()
        self.has_bar = is_brief and sys.stderr.isatty()
        self.say_once = functools.cache(self._say)
        self.started = time.time()
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self._follow, daemon=True)
        self.thread.start()
        for handler in logging.getLogger("snakemake.logging").handlers:
            if is_brief and not isinstance(handler, logging.FileHandler):
                handler.setLevel(logging.WARNING)

    def _add_jobs(self) -> None:
        """Follow the jobs that are new, as they are at the start and after a checkpoint."""
        dag = self.workflow.dag
        for job in [job for job in list(dag.jobs) if job not in self.shares and dag.needrun(job) and job.log]:
            self.shares[job] = 0.0
            self.seconds[job] = DRAWING
            if (name := job.wildcards.get("run")) in self.setup.catalogue.runs:
                self.runs[job] = name
                self.lines_read[job] = 0
                self.seconds[job] = self.estimates.get(name) or self.setup.catalogue.estimate_seconds(name)
            elif job.rule.name in self.setup.plan.items:
                self.drawings.append(job)

    def _say(self, line: str) -> None:
        if self.has_bar:
            print(ERASE, end="", file=sys.stderr)
        say(line)

    def _follow(self) -> None:
        last_line = 0.0
        while not self.ended.wait(1.0) and threading.main_thread().is_alive():
            self.update()
            elapsed = time.time() - self.started
            if self.has_bar:
                text = self.describe(elapsed, BAR)[: shutil.get_terminal_size().columns - 1]
                print(ERASE + text, end="\r", file=sys.stderr, flush=True)
            elif elapsed - last_line >= max(EVERY, elapsed / 10):
                say(self.describe(elapsed))
                last_line = elapsed

    def update(self) -> None:
        """Note how far each job has come, and pass on what the logs of trainings have to say."""
        self._add_jobs()
        running = _ungroup(self.workflow.scheduler.running) & self.runs.keys()
        finished = {job for job, share in self.shares.items() if share < 1 and self.workflow.dag.finished(job)}
        for job in (running | finished) & self.runs.keys():
            self._read_training(job, is_followed=len(running) <= FOLLOWED and self.seconds[job] > LONG)
        self.shares |= dict.fromkeys(finished, 1.0)

    def _read_training(self, job: Any, is_followed: bool) -> None:
        lines = _read_log(job)
        first, last = self.setup.catalogue.find_remaining_range(self.runs[job])
        for line in lines[self.lines_read[job] :]:
            if step := STEP.match(line):
                share = int(step["done"]) / max(1, int(step["total"]))
                self.shares[job] = min(0.999, max(0.0, share - first) / max(last - first, 1e-9))
                if is_followed and step["accuracy"]:
                    self._say(f"{self.runs[job]}: test accuracy {float(step['accuracy']):.1%} after {share:.1%} of it")
            elif is_followed or line.startswith("unlocked: "):
                self.say_once(line.removeprefix("unlocked: "))
        self.lines_read[job] = len(lines)

    def describe(self, elapsed: float, bar: int = 0) -> str:
        """Return a line such as `41%, 120 of 305 runs, 3 of 50 figures and tables, about 4 minutes left`."""
        total = sum(self.seconds.values()) or 1.0
        done = sum(self.seconds[job] * share for job, share in self.shares.items())
        parts = [f"{'█' * int(bar * done / total):░<{bar}} {done / total:.0%}".strip()]
        for jobs, kind in ((self.runs, "runs"), (self.drawings, "figures and tables")):
            if jobs:
                parts.append(f"{sum(self.shares[job] == 1 for job in jobs)} of {len(jobs)} {kind}")
        if failed := self.workflow.scheduler.failed:
            parts.append(f"{len(failed)} failed")
        if done >= min(total / 10, LONG):
            budget = 3600 * (self.setup.settings.hours or float("inf"))
            parts.append(f"about {human_time(max(0.0, min(elapsed * total / done, budget) - elapsed))} left")
        return ", ".join(parts)

    def end(self) -> None:
        """Stop following, and print what was done. The errors of failed jobs come last, each once."""
        self.ended.set()
        self.thread.join()
        self.update()
        catalogue = self.setup.catalogue
        ended = {name: job for job, name in self.runs.items() if self.shares[job] == 1}
        trained = [name for name in ended if integrity.is_valid(catalogue.folder(name), catalogue.runs[name])]
        drawn = sum(self.shares[job] == 1 for job in self.drawings)
        parts = [f"trained {plural(len(trained), 'run')}"]
        if self.drawings:
            parts[0] += f" and built {drawn} of {len(self.drawings)} figures and tables"
        if paused := len(ended) - len(trained):
            parts.append(f"{plural(paused, 'run')} paused or not begun, for a later call")
        if stuck := [name for name in trained if any("does not learn" in line for line in _read_log(ended[name])[-1:])]:
            parts.append(f"{plural(len(stuck), 'run')} ended above the loss of guessing, such as {stuck[0]}")
        self._say(f"after {human_time(time.time() - self.started)}: {'; '.join(parts)}")
        for line in dict.fromkeys(map(self._explain_failure, _ungroup(self.workflow.scheduler.failed))):
            say(line)

    def _explain_failure(self, job: Any) -> str:
        """Return the error with which a job's log ends, or else the usual causes of an end without one."""
        for line in _read_log(job)[-1:]:
            if line.startswith("unlocked: "):
                return line.removeprefix("unlocked: ")
        if line := self.setup.explain_full_disk():
            return line
        advice = "; if memory ran out, use fewer --cores" if job in self.runs else ""
        return f"a job of the rule {job.rule.name} failed, see above{advice}"


def _ungroup(jobs: Iterable[Any]) -> set[Any]:
    """Return jobs of Snakemake, with the members of each group in its place."""
    return {member for job in list(jobs) for member in (job.jobs if job.is_group() else [job])}


def _read_log(job: Any) -> list[str]:
    """Return the complete lines of a job's log; none while it waits in a cluster's queue."""
    try:
        return Path(job.log[0]).read_text(encoding="utf-8", errors="replace").split("\n")[:-1]
    except OSError, IndexError:
        return []

"""Shows the progress of a running workflow, and at its end what was built and what failed.

A terminal gets one bar that is redrawn; a log file gets a line now and then. Which jobs have ended is known from
Snakemake's scheduler, and how far a training is from its log, so this works the same on a laptop and on a cluster.
"""

from __future__ import annotations

import bisect
import math
import re
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from unlocked._utils.console import say
from unlocked._utils.paths import PROGRAM
from unlocked._utils.units import human_time, plural
from unlocked.planning.plan import Plan
from unlocked.store import integrity
from unlocked.store.catalogue import STARTING as STARTING
from unlocked.store.checkpoints import BESIDE, CUT_SHORT, RESTARTS, describe_progress
from unlocked.workflow.scheduling import Call
from unlocked.workflow.terminal import STATUS

EVERY = 30.0  # least seconds between two lines of a log; later a tenth of the time so far, so that days take few lines
TICK = 1.0  # seconds between two looks at the jobs
DRAWING = 1.0  # estimated core seconds for a figure or table
MEMORY = 120.0  # least seconds over which the speed is measured
_LONG = 3 * 3600.0  # planned seconds from which even a rough estimate is worth giving
LOGGED = re.compile(rb"^\S+ (\d+)/(\d+) ", re.MULTILINE)  # a line that `tracking.Recorder` prints after an evaluation
_TESTED = re.compile(rb"^\S+ (\d+)/(\d+) (?:.* )?test_accuracy=([\d.]+) .*\n", re.MULTILINE)
_NOT_LEARNING = re.compile(rb"^\S+ does not learn: .*", re.MULTILINE)  # a line that may follow it
_NOTICE = re.compile(
    rf"^(?:unlocked: )?(.* (?:{RESTARTS}|{CUT_SHORT}|{re.escape(BESIDE)}|is damaged).*)\n", re.MULTILINE
)
TAIL = 4000  # bytes at the end of a log that are searched for the last evaluation
SHOWN = 2  # maximum number of runs named in a line
FAILURES = 10  # maximum number of failed jobs that are named
OPENED = 3  # maximum number of files that the last line names
BAR = 30  # most characters of the bar


class Speed:
    """The speed of a workflow in estimated core seconds per second: as planned at first, then as observed.

    It is measured over the last third of the time so far, so that it follows a machine that gets busy or free.
    """

    def __init__(self, planned: float, longest: float) -> None:
        """`longest` is the estimate of the longest job, whose progress is only seen at its evaluations."""
        self.planned = planned
        self.memory = max(MEMORY, longest)
        self.times = [0.0]
        self.works = [0.0]

    def observe(self, seconds: float, work: float) -> None:
        """Note that `work` was done in the first `seconds`."""
        self.times.append(seconds)
        self.works.append(work)

    @property
    def value(self) -> float:
        """The present speed. The plan counts as much as an observation over a tenth of the least time."""
        now = self.times[-1]
        weight = self.memory / 10
        first = max(0, bisect.bisect(self.times, now - max(self.memory, now / 3)) - 1)
        done = max(0.0, self.works[-1] - self.works[first])
        return (done + weight * self.planned) / (now - self.times[first] + weight)


class Progress:
    """The progress of one call of the workflow."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.runs = call.begin()
        self.started = time.time()
        jobs = list(call.workflow.dag.needrun_jobs())
        self._trainings = {job.wildcards.run: job for job in jobs if job.rule.name in call.rules and self.runs}
        self.drawings = [job for job in jobs if job.rule.name in call.plan.items]
        self.items = len(self.drawings)
        chosen = call.choice.seconds
        self.estimates = {}
        for name, run in self.runs.items():
            done, _ = call.choice.catalogue.find_stretch(name)
            self.estimates[name] = chosen.get(name, (1 - done) * run.estimate().seconds + STARTING)
        self.at_once = count_at_once(call.plan, call.workflow, call.workflow.local_exec)
        self._busy = min(self.at_once, len(self.estimates) or self.items or 1)  # jobs that share the observed speed
        self.speed = Speed(self._busy, max(self.estimates.values(), default=0.0))
        self.took: dict[str, float] = {}  # the runs that are done, with the seconds after which they were seen to be
        self.failed: dict[Any, str] = {}  # names by job
        self._warned: set[str] = set()  # runs that were reported not to learn
        self._ended = threading.Event()

    def start(self, bar: bool = True) -> None:
        """Print what will be done, then start a background thread that shows the progress.

        `bar` says whether a terminal gets a bar; otherwise it gets lines, as a log file does.
        """
        if self.estimates:
            say(self.beginning())
        if self.estimates or self.items:
            threading.Thread(target=self._go_on, args=[bar and STATUS.is_live], daemon=True, name="progress").start()

    def _go_on(self, is_live: bool) -> None:
        last_line = 0.0
        while not self._ended.wait(TICK) and threading.main_thread().is_alive():
            with (
                STATUS.lock,
                suppress(OSError, RuntimeError),
            ):  # the scheduler changed a set meanwhile: look again later
                if self._ended.is_set():
                    return
                running = self._look()
                seconds = time.time() - self.started
                if is_live:
                    STATUS.show(self.bar(running, STATUS.width))
                elif seconds - last_line >= max(EVERY, seconds / 10):
                    say(self._line(running))
                    last_line = seconds

    def _look(self) -> dict[str, float]:
        """Note which jobs have ended, and name new failures. Returns the running runs, as `running` yields them."""
        self.took |= (ended := dict(self.finished()))
        for job in _single_jobs(self.call.workflow.scheduler.failed):
            if job not in self.failed:
                self.failed[job] = job.wildcards.run if job.rule.name in self.call.rules else job.rule.name
                if len(self.failed) <= FAILURES:
                    STATUS.clear()
                    logs = [path for path in map(Path, job.log) if path.is_file() and path.stat().st_size]
                    say(f"{self.failed[job]} failed" + "".join(f": see {path}" for path in logs))
        running = dict(self.running())
        self._relay_notices([*running, *ended])
        if len(running) <= SHOWN:
            self._relay_tests(name for name in running if self.runs[name].estimate().seconds > _LONG)
        for name in running.keys() - self._warned:
            if self.estimates[name] > MEMORY and (warning := self._find_warning(name)):  # short ones are counted later
                self._warned.add(name)
                STATUS.clear()
                say(warning)
        self.speed.observe(time.time() - self.started, self._work_done(running))
        return running

    def _relay_notices(self, runs: Iterable[str]) -> None:
        """Print what the logs of runs say about published curves, unused checkpoints and evaluations cut short."""
        for name in runs:
            for line in _NOTICE.findall((self._read_log(name) or b"").decode(errors="replace")):
                STATUS.clear()
                self.call.say_once(line)

    def _relay_tests(self, runs: Iterable[str]) -> None:
        """Print the latest test accuracy of runs, once."""
        for name in runs:
            for step, total, accuracy in _TESTED.findall(self._read_log(name) or b"")[-1:]:
                STATUS.clear()
                place = "the end" if step == total else describe_progress(self.runs[name], int(step))
                self.call.say_once(f"{name}: test accuracy {100 * float(accuracy):.1f} % at {place}")

    def beginning(self) -> str:
        """Return the first line.

        For example: `12 runs to train, 2 at a time; 3 of them from checkpoints on; 8 there already`.
        """
        begun = sum(self.call.choice.catalogue.find_checkpoint(name) is not None for name in self.runs)
        there = sum(job.rule.name in self.call.rules for job in self.call.workflow.dag.jobs) - len(self.runs)
        takes = f"{self.at_once} at a time"
        if (seconds := self.left({})) > _LONG:
            takes = f"roughly {human_time(seconds)} (machines differ threefold) with {takes}"
        parts = [
            f"{plural(len(self.runs), 'run')} to train, {takes}",
            f"{begun} of them from checkpoints on" * (begun > 0),
            f"{there} there already" * (there > 0),
        ]
        return "; ".join(filter(None, parts))

    def line(self) -> str:
        """Return a line for a log file.

        For example: `41 of 305 runs done; 3 of 50 figures and tables; running: acid-ring-… (60%); about 4 min left`.
        """
        return self._line(self._look())

    def _line(self, running: dict[str, float]) -> str:
        shown = []
        for name, part in running.items():  # with the steps of earlier calls, so that a resumed run is not at 0%
            first, last = self.call.choice.catalogue.find_stretch(name)
            shown.append(f"{name[:80]} ({part + (1 - part) * first / last:.0%})")
        more = f" and {len(shown) - SHOWN} more" * (len(shown) > SHOWN)
        parts = [
            f"{len(self.took)} of {plural(len(self.estimates), 'run')} done",
            f"{self.drawn} of {self.items} figures and tables" * bool(self.items),
            f"{len(self.failed)} failed" * bool(self.failed),
            f"running: {', '.join(shown[:SHOWN])}{more}" * bool(shown),
            f"about {human_time(self.left(running))} left" if self._knows_speed else "",
        ]
        return "; ".join(filter(None, parts))

    def bar(self, running: dict[str, float], width: int) -> str:
        """Return the line for a terminal: `████░░░░░░  41%  runs 120/305  figures and tables 3/50  4.1 min left`."""
        share = max(self._work_done(running) / self._work, min(1.0, (time.time() - self.started) / self._allowed))
        parts = [
            f"{int(100 * share):3d}%",
            f"runs {len(self.took)}/{len(self.estimates)}" * bool(self.estimates),
            f"figures and tables {self.drawn}/{self.items}" * bool(self.items),
            f"{len(self.failed)} failed" * bool(self.failed),
            f"{human_time(self.left(running))} left" if self._knows_speed else "",
        ]
        text = "  ".join(filter(None, parts))
        length = max(0, min(BAR, width - len(text) - 1))
        full = int(share * length)
        return f"{'█' * full}{'░' * (length - full)} {text}".strip()

    def end(self) -> str:
        """Stop showing the progress, and return a line on what was done.

        For example: `trained 305 runs and built 48 of 50 figures and tables in 9.1 min; 2 jobs failed; not built: …`.
        """
        with STATUS.lock:
            self._ended.set()
            STATUS.clear()
            self._look()
        may_pause = self.took if self.call.choice.pauses else ()
        left = [name for name in may_pause if not integrity.is_valid(self.call.folder(name), self.runs[name])]
        done = [f"{'finished' if left else 'trained'} {plural(len(self.took) - len(left), 'run')}"] * bool(
            self.estimates
        )
        done += [f"built {self.drawn} of {self.items} figures and tables"] * bool(self.items)
        missing = [job.rule.name for job in self.drawings if not self.call.workflow.dag.finished(job)]
        stuck = [name for name in self.took if name not in left and self._find_warning(name)]
        parts = [
            f"{' and '.join(done) or 'ended'} in {human_time(time.time() - self.started)}",
            f"{plural(len(left), 'run')} paused or not begun, for a later call" if left else "",
            f"{plural(len(stuck), 'run')} ended above the loss of guessing, such as {stuck[0]}" if stuck else "",
            f"{plural(len(self.failed), 'job')} failed" * bool(self.failed),
            f"not built: {', '.join(missing[:4])}{f' and {len(missing) - 4} more' * (len(missing) > 4)}"
            * bool(missing),
        ]
        return "; ".join(filter(None, parts))

    def list_held_back(self) -> list[str]:
        """Return the papers' tables and figures that were not built because a job before them failed."""
        waiting = (job for job in self.drawings if not self.call.workflow.dag.finished(job) and job not in self.failed)
        return [job.rule.name for job in waiting if self.failed and self.call.plan.items[job.rule.name].experiments]

    @property
    def drawn(self) -> int:
        """The number of figures and tables that this call has built."""
        return sum(map(self.call.workflow.dag.finished, self.drawings))

    def finished(self) -> Iterator[tuple[str, float]]:
        """Yield the runs that have finished since the last look, with the seconds since the start."""
        is_finished = self.call.workflow.dag.finished
        seconds = time.time() - self.started
        return ((name, seconds) for name, job in self._trainings.items() if name not in self.took and is_finished(job))

    def running(self) -> Iterator[tuple[str, float]]:
        """Yield the runs that are being trained, with the fraction of this call's steps that is done."""
        jobs = _single_jobs(self.call.workflow.scheduler.running)
        for name in sorted({job.wildcards.run for job in jobs if job.rule.name in self.call.rules} - {*self.took}):
            if (tail := self._read_log(name)) is not None:
                found = LOGGED.findall(tail)
                share = max((int(step) / max(1, int(total)) for step, total in found[-1:]), default=0.0)
                first, last = self.call.choice.catalogue.find_stretch(name)
                yield name, min(1.0, max(0.0, share - first) / (last - first))

    def _read_log(self, name: str) -> bytes | None:
        """Return the end of a run's log, or None if it has none yet because it waits in a cluster's queue."""
        log = self.call.folder(name).parent / "logs" / f"{name}.log"
        with suppress(FileNotFoundError), log.open("rb") as file:
            if file.seek(max(0, log.stat().st_size - TAIL)):
                file.readline()  # which has lost its beginning
            return file.read()
        return None

    def _find_warning(self, name: str) -> str:
        """Return the line by which a run says after its latest evaluation that it does not learn, if there is one."""
        found = _NOT_LEARNING.search(LOGGED.split(self._read_log(name) or b"")[-1])
        return found[0].decode(errors="replace") if found else ""

    def left(self, running: dict[str, float]) -> float:
        """Estimate the remaining seconds at the speed that is observed. The last run cannot be shared among cores."""
        ended = {*self.took, *self.failed.values()}
        rest = [own * (1 - running.get(name, 0.0)) for name, own in self.estimates.items() if name not in ended]
        work = sum(rest) + DRAWING * (self.items - self.drawn)
        allowed = self._allowed - (time.time() - self.started)
        return min(max(work, max(rest, default=0.0) * self._busy) / self.speed.value, max(0.0, allowed))

    @property
    def _allowed(self) -> float:
        """The seconds from the start to the deadline."""
        return 3600 * (self.call.choice.hours or math.inf)

    @property
    def _knows_speed(self) -> bool:
        """Whether enough work was observed to tell the time left."""
        done = self.speed.works[-1]
        return done >= self._work / 10 or done >= MEMORY

    @property
    def _work(self) -> float:
        return sum(self.estimates.values()) + DRAWING * self.items

    def _work_done(self, running: dict[str, float]) -> float:
        parts = {**running, **dict.fromkeys(self.took, 1.0)}
        return sum(self.estimates[name] * part for name, part in parts.items()) + DRAWING * self.drawn


def count_at_once(plan: Plan, workflow: Any, is_local: bool) -> int:
    """Return how many trainings run at the same time: as many as there are cores for, or GPUs on this machine."""
    runtime = plan.runtime
    cores = workflow.resource_settings.cores or 1  # a dry run needs none
    if not is_local:
        return max(1, int(workflow.nodes or cores))
    limits = [int(cores) // int(runtime.get("threads", 1))]
    if runtime.get("device", "cpu") != "cpu":
        gpus = workflow.global_resources["gpu"] if "gpu" in workflow.global_resources else 1  # noqa: SIM401 - no dict
        limits.append(int(getattr(gpus, "value", gpus)))
    return max(1, min(limits))


def _single_jobs(jobs: Iterable[Any]) -> list[Any]:
    """Return jobs of Snakemake, with the members of each group in its place."""
    return [one for job in list(jobs) for one in (job.jobs if job.is_group() else [job])]


def what_to_open(call: Call, figures: Path) -> str:
    """Return the last line of a successful call, which says where the results are."""
    targets = list(call.workflow.dag_settings.targets)
    scale = call.plan.scale.name
    items = call.plan.items
    if "report" in targets:
        return f"open {call.results / scale / 'report.html'}"
    if not (call.choice.is_whole or targets):
        targets = [name for name in call.choice.items if items[name].config.label]
    if 0 < len(targets) <= OPENED and all(target in items for target in targets):
        endings = {"figure": "pdf", "table": "md"}
        files = (f"{items[t].stem(figures, scale)}.{endings[items[t].config.kind]}" for t in targets)
        return f"open {' '.join(files)}"
    options = f" --scale {scale}" * (not call.choice.is_whole)  # the target of this name would train all other runs
    return f"tables and figures are in {figures / scale}; `{PROGRAM} report{options}` makes one page of all"

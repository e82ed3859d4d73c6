"""Keeps Snakemake's scheduler from spinning (snakemake#3744), from hanging at a stop, and from ignoring priorities.

While a limit on the rate of jobs is set, as it is by default, the scheduler starts a timer after every pass, and each
timer causes another pass. So every finished job adds a chain of passes that never ends. One timer at a time is enough
to notice that the limit allows jobs again, and the limit itself stays as it is.

On a cluster, Snakemake also loses the reason why a group of jobs failed, and multiplies a time limit by its size.
"""

from __future__ import annotations

import functools
import heapq
import re
import threading
from typing import Any

from unlocked._utils.console import say
from unlocked.workflow.terminal import STATUS

START_TIMER = "_schedule_reevalutation"  # the scheduler's method, in Snakemake's spelling


def allow_one_timer(scheduler: Any) -> None:
    """Let Snakemake's `JobScheduler` start a timer only if none with the same delay is running."""
    if not (hasattr(scheduler, START_TIMER) and hasattr(scheduler, "_open_jobs")):  # a version that works otherwise
        return
    waiting: set[float] = set()  # delays of the running timers

    def wake(delay: float) -> None:
        waiting.discard(delay)
        scheduler._open_jobs.release()

    def start_timer(delay: float) -> None:
        if delay not in waiting:
            waiting.add(delay)
            timer = threading.Timer(delay, wake, [delay])
            timer.daemon = True  # the workflow does not wait for it at its end
            timer.start()

    setattr(scheduler, START_TIMER, start_timer)


def allow_signals(scheduler: Any) -> None:
    """Make the scheduler's lock re-entrant. Call this before any job starts.

    Its handler of SIGTERM takes the lock, and would wait for ever if the signal came while the same thread held it.
    """
    if hasattr(scheduler, "_lock"):
        scheduler._lock = threading.RLock()


def sample_by_priority(scheduler: Any) -> None:
    """Let `--scheduler-subsample` consider the jobs with the highest priority instead of random ones."""
    kind: Any = type(scheduler)
    if getattr(scheduler, "subsample", None) and isinstance(getattr(kind, "open_jobs", None), property):

        def list_first(self: Any) -> list[Any]:
            return heapq.nlargest(self.subsample, kind.open_jobs.fget(self), key=lambda job: job.priority)

        scheduler.__class__ = type(kind.__name__, (kind,), {"open_jobs": property(list_first)})


def show_cluster_errors(scheduler: Any) -> None:
    """Print why the cluster has refused or ended a job, each reason once."""
    executor = getattr(scheduler, "_executor", None)
    if (report := getattr(executor, "print_job_error", None)) is None:
        return
    shown = set()

    def show(job: Any, msg: str | None = None, **more: Any) -> None:
        reason = " ".join((msg or "").partition("sbatch call:")[0].split())
        if reason and (kind := re.sub(r"\d+", "", reason)) not in shown:
            shown.add(kind)
            STATUS.clear()
            say(reason + "".join(f" See {log}" for log in more.get("aux_logs") or ()))
        report(job, msg, **more)

    vars(executor)["print_job_error"] = show


@functools.cache
def limit_group_time() -> None:
    """Let short runs that share a job ask for the time that `--set-resources` names, not for a multiple of it."""
    from snakemake.jobs import GroupJob

    summed = GroupJob.resources.fget

    def limited(group: Any) -> Any:
        resources = summed(group)
        given = group.dag.workflow.resource_settings.overwrite_resources
        if str(group.groupid).startswith("short_runs") and any("runtime" in given.get(j.rule.name, ()) for j in group):
            group._resources["runtime"] = max(job.resources["runtime"] for job in group)
            return summed(group)
        return resources

    GroupJob.resources = property(limited)

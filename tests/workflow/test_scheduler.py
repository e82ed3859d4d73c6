"""Tests that Snakemake's scheduler has one timer at most, and that a limit on the rate of jobs still holds."""

import subprocess
import sys
import threading
from types import SimpleNamespace

from snakemake.scheduling.job_scheduler import JobScheduler

import flow
from unlocked.workflow import scheduler

SNAKEFILE = """
from unlocked.workflow import scheduler

rule all:
    input: expand("{k}.done", k=range(5))

rule one:
    output: touch("{k}.done")

onstart:
    scheduler.allow_one_timer(workflow.scheduler)
"""


def test_passes_share_a_timer(monkeypatch):
    timers = []

    def make_timer(_, function, arguments):
        return SimpleNamespace(start=lambda: timers.append(lambda: function(*arguments)))

    monkeypatch.setattr(threading, "Timer", make_timer)
    own = JobScheduler.__new__(JobScheduler)
    own._open_jobs = threading.Semaphore(0)
    scheduler.allow_one_timer(own)
    for _ in range(100):
        own._schedule_reevalutation(1)
    assert len(timers) == 1
    timers.pop()()
    assert [own._open_jobs.acquire(blocking=False) for _ in range(2)] == [True, False]
    own._schedule_reevalutation(1)
    assert len(timers) == 1


def test_a_workflow_at_its_limit_goes_on(tmp_path):
    """The limit lets two jobs start at once, although there are cores for all. Only a timer starts the others."""
    (tmp_path / "Snakefile").write_text(SNAKEFILE)
    line = [
        sys.executable,
        "-m",
        "snakemake",
        "--cores",
        "8",
        "--scheduler",
        "greedy",
        "--max-jobs-per-timespan",
        "2/1s",
    ]
    done = subprocess.run(line, cwd=tmp_path, env=flow.environment(), capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    assert {line for line in done.stderr.splitlines() if line.startswith("Execute ")} <= {
        "Execute 1 jobs...",
        "Execute 2 jobs...",
    }
    assert len(list(tmp_path.glob("*.done"))) == 5

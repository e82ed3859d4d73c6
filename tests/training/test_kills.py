"""Tests that killing the workflow or its jobs with SIGKILL at random moments neither loses nor changes results."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from comparison import assert_same_items, assert_same_records
from flow import LITTLE, environment, finish, workflow
from unlocked import seeding
from unlocked.store import record

pytestmark = pytest.mark.faults

ITEMS = ("acid_figure_1", "acid_gap_to_allreduce")
KINDS = ("everything", "Snakemake", "a job", "a fork", "the warm process")
KILLS = int(os.environ.get("UNLOCKED_TEST_KILLS", "10"))


@pytest.fixture
def start() -> Iterator[Callable]:
    """Return a function that starts a workflow in a folder; processes that are left at the end are killed."""
    groups: list[int] = []

    def go(line: list[str], folder: Path) -> subprocess.Popen:
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        process = subprocess.Popen(line, cwd=folder, env=environment(), start_new_session=True, **quiet)
        groups.append(process.pid)
        return process

    yield go
    for group in groups:
        with suppress(ProcessLookupError):
            os.killpg(group, signal.SIGKILL)


def family(process: subprocess.Popen) -> dict[str, list[psutil.Process]]:
    """Return the processes of a workflow by kind: training jobs, the preloaded process, and its forks."""
    found: dict[str, list[psutil.Process]] = {"a job": [], "the warm process": [], "a fork": []}
    for child in psutil.Process(process.pid).children(recursive=True):
        with suppress(psutil.Error):
            words = {*child.cmdline()}
            above = {*child.parent().cmdline()}
            kind = "a job" if {"unlocked", "train"} <= words else "the warm process" if "serve" in words else ""
            if kind and words != above:
                found[kind].append(child)
            elif kind:
                found["a fork"].append(child)
    return found


def strike(process: subprocess.Popen, kind: str) -> None:
    """Send SIGKILL to everything, to Snakemake alone, or to one of its processes, and wait until Snakemake has ended.

    If no process of the given kind is running, everything is killed.
    """
    if struck := family(process).get(kind):
        with suppress(psutil.NoSuchProcess):
            struck[0].kill()
        process.wait(timeout=300)
        return
    (os.kill if kind == "Snakemake" else os.killpg)(process.pid, signal.SIGKILL)
    process.wait()


@pytest.mark.long
def test_kills_change_nothing(tmp_path: Path, start: Callable) -> None:
    """After any number of kills, the next call produces results identical to those of an undisturbed workflow."""
    calm = tmp_path / "calm"
    stormy = tmp_path / "stormy"
    line = workflow(*ITEMS)
    calm.mkdir()
    stormy.mkdir()
    assert finish(line, calm).returncode == 0
    draws = seeding.generator(0, "kills")
    kills = 0
    while kills < KILLS:
        process = start(line, stormy)
        kind = str(draws.choice(KINDS))
        with suppress(subprocess.TimeoutExpired):
            process.wait(timeout=float(draws.uniform(1, 9)))
        if process.returncode is None:
            strike(process, kind)
            kills += 1
        else:  # finished before it was killed: start again without records
            assert process.returncode == 0
            assert_same_records(stormy / "results", calm / "results")
            shutil.rmtree(stormy / "results")
    done = finish(line, stormy)
    assert done.returncode == 0, done.stderr
    assert not list((stormy / "results").rglob("*.partial"))
    assert_same_records(stormy / "results", calm / "results")
    assert_same_items(stormy / "paper_figures", calm / "paper_figures")


@pytest.mark.long
def test_a_call_after_snakemake_alone_was_killed(tmp_path: Path, start: Callable) -> None:
    """If only Snakemake is killed, its jobs write checkpoints and end; the next call continues from these."""
    line = workflow("acid_figure_1", little=LITTLE.replace("epochs=60", "epochs=8"))
    process = start(line, tmp_path)
    deadline = time.monotonic() + 120
    while not list(tmp_path.glob("results/quick/acid/*.partial/checkpoint-*.pt")):
        assert process.poll() is None
        assert time.monotonic() < deadline
        time.sleep(0.02)
    started = psutil.Process(process.pid).children(recursive=True)
    strike(process, "Snakemake")
    assert psutil.wait_procs(started, timeout=60)[1] == []
    done = finish(line, tmp_path)
    assert done.returncode == 0, done.stderr
    records = [record.load(folder) for folder in record.load_all(tmp_path / "results")["folder"]]
    assert {"completed"} == {one.summary["status"] for one in records}
    assert sum(one.summary["provenance"]["resumed"] for one in records) >= 1

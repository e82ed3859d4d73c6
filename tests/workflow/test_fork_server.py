"""Tests workflow jobs that run in forks of a preloaded process: their errors, stops and kills, and a clean end."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from unlocked.planning.plan import Plan
from unlocked.store import record
from unlocked.workflow.fork_client import ADDRESS

LITTLE = ["seeds=[0]", "acid.training.workers=4", "acid.training.optim.epochs=20"]
CODE = """
import os, sys
from unlocked.planning import plan
from unlocked.workflow import fork_client, fork_server
fork_server.listen(plan.Plan('quick', {0}, {{'wandb': 'disabled', 'checkpoint_minutes': 0}}))
print(os.environ[fork_client.ADDRESS], flush=True)
sys.stdin.read()
"""
Job = Callable[..., subprocess.Popen]


@pytest.fixture(scope="module")
def run() -> str:
    return Plan("quick", LITTLE, only=["acid_figure_1"]).item("acid_figure_1").runs[0]


@pytest.fixture
def call(monkeypatch: pytest.MonkeyPatch) -> Iterator[psutil.Process]:
    """A stand-in for a running workflow, whose preloaded process is used by the jobs that the test starts."""
    line = [sys.executable, "-c", CODE.format(LITTLE)]
    process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    monkeypatch.setenv(ADDRESS, process.stdout.readline().strip())
    yield psutil.Process(process.pid)
    process.communicate()
    assert process.returncode or not Path(os.environ[ADDRESS].rpartition(os.pathsep)[2]).exists()


@pytest.fixture
def job(start_command: Callable, tmp_path: Path) -> Job:
    """Return a function that starts an `unlocked` command as a job of that workflow."""
    folders = ["--results", tmp_path / "results", "--figures", tmp_path / "figures"]
    own = ["--set", *LITTLE, "--runtime", "wandb=disabled", "checkpoint_minutes=0"]
    return lambda *words: start_command(*words, *folders, *own)


def test_jobs_are_forks_of_one_process(call: psutil.Process, job: Job, tmp_path: Path) -> None:
    """The preloaded process starts with the first job, survives failed jobs, and ends with the workflow.

    If one figure of a job fails, the others are still drawn.
    """
    assert call.children() == []
    done = job("item", "acid_table_1")
    out, err = done.communicate(timeout=600)
    assert (done.returncode, err) == (0, "")
    assert all(Path(line).is_file() for line in out.split())
    (warm,) = call.children()
    failed = job("item", "acid_figure_1", "acid_table_2")
    out, err = failed.communicate(timeout=600)
    assert failed.returncode == 2
    assert err.startswith("unlocked: acid_figure_1 was not drawn: 3 of its 3 runs have no record ")
    assert len(err.splitlines()) == 1
    assert str(tmp_path / "figures/quick/acid/table_2.md") in out.split()
    assert call.children() == [warm]
    call.kill()
    warm.wait(timeout=20)


def wait_for(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 600
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.faults
@pytest.mark.long
@pytest.mark.parametrize("struck", ["job stopped", "job killed", "fork killed", "warm process killed", "call killed"])
def test_nothing_is_lost_and_nobody_left(call: psutil.Process, job: Job, run: str, tmp_path: Path, struck: str) -> None:
    """Whichever process is stopped or killed, no progress is lost and no other process is left running.

    If the job or the workflow ends, the fork writes a checkpoint and ends. If the fork is killed, the job itself
    continues from the last checkpoint. If the preloaded process is killed, the fork completes the job.
    """
    folder = tmp_path / "results" / "quick" / "acid" / run
    started = job("train", "--runs", run)
    wait_for(lambda: list(folder.with_name(f"{run}.partial").glob("checkpoint-*.pt")))
    (warm,) = call.children()
    (fork,) = warm.children()
    if struck.startswith("job"):
        started.send_signal(signal.SIGTERM if struck == "job stopped" else signal.SIGKILL)
        wait_for(lambda: not fork.is_running())
    else:
        {"fork killed": fork, "warm process killed": warm, "call killed": call}[struck].kill()
    _, err = started.communicate(timeout=600)
    wait_for(lambda: not fork.is_running())
    ended = struck in ("fork killed", "warm process killed")  # then the job or its fork completes the run
    assert started.returncode == {"job killed": -signal.SIGKILL}.get(struck, 0 if ended else 128 + signal.SIGTERM)
    assert "checkpoint is kept" in err or ended or struck == "job killed"
    assert (folder / "summary.json").exists() == ended
    if not ended:
        assert job("train", "--runs", run).wait(timeout=600) == 0
    assert record.load(folder).summary["provenance"]["resumed"] == (struck != "warm process killed")

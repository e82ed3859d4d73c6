"""Tests the message about a training that was killed by a signal: it names run and signal, and says what to do."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from unlocked.workflow import kill_notice


@pytest.mark.parametrize("status", [0, 1, 2, 128, 128 + signal.SIGTERM, 128 + signal.SIGINT, 255])
def test_other_ends_speak_for_themselves(status: int) -> None:
    assert kill_notice.describe_kill(status, "a-run") is None


@pytest.mark.parametrize(("number", "memory"), [(signal.SIGKILL, True), (signal.SIGSEGV, False)])
def test_a_killed_job_ends_with_one_line(number: signal.Signals, memory: bool) -> None:
    """The program prints one line and exits with the job's own status, so that Snakemake sees the job fail."""
    line = [sys.executable, "-m", "unlocked.workflow.kill_notice", str(128 + number), "a-run"]
    done = subprocess.run(line, capture_output=True, text=True, timeout=120)
    assert done.returncode == 128 + number
    (told,) = done.stderr.splitlines()
    assert told.startswith(f"unlocked: a-run was ended by {number.name}: the next call continues")
    assert ("use fewer --cores" in told) == memory

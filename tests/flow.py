"""Helpers that run the workflow in a separate process, from any folder."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from unlocked.planning.config import ROOT

LITTLE = "seeds=[0] acid.training.workers=4 acid.training.optim.epochs=60 acid.training.evaluation.points=4"


def environment(root: Path = ROOT, **more: str) -> dict[str, str]:
    """Return this process's environment for the source code at `root`, without W&B variables left by other tests."""
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("WANDB_")}
    return inherited | {"PYTHONPATH": str(root / "src"), "OMP_NUM_THREADS": "1", **more}


def snakemake(*words: str, settings: tuple[str, ...], root: Path = ROOT, profile: str = "default") -> list[str]:
    """Return a Snakemake command with the workflow and a profile of this repository, or of a copy at `root`."""
    own = ["--snakefile", str(root / "Snakefile"), "--workflow-profile", str(root / "profiles" / "default")]
    own += ["--profile", str(root / "profiles" / profile)] if profile != "default" else ["--cores", "2"]
    return [sys.executable, "-m", "snakemake", *words, *own, "--config", *settings]


def workflow(*items: str, settings: tuple[str, ...] = (), little: str = LITTLE) -> list[str]:
    """Return a Snakemake command for a very small workflow that writes checkpoints often."""
    return snakemake(*items, settings=("wandb=disabled", "checkpoint_minutes=0.002", f"set={little}", *settings))


def finish(line: list[str], folder: Path, **options: Any) -> subprocess.CompletedProcess:
    """Run a command to its end, and return the finished process."""
    options = {"env": environment(), "timeout": 600} | options
    return subprocess.run(line, cwd=folder, capture_output=True, text=True, **options)

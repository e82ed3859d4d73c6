"""Tests the configuration of the W&B sweep: its command, expanded as a W&B agent does, trains valid runs."""

import argparse
import itertools
import os
import subprocess
from pathlib import Path

import pytest
import yaml

from fakes import wandb_here
from unlocked import cli
from unlocked.planning.config import ROOT, run_from_file

SWEEP = yaml.safe_load((ROOT / "workflow" / "sweeps" / "learning_rate.yaml").read_text())


def commands() -> list[list[str]]:
    """Return the command for every grid point, with `${args_no_hyphens}` replaced as a W&B agent does."""
    keys, values = zip(*((key, own["values"]) for key, own in SWEEP["parameters"].items()), strict=True)
    points = [
        [f"{key}={value}" for key, value in zip(keys, point, strict=True)] for point in itertools.product(*values)
    ]
    start = [word for word in SWEEP["command"] if word != "${args_no_hyphens}"]
    return [start + point for point in points]


def started(folder: Path, line: list[str], place: str) -> list[str]:
    """Run a command with a fake `python` in the folder `place`; check that it is called, and return its arguments."""
    python = folder / place / "python"
    python.parent.mkdir(parents=True)
    python.write_text(f'#!/bin/sh\necho {place}\nprintf "%s\\n" "$@"\n')
    python.chmod(0o755)
    path = f"{folder / 'bin'}:{os.environ['PATH']}"
    done = subprocess.run(line, cwd=folder, env={"PATH": path}, capture_output=True, text=True, check=True)
    found, *words = done.stdout.splitlines()
    assert found == place
    return words


def test_every_point_is_a_run_of_its_own(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The command of every grid point has valid arguments and settings, and no two points are the same run.

    It uses the Python of the checkout's environment if there is one, and of the active environment otherwise.
    """
    assert SWEEP["method"] == "grid"
    first = commands()[0]
    start = started(tmp_path, first, "bin")
    assert start == started(tmp_path, first, ".venv/bin")
    assert start[:3] == ["-m", "unlocked", "train"]
    points = [
        [*start[2 : len(start) - len(SWEEP["parameters"])], *line[-len(SWEEP["parameters"]) :]] for line in commands()
    ]
    monkeypatch.chdir(ROOT)
    ids = set()
    for line in points:
        parsed: argparse.Namespace = cli.parser().parse_args(line)
        (config,) = parsed.configs
        run = run_from_file(config, parsed.change)
        assert run.runtime.wandb == "online"
        ids.add(run.id)
    assert len(ids) == len(points) == 36


def test_a_point_that_was_trained_before_is_sent_to_the_sweep(tiny_run, trained, monkeypatch, tmp_path):
    finished = trained(tiny_run())
    with wandb_here(monkeypatch, tmp_path) as server:
        monkeypatch.setenv("WANDB_SWEEP_ID", "second")
        monkeypatch.setenv("WANDB_RUN_ID", "point")
        assert trained(tiny_run({"runtime.wandb": "online"})).is_same(finished)
    assert server.runs["point"]["summary"]["test_accuracy"] == finished.summary["metrics"]["test_accuracy"]

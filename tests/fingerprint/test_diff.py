"""Tests `unlocked plan --stale` and `--same-results` in a repository with one commit and a scale of few runs."""

import os
import shutil
import subprocess
import sys

import pytest

from unlocked.planning.config import ROOT

# What the command does, for two runs instead of a scale, whose plan takes seconds to read.
ASK = """
import sys
from unlocked.fingerprint import diff
from unlocked.papers.acid.settings import Acid, AllReduce
runs = {run.id: run for run in (Acid(), AllReduce())}
stale = diff.find_stale("HEAD", runs)
print(*stale.lines("two", 2), sep="\\n")
if sys.argv[1:]:
    diff.declare_same(stale)
"""


@pytest.fixture
def checkout(tmp_path):
    for name in ("src", "configs", "workflow"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for words in ("init -q", "add .", "-c user.name=test -c user.email=test@example.org commit -qm first"):
        subprocess.run(["git", *words.split()], cwd=tmp_path, check=True)
    return tmp_path


def run(checkout, *words):
    environment = os.environ | {"PYTHONPATH": str(checkout / "src")}
    done = subprocess.run([sys.executable, *words], cwd=checkout, env=environment, capture_output=True, text=True)
    return done.stdout + done.stderr


def replace(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def test_a_moved_trainer_and_an_edited_loop_are_reported_until_they_are_declared(checkout):
    acid = checkout / "src/unlocked/papers/acid"
    (acid / "training.py").rename(acid / "simulation.py")
    for name in ("settings.py", "study_settings.py", "sharpness.py"):
        replace(acid / name, "unlocked.papers.acid.training", "unlocked.papers.acid.simulation")
    said = run(checkout, "-c", ASK, "declare")
    assert "two: trained again: 1 of 2 runs" in said
    assert "moved: unlocked.papers.acid.simulation.GossipTraining, from unlocked.papers.acid.training." in said
    replace(checkout / "src/unlocked/training/loop.py", "STEPS_PER_CHECK = 16", "STEPS_PER_CHECK = 8")
    said = run(checkout, "-c", ASK, "declare")
    assert "two: trained again: 2 of 2 runs" in said
    assert said.splitlines()[1:] == ["  changed: unlocked.training.loop.run_loop"]
    assert run(checkout, "-c", ASK) == "two: nothing is trained again\n"


def test_runs_with_other_settings_are_no_all_clear(checkout):
    replace(checkout / "configs/acid/training.yaml", "weight_decay: 5.0e-4", "weight_decay: 1.0e-4")
    new, rest = run(checkout, "-m", "unlocked", "plan", "--stale").splitlines()
    assert new.startswith("quick: new, or with other settings: ")
    assert rest == "quick: nothing else is trained again"


@pytest.mark.long
def test_a_shipped_scale_can_be_asked(checkout):
    (checkout / "paper_figures/photographs").mkdir(parents=True)
    shutil.copy(ROOT / "paper_figures/photographs/runs.csv", checkout / "paper_figures/photographs")
    for words in ("add .", "-c user.name=test -c user.email=test@example.org commit -qm shipped"):
        subprocess.run(["git", *words.split()], cwd=checkout, check=True)
    said = run(checkout, "-m", "unlocked", "plan", "--scale", "photographs", "--stale")
    assert said == "photographs: nothing is trained again\n"

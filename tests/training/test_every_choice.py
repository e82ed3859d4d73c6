"""Trains a few steps with every switch and choice of the settings, in processes with only the command's imports."""

import itertools
import subprocess
import sys
from contextlib import suppress

import pytest
import yaml

import flow
from scales import run_from
from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.settings import list_dotted_names, list_fields

SMALL = {"data.name": "digits", "data.train_limit": 64, "data.test_limit": 16, "model.width": 0.0625, "workers": 4}
SMALL |= {"optim.batch_size": 8, "optim.epochs": 0.5, "evaluation.points": 1, "evaluation.recalibration_batches": 1}
SMALL |= {"measure.batches": 1, "measure.batch_size": 8, "runtime.wandb": "disabled"}
SMALL |= {"runtime.force": True}  # for bfloat16 on any processor
NETS = {"acid": {"model.name": "mlp"}, "forward_gradient": {"model.name": "resnet18_2"}}
# What a choice may need beside it
ENABLING = [{}, {"pairing": "availability"}, {"space": "weight"}, {"span": True}, {"guess": "random"}]
# These need a GPU or a server. Other data sets than digits need files: `tests/vision` makes and reads such.
IMPOSSIBLE = {("runtime.backend", "nccl"), ("runtime.wandb", "online")}
# Each training is a fork of a process that has done what every such command does before it builds a training.
FORKS = """
import os, sys
import sympy  # torch imports it at the first gradient, which would take most of the time of each fork
from unlocked import cli
from unlocked.training import runner
runner.vision_data.load("digits"), runner.provenance.describe_process()
for path in sys.stdin:
    if not os.fork():
        os.dup2(os.open(path.strip() + ".log", os.O_WRONLY | os.O_CREAT), 1), os.dup2(1, 2)
        os._exit(cli.main(["train", path.strip(), "--again"]))
    print(os.wait()[1], flush=True)
"""


def list_choices():
    """Return the kinds of run that offer a choice, by paper, setting and value."""
    choices = {}
    for kind in (kind for paper in PAPERS.values() for kind in paper.kinds):
        for name, spec in list_fields(kind):
            for value in (False, True) if spec.kind is bool else spec.rule.allowed() or ():
                if name != "data.name" and (name, value) not in IMPOSSIBLE:
                    choices.setdefault((kind.paper, name, value), []).append(kind)
    return choices


CHOICES = list_choices()


def build_run(paper, name, value):
    for kind, more in itertools.product(CHOICES[paper, name, value], ENABLING):
        defaults = {
            key: spec.default for key, spec in list_fields(kind) if key in ("engine", "method", "target", "guess")
        }
        small = {key: entry for key, entry in (SMALL | NETS[paper]).items() if key in list_dotted_names(kind)}
        with suppress(SettingError):
            return run_from({"paper": paper, **defaults, **small, **more, name: value})
    pytest.fail("no run takes this choice: add what it needs to ENABLING")


@pytest.fixture(scope="module")
def train(tmp_path_factory):
    """Return a function that trains a run, unless that was done, and returns what the command has printed."""
    folder = tmp_path_factory.mktemp("choices")
    environment = flow.environment(TORCHDYNAMO_DISABLE="1")  # a `long` test really compiles
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": folder, "env": environment}
    printed = {}

    def call(run):
        if run not in printed:
            (folder / str(len(printed))).write_text(yaml.safe_dump(run.settings()))
            print(len(printed), file=process.stdin, flush=True)
            printed[run] = process.stdout.readline() + (folder / f"{len(printed)}.log").read_text()
        return printed[run]

    with subprocess.Popen([sys.executable, "-u", "-c", FORKS], **options) as process:
        yield call


@pytest.mark.long
@pytest.mark.parametrize(("paper", "name", "value"), CHOICES)
def test_it_trains(paper, name, value, train):
    printed = train(build_run(paper, name, value))
    assert "1 of 1 runs trained" in printed, printed

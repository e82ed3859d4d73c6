"""Small runs of forward gradients for tests: their settings, their data, and functions that train them."""

import functools
from pathlib import Path
from typing import Any

from torch import Tensor

from comparison import train_here
from scales import make_quick_run
from unlocked.papers.forward_gradient.training import ForwardTraining
from unlocked.store import record
from unlocked.vision import data as vision_data
from unlocked.vision.data import Dataset

TINY: dict[str, Any] = {
    "data.train_limit": 96,
    "data.test_limit": 50,
    "model.width": 0.0625,
    "optim.batch_size": 16,
    "optim.epochs": 1,
    "evaluation.points": 2,
    "measure.batch_size": 16,
}


def tiny(**settings: Any) -> Any:
    """Return a run of six steps on the digits. Names of settings have double underscores instead of dots."""
    dotted = {key.replace("__", "."): value for key, value in settings.items()}
    return make_quick_run("forward_gradient", dotted, TINY | {"runtime.wandb": "disabled"})


@functools.cache
def digits(device: str = "cpu") -> Dataset:
    return vision_data.load("digits", train_limit=96, test_limit=50, device=device)


def fresh(**settings: Any) -> ForwardTraining:
    """Return a training before its first step."""
    return ForwardTraining(tiny(**settings), digits(settings.get("runtime__device", "cpu")))


def advance(training: ForwardTraining, steps: int | None = None) -> ForwardTraining:
    """Make the first `steps` steps, or all, without evaluations."""
    for number in range(training.total if steps is None else steps):
        training.step(number)
    return training


def recorded(run: Any, folder: Path, data: Dataset | None = None) -> record.Record:
    """Train a run to the end and return its record."""
    return train_here(run, folder, data or digits())


def parameters(training: ForwardTraining) -> dict[str, Tensor]:
    """Return copies of all parameters, keyed by name."""
    return {name: p.detach().clone() for name, p in training.net.named_parameters()}

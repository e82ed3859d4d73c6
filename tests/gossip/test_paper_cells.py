"""Tests the settings of the paper's tables for a few gradients: its networks and image sizes, on random images."""

from typing import Any

import numpy as np
import pytest
import torch
from trainings import advance_all

from unlocked.papers.acid.paper import kind_of
from unlocked.settings import build, nest
from unlocked.training.runner import build_training
from unlocked.vision.data import Dataset, Split

pytestmark = pytest.mark.slow

FEW = {
    "workers": 4,
    "optim.batch_size": 2,
    "optim.epochs": 1.0,
    "optim.warmup_epochs": 0.5,
    "data.train_limit": 16,
    "data.test_limit": 4,
    "evaluation.points": 1,
    "evaluation.recalibration_batches": 2,
    "evaluation.train_limit": 4,
}
IMAGENET = {
    "data.name": "imagenet",
    "model.name": "resnet50",
    "optim.epochs": 0.5,
    "optim.milestones": [1 / 3, 2 / 3, 8 / 9],
    "data.test_limit": 2,
    "evaluation.train_limit": 2,
    "evaluation.workers": "never",
}


def noise(name: str, size: int) -> Dataset:
    """Return a data set of random images, 16 for training and 4 for testing, with crops and flips."""
    draws = torch.Generator().manual_seed(0)
    pixels = torch.randint(256, (20, 3, size, size), generator=draws)
    labels = torch.randint(10, (20,), generator=draws)
    train, test = (
        Split(pixels[part].byte(), labels[part], (0.5,) * 3, (0.29,) * 3, "crop_flip", 4)
        for part in (slice(16), slice(16, 20))
    )
    return Dataset(name, train, test, 10, 3, size, "noise", "none")


def metrics_of(data: Dataset, settings: dict[str, Any], gradients: int) -> dict[str, Any]:
    """Train a run with the paper's settings and return its metrics, after checks that every such run must pass."""
    run = build(kind_of(settings), nest(FEW | settings))
    training: Any = build_training(run, data)
    advance_all(training)
    metrics = training.measure(training.spans).metrics
    counts = training.counts()
    assert counts["gradients"] == gradients
    assert np.isfinite([metrics["train_loss"], metrics["test_loss"]]).all()
    right = metrics["test_accuracy"] * len(data.test)
    assert right == pytest.approx(round(right))
    if run.method != "allreduce":
        assert metrics["consensus_distance"] > 0
        assert counts["communications"] > 0
    return metrics


@pytest.mark.parametrize(
    "cell",
    [
        {"method": "acid", "graph": "ring", "model.width": 0.25},
        pytest.param({"method": "acid", "graph": "ring"}, marks=pytest.mark.long),
        pytest.param({"method": "acid", "graph": "exponential"}, marks=pytest.mark.long),
        pytest.param({"method": "baseline", "graph": "ring", "rate": 2.0}, marks=pytest.mark.long),
        pytest.param({"method": "baseline", "graph": "exponential"}, marks=pytest.mark.long),
        pytest.param({"method": "baseline", "graph": "complete"}, marks=pytest.mark.long),
        {"method": "allreduce"},
    ],
)
def test_cifar10_cells(cell: dict[str, Any]) -> None:
    """ResNet-18 trains on 32×32 images with crops and flips."""
    metrics = metrics_of(noise("cifar10", 32), cell, gradients=8)
    assert cell["method"] == "allreduce" or 0 <= metrics["worker_test_accuracy_min"] <= 1


@pytest.mark.parametrize(
    ("cell", "size"),
    [
        ({"method": "acid", "graph": "exponential", "workers": 2, "model.width": 0.25}, 64),
        pytest.param({"method": "acid", "workers": 4}, 224, marks=pytest.mark.long),
        pytest.param({"method": "baseline", "graph": "complete", "workers": 2}, 224, marks=pytest.mark.long),
        pytest.param({"method": "allreduce", "workers": 2}, 224, marks=pytest.mark.long),
    ],
)
def test_imagenet_cells(cell: dict[str, Any], size: int) -> None:
    """ResNet-50 trains for a few gradients on 224×224 images, or a narrow one on 64×64 images."""
    metrics_of(noise("imagenet", size), IMAGENET | cell, gradients=4)

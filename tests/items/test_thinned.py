"""Tests, with tiny runs, the items whose runs a scale defines itself, so that no error ends days of training."""

from pathlib import Path

import pytest

from unlocked.papers.forward_gradient import estimator_error
from unlocked.planning.config import load_scale
from unlocked.planning.plan import Plan
from unlocked.report.build import build
from unlocked.training import runner

ACID = {
    "training.data.name": "digits",
    "training.data.augmentation": "none",
    "training.data.test_limit": 50,
    "training.model.width": 0.03125,
    "training.optim.epochs": 0.75,
    "training.optim.batch_size": 16,
    "training.optim.warmup_epochs": 0,
    "training.evaluation.points": 2,
    "training.evaluation.train_limit": 50,
    "training.evaluation.worker_images": 20,
    "training.evaluation.recalibration_batches": 1,
    "large.data": "digits",
    "large.epochs": 0.75,
    "points": 2,
    "disagreement": 16,
    "regimes.mlp": "{model.name: mlp, model.width: 1}",
    "regimes.scale_model": "{data.train_limit: 1280, optim.epochs: 1, optim.warmup_epochs: 0, evaluation.points: 2}",
}
FORWARD = {
    "widths": [0.03125, 0.0625],
    "large.data": "digits",
    "training.data.name": "digits",
    "training.model.width": 0.0625,
    "training.data.augmentation": "none",
    "training.data.train_limit": 64,
    "training.data.test_limit": 40,
    "training.optim.batch_size": 32,
    "training.optim.epochs": 1,
    "training.evaluation.points": 2,
    "training.measure.batch_size": 16,
    "training.measure.batches": 1,
}
SMALL = {"acid": ACID, "forward_gradient": FORWARD}
OVERRIDES = ["seeds=[0]", *(f"{paper}.{key}={value}" for paper in SMALL for key, value in SMALL[paper].items())]


@pytest.mark.long
@pytest.mark.parametrize("scale", ["photographs", "gpu"])
def test_items_with_runs_of_their_own_are_drawn(scale: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(estimator_error, "DRAWS", 2)
    chosen = [
        f"{paper}_{item}"
        for paper, own in load_scale(scale).papers.items()
        for item, changes in own.items.items()
        if "needs" in changes
    ]
    plan = Plan(scale, OVERRIDES, {"wandb": "disabled"}, only=chosen)
    runner.train(list(plan.runs.values()), tmp_path / "results")
    for item in plan.items.values():
        files = build(item, plan, tmp_path / "results", tmp_path / "figures")
        assert sorted(path.suffix[1:] for path in files) == sorted(item.suffixes), item.name

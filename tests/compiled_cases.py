"""Runs that cover every compiled step, and the comparison of one such step with the plain one."""

import copy
import dataclasses
import itertools

import pytest
import torch
from torch.utils._pytree import tree_flatten_with_path

from papers.forward_gradient.runs import tiny
from unlocked.training import runner

RESNET = {"model.name": "resnet18", "model.width": 0.05}  # 3, 6, 13 and 26 channels: few weights are aligned
GOSSIP = RESNET | {"workers": 6, "optim.batch_size": 16, "optim.clip": 1.0, "optim.epochs": 2, "evaluation.points": 1}
ACID = {
    "released": GOSSIP | {"method": "acid", "dynamics": "released", "gradient_read": "stored"},
    "theory": GOSSIP | {"method": "acid", "gradient_read": "event", "model.name": "conv", "model.width": 1},
    "baseline": GOSSIP | {"method": "baseline", "gradient_read": "start", "model.name": "mlp", "model.width": 1},
    "allreduce": GOSSIP | {"method": "allreduce"},
}
BLOCKS = {"model.name": "resnet18_2", "runtime.log_every": 2, "optim.epochs": 2, "evaluation.points": 1}
FORWARD = {
    "local guess": BLOCKS | {"guess": "local", "space": "weight", "auxiliary": "cnn"},
    "random guess": BLOCKS | {"guess": "random", "space": "weight", "probes": "linear"},
    "ntk guess": BLOCKS | {"target": "local", "guess": "ntk", "space": "activity", "auxiliary": "mlp"},
    "predsim": BLOCKS | {"target": "local", "guess": "local", "auxiliary": "predsim"},
    "intermediate": BLOCKS | {"target": "intermediate", "guess": "random", "distribution": "rademacher"},
    "backpropagation": BLOCKS | {"guess": "global"},
    "frozen": BLOCKS | {"guess": "frozen"},
}
NAMES = [*ACID, *FORWARD]
ROUNDING = 2e-4  # of a step's change in float32; leaving out weight decay, a mixing or a statistic gives 1e-3 or more


def make_run(name, tiny_run, **runtime):
    more = {f"runtime.{key}": value for key, value in runtime.items()}
    return tiny_run(ACID[name] | more) if name in ACID else tiny(**FORWARD[name] | more)


def build(run, **runtime):
    run = dataclasses.replace(run, runtime=dataclasses.replace(run.runtime, **runtime))
    return runner.build_training(run, runner.load_data(runner.data_key(run)))


def list_tensors(state):
    """Return copies of a state's tensors by part, such as the parameters or BatchNorm's running variances."""
    parts = {}
    for path, value in sorted(tree_flatten_with_path(state)[0], key=lambda leaf: str(leaf[0])):
        if torch.is_tensor(value):
            statistic = next((kind for kind in ("running_mean", "running_var", "tracked") if kind in str(path)), "")
            parts.setdefault(f"{path[0].key} {statistic}", []).append(value.double().cpu().flatten())
    return {name: torch.cat(values) for name, values in parts.items()}


def assert_steps_alike(ours, plain, skipped=0, steps=1, tolerance=ROUNDING):
    """Check that two trainings change the same state alike, after `ours` has made the `skipped` steps alone."""
    stepping = ours.advance(0, 0)
    for _ in itertools.islice(stepping, skipped):
        pass
    plain.restore(copy.deepcopy(ours.state()))
    before = list_tensors(ours.state())
    for each in (stepping, plain.advance(0, skipped)):
        assert len([*itertools.islice(each, steps)]) == steps
    found, expected = (list_tensors(training.state()) for training in (ours, plain))
    assert found.keys() == expected.keys()
    for name, after in expected.items():
        change = (after - before[name]).norm() if name in before else after.norm()
        assert (found[name] - after).norm() <= tolerance * change + 2e-7 * after.norm(), name


def assert_measures_alike(ours, plain):
    plain.restore(copy.deepcopy(ours.state()))
    for step in (1, 2):
        found, expected = (training.alignment(step) for training in (ours, plain))
        assert found.keys() == expected.keys()
        for name, values in expected.items():
            assert found[name] == pytest.approx(values, rel=1e-3, abs=1e-6, nan_ok=True), name

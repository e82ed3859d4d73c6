"""Runs the code snippets of the `AsyncGossip` guide and the README, with one worker and little data.

`test_frameworks.py` runs those for frameworks.
"""

import re
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from unlocked.gossip import AsyncGossip
from unlocked.planning.config import ROOT

pytestmark = pytest.mark.usefixtures("alone")
GUIDE = "docs/async_gossip.md"


def having(word: str, page: str = GUIDE) -> str:
    """Return the only snippet of a page that contains this word."""
    snippets = re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    (found,) = [snippet for snippet in snippets if word in snippet]
    return found


@pytest.fixture
def names() -> dict[str, Any]:
    """Return the variables that the snippets assume."""
    torch.manual_seed(0)
    x = torch.randn(64, 4)
    model = nn.Linear(4, 2)
    return {
        "AsyncGossip": AsyncGossip,
        "torch": torch,
        "model": model,
        "optimizer": torch.optim.SGD(model.parameters(), lr=0.1),
        "loader": DataLoader(TensorDataset(x, x[:, :2]), batch_size=16),
        "loss_fn": nn.MSELoss(),
    }


def learnt(names: dict[str, Any]) -> bool:
    """Return whether the model's weight is close to the linear map that generated the targets."""
    return float((names["model"].weight.detach() - torch.eye(2, 4)).norm()) < 1.0


@pytest.mark.parametrize("page", [GUIDE, "README.md"])
def test_the_loop(names: dict[str, Any], page: str) -> None:
    with mock.patch.object(dist, "init_process_group"):
        for _ in range(5):
            exec(having("momentum=True", page), names)
    assert learnt(names)


def test_the_strength() -> None:
    exec(having("best_strength"), names := {})
    assert 0 < names["strength"] <= 1


def test_many_workers_in_one_process(capsys: pytest.CaptureFixture[str]) -> None:
    torch.manual_seed(0)
    exec(having("import simulate"), {"torch": torch})
    baseline, accelerated = map(float, capsys.readouterr().out.split())
    assert accelerated < baseline / 2


def test_stop_and_resume(names: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Resuming restores the state that was saved after three steps, although the model has changed since."""
    monkeypatch.chdir(tmp_path)
    names |= {"dist": dist, "scheduler": torch.optim.lr_scheduler.StepLR(names["optimizer"], 1)}
    with AsyncGossip(names["model"], names["optimizer"]) as names["gossip"]:
        for x, y in [*names["loader"]][:3]:
            names["loss_fn"](names["model"](x), y).backward()
            names["gossip"].step()
            names["scheduler"].step()
        saving, resuming = having("torch.save({").split("for name, state", 1)
        exec(saving, names)
        weight = names["model"].weight.detach().clone()
        names["model"].weight.data.zero_()
        names["optimizer"].param_groups[0]["lr"] = 1.0
        exec(f"for name, state{resuming}", names)
        assert names["gossip"].statistics()["steps"] == 3
    assert torch.equal(names["model"].weight, weight)
    assert names["optimizer"].param_groups[0]["lr"] == pytest.approx(1e-4)


def test_an_outer_optimiser(names: dict[str, Any]) -> None:
    exec(having("outer="), names)
    assert names["gossip"]._vectors.outer.defaults["nesterov"]
    names["gossip"].close()


def test_a_worker_of_several_ranks(names: dict[str, Any]) -> None:
    """The snippet for workers of several ranks runs, here with a single rank."""
    names |= {"machines": 1, "DistributedDataParallel": nn.parallel.DistributedDataParallel}
    names["init_device_mesh"] = dist.device_mesh.init_device_mesh
    exec(having("init_device_mesh").replace('"cuda", (machines, 8)', '"cpu", (machines, 1)'), names)
    names["parallel"](torch.ones(3, 4)).sum().backward()
    names["optimizer"].step()
    assert names["gossip"].statistics()["steps"] == 1
    names["gossip"].close()

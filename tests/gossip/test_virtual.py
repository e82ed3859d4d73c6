"""Tests `simulate`: its dynamics agree with `replay`, and invalid arguments are refused."""

import re
import subprocess
import sys
from pathlib import Path

import networkx as nx
import pytest
import torch
from torch import Tensor

from unlocked.errors import SettingError
from unlocked.gossip import replay, schedule, simulate, topology
from unlocked.gossip.momentum import Constants

GRAPH = nx.Graph([(2, 0), (0, 1), (1, 3)])
SLOPES = torch.linspace(-1, 1, 12, dtype=torch.float64).view(4, 3)
START = torch.zeros(4, 3, dtype=torch.float64)


def linear(x: Tensor, workers: Tensor) -> Tensor:
    """Return losses whose gradients are the same everywhere, so that `replay` can be given the same gradients."""
    return (x * SLOPES[workers]).sum(1)


@pytest.mark.parametrize("constants", [None, Constants.baseline(), Constants(0.3, 0.5, 0.8)])
def test_the_dynamics_are_the_references(constants: Constants | None) -> None:
    x, distances = simulate(linear, START, lr=0.1, steps=10, graph=GRAPH, rate=2.0, constants=constants, seed=3)
    drawn = schedule.poisson(GRAPH, 2.0, 40, 3)
    events = [
        ("gradient", t, i, SLOPES[i]) if kind == schedule.GRADIENT else ("communication", t, i, j)
        for kind, t, i, j in zip(drawn.kind, drawn.time, drawn.i, drawn.j, strict=True)
    ]
    expected, _ = replay(events, START, constants or Constants.accelerated(*topology.chi(GRAPH, 2.0)), 0.1)
    torch.testing.assert_close(x, expected)
    assert len(distances) == 10
    assert not START.any()


def test_a_full_link_sets_the_rate() -> None:
    """With transfers of 4 gradient times, a ring is as one with the rate 1/4, also in its momentum."""
    for transfer, rate in ((4.0, 0.25), (0.5, 1.0)):
        limited, asked = (
            simulate(linear, START, lr=0.1, steps=20, **one)[0] for one in ({"transfer": transfer}, {"rate": rate})
        )
        torch.testing.assert_close(limited, asked)


@pytest.mark.parametrize("equal", [True, False])
def test_compression_keeps_the_mean_and_gains_on_a_full_link(equal: bool) -> None:
    draws = torch.Generator().manual_seed(0)
    slopes, noise = torch.randn(2, 4, 512, generator=draws, dtype=torch.float64)
    start = noise[[0] * 4] if equal else noise

    def train(**options: float) -> tuple[Tensor, list[float]]:
        return simulate(lambda x, own: (x * slopes[own]).sum(1), start, lr=0.1, steps=100, momentum=False, **options)

    exact, fine, coarse = (train(compression=bits)[0] for bits in (None, 16, 4))
    torch.testing.assert_close(coarse.mean(0), exact.mean(0), rtol=0, atol=1e-12)
    assert 0 < (fine - exact).abs().max() < 1e-3 < (coarse - exact).abs().max()
    assert sum(train(transfer=8.0, compression=4)[1]) < sum(train(transfer=8.0)[1]) / 4


def test_refuses() -> None:
    with pytest.raises(SettingError, match=r"loss = \(\): must give one number per worker"):
        simulate(lambda x, workers: linear(x, workers).mean(), START, lr=0.1, steps=2)
    with pytest.raises(SettingError, match=r"start = \(3,\): must have a row for each"):
        simulate(linear, START[0], lr=0.1, steps=2)
    with pytest.raises(SettingError, match="transfer = -1"):
        simulate(linear, START, lr=0.1, steps=2, transfer=-1)
    with pytest.raises(SettingError, match="steps = 0"):
        simulate(linear, START, lr=0.1, steps=0)


def test_the_example() -> None:
    example = Path(__file__).parents[2] / "examples" / "simulated_gossip.py"
    done = subprocess.run([sys.executable, str(example), "5"], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    distances = [float(one) for one in re.findall(r"distance (\S+)", done.stdout)]
    assert len(distances) == 4
    assert all(0 < distance < 10 for distance in distances)

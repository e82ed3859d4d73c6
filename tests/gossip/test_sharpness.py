"""Tests the largest eigenvalue of the Hessian, against a full decomposition."""

from __future__ import annotations

import math

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector

from unlocked.gossip.disagreement import Disagreement
from unlocked.gossip.sharpness import sharpness


def test_it_is_the_largest_eigenvalue() -> None:
    """`sharpness` returns the largest eigenvalue of the Hessian of the batches' mean loss, at any point.

    It returns infinity if the parameters are nan.
    """
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3)).double()
    batches = [(torch.randn(20, 6).double(), torch.randint(3, (20,))) for _ in range(2)]
    network = Disagreement(model, ())
    at = parameters_to_vector(model.parameters()).detach()

    def loss(flat: torch.Tensor) -> torch.Tensor:
        return torch.stack([cross_entropy(network.logits(x)(flat), y) for x, y in batches]).mean()

    for place in (at, 3 * at):
        eigenvalues = torch.linalg.eigvalsh(torch.autograd.functional.hessian(loss, place))
        assert sharpness(network, place, batches) == pytest.approx(float(eigenvalues[-1]), rel=0.05)
    assert math.isinf(sharpness(network, math.nan * at, batches))

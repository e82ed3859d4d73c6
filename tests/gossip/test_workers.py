"""Tests that BatchNorm layers get aligned weights, as cuDNN needs them, wherever a worker's vector begins."""

import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from unlocked.gossip.disagreement import Disagreement
from unlocked.gossip.workers import Evaluator, Networks, Streams, bind, flat_parameters
from unlocked.vision import data as vision_data


@pytest.fixture(scope="module")
def digits():
    return vision_data.load("digits", train_limit=32, test_limit=8)


@pytest.fixture
def model():
    """A network with 109 parameters, whose second BatchNorm begins at entry 63 of its vector."""
    torch.manual_seed(0)
    layers = nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.Conv2d(4, 3, 1), nn.BatchNorm2d(3), nn.AdaptiveAvgPool2d(1)
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(3, 10)).to(memory_format=torch.channels_last)


@pytest.fixture
def offsets(monkeypatch):
    """The offsets modulo 16 bytes of all weights and biases that BatchNorm has received."""
    found = set()
    batch_norm = torch.batch_norm

    def noting(inputs, weight, bias, *rest):
        found.update(tensor.storage_offset() * 4 % 16 for tensor in (weight, bias))
        return batch_norm(inputs, weight, bias, *rest)

    monkeypatch.setattr(torch, "batch_norm", noting)
    return found


def test_gradients_are_those_of_a_plain_network(model, digits, offsets):
    """Bit for bit, also after the vectors have changed in place."""
    vectors = flat_parameters(model).repeat(4, 1)
    batch = digits.train.batch(range(8))
    networks = Networks(model, digits, Streams([np.arange(32)] * 4, 0, 8), vectors)
    for worker in (0, 1, 1, 2, 3):
        vectors[worker] += 0.1 * torch.randn(vectors.shape[1])
        viewing = copy.deepcopy(model)
        bind(viewing, vectors[worker])
        for parameter in viewing.parameters():
            parameter.data = parameter.data.clone()
        expected = torch.zeros_like(vectors[0])
        bind(model, expected)
        gradients = torch.autograd.grad(cross_entropy(viewing(batch[0]), batch[1]), [*viewing.parameters()])
        torch._foreach_copy_([parameter.data for parameter in model.parameters()], gradients)
        assert torch.equal(networks.one(worker, batch)[0], expected)
    assert offsets == {0}


def test_measurements_get_aligned_weights(model, digits, offsets):
    vectors = flat_parameters(model).repeat(2, 1)
    buffers = [dict(copy.deepcopy(model).named_buffers())] * 2
    evaluator = Evaluator(model, digits, 0, 8, "recalibrate", 1, 8)
    evaluator.averaged(vectors[1], buffers)
    evaluator.workers(vectors, buffers)
    Disagreement(model, [digits.train.batch(range(8))]).measure(vectors[0], vectors)
    assert offsets == {0}


def test_a_failed_forward_pass_leaves_the_parameters(model, digits):
    vectors = flat_parameters(model).repeat(2, 1)
    networks = Networks(model, digits, Streams([np.arange(32)] * 2, 0, 8), vectors)
    with pytest.raises(RuntimeError):
        networks.network(1)(torch.zeros(2, 5, 8, 8))
    assert all(now is before for now, before in zip(networks.model.parameters(), networks.parameters, strict=True))

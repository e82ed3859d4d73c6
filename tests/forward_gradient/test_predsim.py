"""Tests auxiliary nets with the predsim loss, as guess and as target."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy, one_hot

from forward_gradient.conftest import SPACES, assert_as_reference, dense_net, normal, small_net
from unlocked.errors import SettingError
from unlocked.forward_gradient import Method, heads, passes

CELLS = [("global", "local"), ("global", "ntk"), ("local", "local"), ("local", "random"), ("intermediate", "local")]


def with_predsim(net):
    net.auxiliaries = nn.ModuleList([*heads.predsim(heads.shapes(net.blocks, net.inputs), 3), net.auxiliaries[-1]])
    net.auxiliaries.double()
    return net


def loss_of(head, outputs, labels):
    return passes.run_head(head, outputs, labels, cross_entropy, gradient=True, train=True)


def test_the_loss_is_as_defined():
    [head] = heads.predsim([(40, 8, 8)], 3)
    outputs = normal(5, 40, 8, 8)
    labels = torch.tensor([0, 1, 2, 0, 0])
    found = loss_of(head.double(), outputs, labels).loss
    kernel, weight, bias = (p.detach() for p in head.parameters())
    scores = nn.functional.avg_pool2d(outputs, (2, 1)).flatten(1) @ weight.T + bias
    spreads = torch.conv2d(outputs, kernel, padding=1).std((2, 3))
    similarity = np.mean((np.corrcoef(spreads.numpy()) - np.corrcoef(np.eye(3)[labels])) ** 2)
    assert float(found) == pytest.approx(0.01 * float(cross_entropy(scores, labels)) + 0.99 * similarity, rel=1e-12)


@pytest.mark.parametrize(("space", "averaged"), SPACES)
@pytest.mark.parametrize(("target", "guess"), CELLS)
def test_it_is_the_reference(target, guess, space, averaged):
    assert_as_reference(with_predsim(small_net(samples=4)), Method(target, guess, space, averaged=averaged))


@pytest.mark.parametrize(("space", "averaged"), SPACES)
@pytest.mark.parametrize("target", ["local", "intermediate"])
def test_forward_mode_follows_how_it_couples_samples(target, space, averaged):
    """Nothing else in this net couples them."""
    net = with_predsim(dense_net(*(nn.Linear(4, 4) for _ in range(3))))
    assert_as_reference(net, Method(target, "random", space, averaged=averaged, mode="forward_mode"))


def test_forward_mode_on_maps():
    assert_as_reference(with_predsim(small_net("group", 4)), Method("local", "random", mode="forward_mode"))


@pytest.mark.parametrize("shape", [(6,), (3, 6), (6, 3, 2), (6, 1, 1), (1, 2, 2)])
def test_any_shape_with_a_dead_sample_and_soft_or_ignored_labels(shape):
    [head] = heads.predsim([shape], 3)
    outputs = normal(4, *shape).float()
    labels = torch.tensor([0, 1, 2, 1])
    outputs[0] = 0
    found = loss_of(head, outputs, labels)
    assert 0 < found.output_gradient.abs().max() < 100
    assert all(gradient.isfinite().all() for gradient in found.gradients.values())
    torch.testing.assert_close(loss_of(head, outputs, one_hot(labels).float()).loss, found.loss)
    assert loss_of(head, outputs, torch.tensor([0, 1, 2, -100])).loss.isfinite()


def test_other_labels_are_refused():
    [head] = heads.predsim([(6,)], 3)
    with pytest.raises(SettingError, match=r"labels = 'tuple': must be classes"):
        passes.compute_auxiliary_loss(head, torch.ones(2, 6), (0, 1), lambda scores, _: scores.mean())

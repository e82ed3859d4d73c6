"""Tests probes: auxiliary nets that learn beside any method without an effect on it."""

import copy

import pytest
import torch
from torch import nn

from forward_gradient.conftest import assert_as_reference, dense_net, small_net
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method

METHODS = [
    Method("global", "global"),
    Method("global", "frozen"),
    Method("local", "local"),
    Method("local", "ntk"),
    Method("intermediate", "random", "weight"),
    Method("global", "random", mode="forward_mode"),
]


@pytest.mark.parametrize("method", METHODS[:5], ids=lambda method: method.label)
@pytest.mark.parametrize("count", [2, 3])
def test_they_are_the_reference(method, count):
    found = assert_as_reference(small_net(), method, probes=small_net(kind="mlp").auxiliaries[:count])
    assert found.probe_losses.shape == found.probe_correct.shape == (count,)
    assert found.losses.shape == (3,)


@pytest.mark.parametrize("method", METHODS, ids=lambda method: method.label)
def test_they_learn_and_change_no_bit_of_a_training(method):
    torch.manual_seed(0)
    start = dense_net(*(nn.Sequential(nn.Linear(4, 4), nn.Dropout(0.1), nn.BatchNorm1d(4)) for _ in range(3)))
    probes = [nn.Sequential(nn.Dropout(0.01), nn.Linear(4, 3)).double() for _ in range(2)]
    states = []
    for given in (None, probes):
        net = ForwardGradient(*copy.deepcopy((start.blocks, start.auxiliaries)), method, probes=given)
        optimiser = torch.optim.SGD(net.parameters(), 0.02, weight_decay=0.01)
        torch.manual_seed(1)
        for _ in range(3):
            net.backward(start.inputs, start.labels)
            optimiser.step()
        states.append(net.state_dict())
    assert all(torch.equal(value, states[1][name]) for name, value in states[0].items())
    assert all(parameter.grad.any() for parameter in net.probes.parameters())


def test_a_wrong_number_and_shared_parameters_are_refused():
    net = small_net()
    with pytest.raises(SettingError, match="probes = 1: must be one per block: 2"):
        net.estimate("global", "global", probes=net.auxiliaries[:1])
    with pytest.raises(SettingError, match="parameters of their own"):
        ForwardGradient(net.blocks, net.auxiliaries, METHODS[0], probes=net.auxiliaries)


def test_a_net_that_was_pickled_by_an_earlier_release_trains():
    net = small_net()
    old = ForwardGradient(net.blocks, net.auxiliaries, METHODS[0])
    loaded = ForwardGradient.__new__(ForwardGradient)
    loaded.__setstate__(
        {name: value for name, value in vars(old).items() if name not in ("probes", "_auxiliary_states")}
    )
    assert loaded.backward(net.inputs, net.labels).isfinite().all()

"""Tests that reentrant checkpoints work wherever a net can call them, and that other nets leave torch as it is."""

from functools import partial

import pytest
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils.parametrize import register_parametrization
from torch.utils.checkpoint import CheckpointFunction, checkpoint

from forward_gradient.conftest import assert_same, dense_net, generator, small_net
from unlocked.forward_gradient import guesses


def call_plainly(function, *arguments):
    return function(*arguments)


def make_case(place, call):
    """Return a net that uses `call(function, *arguments)` in one place, and the options of its estimate."""

    class Own(nn.Linear):
        def forward(self, inputs):
            return call(super().forward, inputs)

    net = dense_net(*(nn.Sequential(nn.Linear(4, 4), nn.Tanh()) for _ in range(3)))
    layer = net.blocks[0][0]
    if place == "parametrised layer":
        net.blocks[0][0] = register_parametrization(Own(4, 4).double(), "weight", nn.Identity())
    elif place == "replaced forward":
        layer.forward = partial(call, layer.forward)
    elif place == "hook":
        layer.register_forward_hook(lambda _, __, outputs: call(nn.functional.softplus, outputs))
    elif place == "auxiliary net":
        net.auxiliaries[0] = Own(4, 3).double()
    return net, {"loss": partial(call, cross_entropy)} if place == "loss" else {}


@pytest.mark.parametrize("place", ["parametrised layer", "replaced forward", "hook", "auxiliary net", "loss"])
def test_a_reentrant_checkpoint_changes_no_estimate(place):
    gradients = []
    for call in (call_plainly, partial(checkpoint, use_reentrant=True)):
        net, options = make_case(place, call)
        for number, parameter in enumerate(net.whole().parameters()):
            nn.init.normal_(parameter, generator=generator(number))
        gradients.append(net.estimate("global", "local", "weight", **options).gradients)
    assert_same(*gradients)
    assert "apply" not in vars(CheckpointFunction)


def test_the_papers_nets_leave_torch_unpatched():
    is_patched = []

    def draw(*arguments):
        is_patched.append("apply" in vars(CheckpointFunction))
        return guesses.make_noise_sampler()(*arguments)

    small_net().estimate("global", "random", noise=draw)
    assert is_patched == [False, False]

"""Tests that precision and memory layout change the estimate only within given tolerances."""

from typing import Any

import pytest
import torch
from torch import nn
from torch.utils.checkpoint import checkpoint

from forward_gradient.conftest import Net, small_net
from papers.forward_gradient.runs import advance, fresh, parameters
from unlocked.forward_gradient import Method, estimate
from unlocked.vision import auxiliary
from unlocked.vision.pooling import Pool2x2, speed_up_pooling_

# Relative errors of all gradients concatenated. On this net backpropagation in bfloat16, which has 8 bits of precision,
# has itself an error of 0.09. After two steps on batches of 16, where BatchNorm amplifies errors, the changes of the
# parameters have an error of 0.24.
BFLOAT16 = 0.2
BFLOAT16_STEPS = 0.4
BFLOAT16_BACKWARD = 0.05  # processors without bfloat16 reach 0.025
LAYOUT = 1e-4  # the same sums in another order
DEVICES = ["cpu", pytest.param("cuda", marks=pytest.mark.gpu)]


def placed(device: str, layout: torch.memory_format = torch.contiguous_format) -> Net:
    net = small_net(samples=256, dtype=torch.float32)
    both = (part.to(device, memory_format=layout) for part in (net.blocks, net.auxiliaries))
    return Net(*both, net.inputs.to(device, memory_format=layout), net.labels.to(device))


def relative_error(found: dict[str, torch.Tensor], expected: dict[str, torch.Tensor]) -> float:
    one, other = (torch.cat([side[name].flatten().double() for name in expected]) for side in (found, expected))
    return float((one - other).norm() / other.norm())


@pytest.mark.parametrize("device", DEVICES)
@pytest.mark.parametrize(("space", "averaged"), [("weight", False), ("weight", True), ("activity", False)])
@pytest.mark.parametrize("guess", ["local", "global"])
def test_an_estimate(device: str, space: str, averaged: bool, guess: str) -> None:
    """With bfloat16 only the blocks' layers use it; gradients and coefficients are in single precision."""
    cell = "global", guess, space, averaged
    plain = placed(device).estimate(*cell).gradients
    low = placed(device).estimate(*cell, precision="bfloat16")
    assert all(g.dtype == torch.float32 for g in (*low.gradients.values(), *low.coefficients.values()))
    assert 0 < relative_error(low.gradients, plain) < BFLOAT16
    mixed = placed(device).estimate(*cell, precision="bfloat16_backward").gradients
    assert 0 < relative_error(mixed, plain) < BFLOAT16_BACKWARD
    assert relative_error(placed(device, torch.channels_last).estimate(*cell).gradients, plain) < LAYOUT


@pytest.mark.parametrize("device", DEVICES)
@pytest.mark.parametrize(
    ("option", "tolerance"),
    [
        ({"channels_last": False}, LAYOUT),
        ({"precision": "bfloat16"}, BFLOAT16_STEPS),
        ({"precision": "bfloat16_backward"}, BFLOAT16_BACKWARD),
    ],
)
def test_options_of_a_training(device: str, option: dict[str, Any], tolerance: float) -> None:
    """Every option has an effect, and two training steps with it change the parameters by nearly the same."""
    settings = {"optim__lr": 1e-3, "model__name": "resnet18_2", "runtime__device": device}
    start = parameters(fresh(**settings))
    runs = settings | {f"runtime__{key}": value for key, value in option.items()}, settings
    after = [parameters(advance(fresh(**one), 2)) for one in runs]
    moves = [{name: found[name] - start[name] for name in start} for found in after]
    assert 0 < relative_error(*moves) < tolerance


class Checkpointed(nn.Sequential):
    def forward(self, inputs):
        return checkpoint(super().forward, inputs, use_reentrant=False)


def test_bfloat16_backward_changes_no_forward_pass_even_in_a_checkpoint():
    torch.manual_seed(0)
    layers = [(nn.Linear(8, 8, bias=False), nn.Tanh()) for _ in range(3)]
    rest = [None, None, nn.Linear(8, 3)], torch.randn(16, 8), torch.arange(16) % 3, Method("global", "global")
    exact = estimate([nn.Sequential(*block) for block in layers], *rest)
    plain, checkpointed = (
        estimate([kind(*block) for block in layers], *rest, precision="bfloat16_backward")
        for kind in (nn.Sequential, Checkpointed)
    )
    assert torch.equal(plain.losses, exact.losses)
    assert 0 < relative_error(plain.gradients, exact.gradients) < BFLOAT16_BACKWARD
    torch.testing.assert_close(checkpointed.gradients, plain.gradients, rtol=0, atol=0)


@pytest.mark.parametrize("channels", [4, 12, 64])
@pytest.mark.parametrize("sides", [(1, 1), (2, 2), (4, 4), (8, 8), (16, 16), (32, 32), (3, 3), (6, 6), (2, 4)])
def test_the_faster_pooling_keeps_every_bit(channels, sides):
    """Stored runs were trained with torch's."""
    head = auxiliary.classifier(channels, 10, pixels=2)
    maps = torch.randn(16, channels, *sides, generator=torch.Generator().manual_seed(0))
    maps = maps.contiguous(memory_format=torch.channels_last).requires_grad_()

    def compute():
        scores = head(maps)
        return scores, *torch.autograd.grad(scores.square().sum(), [maps, *head.parameters()])

    expected = compute()
    speed_up_pooling_(head)
    assert isinstance(head[1], Pool2x2)
    torch.testing.assert_close(compute(), expected, rtol=0, atol=0)


@pytest.mark.parametrize("size", [1, 2, 4])
def test_a_layer_may_change_the_pooled_maps_in_place(size):
    maps = -torch.ones(2, 3, size, size)
    assert not Pool2x2()(maps).relu_().any()
    assert (maps == -1).all()

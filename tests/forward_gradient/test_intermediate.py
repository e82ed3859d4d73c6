"""Tests the intermediate target: the gradient of the next block's auxiliary loss."""

from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from forward_gradient.conftest import SPACES, assert_as_reference, assert_same, dense_net, registered, small_net
from unlocked.forward_gradient import Guess, Method, Target, guesses, targets
from unlocked.forward_gradient.memory import peak_bytes

ITSELF = Guess("itself", "itself", "#000000", "target")


def deep_net(*more: nn.Module, blocks: int = 4, samples: int = 5):
    torch.manual_seed(1)
    return dense_net(*(nn.Sequential(nn.Linear(4, 4), *more, nn.Tanh()) for _ in range(blocks)), samples=samples)


@pytest.mark.parametrize(("space", "averaged"), SPACES)
@pytest.mark.parametrize("guess", ["local", "ntk", "random"])
def test_it_is_the_reference_in_both_modes_and_when_measured(guess, space, averaged):
    method = Method("intermediate", guess, space, averaged=averaged)
    options = {"guess_auxiliaries": small_net(kind="linear").auxiliaries} if guess == "ntk" else {}
    assert_as_reference(small_net(samples=3), method, **options)
    assert assert_as_reference(deep_net(), method, measure=True).measures["cosine", 0] < 1
    assert_as_reference(deep_net(), replace(method, mode="forward_mode"))


def test_forward_mode_with_batch_statistics():
    assert_as_reference(small_net(samples=3), Method("intermediate", "local", mode="forward_mode"))


def test_followed_exactly_it_is_the_gradient_of_the_next_loss_and_auxiliary_nets_learn_from_their_own():
    net = deep_net()
    with registered(guesses, ITSELF):
        found = net.estimate("intermediate", "itself").gradients
    for block in range(4):
        for part, end in (("blocks", min(block + 1, 3)), ("auxiliaries", block)):
            loss = cross_entropy(net.auxiliaries[end](nn.Sequential(*net.blocks[: end + 1])(net.inputs)), net.labels)
            for name, parameter in getattr(net, part)[block].named_parameters():
                torch.testing.assert_close(
                    found[f"{part}.{block}.{name}"], torch.autograd.grad(loss, parameter, retain_graph=True)[0]
                )


def test_the_block_before_the_last_gets_the_global_target():
    ours, whole = (deep_net().estimate(target, "local").gradients for target in ("intermediate", "global"))
    assert [torch.equal(ours[f"blocks.{k}.0.weight"], whole[f"blocks.{k}.0.weight"]) for k in range(4)] == [0, 0, 1, 1]


@pytest.mark.parametrize("guess", ["local", "random"])
def test_both_modes_draw_the_same_dropout_and_noise(guess):
    found = []
    for mode in ("projection", "forward_mode"):
        net = deep_net(nn.Dropout(0.3))
        found.append(net.estimate("intermediate", guess, mode=mode).gradients)
    assert_same(*found)


def test_memory_does_not_grow_with_depth():
    nets = [deep_net(blocks=blocks, samples=512) for blocks in (4, 16)]
    shallow, deep = (peak_bytes(lambda net=net: net.estimate("intermediate", "local", "weight")) for net in nets)
    assert deep < 1.2 * shallow


def test_a_target_of_ones_own_may_use_all_three_losses():
    every = Target("every", "every", "#000000", "", lambda a, b, c: a + 2 * b + 3 * c, True, True, uses_next=True)
    with registered(targets, every):
        for guess in ("local", "random"):
            assert_as_reference(deep_net(), Method("every", guess))

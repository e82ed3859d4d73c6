"""Tests that finite differences give the estimates of projection, and MeZO's with a random guess."""

import copy
import itertools
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from forward_gradient.conftest import SPACES, assert_same, generator, small_net
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method

MODE = "finite_differences"
MEZO = Method("global", "random", "weight", per_block=True, mode=MODE)
CELLS = list(itertools.product(("global", "local", "intermediate"), ("random", "ntk"), SPACES))


def assert_agree(net, *cell, **more):
    exact = net.estimate(*cell, generator=generator(4), **more)
    near = net.estimate(*cell, mode=MODE, step=1e-7, generator=generator(4), **more)
    assert_same(exact.gradients, near.gradients, atol=1e-5, rtol=1e-4)
    torch.testing.assert_close(near.losses, exact.losses)


@pytest.mark.parametrize("norm", ["batch", "group"])
@pytest.mark.parametrize(("target", "guess", "where"), CELLS)
def test_agrees_with_projection(norm, target, guess, where):
    assert_agree(small_net(norm, samples=4), target, guess, *where)


@pytest.mark.parametrize("options", [{"span": True}, {"space": "weight", "per_block": True}], ids=str)
def test_agrees_with_projection_for_a_local_guess(options):
    assert_agree(small_net("group", samples=4), "global", "local", **options)


def make_case(*between):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(5, 8), *between, nn.Tanh(), nn.Linear(8, 3)), torch.randn(6, 5), torch.arange(6) % 3


@pytest.mark.parametrize("factor", [1e-4, 1, 1e4])
def test_the_default_step_suits_float32_whatever_the_size_of_the_guess(factor):
    model, inputs, labels = make_case()
    nets = [
        ForwardGradient(
            [model[:2], nn.Tanh()],
            [model[2], model[2]],
            Method("global", "fixed_ntk", "weight", per_block=True, mode=mode),
            lambda logits, labels: factor * cross_entropy(logits, labels),
        )
        for mode in ("projection", MODE)
    ]
    for net in nets:
        net.backward(inputs, labels)
    torch.testing.assert_close(*(net.last.coefficients for net in nets), atol=0, rtol=0.02)


def test_a_whole_net_takes_the_step_of_mezo_in_two_passes():
    model, inputs, labels = make_case(nn.Dropout())
    model.unused = nn.Parameter(torch.ones(2))
    before = [parameter.clone() for parameter in model.parameters()]
    noise = {name: torch.randn_like(parameter) for name, parameter in model.named_parameters()}
    losses = []
    for step in (1e-3, -1e-3):
        torch.manual_seed(1)
        moved = {name: parameter + step * noise[name] for name, parameter in model.named_parameters()}
        losses.append(cross_entropy(torch.func.functional_call(model, moved, inputs), labels).detach())
    ForwardGradient([model], [None], MEZO).backward(inputs, labels)  # the first batch takes further passes
    passes = []
    model[0].register_forward_hook(lambda *_: passes.append(None))
    draws = iter(noise.values())
    torch.manual_seed(1)
    [loss] = ForwardGradient([model], [None], MEZO, noise=lambda *_: next(draws)).backward(inputs, labels)
    assert len(passes) == 2
    torch.testing.assert_close(loss, sum(losses) / 2)
    torch.testing.assert_close(model[0].weight.grad, (losses[0] - losses[1]) / 2e-3 * noise["0.weight"])
    assert model.unused.grad is None
    assert all(map(torch.equal, before, model.parameters(), strict=True))


def test_batch_norm_counts_a_batch_once():
    model, inputs, labels = make_case(nn.BatchNorm1d(8))
    ForwardGradient([model], [None], MEZO).backward(inputs, labels)
    torch.testing.assert_close(model[1].running_mean, 0.1 * model[0](inputs).mean(0))


def test_it_needs_no_forward_mode_derivative():
    class Double(torch.autograd.Function):
        forward = staticmethod(lambda _, inputs: 2 * inputs)

    model, inputs, labels = make_case()
    model[0].register_forward_hook(lambda _, __, outputs: Double.apply(outputs))
    ForwardGradient([model], [None], MEZO).backward(inputs, labels)
    assert model[0].weight.grad.abs().min() > 0


@pytest.mark.parametrize("mode", ["projection", "forward_mode", MODE])
@pytest.mark.parametrize("is_whole", [False, True])
def test_a_batch_without_labels_gives_no_step(mode, is_whole):
    model, inputs, labels = make_case()
    parts = ([model], [None]) if is_whole else ([model[:1], model[1:2]], [None, model[2]])
    method = Method("global", "random", "weight", per_block=True, mode=mode)
    ForwardGradient(*parts, method, nn.CrossEntropyLoss()).backward(inputs, torch.full_like(labels, -100))
    assert not any(parameter.grad.any() for parameter in model.parameters())


def test_spectral_norm_iterates_once_for_a_batch():
    model, inputs, labels = make_case(nn.utils.parametrizations.spectral_norm(nn.Linear(8, 8), n_power_iterations=20))
    nets = [
        ForwardGradient([copy.deepcopy(model)], [None], replace(MEZO, mode=mode))
        for mode in ("projection", "forward_mode", MODE)
    ]
    for net in nets:
        torch.manual_seed(1)
        net.backward(inputs, labels)
    exact, *others = ((net.last.gradients, net.state_dict()) for net in nets)
    torch.testing.assert_close(others, [exact, exact], atol=1e-3, rtol=0.02)


def error_rate(logits, labels):
    return (logits.argmax(1) != labels).sum().item() / len(labels)


@pytest.mark.parametrize("between", [nn.Identity(), nn.BatchNorm1d(8)], ids=["two passes", "three"])
@pytest.mark.parametrize("convert", [float, np.float32])
def test_an_objective_may_be_a_number(between, convert):
    model, inputs, labels = make_case(between)
    found = []
    for kind in (convert, torch.tensor):
        net = ForwardGradient(
            [model], [None], replace(MEZO, step=0.5, tangents=4), lambda *batch, kind=kind: kind(error_rate(*batch))
        )
        torch.manual_seed(1)
        found.append((net.backward(inputs, labels), net.last.gradients))
    torch.testing.assert_close(*found)
    assert model[0].weight.grad.any()


@pytest.mark.parametrize(("mode", "is_whole"), [("projection", True), ("forward_mode", True), (MODE, False)])
def test_an_objective_without_a_gradient_is_refused_where_one_is_needed(mode, is_whole):
    model, inputs, labels = make_case()
    parts = ([model], [None]) if is_whole else ([model[:1], model[1:2]], [None, model[2]])
    with pytest.raises(SettingError) as refusal:
        ForwardGradient(*parts, replace(MEZO, mode=mode), error_rate).backward(inputs, labels)
    assert refusal.value.setting == "loss"


@pytest.mark.parametrize("mode", ["forward_mode", MODE])
@pytest.mark.parametrize(
    "cell", [("global", "random", "weight"), ("intermediate", "local", "activity"), ("local", "random", "weight")]
)
def test_measures_are_those_of_the_projection(cell, mode):
    net = small_net("group", samples=4)
    exact = net.estimate(*cell, measure=True, generator=generator(4)).measures
    step = {"step": 1e-7} if mode == MODE else {}
    found = net.estimate(*cell, mode=mode, **step, measure=True, generator=generator(4)).measures
    assert {key: found[key] for key in exact} == pytest.approx(exact, rel=1e-3, abs=1e-4)
    assert found["derivative_relative_error", -1] < 1e-5
    assert found["derivative_wrong_sign", -1] == 0


def test_measure_tells_the_error_of_the_step_that_backward_then_takes():
    model, inputs, labels = make_case()
    coefficients = []
    for method in (replace(MEZO, mode="projection", tangents=20), replace(MEZO, step=1.0, tangents=20)):
        net = ForwardGradient([model], [None], method)
        torch.manual_seed(1)
        measured = net.measure(inputs, labels)
        net.backward(inputs, labels)
        coefficients.append(net.last.coefficients["blocks.0.0.weight"])
    exact, found = coefficients
    assert measured["derivative_relative_error", 0] == pytest.approx(
        float((found - exact).norm() / exact.norm()), rel=1e-4
    )
    assert measured["derivative_wrong_sign", 0] == pytest.approx((found * exact < 0).float().mean().item())
    assert measured["derivative_wrong_sign", 0] > 0


def test_what_would_give_a_wrong_difference_is_refused():
    model, inputs, labels = make_case()
    with pytest.raises(SettingError, match="step"):
        ForwardGradient([model.bfloat16()], [None], MEZO).backward(inputs.bfloat16(), labels)
    with pytest.raises(SettingError, match="step"):
        Method("global", "random", step=0.1)

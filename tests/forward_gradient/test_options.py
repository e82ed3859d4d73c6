"""Tests the options of custom guesses and targets, in the library and in runs."""

import pytest
import torch
from torch import nn

from forward_gradient.conftest import registered
from unlocked.errors import SettingError
from unlocked.forward_gradient import Guess, Method, Target, estimate, guesses, reference, targets
from unlocked.planning import config


def raise_to(gradient, power=0.5):
    return gradient.sign() * gradient.abs() ** power


def raise_first_to(gradient, _, power=0.5):
    return raise_to(gradient, power)


def mix(of_net, of_block, share=0.5):
    return share * of_net + (1 - share) * of_block


@pytest.fixture(autouse=True)
def register():
    with (
        registered(guesses, Guess("power", function=raise_to, trains_heads=True)),
        registered(guesses, Guess("noise_power", source="noise", function=raise_to, normalised=False)),
        registered(guesses, Guess("kept", function=raise_first_to, trains_heads=True, takes_block=True)),
        registered(guesses, Guess("signs", function=torch.sign)),
        registered(targets, Target("mix", function=mix, uses_net=True, uses_heads=True)),
        registered(targets, Target("power", function=raise_first_to, uses_net=True)),
    ):
        yield


def compute(function, method, **arguments):
    torch.manual_seed(0)
    blocks = [nn.Sequential(nn.Linear(4, 4), nn.Tanh()) for _ in range(2)]
    result = function(
        blocks, [nn.Linear(4, 3) for _ in blocks], torch.randn(6, 4), torch.arange(6) % 3, method, **arguments
    )
    return getattr(result, "gradients", result)


@pytest.mark.parametrize("function", [estimate, reference.estimate])
@pytest.mark.parametrize(("guess", "built_in"), [("power", "local"), ("noise_power", "random")])
def test_each_function_gets_its_options(guess, built_in, function):
    """With both options at 1, guess and target are the built-in ones; with either default, they are not."""
    expected = compute(function, Method("global", built_in))["blocks.0.0.weight"]
    for options in ({"power": 1, "share": 1}, {"power": 1}, {"share": 1}):
        found = compute(function, Method("mix", guess, options=options))["blocks.0.0.weight"]
        assert torch.allclose(found, expected) == (len(options) == 2)


def test_a_guess_with_a_state_gets_its_options():
    found = compute(estimate, Method("global", "kept", options={"power": 1}), guess_states=[{}, {}])
    torch.testing.assert_close(found, compute(estimate, Method("global", "local")))


@pytest.mark.parametrize(
    ("target", "guess", "options"),
    [
        ("global", "power", {"pwoer": 1}),
        ("global", "power", {"power": "high"}),
        ("global", "local", {"power": 1}),
        ("global", "signs", {"power": 1}),
        ("power", "power", {"power": 1}),
    ],
)
def test_unknown_mistyped_and_ambiguous_options_are_refused(target, guess, options):
    with pytest.raises(SettingError) as refusal:
        Method(target, guess, options=options)
    assert refusal.value.setting == f"options.{next(iter(options))}"


def test_options_of_a_run_reach_its_method_and_its_id():
    runs = [
        config.complete_run("forward_gradient", {"target": "mix", "guess": "power", **options})
        for options in ({}, {"options.power": 2}, {"options.power": 2, "options.share": 0.1})
    ]
    assert [run.method.options for run in runs] == [None, {"power": 2.0}, {"power": 2.0, "share": 0.1}]
    assert len({run.id for run in runs}) == len({run.method for run in runs}) == 3

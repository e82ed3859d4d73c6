"""Tests the projection on the span of a batch's guesses."""

import pytest
import torch
from torch import nn

from forward_gradient.conftest import assert_as_reference, assert_same, dense_net, normal, small_net
from unlocked.errors import SettingError
from unlocked.forward_gradient import Method, span


def on_rows(targets, rows):
    """Project on the span of independent rows."""
    basis = torch.linalg.qr(rows.T).Q
    return targets @ basis @ basis.T


@pytest.mark.parametrize("target", ["global", "local", "intermediate"])
@pytest.mark.parametrize("guess", ["local", "fixed_ntk", "random"])
def test_it_is_the_reference(target, guess):
    options = {"guess_auxiliaries": small_net(kind="linear").auxiliaries} if guess == "fixed_ntk" else {}
    assert_as_reference(small_net(), Method(target, guess, span=True, tangents=1 + (guess == "random")), **options)


@pytest.mark.parametrize("norm", [nn.BatchNorm1d, nn.LayerNorm])
@pytest.mark.parametrize(("guess", "samples"), [("local", 6), ("random", 3)])
def test_forward_mode(norm, guess, samples):
    net = dense_net(*(nn.Sequential(nn.Linear(4, 4), norm(4), nn.Tanh()) for _ in range(3)), samples=samples)
    assert_as_reference(net, Method("global", guess, span=True, mode="forward_mode"))


def test_guesses_that_span_everything_give_backpropagation():
    net = dense_net(nn.Linear(4, 4), nn.Linear(4, 4), samples=9)
    assert_same(net.estimate("global", "random", span=True).gradients, net.backpropagation())


@pytest.mark.parametrize(("dtype", "error"), [(torch.float64, 1e-9), (torch.float32, 1e-5), (torch.bfloat16, 3e-2)])
@pytest.mark.parametrize(("samples", "features"), [(32, 20_000), (200, 24)])
def test_guesses_that_are_dependent_zero_and_of_any_length(dtype, error, samples, features):
    rows = normal(5, features)
    targets = normal(samples, features, seed=1)
    lengths = torch.logspace(-30, 30, samples, dtype=torch.float64).unsqueeze(1)
    guesses = normal(samples, 5, seed=2) @ rows * lengths
    guesses[1] = rows[0] * 0
    guesses[2] = guesses[3]
    found = span.project(targets.to(dtype), guesses.to(dtype))
    right = on_rows(targets, rows)
    assert found.dtype == dtype
    assert (found - right).norm() < error * right.norm()


def test_guesses_that_are_nearly_parallel_or_short_keep_their_directions():
    rows = normal(3, 5000)
    targets = normal(3, 5000, seed=1)
    guesses = torch.stack([rows[0], rows[0] + 1e-3 * rows[1], 1e-25 * rows[2]])
    right = on_rows(targets, rows)
    assert (span.project(targets.float(), guesses.float()) - right).norm() < 1e-3 * right.norm()


def test_no_guess_gives_zero_and_a_diverged_one_nan():
    assert not span.project(normal(3, 7), torch.zeros(3, 7, dtype=torch.float64)).any()
    assert span.project(normal(3, 7), normal(3, 7) / 0).isnan().all()


def test_layout_and_autocast_do_not_matter():
    targets = normal(4, 3, 5, 2).float()
    guesses = normal(4, 3, 5, 2, seed=1).float()
    with torch.autocast("cpu", torch.bfloat16):
        found = span.project(targets, guesses.contiguous(memory_format=torch.channels_last))
    assert found.is_contiguous(memory_format=torch.channels_last)
    torch.testing.assert_close(found.flatten(1), on_rows(targets.flatten(1), guesses.flatten(1)))


def test_it_is_nearer_to_the_target_than_a_single_guess():
    single, spanned = (small_net().estimate("global", "local", span=on, measure=True).measures for on in (False, True))
    for block in range(2):
        assert abs(single["cosine", block]) < spanned["cosine", block] < 1
        assert spanned["cosine", block] == pytest.approx(spanned["norm_ratio", block])


@pytest.mark.parametrize("options", [{"space": "weight"}, {"averaged": True}, {"normalise": False}])
def test_what_has_no_span_is_refused(options):
    with pytest.raises(SettingError, match="span = True"):
        Method("global", "local", span=True, **options)


def test_the_released_cutoff_is_that_of_pinv_in_float32():
    guesses = normal(8, 20_000).float()
    guesses[5:] *= 1e-3  # below eps times the features, 2.4e-3
    targets = normal(8, 8, seed=1).float() @ normal(8, 20_000).float()
    assert [len(span.principal_directions(guesses, cutoff)) for cutoff in ("rounding", "released")] == [8, 5]
    theirs = targets @ torch.linalg.pinv(guesses) @ guesses
    torch.testing.assert_close(span.project(targets, guesses, "released"), theirs, atol=1e-3, rtol=1e-3)
    assert not span.project(targets, 0 * guesses, "released").any()
    assert_as_reference(small_net(), Method("global", "local", span=True, span_cutoff="released"))
    with pytest.raises(SettingError, match="span = true"):
        Method("global", "local", span_cutoff="released")

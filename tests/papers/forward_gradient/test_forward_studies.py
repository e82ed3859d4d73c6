"""Tests the study of the estimator's error: results agree with known values, and a stopped study can be continued."""

from pathlib import Path

import pytest
import torch

from comparison import assert_survives_stops
from papers.forward_gradient.runs import digits, recorded, tiny
from unlocked.papers.forward_gradient import estimator_error, network
from unlocked.papers.forward_gradient.estimator_error import EstimatorError


def test_estimator_error_is_measured_at_both_ends(tmp_path: Path) -> None:
    """Averaging random guesses brings the estimate closer to the gradient; dimensions are those of the network."""
    found = recorded(tiny(study="estimator_error", tangents=16), tmp_path)
    rows = found.history[found.history["metric"] == "error_cosine/local/activity"]
    assert sorted(rows["step"].unique()) == [0, 6]
    for space in ("weight", "activity"):
        errors = [found.values(f"relative_error/random/{space}/{n}").mean() for n in (1, 16)]
        assert errors[1] < errors[0] / 2
        cosines = [found.values(f"error_cosine/random/{space}/{n}").abs().mean() for n in (1, 16)]
        assert cosines[1] > cosines[0]
    net = network.build(tiny(study="estimator_error"), digits())
    assert found.values("dimension/weight")[0] == sum(p.numel() for p in net.blocks[0].parameters())
    assert found.values("dimension/activity")[0] == 4 * 8 * 8
    assert found.summary["metrics"]["test_accuracy"] > 0
    for guess in ("local", "ntk", "fixed_ntk", "random"):
        for space in ("weight", "activity", "weight_per_sample"):
            assert found.values(f"alignment/{guess}/{space}").abs().between(0, 1).all()
    start = found.history[found.history["step"] == 0].set_index(["metric", "index"])["value"]
    for block in range(7):  # at the start the auxiliary nets of both guesses are equal
        local, fixed = (start[f"alignment/{guess}/weight", block] for guess in ("local", "fixed_ntk"))
        assert local == pytest.approx(fixed, rel=1e-4, abs=1e-6)  # to rounding, as their memory layouts differ


def test_the_error_of_random_guesses_in_closed_form_is_that_of_many() -> None:
    """The closed form of the expected error agrees with the mean over many random guesses, per tensor and per sample.

    Both are computed on the study's own network and batch.
    """
    training = EstimatorError(tiny(study="estimator_error"), digits())
    study = estimator_error.Comparison(training.run, training.data, training.net, 0)
    for space, draws in (("weight", 120), ("weight_per_sample", 6)):
        several = [study.estimate("random", space, number).gradients for number in range(draws)]
        errors = [estimator_error.compare("", one, study.truth)["relative_error/"] for one in several]
        simulated = torch.tensor(errors).square().mean(0)
        torch.testing.assert_close(simulated, study.compute_expected_error(space), rtol=0.3, atol=0)


def test_a_stopped_study_continues(tmp_path: Path) -> None:
    assert_survives_stops(tiny(study="estimator_error", model__name="resnet18_2"), digits(), tmp_path, stops=1)

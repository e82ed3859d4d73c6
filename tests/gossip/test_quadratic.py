"""Tests the effect of the momentum on pure averaging and on a quadratic problem with 64 workers on a ring."""

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import scipy.stats
import torch
from trainings import history

from unlocked.gossip import topology
from unlocked.gossip.quadratic import BLOCK, Quadratic

# EFFECT: consensus distances of the three VARIANTS relative to the baseline at rate 1, keyed by (lr, momentum,
# heterogeneous); measured over 20 seeds with an independent program
VARIANTS = (
    {"method": "baseline", "rate": 2.0},
    {"method": "acid"},
    {"method": "acid", "dynamics": "released"},
)
EFFECT: dict[tuple[float, float, bool], tuple[float, float, float]] = {
    (0.005, 0.9, False): (0.625, 0.602, 0.656),
    (0.005, 0.9, True): (0.623, 0.312, 0.527),
    (0.05, 0.0, True): (0.628, 0.410, 0.582),
    (0.05, 0.0, False): (0.653, 1.514, 1.164),
}
SEEDS = range(2)
Study = Callable[..., Any]


@pytest.fixture(scope="module")
def study(tiny_run: Any, train_of: Any) -> Study:
    """Return a function that builds the training of a study on the ring. It takes changes as `tiny_run` does."""

    def make(kind: str, **changes: Any) -> Any:
        settings = {"study": kind, "workers": 64, "graph": "ring", "evaluation.points": 16}
        return train_of(tiny_run(settings | changes))

    return make


def decay(training: Any) -> float:
    """Return the decay rate of the consensus distance, from a line fitted to its logarithm after 30 % of the time."""
    measured = history(training)
    late = [m for m in measured if m.virtual_time >= 0.3 * measured[-1].virtual_time]
    distances = [m.metrics["consensus_distance"] for m in late]
    return -np.polyfit([m.virtual_time for m in late], np.log(distances), 1)[0]


@pytest.mark.parametrize(
    ("workers", "horizon", "seeds", "faster"),
    [(16, 160.0, 12, (2.5, 3.9)), pytest.param(64, 1000.0, 6, (8, 15), marks=pytest.mark.long)],
)
def test_averaging_decays_as_the_theory_says(
    study: Study, workers: int, horizon: float, seeds: int, faster: tuple[float, float]
) -> None:
    """Without momentum the consensus distance decays at rate 1/chi1, within 5 %.

    With momentum it decays about 3 times (16 workers) or 10 times (64 workers) as fast, within the bound
    sqrt(chi1/chi2).
    """
    chi1, chi2 = topology.chi(topology.build("ring", workers))
    own = {"workers": workers, "quadratic.horizon": horizon}
    plain, accelerated = (
        np.mean([decay(study("averaging", method=method, seed=seed, **own)) for seed in range(seeds)])
        for method in ("baseline", "acid")
    )
    assert plain == pytest.approx(1 / chi1, rel=0.05)
    assert faster[0] < accelerated / plain < min(faster[1], (chi1 / chi2) ** 0.5 * 1.05)


def test_averaging_keeps_the_mean(study: Study) -> None:
    """The workers converge to the mean of their initial vectors, which are the same for both methods."""
    starts = []
    for method in ("acid", "baseline"):
        training = study("averaging", method=method, workers=8, **{"quadratic.horizon": 300.0})
        starts.append(training.engine.x.clone())
        last = history(training)[-1]
        assert last.metrics["consensus_distance"] < 1e-6
        assert last.metrics["distance_to_optimum"] == pytest.approx(float(starts[0].mean(0).square().sum()), rel=1e-9)
    assert torch.equal(*starts)


def distance(training: Any) -> float:
    """Return the mean consensus distance in the second half of the run, of x as stored at each worker's last event."""
    half = [m.metrics for m in history(training) if m.virtual_time >= 500]
    return float(np.mean([m.get("consensus_distance_stored", m["consensus_distance"]) for m in half]))


@pytest.mark.long
@pytest.mark.parametrize("setting", EFFECT)
def test_the_effect_of_the_momentum(study: Study, setting: tuple[float, float, bool]) -> None:
    """Every ratio agrees with the known one: within 4 %, or within the 95 % interval over the seeds and 15 %."""
    problem = dict(zip(("optim.lr", "optim.momentum", "quadratic.heterogeneous"), setting, strict=True))

    def distances(**variant: Any) -> np.ndarray:
        return np.array([distance(study("quadratic", seed=seed, **problem, **variant)) for seed in SEEDS])

    reference = distances(method="baseline")
    for variant, known in zip(VARIANTS, EFFECT[setting], strict=True):
        own = distances(**variant)
        ratio = own.mean() / reference.mean()
        half = scipy.stats.t.ppf(0.975, len(SEEDS) - 1) * scipy.stats.sem(own / reference)
        assert abs(ratio - known) < min(max(0.04 * known, half), 0.15 * known), (variant, ratio, half)


def noise(problem: Quadratic, worker: int, step: int) -> np.ndarray:
    """Return the noise of a gradient, which is the gradient at the worker's optimum."""
    return problem.stacked([worker], [step], problem.b[[worker]])[0][0].numpy()


def test_gradients_by_hand() -> None:
    """A gradient is `a (x - b) + noise`, with a from 0.1 to 1 and b of mean zero over workers.

    The noise has the requested standard deviation.
    """
    problem = Quadratic(8, 50, seed=0, noise=2.0, heterogeneous=True)
    x = torch.randn(8, 50, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    gradients, losses = problem.stacked(list(range(8)), [3] * 8, x)
    a = np.linspace(0.1, 1, 50)
    away = (x - problem.b).numpy()
    np.testing.assert_allclose(gradients, a * away + [noise(problem, worker, 3) for worker in range(8)])
    np.testing.assert_allclose(losses, 0.5 * (a * away**2).sum(1))
    np.testing.assert_allclose(problem.b.mean(0), 0, atol=1e-12)
    assert problem.b.std() == pytest.approx(1, rel=0.15)
    draws = np.concatenate([noise(problem, 1, k) for k in range(400)])
    assert draws.mean() == pytest.approx(0, abs=5 * 2 / 20000**0.5)
    assert draws.std() == pytest.approx(2, rel=0.03)


def test_noise_is_a_function_of_worker_and_step() -> None:
    """The noise does not depend on the order of the requests, also across the blocks in which it is drawn.

    Without heterogeneity all workers have the same optimum.
    """
    one, two = (Quadratic(4, 50, seed=0) for _ in range(2))
    asked = {step: noise(one, 2, step) for step in (0, BLOCK - 1, BLOCK, 5, 3 * BLOCK + 7)}
    for step in reversed(asked):
        np.testing.assert_array_equal(noise(two, 2, step), asked[step])
    assert len({drawn.tobytes() for drawn in (*asked.values(), noise(one, 1, 0))}) == 6
    assert not one.b.any()


@pytest.mark.parametrize(("kind", "gradients"), [("quadratic", 160), ("averaging", 0)])
@pytest.mark.parametrize("method", ["acid", "baseline"])
def test_the_history_of_a_study(study: Study, kind: str, gradients: int, method: str) -> None:
    training = study(kind, method=method, workers=8, **{"quadratic.horizon": 20.0})
    measurements = history(training)
    assert len(measurements) == 17
    assert (np.diff([m.virtual_time for m in measurements]) > 0).all()
    assert (np.diff([m.step for m in measurements]) > 0).all()
    assert ("train_loss" in measurements[-1].metrics) == (kind == "quadratic")
    counts = training.counts()
    assert counts["gradients"] == gradients
    assert counts["communications"] > 0


@pytest.mark.parametrize(
    ("changes", "setting"),
    [
        ({"study": "quadratics"}, "study"),
        ({"study": "averaging", "method": "allreduce"}, "method"),
        ({"study": "quadratic", "quadratic.horizon": 0.0}, "quadratic.horizon"),
        ({"study": "quadratic", "quadratic.noise": -1.0}, "quadratic.noise"),
    ],
)
def test_refusals(tiny_run: Any, changes: dict[str, Any], setting: str) -> None:
    with pytest.raises(ValueError, match=setting) as error:
        tiny_run(changes)
    assert "\n" not in str(error.value)

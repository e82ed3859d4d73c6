"""Tests the effect of the momentum on pure averaging and on a quadratic problem with 64 workers on a ring."""

import numpy as np
import pytest
import scipy.stats
import torch
from quadratic import Quadratic, build_engine, draw_events, follow

from unlocked import seeding
from unlocked.gossip import topology
from unlocked.gossip.schedule import COMMUNICATION

# EFFECT: consensus distances of the three VARIANTS relative to the baseline at rate 1, keyed by (lr, momentum,
# heterogeneous); measured over 20 seeds with an independent program
VARIANTS = ({"strength": None, "rate": 2.0}, {}, {"dynamics": "released"})
EFFECT: dict[tuple[float, float, bool], tuple[float, float, float]] = {
    (0.005, 0.9, False): (0.625, 0.602, 0.656),
    (0.005, 0.9, True): (0.623, 0.312, 0.527),
    (0.05, 0.0, True): (0.628, 0.410, 0.582),
    (0.05, 0.0, False): (0.653, 1.514, 1.164),
}
SEEDS = range(2)


def draw_start(workers, seed):
    return torch.from_numpy(seeding.generator(seed, "start").standard_normal((workers, 50)))


def average(workers, horizon, strength, seed=0):
    """Return the measurements of workers that only average."""
    events = draw_events(workers, horizon, seed)
    events = events.only(events.kind == COMMUNICATION)
    return [*follow(build_engine(draw_start(workers, seed), events, strength=strength), events, None, 16)]


def decay(measured):
    """Return the decay rate of the consensus distance, from a line fitted to its logarithm after 30 % of the time."""
    late = [(time, metrics["consensus_distance"]) for time, _, metrics in measured if time >= 0.3 * measured[-1][0]]
    times, distances = zip(*late, strict=True)
    return -np.polyfit(times, np.log(distances), 1)[0]


@pytest.mark.parametrize(
    ("workers", "horizon", "seeds", "faster"),
    [(16, 160, 12, (2.5, 3.9)), pytest.param(64, 1000, 6, (8, 15), marks=pytest.mark.long)],
)
def test_averaging_decays_as_the_theory_says(
    workers: int, horizon: int, seeds: int, faster: tuple[float, float]
) -> None:
    """Without momentum the consensus distance decays at rate 1/chi1, within 5 %.

    With momentum it decays about 3 times (16 workers) or 10 times (64 workers) as fast, within the bound
    sqrt(chi1/chi2).
    """
    chi1, chi2 = topology.chi(topology.build("ring", workers))
    plain, accelerated = (
        np.mean([decay(average(workers, horizon, strength, seed)) for seed in range(seeds)]) for strength in (None, 1)
    )
    assert plain == pytest.approx(1 / chi1, rel=0.05)
    assert faster[0] < accelerated / plain < min(faster[1], (chi1 / chi2) ** 0.5 * 1.05)


@pytest.mark.parametrize("strength", [None, 1])
def test_averaging_keeps_the_mean(strength):
    _, mean, metrics = average(8, 300, strength)[-1]
    assert metrics["consensus_distance"] < 1e-6
    torch.testing.assert_close(mean, draw_start(8, 0).mean(0), rtol=0, atol=1e-9)


def distance(seed, lr, momentum, heterogeneous, **variant):
    """Return the mean consensus distance in the second half of a run, of x as stored at each worker's last event."""
    events = draw_events(64, 1000, seed, variant.get("rate", 1.0))
    engine = build_engine(torch.zeros(64, 50).double(), events, lr=lr, momentum=momentum, **variant)
    problem = Quadratic(64, 50, seed=seed, heterogeneous=heterogeneous)
    half = [metrics for time, _, metrics in follow(engine, events, problem, 16) if time >= 500]
    return float(np.mean([m.get("consensus_distance_stored", m["consensus_distance"]) for m in half]))


@pytest.mark.long
@pytest.mark.parametrize("setting", EFFECT)
def test_the_effect_of_the_momentum(setting: tuple[float, float, bool]) -> None:
    """Every ratio agrees with the known one: within 4 %, or within the 95 % interval over the seeds and 15 %."""

    def distances(**variant) -> np.ndarray:
        return np.array([distance(seed, *setting, **variant) for seed in SEEDS])

    reference = distances(strength=None)
    for variant, known in zip(VARIANTS, EFFECT[setting], strict=True):
        own = distances(**variant)
        ratio = own.mean() / reference.mean()
        half = scipy.stats.t.ppf(0.975, len(SEEDS) - 1) * scipy.stats.sem(own / reference)
        assert abs(ratio - known) < min(max(0.04 * known, half), 0.15 * known), (variant, ratio, half)

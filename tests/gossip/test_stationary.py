"""Tests the stationary second moments against a calculation with all workers together and against the simulator."""

import math

import networkx as nx
import numpy as np
import pytest
import torch
from quadratic import Quadratic, build_engine, draw_events, follow

from unlocked.errors import SettingError
from unlocked.gossip import stationary, topology
from unlocked.gossip.momentum import Constants
from unlocked.gossip.stationary import Problem, Spectrum


def whole(graph: nx.Graph, rate: float, constants: Constants, problem: Problem) -> float:
    """Return the exact consensus distance from the second moments of the 3n values of all workers, each event a matrix.

    The part of the optima is a sum over an orthonormal basis of the optima with mean zero.
    """
    n = len(graph)
    a = problem.curvature
    lr = problem.lr
    beta = problem.momentum
    eye = np.eye(3 * n)
    momentum = constants.momentum

    def at(i: int, part: int) -> np.ndarray:
        return eye[3 * i + part]

    drift = np.zeros((3 * n, 3 * n))
    squares = np.zeros((9 * n * n, 9 * n * n))
    forces = []
    noise = np.zeros((3 * n, 3 * n))
    for i in range(n):
        x, tilde, m = (at(i, part) for part in range(3))
        drift += constants.eta * (np.outer(x, tilde - x) + np.outer(tilde, x - tilde))
        step = x + tilde * momentum
        change = np.outer(a * (m - lr * step), x) + np.outer((beta - 1) * m - lr * beta * step, m)
        forces.append(m - lr * step)
        drift = drift + change
        squares = squares + np.kron(change, change)
        noise += problem.noise**2 * np.outer(forces[i], forces[i])
        if not momentum:  # x̃ is not used; let it decay, so that the operator is invertible
            drift -= np.outer(tilde, tilde)
    for (i, j), ticks in topology.edge_rates(graph, rate).items():
        away = (at(i, 0) - at(j, 0)) * constants.alpha + (at(i, 1) - at(j, 1)) * constants.alpha_tilde * momentum
        change = -np.outer(away, at(i, 0) - at(j, 0))
        drift = drift + ticks * change
        squares = squares + ticks * np.kron(change, change)
    for i in range(n) if not beta else ():
        drift[3 * i + 2] = -at(i, 2)
    operator = np.kron(drift, eye) + np.kron(eye, drift) + squares
    right = noise
    for b in np.linalg.qr(np.eye(n) - 1 / n)[0].T[: n - 1] if problem.optima else ():
        pulls = [-a * problem.optima * b[i] * forces[i] for i in range(n)]  # effect of i's optimum on its gradient step
        mean = -np.linalg.solve(drift, sum(pulls))
        changes = [np.outer(a * forces[i], at(i, 0)) + (beta - 1) * np.outer(at(i, 2), at(i, 2)) for i in range(n)]
        for i in range(n):
            changes[i] -= lr * beta * np.outer(at(i, 0) + at(i, 1) * momentum, at(i, 2))
            moved = mean + changes[i] @ mean
            right = right + np.outer(pulls[i], moved) + np.outer(moved, pulls[i]) + np.outer(pulls[i], pulls[i])
    moments = -np.linalg.solve(operator, right.flatten()).reshape(3 * n, 3 * n)
    workers = moments[::3, ::3]
    return float(np.trace(workers - workers.mean(0)) / n)


GRAPHS = [("ring", 5), ("complete", 4), ("hypercube", 8), ("ring", 8)]
PROBLEMS = [Problem(0.7, 1.0, optima, lr, beta) for optima in (0.0, 1.5) for lr, beta in ((0.1, 0.0), (0.02, 0.9))]


@pytest.mark.parametrize("problem", PROBLEMS, ids=lambda p: f"optima {p.optima:g}, momentum {p.momentum:g}")
@pytest.mark.parametrize(("name", "workers"), GRAPHS)
def test_the_second_moments_are_those_of_all_workers(name: str, workers: int, problem: Problem) -> None:
    """They are exact on graphs whose workers and edges are all alike, for the baseline and for every strength."""
    graph = topology.build(name, workers)
    chi = topology.chi(graph, 1.5)
    for constants in (Constants.baseline(), *(Constants.accelerated(*chi, c) for c in (0.3, 1.0, 3.0))):
        found = stationary.consensus_distance(Spectrum.of(graph, 1.5), constants, problem)
        assert found == pytest.approx(whole(graph, 1.5, constants, problem), rel=1e-8)


@pytest.mark.parametrize("name", ["exponential", "erdos_renyi", "star", "path"])
def test_elsewhere_they_are_near(name: str) -> None:
    """On graphs whose edges or workers differ, means over them are used, which approximate the exact result."""
    graph = topology.build(name, 8)
    constants = Constants.accelerated(*topology.chi(graph))
    found = stationary.consensus_distance(Spectrum.of(graph), constants, PROBLEMS[0])
    exact = whole(graph, 1.0, constants, PROBLEMS[0])
    assert found == pytest.approx(exact, rel=0.25)
    assert abs(found / exact - 1) > 1e-6


def compute_measures(spectrum: Spectrum, constants: Constants, problems: list[Problem]) -> tuple[float, float]:
    """Return the stationary consensus distance and loss difference, each summed over the problems."""
    distances = np.array([stationary.consensus_distance(spectrum, constants, problem) for problem in problems])
    return distances.sum(), distances @ [problem.curvature for problem in problems] / 2


WITHOUT = {"lr": 0.05, "momentum": 0.0}
CASES = [
    {"lr": 0.005, "momentum": 0.9, "strength": 1.0},
    pytest.param(WITHOUT | {"strength": None}, marks=pytest.mark.long),
    pytest.param(WITHOUT | {"strength": 0.1}, marks=pytest.mark.long),
]


@pytest.mark.parametrize("case", CASES)
def test_the_simulator_agrees(case):
    """Consensus distance and loss difference, summed over all 50 directions, agree with their means over a long run."""
    events = draw_events(8, 3000)
    engine = build_engine(torch.zeros(8, 50).double(), events, **case)
    source = Quadratic(8, 50, seed=0)
    late = []
    for time, mean, metrics in follow(engine, events, source, 300):
        offsets = torch.stack([engine.now(worker, time)[0] for worker in range(8)]) - mean
        if time > 300:
            late.append([metrics["consensus_distance"], float((source.a * offsets.square()).sum(1).mean() / 2)])
    problems = [Problem(a, lr=case["lr"], momentum=case["momentum"]) for a in source.a.tolist()]
    expected = compute_measures(Spectrum.of(topology.build("ring", 8)), engine.constants, problems)
    assert np.mean(late, 0) == pytest.approx(expected, rel=0.05)


def test_the_weakest_momentum_is_the_baseline() -> None:
    """With strength chi2/chi1 every event changes x and x̃ by the same amount, so they stay equal."""
    spectrum = Spectrum.of(topology.build("ring", 16))
    chi1, chi2 = spectrum.chi
    for problem in PROBLEMS:
        plain, weakest = (
            stationary.consensus_distance(spectrum, constants, problem)
            for constants in (Constants.baseline(), Constants.accelerated(chi1, chi2, chi2 / chi1))
        )
        assert weakest == pytest.approx(plain, rel=1e-9)


def test_what_grows_without_end_is_infinite() -> None:
    """The distance is infinite for a learning rate beyond 2/curvature and for averagings that drive workers apart.

    With such a learning rate the expected vectors would still be stable.
    """
    spectrum = Spectrum.of(topology.build("ring", 16))
    for constants in (Constants.baseline(), Constants.accelerated(*spectrum.chi)):
        assert math.isinf(stationary.consensus_distance(spectrum, constants, Problem(1.0, lr=2.5)))
        assert math.isfinite(stationary.consensus_distance(spectrum, constants, Problem(1.0, lr=1.9)))
    assert math.isinf(stationary.consensus_distance(spectrum, Constants(1.0, 0.5, -5.0), Problem(1.0)))


def test_the_stability_limit_divides_finite_from_infinite() -> None:
    """The distance is finite just below the limit and infinite just above it.

    With SGD momentum the limit falls with the strength; that of the baseline does not depend on the number of workers.
    """
    limits = {}
    for n in (16, 64):
        spectrum = Spectrum.of(topology.build("ring", n))
        for strength in (None, 0.25, 1.0):
            own = Constants.baseline() if strength is None else Constants.accelerated(*spectrum.chi, strength)
            limits[n, strength] = limit = stationary.stability_limit(spectrum, own, 0.9)
            around = [
                stationary.consensus_distance(spectrum, own, Problem(1.0, lr=f * limit, momentum=0.9))
                for f in (0.99, 1.01)
            ]
            assert [math.isfinite(distance) for distance in around] == [True, False]
    assert limits[16, None] == pytest.approx(limits[64, None], rel=0.01)
    assert limits[64, None] > limits[64, 0.25] > limits[64, 1.0]


def test_the_best_strength_is_the_best() -> None:
    """`best_strength` agrees with the best value of a grid, to the grid's spacing.

    The best momentum is weak if gradients are noisy, and strong if the workers' optima differ.
    """
    spectrum = Spectrum.of(topology.build("ring", 64))
    best = {}
    for optima in (0.0, 1.0):
        problems = [Problem(a, 1.0, optima, 0.05) for a in (0.1, 0.5, 1.0)]
        best[optima] = stationary.best_strength(spectrum, problems)
        grid = np.geomspace(0.005, 16, 60)
        costs = [compute_measures(spectrum, Constants.accelerated(*spectrum.chi, c), problems)[1] for c in grid]
        assert best[optima] == pytest.approx(grid[int(np.argmin(costs))], rel=0.2)
    assert best[0.0] < 0.1 < 1 < best[1.0]
    with pytest.raises(SettingError, match="no stationary state"):
        stationary.best_strength(spectrum, [Problem(1.0), Problem(1.0, lr=2.5)])
    with pytest.raises(SettingError, match="curvatures above 0"):
        stationary.best_strength(spectrum, [Problem(1.0), Problem(0.0)])


@pytest.mark.parametrize("workers", [16, 64])
@pytest.mark.parametrize("name", ["complete", "exponential", "torus", "ring"])
def test_averaging_alone_decays_as_the_papers_constants_say(name: str, workers: int) -> None:
    """The expected vectors converge at rate 1/chi1 for the baseline and at 1/sqrt(chi1 chi2) for A²CiD²."""
    spectrum = Spectrum.of(topology.build(name, workers))
    chi1, chi2 = spectrum.chi

    def compute_decay(constants: Constants) -> float:
        _, averaging, mixing = stationary.build_event_matrices(constants, Problem(1.0))
        drift = mixing - spectrum.values[1:, None, None] * np.outer(averaging, np.eye(len(averaging))[0])
        return float(-2 * np.linalg.eigvals(drift).real.max())

    assert compute_decay(Constants.baseline()) == pytest.approx(1 / chi1)
    assert compute_decay(Constants.accelerated(chi1, chi2)) == pytest.approx((chi1 * chi2) ** -0.5, rel=1e-6)


@pytest.mark.parametrize(("step", "ratio"), [(1e-4, 0.5), (1e-2, 1.4)])
def test_momentum_beats_twice_the_communication_only_along_flat_directions(step, ratio):
    """docs/results.md quotes these ratios. `step` is the learning rate times the curvature."""
    once, twice = (Spectrum.of(topology.build("ring", 64), rate) for rate in (1.0, 2.0))
    problem = Problem(1.0, lr=step, momentum=0.9)
    accelerated = stationary.consensus_distance(once, Constants.accelerated(*once.chi), problem)
    doubled = stationary.consensus_distance(twice, Constants.baseline(), problem)
    assert accelerated / doubled == pytest.approx(ratio, abs=0.05)

"""Computes the stationary consensus distance of gossip on a quadratic problem, without simulating it.

Each eigenvector of the Hessian can be treated separately. Along one with curvature a, the state z of a worker has up to
three entries: its parameter x, with gossip momentum the auxiliary variable x~, and with SGD momentum the buffer m.
Every event changes the states linearly, plus noise:

- Between events, x and x~ are mixed: `dz = N z dt` with `N = eta [[-1, 1], [1, -1]]`.
- A gradient, at rate 1 per worker, multiplies z by `I + E` and adds noise and the pull of the worker's own optimum.
- An averaging on edge e, at rate lambda_e, adds `-c (x_i - x_j)` to z_i and the opposite to z_j, where
  `c = (alpha, alpha~, 0)`.

The second moments of all workers therefore follow a linear equation. Along an eigenvector of the graph's Laplacian with
eigenvalue l ("mode"), they form a small matrix M_l that solves a Lyapunov equation:

    B M_l + M_l B^T + E S E^T + w l c c^T + (noise and optima) = 0,    B = N + E - l c e_x^T

The modes are coupled only by two means: S, the mean of all M_l, because a gradient changes one worker and not one mode;
and w, the mean squared difference across an edge. This is exact if all workers and all edges are alike (ring, complete
graph, hypercube, square torus). For other graphs, taking S and w as means over workers and edges is an approximation.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import networkx as nx
import numpy as np

from unlocked.errors import SettingError
from unlocked.gossip import topology
from unlocked.gossip.momentum import Constants

Array = np.ndarray


@dataclass(frozen=True)
class Problem:
    """One direction of a quadratic problem, and the SGD that minimises it.

    Args:
        curvature: Second derivative of the loss.
        noise: Standard deviation of a gradient's noise.
        optima: Standard deviation of the workers' optima, whose mean is zero.
        lr: Learning rate of SGD.
        momentum: Momentum of SGD.
    """

    curvature: float
    noise: float = 1.0
    optima: float = 0.0
    lr: float = 0.05
    momentum: float = 0.0


@dataclass(frozen=True)
class Spectrum:
    """The eigenvalues of a graph's Laplacian at a communication rate.

    `Spectrum.of` computes its fields: the eigenvalues (`values`), their `shares`, the `rate`, and the graph's `chi`.
    """

    values: Array  # distinct eigenvalues in ascending order; the first is 0
    shares: Array  # how often each occurs, as a fraction of all eigenvalues
    rate: float  # communications per worker and gradient
    chi: tuple[float, float]  # chi1 and chi2, see `topology.chi`

    @classmethod
    def of(cls, graph: nx.Graph, rate: float = 1.0) -> Spectrum:
        """Return the spectrum of a `graph` if each worker has `rate` communications per gradient."""
        values = np.linalg.eigvalsh(topology.laplacian(graph, rate))
        values[0] = 0.0
        distinct, counts = np.unique(np.round(values, 10), return_counts=True)
        return cls(distinct, counts / len(values), rate, topology.chi(graph, rate))


def consensus_distance(spectrum: Spectrum, constants: Constants, problem: Problem) -> float:
    """Return the stationary `1/n sum (x_i - x_mean)^2` along one direction; infinite if it grows without bound.

    Args:
        spectrum: Of the graph, from `Spectrum.of`.
        constants: The constants of the method.
        problem: The direction, and its SGD.
    """
    values = spectrum.values
    shares = spectrum.shares
    gradient, averaging, mixing = build_event_matrices(constants, problem)
    x = np.eye(len(gradient))[0]
    drift = mixing + gradient - values[:, None, None] * np.outer(averaging, x)
    if np.linalg.eigvals(drift).real.max() >= 0:
        return math.inf
    spread = np.where(values > 0, problem.optima, 0.0)
    forced = compute_forcing(drift, gradient, spread, shares, problem)
    edges = values[:, None, None] * np.outer(averaging, averaging)
    moments = solve_moments(drift, gradient, edges, forced, shares, 2 * shares * values / spectrum.rate)
    return math.inf if moments is None else float(shares[1:] @ moments[1:, 0, 0])


def stability_limit(spectrum: Spectrum, constants: Constants, momentum: float = 0.0) -> float:
    """Return the largest learning rate times curvature with a finite consensus distance.

    Args:
        spectrum: Of the graph, from `Spectrum.of`.
        constants: The constants of the method.
        momentum: That of SGD.
    """
    low = 0.0
    high = 8.0  # a single worker without SGD momentum is stable up to 2
    while high - low > 1e-3:
        middle = (low + high) / 2
        stable = math.isfinite(consensus_distance(spectrum, constants, Problem(1.0, lr=middle, momentum=momentum)))
        low, high = (middle, high) if stable else (low, middle)
    return low


def build_event_matrices(constants: Constants, problem: Problem) -> tuple[Array, Array, Array]:
    """Return `E`, `c` and `N` for the entries of z that exist: x, x~ with gossip momentum, m with SGD momentum."""
    a = problem.curvature
    lr = problem.lr
    beta = problem.momentum
    chosen = np.flatnonzero([True, constants.momentum, beta > 0])
    gradient = np.array([[-lr * a, 0, -lr * beta], [-lr * a, 0, -lr * beta], [a, 0, beta - 1]])
    averaging = np.array([constants.alpha, constants.alpha_tilde, 0.0])
    mixing = constants.eta * np.array([[-1.0, 1, 0], [1, -1, 0], [0, 0, 0]])
    return gradient[np.ix_(chosen, chosen)], averaging[chosen], mixing[np.ix_(chosen, chosen)]


def compute_forcing(drift: Array, gradient: Array, spread: Array, shares: Array, problem: Problem) -> Array:
    """Return the constant part of every mode's equation (modes, k, k): the effect of noise and different optima.

    `spread` (modes,) is the standard deviation of the optima b along each mode. A gradient `a (x - b) + noise` changes
    a worker's z by `E z + h (noise - a b)`, where h is the change per unit of gradient. The mean state of a mode is
    `mu b`, where `B mu = h a`.
    """
    a = problem.curvature
    direction = gradient[:, 0] / problem.curvature
    mean = np.linalg.solve(drift, np.broadcast_to(a * direction[:, None], (*drift.shape[:2], 1)))[..., 0]  # mu
    pull = -a * np.einsum("i,lj->lij", direction, mean) * spread[:, None, None] ** 2
    correlation = np.einsum("l,lk->k", shares * spread**2, mean)  # E[b z] of one worker
    cross = -a * np.outer(gradient @ correlation, direction)
    variance = problem.noise**2 + a**2 * (shares @ spread**2)
    return pull + pull.swapaxes(1, 2) + cross + cross.T + variance * np.outer(direction, direction)


def solve_moments(
    drift: Array, gradient: Array, edges: Array, forced: Array, shares: Array, across: Array
) -> Array | None:
    """Return all M_l (modes, k, k), or None if there is no stationary state.

    Each M_l is linear in S and w, and these are means of all M_l. This gives one small linear system for S and w.
    """
    modes, k, _ = drift.shape
    eye = np.eye(k)
    lyapunov = np.einsum("lij,ab->liajb", drift, eye) + np.einsum("ij,lab->liajb", eye, drift)
    every = np.broadcast_to(np.kron(gradient, gradient), (modes, k * k, k * k))
    sources = np.concatenate([every, edges.reshape(modes, -1, 1), forced.reshape(modes, -1, 1)], axis=2)
    # along the last axis: the coefficients of M_l for the entries of S and for w, and its constant part
    solved = -np.linalg.solve(lyapunov.reshape(modes, k * k, k * k), sources)
    means = np.concatenate([np.einsum("l,lij->ij", shares, solved), (across @ solved[:, 0])[None]])
    if np.abs(np.linalg.eigvals(means[:, :-1])).max() >= 1:
        return None
    both = np.linalg.solve(np.eye(k * k + 1) - means[:, :-1], means[:, -1])
    return (solved[..., :-1] @ both + solved[..., -1]).reshape(modes, k, k)


def best_strength(spectrum: Spectrum, problems: Sequence[Problem], most: float = 16.0) -> float:
    """Return the strength of the gossip momentum with the smallest stationary loss difference, to a few percent.

    Args:
        spectrum: Of the graph, see `Spectrum.of`.
        problems: Directions of the quadratic problem.
        most: Largest strength to try. The smallest is chi2/chi1, which is the same as no momentum. If the result is one
            of the two, the best strength may lie beyond.

    Raises:
        SettingError: If a curvature is not above 0, or no strength has a stationary state.
    """
    chi1, chi2 = spectrum.chi
    if flat := [problem for problem in problems if not problem.curvature > 0]:
        raise SettingError("problems", flat, "must have curvatures above 0")

    def cost(strength: float) -> float:
        """Return the workers' mean loss minus the loss of their average: half of curvature times distance."""
        constants = Constants.accelerated(chi1, chi2, strength)
        return sum(problem.curvature * consensus_distance(spectrum, constants, problem) for problem in problems) / 2

    low = chi2 / chi1
    high = most
    for _ in range(2):  # a grid, then a finer one around its best point
        grid = np.geomspace(low, high, 17).tolist()
        costs = [cost(strength) for strength in grid]
        lowest = int(np.argmin(costs))
        if not math.isfinite(costs[lowest]):
            raise SettingError("problems", list(problems), "have no stationary state at any strength")
        low = grid[max(0, lowest - 1)]
        high = grid[min(len(grid) - 1, lowest + 1)]
    return float(grid[lowest])

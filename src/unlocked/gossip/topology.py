"""Communication graphs, and the two constants of a graph that determine the speed of gossip.

A graph is a `networkx.Graph` over the workers 0..n-1. Its edge attribute `weight` is the multiplicity of the edge. Both
regular and irregular graphs become communication rates in the same way: each worker starts communications at rate
`rate`/2 and picks a neighbour in proportion to the weights, so `lambda_ij = rate/2 * w_ij * (1/deg_i + 1/deg_j)`. On a
regular graph, each worker then takes part in `rate` communications per unit of time (the mean duration of a gradient).

To add a graph, write a function with the decorator `graph`. Settings, tables and figures find it in `GRAPHS`.
"""

import numbers
from collections.abc import Callable
from dataclasses import dataclass

import networkx as nx
import numpy as np

from unlocked import seeding
from unlocked.errors import SettingError, choose
from unlocked.registry import ORIGINS, check_function, require, set_look

Build = Callable[[int, int], nx.Graph]  # (workers, seed); the seed matters for random graphs only


@dataclass(frozen=True)
class Graph:
    """A kind of graph that can be built for different numbers of workers."""

    title: str  # its name in tables and figures
    build: Build
    least: int  # smallest number of workers
    lacks: Callable[[int], str]  # returns what is wrong with a number of workers, or an empty string


GRAPHS: dict[str, Graph] = {}


def graph(
    title: str = "", *, colour: str = "", least: int = 2, lacks: Callable[[int], str] = lambda workers: ""
) -> Callable[[Build], Build]:
    """Register a function `(workers, seed) -> networkx.Graph` under its name.

    Args:
        title: The graph's name in tables and figures; by default the function's.
        colour: Its colour in the figures of a study, as #RRGGBB.
        least: The smallest number of workers.
        lacks: Returns what is wrong with a number of workers, e.g. "must be even", or an empty string.

    Raises:
        SettingError: If the function's name or parameters are invalid, it has no docstring, or the graph with `least`
            workers is not a connected graph over 0..least-1.
    """

    def register(function: Build) -> Build:
        name = check_function("graph", function, GRAPHS, ("workers", "seed"))
        smallest = function(least, 0)
        if sorted(smallest) != list(range(least)) or not nx.is_connected(smallest):
            raise SettingError("graph", name, f"with {least} workers must be connected and over 0..{least - 1}")
        set_look("graph", name, title, colour)
        GRAPHS[name] = Graph(title or name, function, least, lacks)
        return function

    return register


def explain_invalid_size(workers: int) -> str:
    """Return an error text if `workers` is not a power of two, otherwise an empty string."""
    below = 1 << (int(workers).bit_length() - 1)
    return "" if workers == below else f"must be a power of two (e.g. {below} or {2 * below})"


def count_torus_rows(workers: int) -> int:
    """Return the number of rows of the grid with `workers` nodes that is closest to a square."""
    return max(r for r in range(1, int(workers**0.5) + 1) if workers % r == 0)


@graph("complete")
def complete(workers: int, seed: int) -> nx.Graph:
    """Connect each worker to every other."""
    return nx.complete_graph(workers)


@graph("exponential", lacks=explain_invalid_size)
def exponential(workers: int, seed: int) -> nx.Graph:
    """Connect workers that are 1, 2, 4, ... apart on a ring.

    The edge between opposite workers counts twice, because steps in both directions reach it.
    """
    result = nx.Graph()
    result.add_nodes_from(range(workers))
    for hop in (1 << k for k in range(workers.bit_length() - 1)):
        for i in range(workers):
            j = (i + hop) % workers
            result.add_edge(i, j, weight=result.get_edge_data(i, j, {"weight": 0})["weight"] + 1)
    return result


@graph("hypercube", lacks=explain_invalid_size)
def hypercube(workers: int, seed: int) -> nx.Graph:
    """Connect workers whose numbers differ in one binary digit."""
    dimension = workers.bit_length() - 1
    edges = [(i, i ^ (1 << bit)) for i in range(workers) for bit in range(dimension) if i < i ^ (1 << bit)]
    return nx.Graph(edges)


@graph("torus", least=4, lacks=lambda n: "" if count_torus_rows(n) > 1 else "must be a product of two numbers > 1")
def torus(workers: int, seed: int) -> nx.Graph:
    """Connect the workers in a periodic grid that is as square as their number allows."""
    columns = workers // count_torus_rows(workers)
    grid = nx.grid_2d_graph(count_torus_rows(workers), columns, periodic=True)
    return nx.relabel_nodes(grid, {(r, c): r * columns + c for r, c in grid})


@graph("ring", least=3)
def ring(workers: int, seed: int) -> nx.Graph:
    """Connect each worker to two neighbours."""
    return nx.cycle_graph(workers)


@graph("star")
def star(workers: int, seed: int) -> nx.Graph:
    """Connect worker 0 to all others."""
    return nx.star_graph(workers - 1)


@graph("path")
def path(workers: int, seed: int) -> nx.Graph:
    """Connect the workers in a line, the worst connected of all graphs."""
    return nx.path_graph(workers)


@graph("Erdős–Rényi")
def erdos_renyi(workers: int, seed: int) -> nx.Graph:
    """Include each edge with probability 2 ln(n)/n; redraw from the same generator until the graph is connected."""
    draws = seeding.generator(seed, "erdos_renyi")
    probability = min(1.0, 2 * np.log(workers) / workers)
    while True:
        result = nx.gnp_random_graph(workers, probability, seed=int(draws.integers(2**31)))
        if nx.is_connected(result):
            return result


def check(name: str, workers: int) -> None:
    """Raise `SettingError` if the graph `name` does not exist or cannot have this number of workers."""
    kind = GRAPHS[choose("graph", name, GRAPHS)]
    enough = isinstance(workers, numbers.Integral) and workers >= kind.least
    if reason := kind.lacks(workers) if enough else f"must be at least {kind.least}":
        raise SettingError("workers", workers, f"{reason} for the {name} graph")


def build(name: str, workers: int, seed: int = 0) -> nx.Graph:
    """Return a registered graph over the workers 0..n-1, with a `weight` on every edge.

    Args:
        name: The graph's name in `GRAPHS`, e.g. `ring`.
        workers: Number of workers.
        seed: For random graphs; others ignore it.

    Raises:
        SettingError: If the name is unknown or the graph cannot have this number of workers.
    """
    check(name, workers)
    result = GRAPHS[name].build(int(workers), seed)
    if ORIGINS.get(("graph", name)):
        is_right = isinstance(result, nx.Graph) and {*result} == {*range(workers)} and nx.is_connected(result)
        require("graph", name, is_right, f"with {workers} workers must be connected and over 0..{workers - 1}")
    for _, _, edge in result.edges(data=True):
        edge.setdefault("weight", 1)
    return result


def edge_rates(graph: nx.Graph, rate: float = 1.0) -> dict[tuple[int, int], float]:
    """Return the communications per unit of time on each edge (i < j), as defined in the module's docstring.

    Their sum is n·rate/2.
    """
    if not 0 < rate < np.inf:
        raise SettingError("rate", rate, "must be a positive number of communications per gradient")
    degree = dict(graph.degree(weight="weight"))  # a dictionary, because the view computes a degree at each access
    return {
        (min(i, j), max(i, j)): rate / 2 * w * (1 / degree[i] + 1 / degree[j])
        for i, j, w in sorted(graph.edges(data="weight", default=1))
    }


def laplacian(graph: nx.Graph, rate: float = 1.0) -> np.ndarray:
    """Return `L = sum over edges of lambda_ij (e_i - e_j)(e_i - e_j)^T` (eq. 1), shape (n, n).

    Args:
        graph: A graph from `topology.build`.
        rate: Averagings per worker and gradient.
    """
    result = np.zeros((graph.number_of_nodes(),) * 2)
    rates = edge_rates(graph, rate)
    ends = np.array(list(rates), dtype=int).reshape(-1, 2)
    values = np.array(list(rates.values()))
    result[ends[:, 0], ends[:, 1]] = result[ends[:, 1], ends[:, 0]] = -values
    np.add.at(result, (ends.ravel(), ends.ravel()), values.repeat(2))  # edge after edge, to make rounding reproducible
    return result


def chi(graph: nx.Graph, rate: float = 1.0) -> tuple[float, float]:
    """Return `(chi1, chi2)`: the inverse algebraic connectivity and half the largest effective resistance of an edge.

    `chi1 = 1/lambda_2(L)` and `chi2 = max over edges of (e_i - e_j)^T L^+ (e_i - e_j) / 2`. Both scale with 1/rate, and
    chi2 <= chi1. Plain gossip approaches consensus at the rate 1/chi1, A²CiD² at the rate 1/sqrt(chi1 chi2).
    These are eqs. 2 and 3 of the paper.

    Args:
        graph: A graph from `topology.build`.
        rate: Averagings per worker and gradient.

    Examples:
        >>> from unlocked.gossip import topology
        >>> [round(value) for value in topology.chi(topology.build("ring", 16))]
        [13, 1]
    """
    try:  # imported here because it is slow to import, and settings modules use this file
        from scipy.linalg import eigh
    except ModuleNotFoundError:  # scipy is optional; the result is the same up to rounding
        from numpy.linalg import eigh
    matrix = laplacian(graph, rate)
    values, vectors = eigh(matrix)
    if values[1] < 1e-12 * values[-1]:
        raise SettingError("graph", graph.name or "given", "must be connected")
    inverse = (vectors[:, 1:] / values[1:]) @ vectors[:, 1:].T
    i, j = np.array(list(graph.edges)).T
    resistance = inverse[i, i] + inverse[j, j] - 2 * inverse[i, j]
    return float(1 / values[1]), float(resistance.max() / 2)

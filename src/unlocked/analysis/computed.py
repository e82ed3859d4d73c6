"""The effects of the claims that need no training. `computed` in `configs/claims.yaml` names these functions."""

import math
from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Any

import networkx as nx
import numpy as np
import scipy

from unlocked.analysis.inference import Effect, summarise
from unlocked.gossip import clock as clocks
from unlocked.gossip import schedule, topology
from unlocked.papers.acid import cluster
from unlocked.papers.acid.items.paper_tables import count_accelerated, count_synchronous
from unlocked.settings import build


def compare_communications(graph: str, sizes: Sequence[int]) -> Effect:
    """Return the exponent in n of the communications that A²CiD² needs, relative to accelerated synchronous methods.

    This is the least-squares slope on logarithmic axes. Its interval only shows how straight the line is.
    """
    ratios = [count_accelerated(graph, n) / count_synchronous(graph, n) for n in sizes]
    fit = scipy.stats.linregress(np.log(sizes), np.log(ratios))
    return Effect(float(fit.slope), n=len(sizes)).with_error(float(fit.stderr), len(sizes) - 2)


def compare_times(workers: Sequence[int], seeds: int) -> Effect:
    """Return the time that all-reduce needs for the gradients of a training, relative to asynchronous workers.

    It follows from the time model of the paper's cluster, and is the geometric mean over the numbers of `workers`.
    """

    def compare(count: int, seed: int) -> float:
        synchronous = cluster.compute_minutes(cluster.CLUSTER, count, seed, cluster.BACKWARD)
        return math.log(synchronous / cluster.compute_minutes(cluster.CLUSTER, count, seed))

    return summarise([fmean(compare(count, seed) for count in workers) for seed in range(seeds)]).exponentiate()


def compare_pairings(clock: Mapping[str, Any], graph: str, workers: int, gradients: int, seeds: int) -> Effect:
    """Return χ₁ of how often neighbours are paired first come, first served, relative to evenly spread counts."""
    built = topology.build(graph, workers)
    rates = topology.edge_rates(built)
    incidence = nx.incidence_matrix(built, range(workers), list(rates), oriented=True).toarray()

    def compare(seed: int) -> float:
        events = schedule.availability(built, 1.0, workers * gradients, seed, build(clocks.Clock, clock))
        counts = events.communications_per_edge()
        counted = np.array([counts.get(edge, 0) for edge in rates], dtype=float)
        expected = counted.sum() * np.array([*rates.values()]) / sum(rates.values())
        even, uneven = (np.linalg.eigvalsh(incidence * weights @ incidence.T)[1] for weights in (expected, counted))
        return math.log(even / uneven)

    return summarise([*map(compare, range(seeds))]).exponentiate()

"""The observations of the claims that need no training. `computed` in `configs/claims.yaml` names the functions."""

from collections.abc import Mapping, Sequence
from typing import Any

import networkx as nx
import numpy as np
import scipy

from unlocked.analysis.comparisons import Observation
from unlocked.analysis.inference import Effect
from unlocked.gossip import clock as clocks
from unlocked.gossip import schedule, topology
from unlocked.papers.acid import cluster
from unlocked.papers.acid.items.paper_tables import count_accelerated, count_synchronous
from unlocked.settings import build


def compare_communications(graph: str, sizes: Sequence[int]) -> list[Observation]:
    """Return for each n the communications that A²CiD² and accelerated synchronous methods need."""
    return [
        Observation((count_accelerated(graph, n), count_synchronous(graph, n)), (n,), case=f"n = {n}") for n in sizes
    ]


def fit_exponent(observations: Sequence[Observation], sizes: Sequence[int]) -> Effect:
    """Return the least-squares slope of the ratios on logarithmic axes. Its interval shows how straight the line is."""
    fit = scipy.stats.linregress(np.log(sizes), np.log([one.values[0] / one.values[1] for one in observations]))
    return Effect(float(fit.slope), n=len(sizes)).with_error(float(fit.stderr), len(sizes) - 2)


def compare_times(workers: Sequence[int], seeds: int) -> list[Observation]:
    """Return the minutes of a training with all-reduce and with asynchronous workers, by the model of the cluster."""

    def observe(count: int, seed: int) -> Observation:
        synchronous = cluster.compute_minutes(cluster.CLUSTER, count, seed, cluster.BACKWARD)
        asynchronous = cluster.compute_minutes(cluster.CLUSTER, count, seed)
        return Observation((synchronous, asynchronous), (seed,), seed, case=f"{count} workers")

    return [observe(count, seed) for seed in range(seeds) for count in workers]


def compare_pairings(
    clock: Mapping[str, Any], graph: str, workers: int, gradients: int, seeds: int
) -> list[Observation]:
    """Return χ₁ of how often neighbours are paired first come, first served, and χ₁ of evenly spread counts."""
    built = topology.build(graph, workers)
    rates = topology.edge_rates(built)
    incidence = nx.incidence_matrix(built, range(workers), list(rates), oriented=True).toarray()

    def observe(seed: int) -> Observation:
        events = schedule.availability(built, 1.0, workers * gradients, seed, build(clocks.Clock, clock))
        counts = events.communications_per_edge()
        counted = np.array([counts.get(edge, 0) for edge in rates], dtype=float)
        expected = counted.sum() * np.array([*rates.values()]) / sum(rates.values())
        laplacians = (incidence * weights @ incidence.T / gradients for weights in (counted, expected))
        chis = tuple(1 / float(np.linalg.eigvalsh(laplacian)[1]) for laplacian in laplacians)
        return Observation(chis, (seed,), seed, case=f"{workers} workers")

    return [*map(observe, range(seeds))]

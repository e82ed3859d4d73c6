"""Estimates the time and memory of a run of A²CiD²'s paper from its settings, without torch."""

import math
from typing import Any

from unlocked.papers.run import OVERHEAD, PROCESS_MB, THROUGHPUT, CostEstimate
from unlocked.vision import networks

EVENT_SECONDS = 8e-6  # cost of drawing and sorting an event, or of an edge of the graph
EVENT_BYTES = 200
EIGEN_SECONDS = 1e-9  # cost of the graph's constants, divided by the number of workers cubed
WORKER_SECONDS = 2e-4  # cost of a worker's random generators
WORKER_BYTES = 20_000
AVERAGING_SECONDS = 2e-9  # seconds per parameter and averaging
GPU_AVERAGING_SECONDS = 2e-10  # the same, from 180 bytes of traffic at 900 GB/s; not measured
OVERHEAD_FACTORS = {"mlp": 0.6, "conv": 4.0, "resnet18": 20.0, "resnet50": 50.0}  # each layer adds to OVERHEAD
MEASURES_OF_DISAGREEMENT = 6  # forward passes over the images per measurement


def estimate_bookkeeping(run: Any, gradients: float) -> CostEstimate:
    """Estimate the cost of a run's events, graph constants and random generators, without computing gradients.

    `gradients` is the number of gradient events over all workers.
    """
    workers = run.workers
    graph = getattr(run, "graph", None)
    edges = workers**2 / 2 if graph == "complete" else workers * math.log2(workers + 1)
    if graph is None:
        edges = 0
    events = gradients + run.averagings
    matrix = workers**2 if run.method == "acid" else 0
    seconds = EVENT_SECONDS * (events + edges) + EIGEN_SECONDS * workers * matrix + WORKER_SECONDS * workers
    memory = EVENT_BYTES * (events + edges) + 32 * matrix + WORKER_BYTES * workers
    return CostEstimate(0, seconds, round(memory / 2**20))


def count_evaluated_images(run: Any) -> int:
    """Return the number of images that all evaluations of a run pass through a network."""
    evaluation = run.evaluation
    test = run.data.test_images
    points = min(evaluation.points, run.total_gradients)
    recalibrated = evaluation.recalibration_batches * run.optim.batch_size
    average = test + min(evaluation.train_limit, run.data.images) + recalibrated
    average += MEASURES_OF_DISAGREEMENT * min(evaluation.disagreement, run.data.images)
    return points * average + {"never": 0, "final": 1, "always": points}[evaluation.workers] * run.workers * test


def estimate_training(run: Any) -> CostEstimate:
    """Estimate the cost of a run that trains a network."""
    net = networks.cost(run.model.name, None, **run.data.shape, width=run.model.width)
    kind = run.runtime.kind
    gradients = run.total_gradients
    gossip = estimate_bookkeeping(run, run.total_gradients)
    overhead = OVERHEAD[kind] * (OVERHEAD_FACTORS.get(run.model.name, 1.0) if kind == "cpu" else 1.0)
    averaging = net.parameters * (AVERAGING_SECONDS if kind == "cpu" else GPU_AVERAGING_SECONDS)
    seconds = gradients * overhead + gossip.seconds + run.averagings * averaging
    images = 3 * gradients * run.optim.batch_size + count_evaluated_images(run)
    seconds += images * net.forward_macs / THROUGHPUT[kind]
    seconds += run.decoding_seconds(gradients * run.optim.batch_size + count_evaluated_images(run))
    copies = run.workers if hasattr(run, "graph") else run.processes
    vectors = 4 if run.get("gradient_read") == "start" else 3
    numbers = (vectors * copies + 2) * net.parameters + net.activations * run.optim.batch_size
    memory = PROCESS_MB * run.processes + gossip.memory_mb + round((4 * numbers + run.data.bytes) / 2**20)
    return CostEstimate(gradients, round(seconds, 1), memory)


def count_lanes(run: Any, _card_bytes: float) -> int:
    return min(4, run.workers) if run.data.shape["size"] <= networks.SMALL_IMAGE else 1

"""Estimates the time and memory of a training with forward gradients from its settings, without torch."""

from typing import Any

from unlocked.papers.run import PROCESS_MB, THROUGHPUT, CostEstimate
from unlocked.vision import networks

SECONDS_PER_BLOCK = {"cpu": 2.5e-3, "cuda": 1.5e-3}  # seconds per step and block that do not depend on the width


def estimate_training(run: Any, steps: int, factor: float, measured: float = 0, tested: int = 0) -> CostEstimate:
    """Estimate the cost of a run.

    Args:
        run: Its settings.
        steps: Training steps. Each costs as much as three forward passes of the auxiliary nets, and `factor` times
            three of the blocks.
        factor: The time in the blocks, relative to backpropagation.
        measured: Batches on which the estimate is measured, each at the cost of a step.
        tested: Images that are evaluated, each with one forward pass through blocks and auxiliary nets.
    """
    net = run.cost_of()
    heads = networks.Cost(*map(sum, zip(*map(run.cost_of, run.heads_and_probes), strict=True)))
    kind = run.runtime.kind
    macs = 3 * net.forward_macs * factor + 3 * heads.forward_macs
    step_seconds = (
        SECONDS_PER_BLOCK[kind] * networks.NETWORKS[run.model.name].blocks
        + macs * run.optim.batch_size / THROUGHPUT[kind]
    )
    values = 4 * (net.parameters + heads.parameters)  # weights, gradients, guess and SGD buffer
    values += (net.activations + heads.activations) * run.optim.batch_size + _count_per_sample_values(run)
    memory = PROCESS_MB + round((4 * values + run.data.bytes) / 2**20)
    seconds = (steps + measured) * step_seconds + tested * (net.forward_macs + heads.forward_macs) / THROUGHPUT[kind]
    seconds += run.decoding_seconds((steps + measured) * run.optim.batch_size + tested)
    return CostEstimate(steps, round(seconds, 1), memory)


def _count_per_sample_values(run: Any) -> float:
    """Return how many values the gradients of single samples take."""
    if run.get("space") != "weight" or run.get("averaged") or run.get("per_block"):
        return 0
    return 3 * networks.NETWORKS[run.model.name].largest_block * run.cost_of().parameters * run.optim.batch_size

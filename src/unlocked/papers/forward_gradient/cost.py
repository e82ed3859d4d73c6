"""Estimates the time and memory of a training with forward gradients from its settings, without torch."""

from typing import TYPE_CHECKING

from unlocked.papers.run import COMPILING_SECONDS, THROUGHPUT, WORKSPACE, CostEstimate, count_memory_mb
from unlocked.vision import networks

if TYPE_CHECKING:  # that module imports this one
    from unlocked.papers.forward_gradient.settings import ForwardRun

# Seconds per step and block that do not depend on the width. On a GPU they are those of the many small kernels.
SECONDS_PER_BLOCK = {"cpu": 2.5e-3, "cuda": 5.2e-4}
PYTHON_SECONDS = 6.4e-3  # per block, in which Python launches the plain step of backpropagation on a GPU
MEASURING_COST = 2.0  # time of measuring the estimate on a batch, relative to a training step


def estimate_training(run: ForwardRun) -> CostEstimate:
    """Estimate the cost of a run.

    A step costs as much as three forward passes of the auxiliary nets, and `relative_step_cost` times three of the
    blocks. An image that is tested costs one forward pass through both.
    """
    steps = run.total_gradients
    factor = run.relative_step_cost()
    evaluations = min(run.evaluation.points, steps)
    measured = MEASURING_COST * evaluations * run.measure.batches * run.measure.batch_size / run.optim.batch_size
    recalibrated = run.evaluation.recalibration_batches * run.optim.batch_size * (run.test_statistics == "recalibrate")
    tested = evaluations * (run.data.test_images + recalibrated)
    net = run.cost_of()
    heads = networks.Cost(*map(sum, zip(*map(run.cost_of, run.heads_and_probes), strict=True)))
    kind = run.runtime.kind
    blocks = networks.NETWORKS[run.model.name].blocks
    batch_size = run.optim.batch_size
    macs = 3 * net.forward_macs * factor + 3 * heads.forward_macs
    step_seconds = SECONDS_PER_BLOCK[kind] * blocks + macs * batch_size / run.step_throughput
    if kind == "cpu":
        values = 4 * (net.parameters + heads.parameters)  # weights, gradients, guess and SGD buffer
        values += (net.activations + heads.activations) * batch_size + _count_per_sample_values(run, net)
    else:
        values = _count_gpu_values(run, net, heads, outputs=run.cost_of("linear").activations)
        step_seconds = max(step_seconds, 0 if run.is_compiled else PYTHON_SECONDS * blocks * factor)
    seconds = (steps + measured) * step_seconds + tested * (net.forward_macs + heads.forward_macs) / THROUGHPUT[kind]
    seconds += run.decoding_seconds((steps + measured) * batch_size + tested)
    seconds += COMPILING_SECONDS if run.is_compiled else 0
    return CostEstimate(steps, round(seconds, 1), count_memory_mb(run, values))


def _count_per_sample_values(run: ForwardRun, net: networks.Cost) -> float:
    """Return how many values the gradients of single samples take."""
    if run.get("space") != "weight" or run.get("averaged") or run.get("per_block"):
        return 0
    return float(3 * networks.NETWORKS[run.model.name].largest_block * net.parameters * run.optim.batch_size)


def _count_gpu_values(run: ForwardRun, net: networks.Cost, heads: networks.Cost, outputs: float) -> float:
    """Return the floats that torch reserves besides the images. The factors are fitted to the null GPU's peaks.

    `outputs` are those of all blocks for one sample. The peak is mostly that of the measures, which are in float32.
    """
    method = run.method
    batch_size = max(run.optim.batch_size, run.measure.batch_size if run.measure.batches else 0)
    activations = net.activations * batch_size if method.trains_blocks else 0
    weights = net.parameters if method.trains_blocks else net.parameters / 2
    learning_heads = heads.parameters if method.trains_auxiliaries else 0
    noise = 0.0
    if method.of_guess.source == "noise":
        noise = outputs * batch_size if method.space == "activity" else net.parameters
        noise += _count_per_sample_values(run, net) / 2.4
    stride = networks.STEMS[run.model.stem]
    evaluation = networks.count_evaluation_values(run.model.name, run.data.shape["size"], run.model.width, stride)
    values = (
        WORKSPACE + max(evaluation, 2.4 * activations) + 3.6 * weights + 2 * (heads.parameters + learning_heads + noise)
    )
    if run.is_compiled:  # the graphs keep their memory to themselves
        values += 0.8 * weights if method.target == "local" else 0.3 * activations
        values += (1.5 if run.runtime.precision == "bfloat16" else 3.2) * (weights + learning_heads + noise)
    return float(values)

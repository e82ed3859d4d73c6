"""Estimates the time and memory of a training with forward gradients from its settings, without torch."""

from typing import Any, Protocol

from unlocked.forward_gradient.method import Method
from unlocked.papers.run import COMPILING_SECONDS, PROCESS_MB, THROUGHPUT, CostEstimate
from unlocked.vision import networks

# Seconds per step and block that do not depend on the width. On a GPU they are those of the many small kernels.
SECONDS_PER_BLOCK = {"cpu": 2.5e-3, "cuda": 5.2e-4}
PYTHON_SECONDS = 6.4e-3  # per block, in which Python launches the plain step of backpropagation on a GPU


class BlockRun(Protocol):
    """What is read of a `settings.Trained`, whose module imports this one."""

    @property
    def method(self) -> Method: ...
    @property
    def heads_and_probes(self) -> list[str]: ...
    @property
    def is_compiled(self) -> bool: ...
    @property
    def step_throughput(self) -> float: ...
    def cost_of(self, auxiliary: str | None = None) -> networks.Cost: ...
    def decoding_seconds(self, images: float) -> float: ...
    def get(self, name: str) -> Any: ...
    def __getitem__(self, name: str) -> Any: ...


def estimate_training(run: BlockRun, steps: int, factor: float, measured: float = 0, tested: int = 0) -> CostEstimate:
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
    kind = run["runtime.kind"]
    blocks = networks.NETWORKS[run["model.name"]].blocks
    batch_size = run["optim.batch_size"]
    macs = 3 * net.forward_macs * factor + 3 * heads.forward_macs
    step_seconds = SECONDS_PER_BLOCK[kind] * blocks + macs * batch_size / run.step_throughput
    if kind == "cpu":
        values = 4 * (net.parameters + heads.parameters)  # weights, gradients, guess and SGD buffer
        values += (net.activations + heads.activations) * batch_size + _count_per_sample_values(run, net)
    else:
        values = _count_gpu_values(run, net, heads, outputs=run.cost_of("linear").activations)
        step_seconds = max(step_seconds, 0 if run.is_compiled else PYTHON_SECONDS * blocks * factor)
    memory = PROCESS_MB + round((4 * values + run["data"].bytes) / 2**20)
    seconds = (steps + measured) * step_seconds + tested * (net.forward_macs + heads.forward_macs) / THROUGHPUT[kind]
    seconds += run.decoding_seconds((steps + measured) * batch_size + tested)
    seconds += COMPILING_SECONDS if run.is_compiled else 0
    return CostEstimate(steps, round(seconds, 1), memory)


def _count_per_sample_values(run: BlockRun, net: networks.Cost) -> float:
    """Return how many values the gradients of single samples take."""
    if run.get("space") != "weight" or run.get("averaged") or run.get("per_block"):
        return 0
    return float(3 * networks.NETWORKS[run["model.name"]].largest_block * net.parameters * run["optim.batch_size"])


def _count_gpu_values(run: BlockRun, net: networks.Cost, heads: networks.Cost, outputs: float) -> float:
    """Return the floats that torch reserves besides the images. The factors are fitted to the null GPU's peaks.

    `outputs` are those of all blocks for one sample. The peak is mostly that of the measures, which are in float32.
    """
    method = run.method
    batch_size = max(run["optim.batch_size"], run["measure.batch_size"] if run["measure.batches"] else 0)
    activations = net.activations * batch_size if method.trains_blocks else 0
    weights = net.parameters if method.trains_blocks else net.parameters / 2
    learning_heads = heads.parameters if method.trains_auxiliaries else 0
    noise = 0.0
    if method.of_guess.source == "noise":
        noise = outputs * batch_size if method.space == "activity" else net.parameters
        noise += _count_per_sample_values(run, net) / 2.4
    stride = networks.STEMS[run["model.stem"]]
    evaluation = networks.count_evaluation_values(
        run["model.name"], run["data"].shape["size"], run["model.width"], stride
    )
    values = (
        2**24 + max(evaluation, 2.4 * activations) + 3.6 * weights + 2 * (heads.parameters + learning_heads + noise)
    )
    if run.is_compiled:  # the graphs keep their memory to themselves
        values += 0.8 * weights if method.target == "local" else 0.3 * activations
        values += (1.5 if run["runtime.precision"] == "bfloat16" else 3.2) * (weights + learning_heads + noise)
    return float(values)

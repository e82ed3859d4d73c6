"""Derives the constants of gossip from a run's settings, and measures workers whose parameters differ."""

from collections.abc import Iterator, Sequence
from typing import Any

from torch import Tensor, nn

from unlocked import seeding
from unlocked.gossip import topology
from unlocked.gossip.disagreement import Disagreement
from unlocked.gossip.momentum import Constants
from unlocked.gossip.schedule import limit_rate
from unlocked.gossip.simulator import Engine, consensus
from unlocked.papers.acid import common
from unlocked.papers.acid.settings import AcidRun, Gossip, Momentum
from unlocked.vision.data import Dataset
from unlocked.vision.evaluate import has_batch_norm


def compute_constants(run: AcidRun, message: float = 0.0) -> Constants:
    """Return the constants of the run's method for its graph, and the rate that messages of this duration allow."""
    if not (isinstance(run, Momentum) and isinstance(run, Gossip)):
        return Constants.baseline()
    graph = topology.build(run.graph, run.workers, run.seed)
    return Constants.accelerated(*topology.chi(graph, limit_rate(run.rate, message)), run.strength)


def get_dynamics(run: AcidRun) -> str:
    """Return the dynamics of the averagings. Without momentum, `exact` and `released` are the same."""
    return run.dynamics if isinstance(run, Momentum) else "exact"


def build_disagreement(run: AcidRun, model: nn.Module, data: Dataset) -> Disagreement | None:
    """Return an object that measures the cost of the workers' differences, or None if the run does not need it.

    It uses training images without augmentation. With BatchNorm, the loss depends on the batch, so the images are
    divided into complete batches of the same size as in training.
    """
    if not run.evaluation.disagreement:
        return None
    order = seeding.generator(run.seed, "training images for disagreement").permutation(len(data.train))
    size = count = min(run.evaluation.disagreement, len(order))
    if has_batch_norm(model) and count > run.optim.batch_size:
        size = run.optim.batch_size
    return Disagreement(model, [data.train.batch(order[k : k + size]) for k in range(0, count // size * size, size)])


class Measures:
    """Evaluates the workers of a run and their average. Overwrites the parameters of `model`."""

    def __init__(self, run: AcidRun, model: nn.Module, data: Dataset) -> None:
        self.run = run
        self.gossips = isinstance(run, Gossip)
        self.evaluator = common.build_evaluator(run, model, data)
        self.disagreement = build_disagreement(run, model, data) if self.gossips else None

    def evaluate(
        self, engine: Engine, time: float, buffers: Sequence[dict[str, Tensor]], extra: dict[str, Any], final: bool
    ) -> dict[str, Any]:
        """Return all metrics of an engine's workers at `time`.

        These are the consensus distances, the metrics of the averaged model, and `extra`. Gossip runs can also include
        the accuracy of every single worker and the cost of the workers' differences.

        Args:
            buffers: BatchNorm statistics of every worker.
            extra: Further metrics, which are added to the result.
            final: Whether this is the last evaluation of the run.
        """
        mean, distances = consensus(engine, time)
        mean = mean.to(self.run.runtime.device)
        evaluated = self.run.evaluation.workers
        metrics = {**distances, **self.evaluator.averaged(mean, buffers), **extra}

        def workers() -> Iterator[Tensor]:
            return (engine.now(i, time)[0].to(mean.device) for i in range(len(engine.x)))

        if self.gossips and (evaluated == "always" or (evaluated == "final" and final)):
            metrics |= self.evaluator.workers(workers(), buffers, self.run.evaluation.worker_images)
        if self.disagreement is not None:
            metrics |= self.disagreement.measure(mean, workers())
        return metrics

"""Gossip training that also measures the curvature of the loss."""

from __future__ import annotations

from unlocked import seeding
from unlocked.gossip.disagreement import Disagreement
from unlocked.gossip.sharpness import sharpness
from unlocked.gossip.simulator import consensus
from unlocked.papers.acid.study_settings import SharpnessBaseline
from unlocked.papers.acid.training import GossipTraining
from unlocked.papers.base import Measurement
from unlocked.vision.data import Dataset


class SharpnessTraining(GossipTraining):
    """Gossip training that measures the largest eigenvalue of the loss's Hessian at every evaluation.

    The metric `sharpness` is measured at the average of all workers, on images from the whole training set.
    `worker_sharpness` is measured at each of the first workers, on images from the worker's own part.
    """

    def __init__(self, run: SharpnessBaseline, data: Dataset) -> None:
        super().__init__(run, data)
        self.network = Disagreement(self.networks.model, ())
        limit = run.evaluation.sharpness
        draws = seeding.generator(run.seed, "training images for sharpness")
        self.whole = data.train.batch(draws.permutation(len(data.train))[:limit])
        parts = self.streams.parts[: run.evaluation.sharpness_workers]
        self.own = [data.train.batch(draws.permutation(part)[:limit]) for part in parts]

    def measure(self, spans: int) -> Measurement:
        measured = super().measure(spans)
        engine = self.engine
        time = float(self.engine.last.max())
        mean = consensus(engine, time)[0]
        device = self.run.runtime.device
        measured.metrics["sharpness"] = sharpness(self.network, mean.to(device), [self.whole])
        measured.metrics["worker_sharpness"] = [
            sharpness(self.network, engine.now(i, time)[0].to(device), [own]) for i, own in enumerate(self.own)
        ]
        return measured

"""Trains with any target, guess and space, including backpropagation and local learning.

Each step takes a batch, computes an `estimate` and makes a plain SGD step. All random numbers of a step are seeded by
the run's seed, a name and the number of the step. So runs with the same seed see the same batches whatever their method
is, and a resumed run produces bit-identical results.
"""

import functools
import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from unlocked import optim, seeding
from unlocked.compilation import FastPath
from unlocked.forward_gradient import measures
from unlocked.papers import base
from unlocked.papers.base import Measurement
from unlocked.papers.forward_gradient import network
from unlocked.papers.forward_gradient.learner import CompiledLearner, Learner
from unlocked.papers.forward_gradient.recent_metrics import Recent
from unlocked.papers.forward_gradient.settings import ForwardRun
from unlocked.papers.run import choose_compiling
from unlocked.vision.data.splits import Dataset
from unlocked.vision.module_state import capture_state, restore_state_


@functools.lru_cache(maxsize=1)
def epoch_order(seed: int, epoch: int, images: int) -> np.ndarray:
    """Return the order of the images in an epoch, a new permutation for each."""
    return seeding.generator(seed, "data order", epoch).permutation(images)


def learning_rate(run: ForwardRun, step: int) -> float:
    """Return the learning rate after so many steps."""
    sgd = run.optim
    epochs = {"step": sgd.epochs, "proportional": 100, "constant": 0}[sgd.schedule]
    return sgd.lr * optim.step_factor(int(step * epochs / run.total_gradients), sgd.step_every, sgd.step_gamma)


def name_metrics(part: str, accuracy: Tensor, loss: Tensor, blocks: int | None = None) -> dict[str, Any]:
    """Return accuracy and loss as metrics of every block, and those of the last block as metrics of the net.

    Values after the first `blocks` are those of probes.
    """
    accuracies = accuracy[:blocks].tolist()
    losses = loss[:blocks].tolist()
    metrics = {
        f"{part}_accuracy": accuracies[-1],
        f"{part}_loss": losses[-1],
        f"block_{part}_accuracy": accuracies,
        f"block_{part}_loss": losses,
    }
    if len(loss) > len(losses):
        metrics |= {f"probe_{part}_accuracy": accuracy[blocks:].tolist(), f"probe_{part}_loss": loss[blocks:].tolist()}
    return metrics


def _join_blocks(net: network.Net) -> nn.Module:
    """Return the blocks and the classifier as one network."""
    return nn.Sequential(*net.blocks, net.auxiliaries[-1])


class ForwardTraining(base.Training):
    """A training in progress, divided into spans of steps between evaluations."""

    def __init__(self, run: ForwardRun, data: Dataset) -> None:
        self.run = run
        self.data = data
        self.net = network.build(run, data)
        network.apply_runtime_(self.net, run)
        self._is_channels_last = network.is_channels_last(run)
        self.fast_path = FastPath(run.device) if choose_compiling(run) else None
        self.learner = CompiledLearner(self.net, run, self.fast_path) if self.fast_path else Learner(self.net, run)
        self.blocks = len(self.net.blocks)
        # loss and number of correct predictions of every block, then of every probe, summed since the last evaluation
        self.sums = torch.zeros(
            2, self.blocks + len(self.net.probes or ()), dtype=torch.float64, device=run.runtime.device
        )
        self.samples = 0
        self.recent = Recent(self.blocks, run.runtime.device) if run.runtime.log_every else None
        self.best = 0.0
        self.notes: tuple[str, ...] = ()
        self.total = run.total_gradients
        self.cuts = base.spans(self.total, run.evaluation.points)
        self.spans = len(self.cuts)

    def _request_batch(self, step: int) -> tuple[np.ndarray, int]:
        """Return the indices of a step's images and the seed of their augmentation.

        The incomplete last batch of an epoch is left out.
        """
        images = len(self.data.train)
        size = self.run.optim.batch_size
        seed = self.run.seed
        epoch, place = divmod(step, images // size)
        indices = epoch_order(seed, epoch, images)[place * size : (place + 1) * size]
        return indices, seeding.integer(seed, "augmentation", step)

    def batch(self, step: int) -> tuple[Tensor, Tensor]:
        """Return the augmented images (B, C, H, W) and the labels (B,) of a step."""
        return self.data.train.batch(*self._request_batch(step))

    def step(self, number: int) -> None:
        """Learn from one batch, and add its losses to the sums."""
        images, labels = self.batch(number)
        network.redraw_(self.net, self.run, number)
        if self._is_channels_last:
            images = images.contiguous(memory_format=torch.channels_last)
        lr = learning_rate(self.run, number)
        estimate = self.learner.learn_(images, labels, network.make_noise(self.run, number), lr)
        if self.recent:
            self.recent.add(estimate)
        self.sums[0, : self.blocks] += estimate.losses * len(labels)
        self.sums[1, : self.blocks] += estimate.correct
        if estimate.probe_losses is not None:
            self.sums[0, self.blocks :] += estimate.probe_losses * len(labels)
            self.sums[1, self.blocks :] += estimate.probe_correct
        self.samples += len(labels)
        self.notes = estimate.notes

    def length(self, span: int) -> int:
        return len(self.cuts[span])

    def advance(self, span: int, skip: int) -> Iterator[None]:
        numbers = self.cuts[span][skip:]
        with self.data.train.prefetching(map(self._request_batch, numbers)):
            for number in numbers:
                self.step(number)
                yield

    def healthy(self) -> bool:
        return bool(torch.isfinite(self.sums[0, self.blocks - 1]))

    def measure(self, spans: int) -> Measurement:
        """Evaluate the net and every block, and compare target, guess, estimate and true gradient."""
        step = self.cuts[spans - 1].stop if spans else 0
        if self.recent and not step:  # at the paper's size, the test would delay the first loss by minutes
            return self._make_measurement(self.alignment(step), step)
        with network.prepared_for_test(self.net, self.run, self.data) as tested:
            metrics = name_metrics("test", *network.accuracy_and_loss(tested, self.data.test), self.blocks)
        self.best = metrics["best_test_accuracy"] = max(self.best, metrics["test_accuracy"])
        since_last = self.glance(step)
        self.sums.zero_()
        self.samples = 0
        return replace(since_last, metrics=metrics | since_last.metrics | self.alignment(step))

    def glance(self, gradients: int) -> Measurement:
        """Return accuracy and loss on the training batches since the last evaluation."""
        loss, accuracy = self.sums / self.samples
        metrics = name_metrics("train", accuracy, loss, self.blocks) if self.samples else {}
        return self._make_measurement(metrics, gradients)

    def take_recent(self, gradients: int) -> Measurement | None:
        """Return the means over the latest training batches, if they are due."""
        every = self.run.runtime.log_every
        if not (self.recent and every) or gradients % every:
            return None
        return self._make_measurement(self.recent.take_means(), gradients)

    def _make_measurement(self, metrics: dict[str, Any], gradients: int) -> Measurement:
        return Measurement(metrics, gradients, gradients * self.run.optim.batch_size / len(self.data.train), gradients)

    @staticmethod
    def build_model(run: ForwardRun, data: Dataset) -> nn.Module:
        return _join_blocks(network.build(run, data))

    def weights(self) -> nn.Module:
        return _join_blocks(network.copy_for_test(self.net, self.run, self.data))

    def alignment(self, step: int) -> dict[str, Any]:
        """Compare target, guess, estimate and true gradient. Returns means over fixed batches.

        Each metric has one value per estimated block; the last block is left out, as it has its true gradient.
        `net_<metric>` is the value for all these blocks joined. This does not affect the training.
        """
        values: dict[tuple[str, int], list[float]] = {}
        for number in range(self.run.measure.batches):
            for (name, block), value in self._measure_batch(step, number).items():
                if self.run.measure.tensors or "/" not in name:
                    values.setdefault((name, block), []).append(value)
        metrics: dict[str, Any] = {}
        for (name, block), batch_values in values.items():
            mean = sum(batch_values) / len(batch_values)
            if block == measures.ALL_BLOCKS:
                metrics[f"net_{name}"] = mean
            else:
                # blocks without this value (zero norm, or no such tensor) are NaN in the list
                metrics.setdefault(name, [math.nan] * (self.blocks - 1))[block] = mean
        return metrics

    def _measure_batch(self, step: int, number: int) -> measures.Measures:
        size = self.run.measure.batch_size
        order = seeding.generator(self.run.seed, "measured batches").permutation(len(self.data.train))
        images, labels = self.data.train.batch(np.sort(order[number * size : (number + 1) * size]))
        return measures.to_floats(self.learner.measure(images, labels, "measure", step, number))

    def counts(self) -> dict[str, Any]:
        """Return the number of gradient estimates in the whole run, and the notes on unusual computations."""
        return {"gradients": self.total} | dict.fromkeys(self.notes, 1)

    def state(self) -> dict[str, Any]:
        net = capture_state(self.net) if network.has_users_code(self.run) else self.net.state_dict()
        parts = {"net": net, "buffers": dict(self.learner.buffers)}
        if self.recent:
            parts["recent"] = {"sums": self.recent.sums, "steps": self.recent.steps}
        return parts | {"sums": self.sums, "samples": self.samples, "best": self.best}

    def restore(self, state: dict[str, Any]) -> None:
        restore_state_(self.net, state["net"])
        self.learner.restore(state["buffers"])
        self.sums.copy_(state["sums"])
        self.samples = state["samples"]
        self.best = state["best"]
        if self.recent and "recent" in state:
            self.recent.sums.copy_(state["recent"]["sums"])
            self.recent.steps = state["recent"]["steps"]

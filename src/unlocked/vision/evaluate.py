"""Computes accuracy and loss of a model, and recomputes BatchNorm statistics, which averaged models need first."""

from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
import torch
import torch.nn.functional as F
from torch import nn

from unlocked import seeding
from unlocked._utils.torch_internals import BatchNorm
from unlocked.vision.data.splits import Indices, Split, StreamedSplit


def accuracy_and_loss(
    model: nn.Module, split: Split | StreamedSplit, *, batch_size: int = 512, indices: Indices | None = None
) -> tuple[float, float]:
    """Return accuracy (0 to 1) and mean cross-entropy (nats) of a model on a split, or on the samples `indices` of it.

    Both are means over samples, so they do not depend on the batch size. The model is evaluated in evaluation mode,
    without data augmentation. Model and split must be on the same device.
    """
    chosen = torch.arange(len(split)) if indices is None else torch.as_tensor(indices)
    right = 0  # summed as tensors, to synchronise with a GPU only once
    loss = 0.0
    parts = chosen.split(batch_size)
    with _keeping_modes(model), torch.no_grad(), split.prefetching((part, None) for part in parts):
        model.eval()
        for part in parts:
            images, labels = split.batch(part)
            logits = model(images)
            right += (logits.argmax(1) == labels).sum()
            loss += F.cross_entropy(logits.float(), labels, reduction="sum").double()
    return float(right) / len(chosen), float(loss) / len(chosen)


def has_batch_norm(model: nn.Module) -> bool:
    """Return whether the model has BatchNorm layers with running statistics."""
    return any(isinstance(module, BatchNorm) and module.running_mean is not None for module in model.modules())


def recalibrate_(model: nn.Module, split: Split | StreamedSplit, *, batches: int, batch_size: int, seed: int) -> None:
    """Recompute the running statistics of BatchNorm layers, in place, as averages over `batches` training batches.

    The batches are augmented as in training. Samples are drawn in a random order determined by `seed`, which is
    repeated if more samples are needed than the split has. All other state stays as it is, and so do BatchNorm layers
    that the model keeps in evaluation mode when it is trained.
    """
    if not has_batch_norm(model):
        return
    order = np.resize(seeding.generator(seed, "recalibrate").permutation(len(split)), (batches, batch_size))
    with _keeping_modes(model):
        model.train()
        layers = [layer for layer in model.modules() if isinstance(layer, BatchNorm) and layer.training]
        momenta = [layer.momentum for layer in layers]
        model.eval()
        for layer in layers:
            layer.train().reset_running_stats()
            layer.momentum = None  # a plain average
        requests = [(part, seeding.integer(seed, "recalibrate", number)) for number, part in enumerate(order)]
        with torch.no_grad(), split.prefetching(requests):
            for request in requests:
                model(split.batch(*request)[0])
        for layer, momentum in zip(layers, momenta, strict=True):
            layer.momentum = momentum


@contextmanager
def _keeping_modes(model: nn.Module) -> Iterator[None]:
    modes = {module: module.training for module in model.modules()}
    try:
        yield
    finally:
        for module, training in modes.items():
            module.training = training

"""The auxiliary loss "predsim" of "Training Neural Networks with Local Error Signals" (Nøkland and Eidnes, ICML 2019).

It has two parts: the prediction of the labels from a block's outputs, and the agreement of two similarity matrices of
the batch, one of the outputs and one of the labels. Through the second, the samples of a batch depend on each other.
"""

import math
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn

from unlocked.errors import SettingError

SIMILARITY = 0.99  # weight of the similarity loss; the prediction has the rest
MOST_FEATURES = 2048  # from which scores are computed


class Predsim(nn.Module):
    """An auxiliary net with the predsim loss. Calling it gives the scores, as with any other auxiliary net.

    Args:
        embedding: Maps a block's outputs to the vectors (N, features) whose similarities are compared.
        classifier: Maps a block's outputs to scores (N, classes).
    """

    def __init__(self, embedding: nn.Module, classifier: nn.Module) -> None:
        super().__init__()
        self.embedding = embedding
        self.classifier = classifier

    def forward(self, features: Tensor) -> Tensor:
        scores: Tensor = self.classifier(features)
        return scores

    def loss(self, features: Tensor, scores: Tensor, labels: Any, prediction: Tensor) -> Tensor:
        """Return the predsim loss, a scalar.

        Args:
            features: The block's outputs, (N, ...).
            scores: This net's scores for them, (N, classes).
            labels: Classes (N,), or probabilities (N, classes).
            prediction: The loss of the scores, such as their cross-entropy, ().

        Raises:
            SettingError: If the labels are neither.
        """
        actual = similarities(self.embedding(features))
        expected = similarities(_to_probabilities(labels, scores).to(actual))
        return (1 - SIMILARITY) * prediction + SIMILARITY * (actual - expected).square().mean()


class Spread(nn.Module):
    """The standard deviation of every channel over positions: (N, ...) to (N, channels).

    A single position has none, so its values are taken instead. `channels` is the dimension of the channels.
    """

    def __init__(self, channels: int = 1) -> None:
        super().__init__()
        self.channels = channels

    def forward(self, inputs: Tensor) -> Tensor:
        values = inputs.movedim(self.channels, -1).flatten(1, -2)
        if values.shape[1] == 1:
            return values.squeeze(1)
        centred = values - values.mean(1, keepdim=True)
        return _safe_sqrt(centred.square().mean(1))  # several times faster than `std`


def build_for_maps(channels: int, sides: Sequence[int], classes: int) -> Predsim:
    """Build the net for outputs (N, channels, *sides).

    The embedding is the `Spread` after a 3×3 convolution. The classifier is a linear layer after average pooling, which
    halves height and width in turns until at most `MOST_FEATURES` are left, or a single position.
    """
    height, width = sides
    while channels * height * width > MOST_FEATURES and height * width > 1:
        if height >= width:
            height = math.ceil(height / 2)
        else:
            width = math.ceil(width / 2)
    embedding = nn.Sequential(nn.Conv2d(channels, channels, 3, padding=1, bias=False), Spread())
    linear = nn.Linear(channels * height * width, classes)
    return Predsim(embedding, nn.Sequential(nn.AdaptiveAvgPool2d((height, width)), nn.Flatten(), linear))


def similarities(vectors: Tensor) -> Tensor:
    """Return the cosines (N, N) between vectors (N, features) without their own means; 0 for a constant vector."""
    vectors = vectors.to(torch.promote_types(vectors.dtype, torch.float32))
    centred = vectors - vectors.mean(1, keepdim=True)
    lengths = _safe_sqrt(centred.square().sum(1, keepdim=True))
    units = centred / torch.where(lengths > 0, lengths, torch.inf)
    return units @ units.T


def _safe_sqrt(squares: Tensor) -> Tensor:
    """Return the square root, with the derivative 0 instead of infinity at 0."""
    is_zero = squares == 0
    return squares.masked_fill(is_zero, 1).sqrt().masked_fill(is_zero, 0)


def _to_probabilities(labels: Any, scores: Tensor) -> Tensor:
    """Return labels as (N, classes). A label that is no class, such as one to be ignored, becomes a row of zeros."""
    if isinstance(labels, Tensor) and labels.shape == scores.shape:
        return labels
    if isinstance(labels, Tensor) and labels.shape == scores.shape[:1] and not labels.is_floating_point():
        return labels.unsqueeze(1) == torch.arange(scores.shape[1], device=labels.device)
    given = f"{labels.dtype} {tuple(labels.shape)}" if isinstance(labels, Tensor) else type(labels).__name__
    raise SettingError("labels", given, f"must be classes (N,) or probabilities {tuple(scores.shape)} for predsim")

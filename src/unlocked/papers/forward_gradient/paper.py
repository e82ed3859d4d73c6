"""Describes the forward-gradient paper to the workflow: its names and its kinds of run.

The method itself is in `unlocked.forward_gradient`, where `estimator` combines `targets`, `guesses` and `spaces`.
"""

from collections.abc import Mapping
from typing import Any

from unlocked.forward_gradient.method import Method
from unlocked.papers.forward_gradient.settings import (
    Backpropagation,
    ForwardRun,
    FrozenBlocks,
    GlobalNoise,
    HeadGuess,
    LocalLearning,
    LocalNoise,
)
from unlocked.papers.run import Paper

OTHER_DATA = ("imagenet32", "cifar100", "fashion_mnist", "imagenette")  # the paper's data sets besides CIFAR-10


def kind_of(settings: Mapping[str, Any]) -> type[ForwardRun]:
    """Return the class of runs that the settings `target` and `guess` select."""
    method = Method(settings.get("target", "global"), settings.get("guess", "local"))
    if not method.is_projected:
        return {"target": Backpropagation, "nothing": FrozenBlocks}.get(method.of_guess.source, LocalLearning)
    if method.of_guess.source == "noise":
        return LocalNoise if method.of_target.trains_heads else GlobalNoise
    return HeadGuess


PAPER = Paper(
    key="forward_gradient",
    short="Forward gradients",
    title="Can Forward Gradient Match Backpropagation?",
    venue="ICML 2023",
    kinds=(Backpropagation, FrozenBlocks, LocalLearning, GlobalNoise, LocalNoise, HeadGuess),
    kind_of=kind_of,
    address="https://arxiv.org/abs/2306.06968",
    headline="forward_gradient_table_3 published=92.0",
    momentum_key="buffers",
    data=("cifar10", *OTHER_DATA),
    source="Fournier et al., ICML 2023 (arXiv 2306.06968v1)",
)

"""Describes the forward-gradient paper to the workflow: its kinds of runs, and what a scale can set for it.

The method itself is in `unlocked.forward_gradient`, where `estimator` combines `targets`, `guesses` and `spaces`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from unlocked.errors import RemovedSettingError, SettingError, choose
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
from unlocked.papers.forward_gradient.study_settings import EstimatorError
from unlocked.papers.run import Paper, PaperScale
from unlocked.settings import Settings, flatten, setting

OTHER_DATA = ("imagenet32", "cifar100", "fashion_mnist", "imagenette")  # the paper's data sets besides CIFAR-10


def kind_of(settings: Mapping[str, Any]) -> type[ForwardRun]:
    """Return the class of runs that the settings `study`, `target` and `guess` select."""
    study = settings.get("study", "training")
    if study in ("forward_mode_cost", "batchnorm_coupling", "auxiliary_cost"):
        raise RemovedSettingError("study", study)
    if choose("study", study, ["training", "estimator_error"]) == "estimator_error":
        return EstimatorError
    method = Method(settings.get("target", "global"), settings.get("guess", "local"))
    if not method.is_projected:
        return {"target": Backpropagation, "nothing": FrozenBlocks}.get(method.of_guess.source, LocalLearning)
    if method.of_guess.source == "noise":
        return LocalNoise if method.of_target.trains_heads else GlobalNoise
    return HeadGuess


KINDS: tuple[type[ForwardRun], ...] = (
    Backpropagation,
    FrozenBlocks,
    LocalLearning,
    GlobalNoise,
    LocalNoise,
    HeadGuess,
    EstimatorError,
)


@dataclass(frozen=True)
class Large(Settings):
    """The larger task: ImageNet32 or, at scales without a second data set, the first one with a larger net."""

    data: str = setting("imagenet32", "data set of the larger training setup (ImageNet32 in the paper)")
    width: float = setting(1.0, "larger setup: factor on the number of channels", above=0, most=64)


@dataclass(frozen=True)
class ForwardScale(PaperScale):
    """A scale's settings for the figures and tables of this paper."""

    auxiliary: str = setting("cnn", "kind of auxiliary nets in figures and tables that have only one")
    widths: tuple[float, ...] = setting(
        (0.25, 0.5, 1.0), "network widths that claim B14 compares at `quick`", above=0, most=64, nonempty=True
    )
    learning_rates: tuple[float, ...] = setting(
        (0.005, 0.01, 0.02, 0.05, 0.1, 0.2),
        "learning rates that figures compare, if the scale has no learning-rate sweep",
        above=0,
        most=1e6,
        nonempty=True,
    )
    tangents: int = setting(
        64, "maximum number of random guesses that are averaged to measure the estimator's error", least=1, most=100_000
    )
    large: Large = setting(Large(), "the larger training setup, which in the paper is ImageNet32")
    data_sets: dict[str, Any] = setting(
        None,
        "run settings that stand for the paper's other data sets, by name; experiments on cifar100, fashion_mnist and "
        "imagenette are only run if they are listed; imagenet32 follows `large` unless it is listed",
        empty=dict,
    )

    def check(self) -> None:
        for name, settings in self.data_sets.items():
            choose("data_sets", name, OTHER_DATA)
            if not isinstance(settings, Mapping):
                raise SettingError(f"data_sets.{name}", settings, f"must be run settings, e.g. {{data.name: {name}}}")

    def translate(self, experiment: Mapping[str, Any]) -> dict[str, Any] | None:
        """Return the settings that stand for one of the paper's experiments. Widths are relative to `training`."""
        point = dict(experiment)
        data = point.pop("data.name", "cifar10")
        large = {"data.name": self.large.data, "model.width": self.large.width}
        stand_ins = {"cifar10": {}, "imagenet32": large, **self.data_sets}
        if data not in stand_ins:
            return None
        own = {"model.width": 1, **flatten(self.training)}
        if (factor := point.pop("model.width", 1)) != 1:
            point |= {key: factor * float(own[key]) for key in ("model.width", "model.auxiliary_width") if own.get(key)}
        if point.get("model.auxiliary_width", 0) == (own.get("model.auxiliary_width") or own["model.width"]):
            del point["model.auxiliary_width"]  # it would only give another id to the run of a table
        return flatten(stand_ins[data]) | point


PAPER = Paper(
    key="forward_gradient",
    short="Forward gradients",
    title="Can Forward Gradient Match Backpropagation?",
    venue="ICML 2023",
    scale=ForwardScale,
    kinds=KINDS,
    kind_of=kind_of,
    momentum_key="buffers",
    data=("cifar10", *OTHER_DATA),
    source="Fournier et al., ICML 2023 (arXiv 2306.06968v1)",
)

"""Describes A²CiD² to the artifact: its kinds of run, and the scale settings of its figures and tables.

The method itself is in `unlocked.gossip`: the dynamics with η, α and α̃ in `momentum`, χ₁ and χ₂ in `topology`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from unlocked.errors import RemovedSettingError, choose
from unlocked.gossip.rules import RULES
from unlocked.papers.acid import settings as runs
from unlocked.papers.acid import study_settings as studies
from unlocked.papers.acid.settings import AcidRun
from unlocked.papers.run import MOST, Paper, PaperScale
from unlocked.settings import Settings, setting
from unlocked.vision.partition import PARTITIONS

KINDS: dict[tuple[str, str, str], type[AcidRun]] = {  # by study, engine and method
    ("training", "virtual", "allreduce"): runs.AllReduce,
    ("training", "virtual", "baseline"): runs.Baseline,
    ("training", "virtual", "acid"): runs.Acid,
    ("training", "processes", "allreduce"): runs.ProcessAllReduce,
    ("training", "processes", "baseline"): runs.ProcessBaseline,
    ("training", "processes", "acid"): runs.ProcessAcid,
    ("averaging", "virtual", "baseline"): studies.AveragingBaseline,
    ("averaging", "virtual", "acid"): studies.AveragingAcid,
    ("quadratic", "virtual", "baseline"): studies.QuadraticBaseline,
    ("quadratic", "virtual", "acid"): studies.QuadraticAcid,
}


def kind_of(settings: Mapping[str, Any]) -> type[AcidRun]:
    """Return the kind of run with this `study`, `engine` and `method`, or raise `SettingError` if there is none."""
    if settings.get("study") == "sharpness":
        raise RemovedSettingError("study", "sharpness")
    study = choose("study", settings.get("study", "training"), dict.fromkeys(key[0] for key in KINDS))
    engine = settings.get("engine", "virtual")
    choose("engine", engine, dict.fromkeys(key[1] for key in KINDS if key[0] == study))
    method = settings.get("method", "acid")
    kinds = {key[2]: kind for key, kind in KINDS.items() if key[:2] == (study, engine)}
    if (study, engine) == ("training", "virtual"):
        kinds |= {name: runs.RuleRun for name in RULES if name not in kinds}
    return kinds[choose("method", method, kinds)]


@dataclass(frozen=True)
class Large(Settings):
    """The larger training setup, which in the paper is ImageNet.

    A scale with a single data set uses that data set with a larger network instead.
    """

    data: str = setting("imagenet", "data set of the larger training setup (ImageNet in the paper)")
    size: int | None = setting(
        None,
        "larger setup: width and height of the images in pixels after resizing; null: original size",
        least=1,
        most=4096,
    )
    model: str = setting("resnet50", "larger setup: the network")
    workers: tuple[int, ...] = setting(
        (16, 32, 64), "larger setup: numbers of workers", least=1, most=1_000_000, nonempty=True
    )
    most_workers: int = setting(64, "larger setup: the largest number of workers", least=1, most=1_000_000)
    epochs: float = setting(90.0, "larger setup: number of epochs", above=0, most=1e6)
    milestones: tuple[float, ...] = setting(
        (0.3, 0.6, 0.8),
        "larger setup: fractions of the run at which the learning rate is multiplied by 0.1",
        above=0,
        below=1,
    )
    gradient_seconds: float = setting(0.1, "larger setup: mean duration of a gradient in seconds", above=1e-9, most=1e6)
    variation: float = setting(0.3, "larger setup: coefficient of variation of gradient durations", above=0, most=100)
    bandwidth: float = setting(1.25e9, "larger setup: bandwidth of a link in bytes per second", above=1e-6, most=1e15)


def list_default_regimes() -> dict[str, Any]:
    """Return the training setups of the networks that claims compare, at the papers' size."""
    conv = {"model.name": "conv", "model.width": 4}
    return {
        "mlp": {"model.name": "mlp", "model.width": 8},
        "conv": {**conv, "optim.clip": None},
        "conv_clipped": {**conv, "optim.clip": 1.0},
        "batch_norm": {},  # the network of all other training runs
    }


@dataclass(frozen=True)
class AcidScale(PaperScale):
    """A scale's settings for the figures and tables of this paper."""

    tabulates_other_runs: ClassVar[bool] = True
    regimes: dict[str, Any] = setting(
        None,
        "named training setups (groups of run settings) for figures, tables and claims; default: one per network "
        "that is compared",
        empty=list_default_regimes,
    )
    workers: tuple[int, ...] = setting(
        (4, 8, 16, 32, 64), "numbers of workers that figures and tables compare", least=1, most=1_000_000, nonempty=True
    )
    largest: int = setting(64, "number of workers in figures and tables that have only one", least=1, most=1_000_000)
    plain_lr: float | None = setting(
        0.1,
        "learning rate of runs without SGD momentum; null: each method's own, from the learning-rate sweep",
        above=0,
        most=1e6,
    )
    partitions: tuple[str, ...] = setting(PARTITIONS, "data partitions in `acid_strength`", nonempty=True)
    learning_rates: tuple[float, ...] = setting(
        (0.025, 0.05, 0.1, 0.2, 0.4),
        "learning rates that figures compare, if the scale has no learning-rate sweep",
        above=0,
        most=1e6,
        nonempty=True,
    )
    strengths: tuple[float, ...] = setting(
        (1.0, 0.25, 0.0625, 0.015625),
        "strengths of the momentum in `acid_strength`",
        above=0,
        most=1e6,
        nonempty=True,
    )
    weaker: float = setting(
        0.25, "the weaker momentum strength that is shown besides the paper's (1)", above=0, most=1e6
    )
    strength_workers: tuple[int, ...] = setting(
        (16, 64),
        "numbers of workers in `acid_strength`",
        least=2,
        most=1_000_000,
        nonempty=True,
    )
    disagreement: int = setting(
        4096,
        "number of images on which the effect of the workers' differences on the loss is measured",
        least=1,
        most=MOST,
    )
    points: int = setting(
        20, "number of evaluations in runs that measure the effect of the workers' differences", least=1, most=100_000
    )
    straggler_workers: int = setting(16, "number of workers on the ring of claim A5", least=1, most=1_000_000)
    slow_factors: tuple[float, ...] = setting(
        (2.0, 4.0), "claim A5 slows one worker down by the last of these factors", least=1, most=1e6, nonempty=True
    )
    engine_workers: int = setting(4, "number of workers in `acid_engines`", least=2, most=1_000_000)
    engine_epochs: float = setting(1.0, "number of epochs of these runs", above=0, most=1e6)
    engine_stretch: float = setting(
        1.0,
        "factor by which the processes of these runs prolong their gradients; for machines with fewer cores than "
        "workers",
        least=1,
        most=1e6,
    )
    released_workers: int = setting(16, "number of workers in `acid_released_code`", least=2, most=1_000_000)
    released_width: float = setting(1.0, "width of the ResNet-18 in `acid_released_code`", above=0, most=64)
    released_epochs: float = setting(300.0, "number of epochs in `acid_released_code`", above=0, most=1e6)
    large: Large = setting(Large(), "the larger training setup, which in the paper is ImageNet")
    as_released: bool = setting(
        False, "with `recipes`: whether ResNets gossip as in the authors' code, see `recipes.yaml`"
    )


PAPER = Paper(
    key="acid",
    short="A²CiD²",
    title="A²CiD²: Accelerating Asynchronous Communication in Decentralized Deep Learning",
    venue="NeurIPS 2023",
    scale=AcidScale,
    kinds=tuple(KINDS.values()),
    kind_of=kind_of,
    data=("cifar10", "imagenet"),
    source="Nabli et al., NeurIPS 2023, read from a machine transcript (OCR) of the PDF",
)

"""Defines the settings that all runs share, and the interface between a paper and the artifact.

Each kind of run is a subclass of `Run`. It has only the settings that affect it, so there are none to ignore. It also
names its trainer, forms its readable name, and estimates its cost.
"""

import functools
import hashlib
import json
import math
import os
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import TYPE_CHECKING, Any, ClassVar, Self

from unlocked import registry, revision
from unlocked._utils.console import say
from unlocked.errors import SettingError
from unlocked.forward_gradient.method import PRECISIONS
from unlocked.papers.base import total_gradients
from unlocked.plugin_code import digest_entry
from unlocked.settings import Settings, plain, setting
from unlocked.vision.data import AUGMENTATIONS, DATASETS, Description, describe_local_copy
from unlocked.vision.data.registry import choose_data_set
from unlocked.vision.networks import check_width

# Sustained multiply-accumulates per second of one CPU core (measured with the small nets here and ResNet-18 at width 1)
# and of an H200: in evaluations, and in the compiled step by precision (benchmarks/results/gpu.md).
THROUGHPUT = {"cpu": 2.0e10, "cuda": 3.0e13}
STEP_THROUGHPUT = {"float32": 6.0e13, "bfloat16_backward": 8.5e13, "bfloat16": 1.1e14}  # the second is interpolated
COMPILING_SECONDS = 60  # of a step that is not in torch's cache: ResNet-18 takes half, the cell 92.0 twice as long
MOST = 1_000_000_000  # upper bound of integer settings without a narrower range
DECODING = 6.0e-3  # seconds in which one core decodes and crops a JPEG of ImageNet's usual size, 500 × 375 (measured)
WORTH_COMPILING = 1000  # gradients; in shorter runs, compiling takes longer than it saves
FIXED_IN_HASH = {"study": "training"}  # a former setting, without which all stored runs would get other ids
WORKSPACE = 2**24  # floats that cuBLAS and small tensors take on a GPU
PROCESS_MB = 600  # memory of a process that has imported torch, and of its context on a GPU


@dataclass(frozen=True)
class CostEstimate:
    """The expected cost of a run, for schedulers and readers. Accurate to a factor of about two.

    On a GPU, `seconds` are those of an H200, and `memory_mb` is `PROCESS_MB` and what torch reserves on the card, at
    the papers' sizes at most a third too much. `spare_mb` of it are given up on a smaller card.
    """

    gradients: int
    seconds: float
    memory_mb: int
    spare_mb: int = 0


def count_memory_mb(run: Run, floats: float) -> int:
    """Return the memory of a run's processes with its images and so many floats."""
    return PROCESS_MB * run.processes + round((4 * floats + run.data.bytes) / 2**20)


@dataclass(frozen=True)
class Runtime(Settings):
    """Runtime settings that all runs have.

    They are not part of a run's identity: the same run on another device has the same id. The only exception is the
    precision, because it changes all results.
    """

    device: str = setting("cpu", "torch device: cpu, cuda, cuda:1, ...", pattern=r"cpu|cuda(:\d+)?")
    threads: int = setting(1, "number of CPU threads that torch uses in each process", least=1, most=4096)
    data_root: str = setting("data", "folder of the data sets")
    checkpoint_minutes: float = setting(5.0, "minutes between checkpoints", least=0, most=1e6)
    wandb: str = setting("offline", "mode of Weights & Biases (W&B)", names=("offline", "online", "disabled"))
    wandb_project: str = setting("unlocked", "W&B project")
    wandb_entity: str | None = setting(None, "W&B user or team; null: the default of the API key")
    wandb_system: bool = setting(False, "also send the machine's load to W&B: CPU, memory, GPU")
    reuse: str = setting(
        "same_code",
        "finished runs are not trained again if settings and code are unchanged (same_code) or the settings alone "
        "(same_config); shipped: train nothing, draw tables and figures from the shipped results",
        names=("same_code", "same_config", "shipped"),
    )
    verify_data: bool = setting(True, "check the published checksums of downloaded data sets")
    force: bool = setting(False, "train runs even if they seem too large for this machine (time, memory, threads)")
    precision: str = setting(
        "float32",
        "precision of the network's layers in training; bfloat16: autocast; bfloat16_backward: only the convolutions "
        "and matrix products of backward passes, which stays closer to float32; both need hardware support",
        names=PRECISIONS,
    )
    _: KW_ONLY
    until: float | None = setting(
        None,
        "pause trainings after so many epochs; a later call goes on; null: train to the end",
        above=0,
        most=1e6,
        later=True,
    )
    keep_weights: bool = setting(True, "keep the final model in the record; off at the scale `quick`", later=True)

    @property
    def kind(self) -> str:
        """The type of the device: `cpu` or `cuda`."""
        return self.device.partition(":")[0]


@dataclass(frozen=True)
class StepRuntime(Runtime):
    """Runtime settings of trainings in one process."""

    _: KW_ONLY
    compile: bool | None = setting(
        None,
        "compile the whole step, and on a GPU replay it as a CUDA graph; "
        f"null: on a GPU, for runs of {WORTH_COMPILING:,} gradients or more",
    )


@dataclass(frozen=True)
class Data(Settings):
    """The data set and its preprocessing."""

    name: str = setting(
        "cifar10", f"{', '.join(DATASETS)}, or `folder:<name>` for your own images in a folder of `data_root`"
    )
    size: int | None = setting(
        None,
        "width and height of the images in pixels after resizing; null: original size, 32 for own images",
        least=1,
        most=4096,
    )
    train_limit: int | None = setting(
        None, "number of training images, a fixed random subset; null: all", least=1, most=MOST
    )
    test_limit: int | None = setting(
        None, "number of test images, a fixed random subset; null: all", least=1, most=MOST
    )
    augmentation: str | None = setting(
        None, "augmentation of training batches; null: the data set's default", names=AUGMENTATIONS
    )
    _: KW_ONLY
    validation: float | None = setting(
        None,
        "share of the training images that is held out and takes the place of the test set, for tuning; null: none",
        above=0,
        below=1,
        later=True,
    )
    # No setting: the folder and the `legacy` with which `Run.with_local_data` has bound these settings to files.
    place: tuple[str, bool] | None = field(default=None, compare=False, repr=False)

    def check(self) -> None:
        choose_data_set("name", self.name)
        self.refuse_idle("test_limit", self.validation is None, "validation = null")

    @functools.cached_property
    def description(self) -> Description:
        """Properties of the data set: as published, or as found on disk if it has a `place`."""
        return DATASETS[self.name] if self.place is None else describe_local_copy(self.name, *self.place)

    @property
    def images(self) -> int:
        """Number of training images."""
        return self._split_training_set()[0]

    @property
    def test_images(self) -> int:
        """Number of test images."""
        return self._split_training_set()[1] or min(self.description.test, self.test_limit or self.description.test)

    def _split_training_set(self) -> tuple[int, int]:
        """Return how many images train, and how many are held out for validation."""
        count = min(self.description.train, self.train_limit or self.description.train)
        held_out = math.ceil(count * (self.validation or 0))
        return count - held_out, held_out

    @property
    def shape(self) -> dict[str, int]:
        """Number of classes, number of channels, and image size in pixels: arguments for building a network."""
        description = self.description
        return {"classes": description.classes, "channels": description.channels, "size": self.size or description.size}

    @property
    def bytes(self) -> int:
        """Main memory that the images take, in bytes; 0 if they are read from disk batch by batch."""
        shape = self.shape
        total = self.images + self.test_images
        return total * shape["channels"] * shape["size"] ** 2 if self.description.in_memory else 0


@dataclass(frozen=True)
class Model(Settings):
    """The network. Each paper's subclass lists the networks to choose from."""

    name: str = setting("", "the network")
    width: float = setting(1.0, "factor on the number of channels", above=0, most=64)

    def check(self) -> None:
        check_width(self.name, self.width)


@dataclass(frozen=True)
class Budget(Settings):
    """SGD settings that both papers share. Each paper's subclass adds the learning-rate schedule."""

    batch_size: int = setting(128, "samples per gradient", least=1, most=MOST)
    lr: float = setting(0.1, "base learning rate, before the schedule's factor", above=0, most=1e6)
    momentum: float = setting(0.9, "SGD momentum (not the momentum of A²CiD²)", least=0, most=1)
    weight_decay: float = setting(5e-4, "weight decay", least=0, most=1e6)
    epochs: float = setting(
        300.0, "passes over the data: epochs * floor(images / batch_size) gradients in total", above=0, most=1e6
    )

    def refuse_small_data(self, data: Data, workers: int = 1) -> None:
        """Raise `SettingError` if a batch exceeds the training set, or if there are fewer gradients than workers."""
        if self.batch_size > data.images:
            raise SettingError("optim.batch_size", self.batch_size, f"{data.name} has {data.images} images to train")
        if total_gradients(self.epochs, data.images, self.batch_size, workers) < workers:
            count = int(self.epochs * (data.images // self.batch_size))
            raise SettingError("optim.epochs", self.epochs, f"gives {count} gradients, fewer than {workers} workers")


@dataclass(frozen=True)
class Evaluation(Settings):
    """How a network is evaluated during training."""

    points: int = setting(
        20, "number of evenly spaced evaluations, besides the one at the start", least=1, most=100_000
    )
    recalibration_batches: int = setting(
        50, "training batches from which BatchNorm statistics are recomputed for evaluations", least=1, most=100_000
    )


@dataclass(frozen=True)
class Run(Settings):
    """The settings of one run, which trains a network with one seed."""

    paper: ClassVar[str]
    trainer: ClassVar[str] = ""  # dotted path of its `Training`; empty for a stored run that cannot be trained
    launcher: ClassVar[str | None] = None  # module that runs it on processes of torchrun or srun, if supported

    scale: str = setting(
        "quick", "the scale that the run belongs to, and the folder of its record", pattern=r"\w[\w .+-]{0,59}"
    )
    seed: int = setting(0, "seed of all random generators", least=0, most=2**63 - 1)
    runtime: Runtime = setting(Runtime(), "where and how it is executed")

    if TYPE_CHECKING:  # fields of every kind that has a trainer
        data: Data = Data()
        model: Model = Model()
        optim: Budget = Budget()
        evaluation: Evaluation = Evaluation()

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.trainer and self.data.place is None:  # files are counted only for the runs that are trained
            self.check_data()

    def check_data(self) -> None:
        """Raise `SettingError` if the data set has too few or too small images for the other settings."""

    def slug(self) -> str:
        """Return the readable part of the run's id, without the seed, e.g. `acid-ring-n64-r1`."""
        raise NotImplementedError

    def estimate(self) -> CostEstimate:
        """Estimate the time and memory that the run needs."""
        raise NotImplementedError

    @property
    def total_gradients(self) -> int:
        """Number of gradients over all workers."""
        return 0

    @property
    def step_throughput(self) -> float:
        """The multiply-accumulates per second of the run's steps, where Python keeps up."""
        return THROUGHPUT["cpu"] if self.device == "cpu" else STEP_THROUGHPUT[self.runtime.precision]

    def decoding_seconds(self, images: float) -> float:
        """Estimate the time in which the run's threads decode so many images; 0 if its data are kept in memory.

        It is added to the time of the gradients. On a GPU that is an upper bound, as batches are decoded ahead.
        """
        return 0.0 if self.data.description.in_memory else images * DECODING / self.runtime.threads

    @property
    def device(self) -> str:
        """The device on which the run computes."""
        return self.runtime.device

    @property
    def processes(self) -> int:
        """Number of processes in which the run computes."""
        return 1

    @property
    def wants_compiling(self) -> bool:
        """Whether `runtime.compile` asks for the compiled step, by its value or by default."""
        is_asked = self.get("runtime.compile", False)
        if is_asked is None:
            return self.device != "cpu" and self.total_gradients >= WORTH_COMPILING
        return is_asked

    @property
    def is_compiled(self) -> bool:
        return self.wants_compiling and not self.find_uncompilable()

    def find_uncompilable(self) -> str:
        """Return the part of the run's step that cannot be compiled, in words; empty if there is none."""
        return ""

    def with_local_data(self, legacy: bool = False) -> Self:
        """Return a copy of the run that computes epochs and cost from the images found on disk.

        The folder `runtime.data_root` may hold only a part of a data set. For `legacy`, see `Description`.
        """
        return replace(self, data=replace(self.data, place=(os.path.abspath(self.runtime.data_root), legacy)))

    def settings(self) -> dict[str, Any]:
        """Return all settings as plain values, as in the run's file."""
        return {"paper": self.paper, **plain(self)}

    def identity(self) -> dict[str, Any]:
        """Return the settings that identify the run: all but `runtime`, of which only a lower precision counts."""
        return {key: value for key, value in self.settings().items() if key != "runtime"} | self._precision()

    def _precision(self) -> dict[str, str]:
        precision = self.runtime.precision
        return {"runtime.precision": precision} if precision != "float32" else {}

    @functools.cached_property
    def hash(self) -> str:
        """SHA-256 of the identity, in hex.

        Settings declared with `later=True` only count if they differ from their default, so that runs from before
        these settings existed keep their ids.
        """
        identity = {key: value for key, value in plain(self, later=False).items() if key != "runtime"}
        identity |= {"paper": self.paper, **self._precision(), **FIXED_IN_HASH}
        return hashlib.sha256(json.dumps(identity, sort_keys=True).encode()).hexdigest()

    def list_plugins(self) -> list[registry.Entry]:
        """Return the registered plugins (guesses, models, graphs and so on) that this run uses."""
        return [*registry.list_entries(self.get)]

    def find_edits(self) -> dict[str, str]:
        """Return the files that the run imports and that the user has edited, with their checksums."""
        if not self.trainer:
            return {}
        modules = type(self).__module__, self.trainer.rpartition(".")[0], DATASETS[self.data.name].read.__module__
        return revision.select_edits(*filter(None, (*modules, self.launcher)))

    @functools.cached_property
    def code(self) -> str:
        """The name of the code that decides the run's results, see `revision`."""
        return revision.name_code(self, self.find_edits(), [*map(digest_entry, self.list_plugins())])

    @functools.cached_property
    def id(self) -> str:
        """The run's unique name: `slug`, seed, and the first 8 hex digits of the hash."""
        return f"{self.slug()}-s{self.seed}-{self.hash[:8]}"

    @property
    def group(self) -> str:
        """The name of all runs that differ only in the seed, e.g. `acid-ring-n64-r1-1a2b`."""
        return f"{self.slug()}-{replace(self, seed=0).hash[:4]}"


def choose_compiling(run: Run) -> bool:
    """Return whether a run's step is compiled. If it should be and cannot, say so."""
    if run.wants_compiling and not run.is_compiled:
        say(f"{run.id} is not compiled, because of {run.find_uncompilable()}")
    return run.is_compiled


@dataclass(frozen=True)
class Paper:
    """A paper: its names and its kinds of run."""

    key: str
    short: str
    title: str
    venue: str
    kinds: tuple[type[Run], ...]
    kind_of: Callable[[Mapping[str, Any]], type[Run]]  # finds the kind for settings keyed by dotted name
    address: str = ""
    headline: str = ""  # the cell of its main result, in the words of `cells`
    data: tuple[str, ...] = ()  # names of the data sets that it trains on
    source: str = ""  # the edition that `configs/<key>/cells.csv` is from, and how it was read
    tabulates_other_runs: bool = False  # whether its tables give rows to runs that stand for none of its cells
    momentum_key: str = "m"  # under which the states of its trainings hold the optimiser's momentum


def format_number(value: float) -> str:
    """Format a number for ids and labels, e.g. `1.0` as `1`."""
    return f"{value:g}"

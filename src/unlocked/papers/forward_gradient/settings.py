"""Settings of trainings with forward gradients, for every target, guess and space.

Each kind of run has a class with only the settings that matter for it: backpropagation has no space, for example, and
local learning nothing to project.
"""

from dataclasses import KW_ONLY, dataclass, replace
from typing import ClassVar

from unlocked.errors import SettingError
from unlocked.forward_gradient import guesses, targets
from unlocked.forward_gradient.guesses import DISTRIBUTIONS
from unlocked.forward_gradient.method import CUTOFFS, MODES, SPACES, Method
from unlocked.options import parse_options
from unlocked.papers.base import total_gradients
from unlocked.papers.forward_gradient import cost
from unlocked.papers.run import (
    MOST,
    Budget,
    CostEstimate,
    Data,
    Evaluation,
    Model,
    Run,
    StepRuntime,
    format_number,
)
from unlocked.settings import Settings, prefixing_errors, setting
from unlocked.vision import networks

# Time of an estimate relative to backpropagation, by (space, source of the guess), without auxiliary nets. Measured on
# one core with the 8-block net at width 1/2 and the global target, which takes a backward pass through all blocks.
STEP_COSTS = {
    ("activity", "noise"): 1.0,
    ("activity", "head"): 1.05,
    ("weight", "noise"): 0.9,
    ("weight", "head"): 1.4,
    ("weight_per_sample", "noise"): 2.8,
    ("weight_per_sample", "head"): 3.8,
}
LOCAL_TARGET_COST = 0.75  # time with a local target, relative to the global one
FROZEN_COST = 0.4  # time with frozen blocks, relative to backpropagation
JVP_COST = 1.0  # time of a Jacobian-vector product through the whole net, relative to backpropagation
TENSORS_PER_BLOCK = 8  # rough number of parameter tensors in a block
SPAN_COST = 1.1  # time with the projection on the span, relative to that on single guesses
TARGET = "gradient to follow: of the net's loss (global), the block's own (local) or the next block's (intermediate)"


@dataclass(frozen=True)
class BlockNet(Model):
    """A network that is cut into blocks."""

    name: str = setting(
        "resnet18_8",
        "the network; its name ends with the number of blocks",
        names=lambda: networks.list_networks(in_blocks=True),
    )
    init: str = setting(
        "default",
        "initialisation of all layers: torch's default, or weights √6 times larger and biases of 0.01 (as_released)",
        names=networks.VARIANTS,
        later=True,
    )
    auxiliaries: str = setting(
        "default",
        "variant of the auxiliary nets. mlp: without normalisation, or with BatchNorm and without biases "
        "(as_released); copy: with new weights, or with those of the copied blocks (as_released)",
        names=networks.VARIANTS,
        later=True,
    )
    auxiliary_width: float | None = setting(
        None,
        "factor on the hidden channels (cnn) or units (mlp) of auxiliary nets and probes; 1: as released; null: width",
        above=0,
        most=64,
        later=True,
    )
    stem: str = setting(
        "small",
        "first layers: a 3×3 convolution (small), or for large images a 7×7 convolution with stride 2 and max pooling "
        "(original)",
        names=networks.STEMS,
        later=True,
    )


@dataclass(frozen=True)
class StepSgd(Budget):
    """Plain SGD whose learning rate is reduced in steps. Weight decay only affects parameters that get a gradient."""

    schedule: str = setting(
        "step",
        "learning rate: reduced every step_every epochs (step) or hundredths of the run (proportional), or constant",
        names=("step", "proportional", "constant"),
    )
    step_every: int = setting(30, "epochs between two reductions of the learning rate", least=1, most=1_000_000)
    step_gamma: float = setting(0.2, "factor on the learning rate at each reduction", above=0, most=1)


@dataclass(frozen=True)
class Measure(Settings):
    """Measurements of the estimates at every evaluation, besides accuracy and loss."""

    batches: int = setting(
        2, "fixed batches on which target, guess and true gradient are compared", least=0, most=10_000
    )
    batch_size: int = setting(128, "samples in each of these batches", least=1, most=MOST)
    tensors: bool = setting(False, "also record cosine, norm ratio and coefficient of every parameter tensor")


@dataclass(frozen=True)
class BlockRuntime(StepRuntime):
    """How the blocks are executed."""

    channels_last: bool = setting(True, "use torch's faster memory layout channels_last, unless the run has a plugin")
    _: KW_ONLY
    log_every: int | None = setting(
        None,
        "record losses and cosines of the training batches every so many steps, and do not test the untrained net; "
        "39 at the scale `paper`",
        least=1,
        most=MOST,
        later=True,
    )


@dataclass(frozen=True)
class ForwardRun(Run):
    """Settings that all runs of this paper share."""

    paper: ClassVar[str] = "forward_gradient"
    trainer: ClassVar[str] = "unlocked.papers.forward_gradient.training.ForwardTraining"
    data: Data = setting(Data(), "the data set")
    model: BlockNet = setting(BlockNet(), "the network")
    target: str = setting("global", TARGET, names=targets.names)
    guess: str = setting("global", "direction onto which the target is projected", names=guesses.names)
    optim: StepSgd = setting(StepSgd(), "the optimiser")
    evaluation: Evaluation = setting(Evaluation(), "what is measured")
    measure: Measure = setting(Measure(), "how the estimates are measured")
    test_statistics: str = setting(
        "running",
        "BatchNorm statistics for tests: running averages from the training (running), or recomputed with the "
        "current weights (recalibrate, for short runs)",
        names=("running", "recalibrate"),
    )
    probes: str | None = setting(
        None,
        "further auxiliary nets that learn from the output of every block but the last, without any effect on the "
        "net's training; null: none",
        names=("cnn", "mlp", "linear"),
        later=True,
    )
    runtime: BlockRuntime = setting(BlockRuntime(), "where and how it is executed")

    def check(self) -> None:
        method = self.method
        with prefixing_errors("runtime"):
            method.check_precision(self.runtime.precision)

    def check_data(self) -> None:
        self.optim.refuse_small_data(self.data)
        images = self.measure.batches * self.measure.batch_size
        if images > self.data.images:
            right = f"needs {images} images of {self.data.images}"
            raise SettingError("measure.batches", self.measure.batches, right)
        if self.optim.batch_size == 1 and self._normalises_single_values():
            right = "must be at least 2 with this stem or these probes: BatchNorm would have one value per channel"
            raise SettingError("optim.batch_size", 1, right)

    def find_uncompilable(self) -> str:
        method = self.method
        parts = {
            "its plugins": self.list_plugins(),
            "the span": method.span,
            method.mode.replace("_", " "): method.mode != "projection",
            "its coefficients per sample in the weights": method.space == "weight" and not method.is_averaged,
            "its several tangents": method.tangents > 1,
        }
        return next((part for part, is_used in parts.items() if is_used), "")

    def _normalises_single_values(self) -> bool:
        """Return whether the original stem or the probes leave a BatchNorm with one value per sample and channel."""
        side = self.data.shape["size"] / networks.STEMS[self.model.stem]
        probed = side / (2 if networks.NETWORKS[self.model.name].blocks == 2 else 8)  # of the last probed output
        by_probes = {"cnn": probed <= 8, "mlp": self.model.auxiliaries == "as_released"}
        return (self.model.stem == "original" and side <= 8) or by_probes.get(self.probes or "", False)

    @property
    def method(self) -> Method:
        """The gradient estimator."""
        return Method(self.target, self.guess)

    @property
    def total_gradients(self) -> int:
        return total_gradients(self.optim.epochs, self.data.images, self.optim.batch_size)

    def relative_step_cost(self) -> float:
        """Return the time that an estimate takes in the blocks, relative to backpropagation."""
        return 1.0 if self.target == "global" else LOCAL_TARGET_COST

    def estimate(self) -> CostEstimate:
        return cost.estimate_training(self)

    @property
    def heads(self) -> str:
        """The kind of auxiliary nets.

        Runs without this setting only need them to measure accuracy and loss by block, so they have the cheapest kind.
        """
        return str(self.get("auxiliary", "linear"))

    @property
    def heads_and_probes(self) -> list[str]:
        """The kind of the auxiliary nets and, if there are any, of the probes."""
        return [self.heads, *filter(None, [self.probes])]

    def list_name_parts(self) -> list[str]:
        """Return the parts of the run's name that describe its method."""
        raise NotImplementedError

    def slug(self) -> str:
        model = self.model
        probes = [f"{kind}probes" for kind in self.heads_and_probes[1:]]
        parts = [*self.list_name_parts(), *probes, f"b{networks.NETWORKS[model.name].blocks}"]
        if model.width != 1:
            parts.append(f"w{format_number(model.width)}")
        if model.auxiliary_width is not None:
            parts.append(f"aw{format_number(model.auxiliary_width)}")
        if model.stem != "small":
            parts.append(f"{model.stem}stem")
        return "-".join(parts)

    def cost_of(self, auxiliary: str | None = None) -> networks.Cost:
        """Return the cost of the net or, if their kind is given, of its auxiliary nets."""
        model = self.model
        return networks.cost(
            model.name,
            auxiliary,
            **self.data.shape,
            width=model.width,
            stride=networks.STEMS[model.stem],
            auxiliary_width=model.auxiliary_width,
        )


@dataclass(frozen=True)
class Backpropagation(ForwardRun):
    """Training with the exact gradient of the net's loss."""

    target: str = setting("global", "the net's loss", names=("global",))
    guess: str = setting("global", "the target itself", names=("global",))

    def list_name_parts(self) -> list[str]:
        return ["backpropagation"]


@dataclass(frozen=True)
class FrozenBlocks(ForwardRun):
    """A control that only trains the last block and the classifier; other blocks keep their initial weights."""

    target: str = setting("global", "the net's loss, for the last block", names=("global",))
    guess: str = setting("frozen", "none", names=("frozen",))

    def list_name_parts(self) -> list[str]:
        return ["frozen-blocks"]

    def relative_step_cost(self) -> float:
        return FROZEN_COST


@dataclass(frozen=True)
class LocalLearning(ForwardRun):
    """Local learning: every block is trained on its own loss."""

    target: str = setting("local", "the block's own loss", names=("local",))
    guess: str = setting("local", "the target itself", names=("local",))
    auxiliary: str = setting("cnn", "auxiliary nets, which give every block a local loss", names=networks.HEADS)

    def list_name_parts(self) -> list[str]:
        return [self.target, self.guess, self.auxiliary]


@dataclass(frozen=True)
class Projected(ForwardRun):
    """A target that is projected onto a different guess."""

    space: str = setting("activity", "space of target and guess: a block's weights or its output", names=SPACES)
    averaged: bool | None = setting(
        None, "scale the guess by one coefficient per tensor, not per sample; null: only if space = weight"
    )
    per_block: bool = setting(
        False, "scale the guess by one coefficient per block; needs space = weight, averaged = true", later=True
    )
    mode: str = setting(
        "projection",
        "the product of target and guess: by backpropagation, Jacobian-vector products or two forward passes",
        names=MODES,
    )
    span: bool = setting(
        False, "project every sample's target on the span of the batch's guesses; needs space = activity", later=True
    )
    span_cutoff: str = setting(
        "rounding",
        "the span loses only rounding errors, or also its weak directions, as in the released code",
        names=CUTOFFS,
        later=True,
    )
    options: tuple[str, ...] = setting(
        (), "arguments of a plugin's guess or target, each set like `options.kept=0.25`", later=True
    )

    def check(self) -> None:
        if self.averaged is None:
            object.__setattr__(self, "averaged", self.space == "weight")
        super().check()

    @property
    def method(self) -> Method:
        return Method(
            self.target,
            self.guess,
            self.space,
            averaged=self.averaged,
            per_block=self.per_block,
            mode=self.mode,
            span=self.span,
            span_cutoff=self.span_cutoff,
            options=parse_options(self.options) or None,
        )

    @property
    def space_name(self) -> str:
        """Space and kind of coefficient, e.g. `weight_per_sample`."""
        usual = self.averaged == (self.space == "weight")
        kind = "" if usual else "_averaged" if self.averaged else "_per_sample"
        return self.space + kind + ("_per_block" if self.per_block else "")

    def list_name_parts(self) -> list[str]:
        parts = [self.target, self.guess, self.space_name]
        if self.span:
            parts.append("span")
        if self.method.tangents > 1:
            parts.append(f"{self.method.tangents}tangents")
        parts += [value for value in (self.method.distribution, self.mode) if value not in ("gaussian", "projection")]
        if self.get("auxiliary"):
            parts.append(self.heads)
        return parts

    def relative_step_cost(self) -> float:
        space = "activity" if self.space == "activity" else self.space_name
        factor = (
            STEP_COSTS[
                space.removesuffix("_per_block"), "noise" if guesses.get(self.guess).source == "noise" else "head"
            ]
            * self.method.tangents
        )
        factor *= LOCAL_TARGET_COST if self.target == "local" else 1.0
        factor *= SPAN_COST if self.span else 1.0
        if self.mode != "projection":
            samples = 1 if self.averaged else self.optim.batch_size
            samples *= self.optim.batch_size if self.span else 1  # for every principal direction
            tensors = TENSORS_PER_BLOCK if self.space == "weight" and not self.per_block else 1
            passes = 1 if self.method.of_target.loss == "next" else networks.NETWORKS[self.model.name].blocks / 2
            factor += JVP_COST * passes * samples * tensors
        return factor


@dataclass(frozen=True)
class GlobalNoise(Projected):
    """The global target projected onto random noise, without auxiliary nets."""

    guess: str = setting("random", "new noise in every step", names=lambda: guesses_from("noise"))
    distribution: str = setting("gaussian", "distribution of the random guesses", names=DISTRIBUTIONS)
    tangents: int = setting(1, "random guesses per step, over which the estimate is averaged", least=1, most=100_000)

    @property
    def method(self) -> Method:
        return replace(super().method, tangents=self.tangents, distribution=self.distribution)


@dataclass(frozen=True)
class LocalNoise(GlobalNoise):
    """A target from auxiliary nets, projected onto random noise."""

    target: str = setting("local", TARGET, names=targets.names)
    auxiliary: str = setting("cnn", "auxiliary nets, which give every block a local loss", names=networks.HEADS)


@dataclass(frozen=True)
class HeadGuess(Projected):
    """A target projected onto a guess from auxiliary nets: local, NTK or fixed NTK."""

    guess: str = setting(
        "local",
        "gradient of auxiliary nets that are trained (local), redrawn in every step (ntk) or fixed (fixed_ntk)",
        names=lambda: guesses_from("head") + guesses_from("error"),
    )
    auxiliary: str = setting("cnn", "auxiliary nets, which give every block a local loss", names=networks.HEADS)


def guesses_from(source: str) -> list[str]:
    """Return the names of the guesses with this source, e.g. `noise`, `head` or `target`."""
    return [name for name in guesses.names() if guesses.get(name).source == source]

"""Settings of the studies of forward gradients: the error of estimates, and measurements on untrained nets."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from unlocked.papers.forward_gradient.settings import FACTORS, ForwardRun, Trained
from unlocked.papers.run import CostEstimate
from unlocked.settings import setting
from unlocked.vision import networks

GRADIENTS = 24  # rough cost of a study on an untrained net, in gradients


@dataclass(frozen=True)
class EstimatorError(Trained):
    """Error of the estimates of all guesses, before and after a training with the local guess."""

    trainer: ClassVar[str] = "unlocked.papers.forward_gradient.estimator_error.EstimatorError"
    study: str = setting("estimator_error", "error of the estimates of all guesses", names=("estimator_error",))
    target: str = setting("global", "the net's loss", names=("global",))
    guess: str = setting("local", "guess used in the training", names=("local",))
    auxiliary: str = setting("cnn", "auxiliary nets, which give every block a local loss", names=networks.HEADS)
    tangents: int = setting(1, "maximum number of random guesses that are averaged", least=1, most=100_000)

    def factor(self) -> float:
        return FACTORS["activity", "head"]

    @property
    def measured_batches(self) -> float:
        # roughly: at the start and at the end, in two spaces, twice `tangents` random guesses
        return super().measured_batches + 2 * 2 * 2 * self.tangents


FRESH_NET = ("forward_mode_cost", "batchnorm_coupling", "auxiliary_cost")


@dataclass(frozen=True)
class FreshNetStudy(ForwardRun):
    """A measurement on an untrained net."""

    trainer: ClassVar[str] = "unlocked.papers.forward_gradient.studies.Study"
    study: str = setting(
        "forward_mode_cost",
        "what is measured: time and memory of forward mode (forward_mode_cost), error of per-sample coefficients "
        "from a single Jacobian-vector product, by kind of normalisation (batchnorm_coupling), or size of the "
        "auxiliary nets (auxiliary_cost)",
        names=FRESH_NET,
    )

    def estimate(self) -> CostEstimate:
        return self.costs(GRADIENTS, 1.0)


STUDIES: dict[str, type[ForwardRun]] = {"estimator_error": EstimatorError, **dict.fromkeys(FRESH_NET, FreshNetStudy)}

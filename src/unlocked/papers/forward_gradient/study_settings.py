"""Settings of the study that measures the error of forward gradients."""

from dataclasses import dataclass
from typing import ClassVar

from unlocked.papers.forward_gradient.settings import STEP_COSTS, Trained
from unlocked.settings import setting
from unlocked.vision import networks


@dataclass(frozen=True)
class EstimatorError(Trained):
    """Error of the estimates of all guesses, before and after a training with the local guess."""

    trainer: ClassVar[str] = "unlocked.papers.forward_gradient.estimator_error.EstimatorError"
    study: str = setting("estimator_error", "error of the estimates of all guesses", names=("estimator_error",))
    target: str = setting("global", "the net's loss", names=("global",))
    guess: str = setting("local", "guess used in the training", names=("local",))
    auxiliary: str = setting("cnn", "auxiliary nets, which give every block a local loss", names=networks.HEADS)
    tangents: int = setting(1, "maximum number of random guesses that are averaged", least=1, most=100_000)

    def relative_step_cost(self) -> float:
        return STEP_COSTS["activity", "head"]

    @property
    def measured_batches(self) -> float:
        # roughly: at the start and at the end, in two spaces, twice `tangents` random guesses
        return super().measured_batches + 2 * 2 * 2 * self.tangents

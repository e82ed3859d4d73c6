"""Settings of the A²CiD² studies: averaging without gradients, and a quadratic problem."""

from dataclasses import dataclass
from typing import ClassVar

from unlocked.gossip.clock import Clock
from unlocked.gossip.schedule import PAIRINGS
from unlocked.papers.acid.cost import estimate_bookkeeping
from unlocked.papers.acid.settings import AcidRun, Gossip, Momentum
from unlocked.papers.run import PROCESS_MB, CostEstimate, EvaluationCount
from unlocked.settings import Settings, prefixing_errors, setting

SECONDS_PER_EVENT = 3.0e-5  # seconds per event
SECONDS_PER_COORDINATE = 2.0e-9  # seconds per coordinate of an event's vector
VECTORS_PER_WORKER = 8  # per worker, in memory


@dataclass(frozen=True)
class Averaging(Settings):
    """The vectors that workers average, and the length of the run."""

    dimension: int = setting(50, "number of entries in every worker's vector", least=1, most=10_000_000)
    horizon: float = setting(1000.0, "length of the run, in mean gradient durations", above=0, most=1e9)


@dataclass(frozen=True)
class Quadratic(Averaging):
    """A quadratic problem: worker i minimises `1/2 sum_k a_k (x_k - b_ik)^2` with noisy gradients."""

    noise: float = setting(1.0, "standard deviation of the gradient noise in each coordinate", least=0, most=1e6)
    heterogeneous: bool = setting(False, "whether each worker has a different optimum")


@dataclass(frozen=True)
class PlainSgd(Settings):
    """SGD with a constant learning rate."""

    lr: float = setting(0.005, "learning rate", above=0, most=1e6)
    momentum: float = setting(0.9, "SGD momentum (not the momentum of A²CiD²)", least=0, most=1)


@dataclass(frozen=True)
class QuadraticPoints(EvaluationCount):
    """How runs on the quadratic problem are evaluated."""

    disagreement: bool = setting(
        False, "whether to measure how much the workers' mean loss exceeds the loss of their average", later=True
    )


@dataclass(frozen=True)
class AveragingBaseline(Gossip, AcidRun):
    """Averaging without gradients."""

    trainer: ClassVar[str] = "unlocked.papers.acid.training.StudyTraining"
    study: str = setting("averaging", "no gradients at all", names=("averaging",))
    method: str = setting("baseline", "gossip without momentum", names=("baseline",))
    quadratic: Averaging = setting(Averaging(), "the vectors")
    evaluation: EvaluationCount = setting(EvaluationCount(), "what is measured")
    pairing: str = setting(
        "poisson",
        "workers average in pairs: whenever a random Poisson clock on their edge ticks (poisson, as in theory), or "
        "first come, first served (availability)",
        names=PAIRINGS,
    )
    clock: Clock = setting(Clock(), "how long gradients take, which determines when workers are available")

    def check(self) -> None:
        super().check()
        with prefixing_errors("clock"):
            self.clock.refuse_links("has no effect in a study, where averaging takes no time")

    @property
    def device(self) -> str:
        return "cpu"

    @property
    def total_gradients(self) -> int:
        return 0

    @property
    def averagings(self) -> float:
        return self.quadratic.horizon * self.workers * self.rate / 2

    def estimate(self) -> CostEstimate:
        gossip = estimate_bookkeeping(self, self.quadratic.horizon * self.workers)
        events = self.averagings + self.total_gradients
        dimension = self.quadratic.dimension
        numbers = dimension * (events + 4 * self.workers * self.evaluation.points)
        seconds = gossip.seconds + events * SECONDS_PER_EVENT + numbers * SECONDS_PER_COORDINATE
        memory = gossip.memory_mb + round(8 * VECTORS_PER_WORKER * self.workers * dimension / 2**20)
        return CostEstimate(self.total_gradients, round(seconds, 1), PROCESS_MB + memory)


@dataclass(frozen=True)
class AveragingAcid(Momentum, AveragingBaseline):
    """Averaging with momentum, without gradients."""


@dataclass(frozen=True)
class QuadraticBaseline(AveragingBaseline):
    """The quadratic problem without momentum."""

    trainer: ClassVar[str] = "unlocked.papers.acid.training.StudyTraining"
    study: str = setting("quadratic", "a quadratic problem", names=("quadratic",))
    quadratic: Quadratic = setting(Quadratic(), "the problem")
    optim: PlainSgd = setting(PlainSgd(), "the optimiser")
    evaluation: QuadraticPoints = setting(QuadraticPoints(), "what is measured")
    gradient_read: str = setting(
        "event",
        "which parameters a gradient uses: those when it is applied (event, as in theory), those after the worker's "
        "last step (start), or after its last step or averaging (stored, as in the released code)",
        names=("event", "start", "stored"),
    )

    @property
    def total_gradients(self) -> int:
        return int(self.quadratic.horizon * self.workers)


@dataclass(frozen=True)
class QuadraticAcid(Momentum, QuadraticBaseline):
    """The quadratic problem with momentum."""

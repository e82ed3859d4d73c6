"""Settings of A²CiD² training runs, in virtual time and with real processes.

Each kind of run inherits only the settings that apply to it. For example, all-reduce has no graph, and the baseline has
no `dynamics`.
"""

from dataclasses import KW_ONLY, dataclass
from typing import Any, ClassVar

from unlocked import registry
from unlocked.gossip import rules, topology
from unlocked.gossip.clock import Clock, Slowdown, message_time
from unlocked.gossip.momentum import DYNAMICS
from unlocked.gossip.schedule import PAIRINGS, is_slow
from unlocked.options import check_options, parse_options, read_defaults
from unlocked.papers.acid import cost
from unlocked.papers.base import total_gradients
from unlocked.papers.run import (
    MOST,
    Budget,
    CostEstimate,
    Data,
    Evaluation,
    Model,
    Run,
    Runtime,
    StepRuntime,
    format_number,
)
from unlocked.settings import Settings, flatten, plain, prefixing_errors, setting
from unlocked.vision import networks
from unlocked.vision.partition import PARTITIONS

METHODS = ("acid", "baseline", "allreduce")
UNNAMED_VALUES = {  # a run's name shows these settings if they differ from the value here
    "dynamics": "exact",
    "data.partition": "iid",
    "batch_norm": "recalibrate",
    "init": "common",
    "pairing": "poisson",
    "clock.law": "exponential",
    "schedule_count": "own",
    "strength": 1.0,
    "optim.clip": None,
}
ESTIMATE_MARGIN = 2  # a built-in network has at most so many times the parameters that the plan estimates
NAME_PREFIXES = {"strength": "c", "optim.clip": "clip"}  # prefixes of these values in a run's name


@dataclass(frozen=True)
class PartitionedData(Data):
    """The data set, and how its images are distributed over the workers."""

    partition: str = setting(
        "iid", "how images are divided among workers; iid: all workers draw from the whole set", names=PARTITIONS
    )
    concentration: float = setting(0.3, "for dirichlet: the smaller, the more workers' data differ", above=0, most=1e6)

    def check(self) -> None:
        super().check()
        self.refuse_idle("concentration", self.partition == "dirichlet", "partition = dirichlet")


@dataclass(frozen=True)
class Network(Model):
    """The network, of which every worker has a copy."""

    name: str = setting("resnet18", "the network", names=lambda: networks.list_networks(in_blocks=False))


@dataclass(frozen=True)
class LargeBatch(Budget):
    """SGD with linear scaling of the learning rate and warm-up (Goyal et al. 2017).

    Weight decay is not applied to parameters with one dimension (biases and normalisation).
    """

    schedule: str = setting(
        "large_batch",
        "learning-rate schedule; large_batch: warm-up, then steps down",
        names=("large_batch", "constant"),
    )
    warmup_epochs: float = setting(
        5.0, "epochs of linear warm-up from lr to lr * batch_size * workers / 256", least=0, most=1e6
    )
    milestones: tuple[float, ...] = setting(
        (0.5, 0.75), "fractions of the run at which the learning rate is multiplied by 0.1", above=0, most=1
    )
    clip: float | None = setting(
        None, "maximum gradient norm; larger ones are scaled down; null: no limit", above=0, most=1e6, later=True
    )

    def check(self) -> None:
        ordered = all(a < b for a, b in zip(self.milestones, self.milestones[1:], strict=False))
        self.refuse_unless(ordered, "milestones", "must grow")


@dataclass(frozen=True)
class WorkerEvaluation(Evaluation):
    """How the averaged model and single workers are evaluated during training."""

    workers: str = setting(
        "final",
        "when single workers are tested, too: at the last evaluation (final), always or never",
        names=("final", "always", "never"),
    )
    worker_images: int | None = setting(
        None, "test images for each single worker, drawn separately; null: all", least=1, most=MOST, later=True
    )
    train_limit: int = setting(10_000, "training images for evaluating the averaged model", least=1, most=MOST)
    disagreement: int = setting(
        0,
        "training images for measuring how much the workers' differences increase the loss (gossip only); 0: off",
        least=0,
        most=MOST,
        later=True,
    )


@dataclass(frozen=True)
class SimulatorRuntime(StepRuntime):
    """Runtime settings of gossip in virtual time."""

    execution: str = setting(
        "auto",
        "how independent events are computed: one by one (loop), at once (batched), or the faster way (auto)",
        names=("auto", "loop", "batched"),
    )

    def check(self) -> None:
        is_single = self.execution != "batched" or self.precision == "float32"
        self.refuse_unless(is_single, "execution", "needs precision = float32")
        self.refuse_unless(self.execution != "batched" or not self.compile, "execution", "needs compile = false")


@dataclass(frozen=True)
class ProcessRuntime(Runtime):
    """Runtime settings of runs with one process per worker."""

    timeout: float = setting(60.0, "seconds without a message after which a worker counts as lost", above=0, most=1e6)
    interface: str = setting("lo", "network interface that connects the workers; lo: only on this machine")
    backend: str = setting(
        "gloo", "torch.distributed backend for all-reduce; nccl needs one GPU per worker", names=("gloo", "nccl")
    )

    def check(self) -> None:
        self.refuse_unless(self.backend != "nccl" or self.kind == "cuda", "backend", "needs device = cuda")


def abbreviate_setting(key: str, value: Any) -> str:
    """Return the part of a run's name that shows an unusual setting, e.g. `released` or `c0.25`."""
    return NAME_PREFIXES[key] + format_number(value) if key in NAME_PREFIXES else value


@dataclass(frozen=True)
class Gossip(Settings):
    """The settings that gossip has in both engines."""

    graph: str = setting("ring", "the communication graph", names=topology.GRAPHS)
    rate: float = setting(1.0, "average number of communications of a worker per gradient", above=0, most=1e6)
    fixed_count: bool = setting(
        False, "whether each gradient makes exactly `rate` averagings due, instead of a Poisson number", later=True
    )
    in_turn: bool = setting(
        False, "whether a worker takes its neighbours in turn, as on a slow link, instead of at random", later=True
    )
    init: str = setting(
        "common",
        "initial parameters: one draw for all workers, or the mean of one draw per worker (as in the released code)",
        names=("common", "mean_of_independent"),
    )


@dataclass(frozen=True)
class AcidRun(Run):
    """Settings that all runs of this paper have."""

    paper: ClassVar[str] = "acid"
    method: str = setting(
        "acid", "gossip with momentum (acid) or without (baseline), or synchronous SGD (allreduce)", names=METHODS
    )
    workers: int = setting(64, "number of workers", least=1, most=1_000_000)
    clock: Slowdown = setting(Slowdown(), "which workers are slow")
    engine: str = setting("virtual", "virtual: all workers in one process, in virtual time", names=("virtual",))
    data: PartitionedData = setting(PartitionedData(), "the data set")
    model: Network = setting(Network(), "the network")
    optim: LargeBatch = setting(LargeBatch(), "the optimiser")
    evaluation: WorkerEvaluation = setting(WorkerEvaluation(), "what is measured")
    batch_norm: str = setting(
        "recalibrate",
        "BatchNorm statistics of the averaged model: computed from training batches (recalibrate), the workers' mean "
        "(average), or those of worker 0 (worker0, as in the released code)",
        names=("recalibrate", "average", "worker0"),
    )

    def check(self) -> None:
        if isinstance(self, Gossip):
            topology.check(self.graph, self.workers)
            for name in ("fixed_count", "in_turn"):
                self.refuse_idle(name, self.get("pairing") != "poisson", "pairing = availability")
        with prefixing_errors("clock"):
            self.clock.check_workers(self.workers)

    def check_data(self) -> None:
        self.optim.refuse_small_data(self.data, self.workers)

    @property
    def total_gradients(self) -> int:
        return total_gradients(self.optim.epochs, self.data.images, self.optim.batch_size, self.workers)

    def find_uncompilable(self) -> str:
        plugins = {"model": self.model.name, "gossip rule": self.method}
        return next((f"the plugin {name}" for kind, name in plugins.items() if registry.is_users(kind, name)), "")

    def estimate(self) -> CostEstimate:
        return cost.estimate_training(self)

    def slug(self) -> str:
        values = flatten(plain(self))
        kind = [self.engine] if self.engine != "virtual" else []
        graph = [values["graph"]] if "graph" in values else []
        rate = [f"r{format_number(values['rate'])}"] if "rate" in values else []
        special = [
            abbreviate_setting(key, values[key])
            for key, usual in UNNAMED_VALUES.items()
            if values.get(key, usual) != usual
        ]
        regular = [word for key, word in (("fixed_count", "fixed"), ("in_turn", "turns")) if values.get(key)]
        return "-".join([*kind, self.method, *graph, f"n{self.workers}", *rate, *special, *regular])


@dataclass(frozen=True)
class Momentum(Settings):
    """The settings that A²CiD² adds to gossip."""

    method: str = setting("acid", "gossip with momentum", names=("acid",))
    dynamics: str = setting("exact", "A²CiD² update: as in the paper (exact) or in the released code", names=DYNAMICS)
    strength: float = setting(
        1.0,
        "strength of the A²CiD² momentum, a factor on chi1 in its constants; 1: as in the paper, smaller: weaker",
        above=0,
        most=1e6,
        later=True,
    )


@dataclass(frozen=True)
class AllReduce(AcidRun):
    """All-reduce in virtual time."""

    trainer: ClassVar[str] = "unlocked.papers.acid.synchronous.AllReduceTraining"
    method: str = setting("allreduce", "all workers average every gradient", names=("allreduce",))
    clock: Clock = setting(Clock(), "how long gradients and messages take")
    runtime: StepRuntime = setting(StepRuntime(), "where and how it is executed")


@dataclass(frozen=True)
class Baseline(Gossip, AcidRun):
    """Asynchronous gossip in virtual time."""

    trainer: ClassVar[str] = "unlocked.papers.acid.training.GossipTraining"
    method: str = setting("baseline", "gossip without momentum", names=("baseline",))
    clock: Clock = setting(Clock(), "how long gradients and messages take")
    pairing: str = setting(
        "poisson",
        "workers average in pairs: whenever a random Poisson clock on their edge ticks (poisson, as in theory), or "
        "first come, first served (availability)",
        names=PAIRINGS,
    )
    gradient_read: str = setting(
        "event",
        "which parameters a gradient uses: those when it is applied (event, as in theory), those after the worker's "
        "last step (start), or after its last step or averaging (stored, as in the released code)",
        names=("event", "start", "stored"),
    )
    schedule_count: str = setting(
        "own",
        "gradients counted by the learning-rate schedule: a worker's own times the number of workers (own, as in the "
        "released code), or those of all workers (global)",
        names=("own", "global"),
        later=True,
    )
    runtime: SimulatorRuntime = setting(SimulatorRuntime(), "where and how it is executed")
    _: KW_ONLY
    wait: bool = setting(
        False,
        "whether a worker waits while its averagings are over two gradients behind, so that a slow link costs time "
        "instead of averagings; implies fixed_count and in_turn",
        later=True,
    )

    @property
    def may_have_slow_link(self) -> bool:
        """Whether the link is slow for the parameters, by an upper estimate of their number."""
        if self.clock.bandwidth and registry.is_users("model", self.model.name):
            return True
        size = networks.cost(self.model.name, None, **self.data.shape, width=self.model.width).parameters
        return is_slow(self.clock, self.rate, message_time(self.clock, round(4 * ESTIMATE_MARGIN * size)))

    def check(self) -> None:
        super().check()
        self.refuse_idle("wait", self.pairing != "poisson", "pairing = availability")
        if self.pairing == "poisson":
            with prefixing_errors("clock"):
                self.clock.refuse_links("needs pairing = availability: poisson averages in no time")


@dataclass(frozen=True)
class Acid(Momentum, Baseline):
    """A²CiD² in virtual time."""


@dataclass(frozen=True)
class RuleRun(Baseline):
    """Gossip by a registered rule in virtual time."""

    trainer: ClassVar[str] = "unlocked.papers.acid.rule_training.RuleTraining"
    method: str = setting("baseline", "the rule", names=rules.RULES)
    options: tuple[str, ...] = setting((), "arguments of the rule, each set like `options.beta=0.5`", later=True)

    @property
    def is_limited_by_link(self) -> bool:
        """Whether the link decides how long the rule's messages take, or how many it can send."""
        return bool(self.clock.bandwidth) or self.may_have_slow_link

    def read_arguments(self) -> dict[str, Any]:
        """Return the `options` as keyword arguments of the rule, which follow its four positional ones."""
        return check_options(parse_options(self.options), read_defaults(rules.RULES[self.method], 4), self.method)

    def check(self) -> None:
        super().check()
        self.read_arguments()


@dataclass(frozen=True)
class ProcessRun(AcidRun):
    """A training run with one process per worker, in real time."""

    trainer: ClassVar[str] = "unlocked.papers.acid.processes.training.ProcessTraining"
    launcher: ClassVar[str | None] = "unlocked.papers.acid.processes.launch"
    engine: str = setting("processes", "processes: one process per worker, in real time", names=("processes",))
    runtime: ProcessRuntime = setting(ProcessRuntime(), "where and how it is executed")

    @property
    def processes(self) -> int:
        return self.workers


@dataclass(frozen=True)
class ProcessAllReduce(ProcessRun):
    """All-reduce between processes, with DistributedDataParallel."""

    method: str = setting("allreduce", "all workers average every gradient", names=("allreduce",))


@dataclass(frozen=True)
class ProcessBaseline(Gossip, ProcessRun):
    """Asynchronous gossip between processes."""

    method: str = setting("baseline", "gossip without momentum", names=("baseline",))


@dataclass(frozen=True)
class ProcessAcid(Momentum, ProcessBaseline):
    """A²CiD² between processes."""

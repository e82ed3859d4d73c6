"""Runs one training on several hosts with limited links, all on this machine. `network.py` uses it.

A host is a network namespace with one process. The hosts of a run hang on a bridge in a namespace of its own, so no
packet leaves them. Needs Linux, root and iproute2. A gradient is mostly sleep, as if a GPU computed it.
"""

import contextlib
import importlib
import itertools
import logging
import multiprocessing
import os
import resource
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from logging.handlers import BufferingHandler
from pathlib import Path
from typing import Any

import delay
import psutil
import torch
import torch._dynamo  # optimisers import it; here that happens once, before the hosts are forked
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.nn.parallel import DistributedDataParallel
from torch.nn.utils import parameters_to_vector

from unlocked.errors import MachineError
from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed.averaging import LOG
from unlocked.gossip.distributed.exchange import Memory
from unlocked.vision.models import build

BATCH = 32
INPUTS = 768
CLASSES = 10
LOOKS = 20  # times at which a host's model and counters are noted, after the start
PATIENCE = 150.0  # seconds that hosts may need to start, or to end after their time
LIGHTHOUSE = 29510  # port of torchft's service on host 0
NAMES = itertools.count()
FORK = multiprocessing.get_context("fork")
Data = tuple[Tensor, Tensor]  # images (n, INPUTS) and labels


@dataclass(frozen=True)
class Job:
    """One run."""

    method: str  # none, ddp, fp16, powersgd, local, diloco or gossip
    mbit: tuple[float, ...]  # of each host's link, in each direction
    seconds: float
    options: dict[str, Any] = field(default_factory=dict)  # of the method
    lr: float = 0.01  # falls linearly to 0 with the time
    seed: int = 0
    width: int = 64  # of the perceptron's hidden layer
    gradient: float = 0.2  # seconds
    milliseconds: float = 0.0  # added to each packet's way from host to host
    average: bool = False  # whether gossip ends with `average_`
    mean_at: float | None = None  # time at which host 0 calls `mean`
    events: tuple[tuple[float, str, int], ...] = ()  # time; "cut", "mend" or "kill"; host
    net: str = "mlp"  # or resnet18, at an eighth of its width


def perceptron(width: int) -> nn.Module:
    return nn.Sequential(nn.Linear(INPUTS, width), nn.ReLU(), nn.Linear(width, CLASSES))


def build_net(job: Job) -> nn.Module:
    if job.net == "mlp":
        return perceptron(job.width)
    net = build(job.net, classes=CLASSES, channels=3, size=16, width=0.125, seed=job.seed)
    return nn.Sequential(nn.Unflatten(1, (3, 16, 16)), net)


# The network


def configure(tool: str, namespace: str | None, *lines: str) -> None:
    """Run commands of `ip` or `tc` in a namespace."""
    words = [tool, *(["-n", namespace] if namespace else []), "-batch", "-"]
    subprocess.run(words, input="\n".join(lines) + "\n", text=True, check=True, capture_output=True)


@contextlib.contextmanager
def network(hosts: int, milliseconds: float = 0.0) -> Iterator[tuple[str, list[str]]]:
    """Create the namespaces of a bridge and its hosts. Afterwards, end the processes in them and remove them."""
    bridge = f"unlocked-{os.getpid()}-{next(NAMES)}"
    names = [f"{bridge}-{rank}" for rank in range(hosts)]
    try:
        configure("ip", None, *(f"netns add {name}" for name in (bridge, *names)))
        configure("ip", bridge, "link add name br0 type bridge", "link set br0 up")
        for rank, name in enumerate(names):
            if milliseconds:
                configure("ip", bridge, f"tuntap add p{rank} mode tap")
                configure("ip", name, "tuntap add eth0 mode tap")
            else:
                configure("ip", bridge, f"link add name p{rank} type veth peer name eth0 netns {name}")
            configure("ip", bridge, f"link set p{rank} master br0 up")
            configure("ip", name, "link set lo up", f"addr add 10.0.0.{rank + 1}/24 dev eth0", "link set eth0 up")
        if milliseconds:  # a packet passes two cables
            cables = [((bridge, f"p{rank}"), (name, "eth0")) for rank, name in enumerate(names)]
            FORK.Process(target=delay.carry, args=(cables, milliseconds / 2000), daemon=True).start()
        yield bridge, names
    finally:
        for name in (*names, bridge):
            for pid in subprocess.run(["ip", "netns", "pids", name], capture_output=True).stdout.split():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            subprocess.run(["ip", "netns", "del", name], capture_output=True)


def limit(bridge: str, names: list[str], job: Job) -> None:
    """Limit both directions of each link, with a queue of 50 ms and 32 kB."""
    for rank, (name, mbit) in enumerate(zip(names, job.mbit, strict=True)):
        burst = max(4000, int(250 * mbit))  # bytes of 2 ms
        bucket = f"root handle 1: tbf rate {1000 * mbit:.0f}kbit burst {burst} limit {burst + 6250 * mbit + 32000:.0f}"
        configure("tc", name, f"qdisc add dev eth0 {bucket}")
        configure("tc", bridge, f"qdisc add dev p{rank} {bucket}")


# A host


def import_torchft() -> None:
    """Import torchft, if it is installed, once for all hosts."""
    os.environ.setdefault("RUST_LOG", "error")
    with contextlib.suppress(ModuleNotFoundError):
        importlib.import_module("torchft.local_sgd")


def start_diloco(
    model: nn.Module, optimizer: Any, period: int, overlap: int, outer_momentum: float
) -> Callable[[], Any]:
    """Let torchft's DiLoCo follow the optimiser's steps. Its all-reduce runs beside the last `overlap` of a period.

    Returns a function that does nothing but keep its services alive.
    """
    import torchft
    from torchft.coordination import LighthouseServer
    from torchft.local_sgd import DiLoCo

    rank = dist.get_rank()
    size = dist.get_world_size()
    here = f"10.0.0.{rank + 1}"
    lighthouse = None if rank else LighthouseServer(f"{here}:{LIGHTHOUSE}", size, heartbeat_timeout_ms=60_000)
    dist.barrier()
    store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    manager = torchft.Manager(
        torchft.ProcessGroupGloo(),
        load_state_dict=None,
        state_dict=None,
        min_replica_size=size,
        use_async_quorum=False,
        rank=0,
        world_size=1,
        store_addr=here,
        store_port=store.port,
        lighthouse_addr=f"http://10.0.0.1:{LIGHTHOUSE}",
        replica_id=str(rank),
        hostname=here,
        heartbeat_interval=timedelta(seconds=5),  # ten a second, the default, would take a part of host 0's link
        init_sync=False,
    )
    manager.start_quorum()  # connects the hosts before the time runs
    outer = torch.optim.SGD(model.parameters(), lr=0.7, momentum=outer_momentum, nesterov=True)
    streaming = {"fragment_sync_delay": overlap, "fragment_update_alpha": 0.5 if overlap else 0.0}
    DiLoCo(manager, [model], optimizer, outer, period, pin_memory=False, **streaming).__enter__()
    return lambda: (lighthouse, store)


def prepared(job: Job, model: nn.Module, optimizer: Any) -> tuple[nn.Module, Callable[[], Any], AsyncGossip | None]:
    """Return the module to call, what to do after each step of the optimiser, and the gossip if there is one."""
    if job.method == "gossip":
        return model, lambda: None, AsyncGossip(model, optimizer, seed=job.seed, **job.options)
    if job.method == "diloco":
        return model, start_diloco(model, optimizer, **job.options), None
    if job.method == "local":
        averager = PeriodicModelAverager(job.options["period"], warmup_steps=job.options["period"] - 1)
        return model, lambda: averager.average_parameters(model.parameters()), None
    module = model if job.method == "none" else DistributedDataParallel(model, broadcast_buffers=False)
    if job.method == "fp16":
        module.register_comm_hook(None, default_hooks.fp16_compress_hook)
    if job.method == "powersgd":
        state = powerSGD_hook.PowerSGDState(None, job.options["rank"], start_powerSGD_iter=2)
        module.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    return module, lambda: None, None


def thread_seconds() -> tuple[float, float, float]:
    """Return the CPU seconds of the main thread and of all others, and how long the former has waited for a core."""
    running, waiting, _ = (1e-9 * int(word) for word in Path("/proc/self/schedstat").read_text().split())
    return running, time.process_time() - running, waiting


class Host:
    """One worker of a job, in its own process. It leaves its measurements in a file of the job's folder."""

    def __init__(self, job: Job, rank: int, folder: Path, data: Data, models: bool) -> None:
        """`models`: whether to note the model at each look."""
        self.job = job
        self.rank = rank
        self.folder = folder
        self.models = models
        self.images, self.labels = (part[rank :: len(job.mbit)] for part in data)
        self.found: dict[str, Any] = {key: [] for key in ("steps", "losses", "models", "sent", "statistics", "times")}

    def run(self, namespace: str) -> None:
        delay.enter(namespace)
        os.environ["GLOO_SOCKET_IFNAME"] = "eth0"
        Memory.map_peer = lambda *_: None  # hosts share no memory
        self.log = BufferingHandler(10_000)
        logging.getLogger("unlocked.gossip").addHandler(self.log)
        dist.init_process_group("gloo", f"file://{self.folder}/store", rank=self.rank, world_size=len(self.job.mbit))
        torch.manual_seed(self.job.seed)
        self.model = build_net(self.job)
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=0.0, momentum=0.9)
        self.module, self.after, self.gossip = prepared(self.job, self.model, self.optimizer)
        torch.manual_seed(1 + 1000 * self.job.seed + self.rank)
        for _ in range(3 * isinstance(self.module, DistributedDataParallel)):  # it arranges its buckets in these
            self.step(0.0)
        (self.folder / f"ready-{self.rank}").touch()
        while not (self.folder / "go").exists():
            time.sleep(0.1)
        self.begun = float((self.folder / "go").read_text())
        self.train()

    def now(self) -> float:
        return time.monotonic() - self.begun

    def step(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        chosen = torch.randint(len(self.labels), (BATCH,))
        self.optimizer.zero_grad()
        loss = nn.functional.cross_entropy(self.module(self.images[chosen]), self.labels[chosen])
        time.sleep(max(0.0, end - time.monotonic()))
        loss.backward()
        self.optimizer.step()
        self.after()
        self.found["losses"].append(loss.item())

    def train(self) -> None:
        """Train until the process is ended, so that no host waits for one that has stopped; or until `average_`."""
        job = self.job
        watcher = threading.Thread(target=self.watch)
        watcher.start()
        time.sleep(max(0.0, -self.now()))
        while not job.average or self.now() < job.seconds:
            self.optimizer.param_groups[0]["lr"] = job.lr * max(0.0, 1 - self.now() / job.seconds)
            self.step(job.gradient)
            self.found["steps"].append(self.now())
            if self.rank == 0 and job.mean_at is not None and self.now() > job.mean_at and "mean" not in self.found:
                self.found["mean"] = self.timed(self.gossip.mean)[0]
        self.found["average"], self.found["workers"] = self.timed(self.average)
        watcher.join()
        self.found["final"] = parameters_to_vector(self.model.parameters()).detach()
        self.save()
        time.sleep(PATIENCE)

    def average(self) -> int:
        """Return the number of workers in the final mean, or 1 if this one has to keep its own model."""
        try:
            return self.gossip.average_()
        except MachineError as error:
            LOG.warning("%s", error)
            return 1

    def timed(self, call: Callable[[], Any]) -> tuple[float, Any]:
        before = self.now()
        result = call()
        return self.now() - before, result

    def watch(self) -> None:
        """Note model and counters at fixed times, also while the training waits."""
        for look in range(LOOKS + 1):
            time.sleep(max(0.0, self.job.seconds * look / LOOKS - self.now()))
            if self.models:
                self.found["models"].append(parameters_to_vector(self.model.parameters()).detach())
            self.found["times"].append(thread_seconds())
            self.found["sent"].append(psutil.net_io_counters(pernic=True)["eth0"].bytes_sent)
            self.found["statistics"].append(self.gossip and self.gossip.statistics())
        if not self.job.average:
            self.save()

    def save(self) -> None:
        self.found["peak"] = 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        found = self.found | {"steps": [*self.found["steps"]], "said": [one.getMessage() for one in self.log.buffer]}
        torch.save(found, self.folder / f"new-{self.rank}")
        (self.folder / f"new-{self.rank}").rename(self.folder / f"found-{self.rank}")


# Runs


class Run:
    """A job whose hosts have been started. `stack` ends them."""

    def __init__(self, job: Job, data: Data, models: bool, stack: contextlib.ExitStack) -> None:
        self.job = job
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.events = sorted(job.events)
        self.killed = set()
        self.begun = 0.0
        self.bridge, self.names = stack.enter_context(network(len(job.mbit), job.milliseconds))
        self.processes = [
            FORK.Process(target=Host(job, rank, self.folder, data, models).run, args=(name,), daemon=True)
            for rank, name in enumerate(self.names)
        ]
        for process in self.processes:
            process.start()
        stack.callback(self.end)

    def end(self) -> None:
        for number in (signal.SIGSTOP, signal.SIGKILL):  # so that none reports the loss of another
            for process in self.processes:
                if process.is_alive():
                    os.kill(process.pid, number)
        for process in self.processes:
            process.join()

    def has(self, stem: str) -> bool:
        """Return whether all hosts that were not killed have written a file."""
        ranks = {*range(len(self.names))} - self.killed
        return all((self.folder / f"{stem}-{rank}").exists() for rank in ranks)

    def begin(self, at: float) -> None:
        self.begun = at
        (self.folder / "new").write_text(repr(at))
        (self.folder / "new").rename(self.folder / "go")

    def disturb(self) -> None:
        """Carry out the events that are due."""
        while self.events and self.begun + self.events[0][0] < time.monotonic():
            _, kind, rank = self.events.pop(0)
            if kind == "kill":
                self.processes[rank].kill()
                self.killed.add(rank)
            else:
                configure("ip", self.bridge, f"link set p{rank} {'nomaster' if kind == 'cut' else 'master br0'}")

    def found(self) -> dict[int, dict[str, Any]] | None:
        """Return the measurements of the hosts that were not killed, or None if one of them has not ended."""
        ranks = sorted({*range(len(self.names))} - self.killed)
        return {rank: torch.load(self.folder / f"found-{rank}") for rank in ranks} if self.has("found") else None


def run(jobs: Sequence[Job], data: Data, models: bool = False) -> tuple[list[dict[int, dict[str, Any]] | None], float]:
    """Run jobs at the same time, each in its own network. Return `Run.found` of each, and the machine's use of CPU."""
    with contextlib.ExitStack() as stack:
        runs = [Run(job, data, models, stack) for job in jobs]
        deadline = time.monotonic() + PATIENCE
        while not all(one.has("ready") for one in runs):
            if time.monotonic() > deadline or not all(p.is_alive() for one in runs for p in one.processes):
                raise SystemExit("the hosts have not started")
            time.sleep(0.1)
        for one in runs:  # only now, so that the start takes no time
            limit(one.bridge, one.names, one.job)
        for number, one in enumerate(runs):  # not in step with each other
            one.begin(time.monotonic() + 0.3 + one.job.gradient * number / len(runs))
        psutil.cpu_percent()
        deadline = time.monotonic() + max(job.seconds for job in jobs) + PATIENCE
        while not all(one.has("found") for one in runs) and time.monotonic() < deadline:
            for one in runs:
                one.disturb()
            time.sleep(0.05)
        return [one.found() for one in runs], psutil.cpu_percent() / 100

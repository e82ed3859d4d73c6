"""Runs one training on several hosts with limited links, all on this machine. `network.py` uses it.

A host is a network namespace with one process. The hosts of a run hang on a bridge in a namespace of its own, so no
packet leaves them. Needs Linux, root and iproute2. A gradient is mostly sleep, as if a GPU computed it.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import logging
import multiprocessing
import os
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from logging.handlers import BufferingHandler
from pathlib import Path
from typing import Any

import psutil
import torch
import torch._dynamo  # optimisers import it; here that happens once, before the hosts are forked
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.nn.parallel import DistributedDataParallel
from torch.nn.utils import parameters_to_vector

from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed.exchange import Memory

BATCH = 32
INPUTS = 768
CLASSES = 10
LOOKS = 20  # times at which a host's model and counters are noted, after the start
PATIENCE = 150.0  # seconds that hosts may need to start, or to end after their time
NAMES = itertools.count()
Data = tuple[Tensor, Tensor]  # images (n, INPUTS) and labels


@dataclass(frozen=True)
class Job:
    """One run."""

    method: str  # none, ddp, fp16, powersgd, local or gossip
    mbit: tuple[float, ...]  # of each host's link, in each direction
    seconds: float
    options: dict[str, Any] = field(default_factory=dict)  # of the method
    lr: float = 0.01  # falls linearly to 0 with the time
    seed: int = 0
    width: int = 64  # of the perceptron's hidden layer
    gradient: float = 0.2  # seconds
    milliseconds: float = 0.0  # added to each packet's way
    average: bool = False  # whether gossip ends with `average_`
    mean_at: float | None = None  # time at which host 0 calls `mean`
    events: tuple[tuple[float, str, int], ...] = ()  # time; "cut", "mend" or "kill"; host


def perceptron(width: int) -> nn.Module:
    return nn.Sequential(nn.Linear(INPUTS, width), nn.ReLU(), nn.Linear(width, CLASSES))


# The network


def configure(tool: str, namespace: str | None, *lines: str) -> None:
    """Run commands of `ip` or `tc` in a namespace."""
    words = [tool, *(["-n", namespace] if namespace else []), "-batch", "-"]
    subprocess.run(words, input="\n".join(lines) + "\n", text=True, check=True, capture_output=True)


@contextlib.contextmanager
def network(hosts: int) -> Iterator[tuple[str, list[str]]]:
    """Create the namespaces of a bridge and its hosts. Afterwards, end the processes in them and remove them."""
    bridge = f"unlocked-{os.getpid()}-{next(NAMES)}"
    names = [f"{bridge}-{rank}" for rank in range(hosts)]
    try:
        configure("ip", None, *(f"netns add {name}" for name in (bridge, *names)))
        configure("ip", bridge, "link add name br0 type bridge", "link set br0 up")
        for rank, name in enumerate(names):
            cable = f"link add name p{rank} type veth peer name eth0 netns {name}"
            configure("ip", bridge, cable, f"link set p{rank} master br0 up")
            configure("ip", name, "link set lo up", f"addr add 10.0.0.{rank + 1}/24 dev eth0", "link set eth0 up")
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
        if job.milliseconds:
            configure("tc", name, f"qdisc add dev eth0 parent 1:1 netem delay {job.milliseconds}ms")


def can_delay() -> bool:
    """Return whether the kernel can add latency."""
    with network(1) as (bridge, names):
        try:
            limit(bridge, names, Job("none", (1.0,), 0.0, milliseconds=1.0))
        except subprocess.CalledProcessError:
            return False
    return True


# A host


def prepared(job: Job, model: nn.Module, optimizer: Any) -> tuple[nn.Module, Callable[[], Any], AsyncGossip | None]:
    """Return the module to call, what to do after each step of the optimiser, and the gossip if there is one."""
    if job.method == "gossip":
        return model, lambda: None, AsyncGossip(model, optimizer, seed=job.seed, **job.options)
    if job.method == "local":
        averager = PeriodicModelAverager(job.options["period"], warmup_steps=job.options["period"] - 1)
        return model, lambda: averager.average_parameters(model.parameters()), None
    module = model if job.method == "none" else DistributedDataParallel(model)
    if job.method == "fp16":
        module.register_comm_hook(None, default_hooks.fp16_compress_hook)
    if job.method == "powersgd":
        state = powerSGD_hook.PowerSGDState(None, job.options["rank"], start_powerSGD_iter=2)
        module.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    return module, lambda: None, None


class Host:
    """One worker of a job, in its own process. It leaves its measurements in a file of the job's folder."""

    def __init__(self, job: Job, rank: int, folder: Path, data: Data) -> None:
        self.job = job
        self.rank = rank
        self.folder = folder
        self.images, self.labels = (part[rank :: len(job.mbit)] for part in data)
        self.found: dict[str, Any] = {"steps": [], "models": [], "sent": [], "statistics": []}

    def run(self, namespace: str) -> None:
        with open(f"/run/netns/{namespace}") as file:
            if ctypes.CDLL(None).setns(file.fileno(), 0):
                raise OSError(f"cannot enter {namespace}")
        os.environ["GLOO_SOCKET_IFNAME"] = "eth0"
        Memory.opened = lambda *_: None  # hosts share no memory
        self.log = BufferingHandler(10_000)
        logging.getLogger("unlocked.gossip").addHandler(self.log)
        dist.init_process_group("gloo", f"file://{self.folder}/store", rank=self.rank, world_size=len(self.job.mbit))
        torch.manual_seed(self.job.seed)
        self.model = perceptron(self.job.width)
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
        self.found["average"], self.found["workers"] = self.timed(self.gossip.average_)
        watcher.join()
        self.found["final"] = parameters_to_vector(self.model.parameters()).detach()
        self.save()
        time.sleep(PATIENCE)

    def timed(self, call: Callable[[], Any]) -> tuple[float, Any]:
        before = self.now()
        result = call()
        return self.now() - before, result

    def watch(self) -> None:
        """Note model and counters at fixed times, also while the training waits."""
        for look in range(LOOKS + 1):
            time.sleep(max(0.0, self.job.seconds * look / LOOKS - self.now()))
            self.found["models"].append(parameters_to_vector(self.model.parameters()).detach())
            self.found["sent"].append(psutil.net_io_counters(pernic=True)["eth0"].bytes_sent)
            self.found["statistics"].append(self.gossip and self.gossip.statistics())
        if not self.job.average:
            self.save()

    def save(self) -> None:
        found = self.found | {"steps": [*self.found["steps"]], "said": [one.getMessage() for one in self.log.buffer]}
        torch.save(found, self.folder / f"new-{self.rank}")
        (self.folder / f"new-{self.rank}").rename(self.folder / f"found-{self.rank}")


# Runs


class Run:
    """A job whose hosts have been started. `stack` ends them."""

    def __init__(self, job: Job, data: Data, stack: contextlib.ExitStack) -> None:
        self.job = job
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.events = sorted(job.events)
        self.killed = set()
        self.begun = 0.0
        self.bridge, self.names = stack.enter_context(network(len(job.mbit)))
        fork = multiprocessing.get_context("fork")
        self.processes = [
            fork.Process(target=Host(job, rank, self.folder, data).run, args=(name,), daemon=True)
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


def run(jobs: Sequence[Job], data: Data) -> tuple[list[dict[int, dict[str, Any]] | None], float]:
    """Run jobs at the same time, each in its own network. Return `Run.found` of each, and the machine's use of CPU."""
    with contextlib.ExitStack() as stack:
        runs = [Run(job, data, stack) for job in jobs]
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

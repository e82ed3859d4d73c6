"""Measures the `processes` engine, which trains with one process per worker.

Run `python benchmarks/processes.py` on an otherwise idle machine; it takes six minutes. It writes
`benchmarks/results/processes.json` and `processes.md`: the cost of gossip between real processes, its gain over
all-reduce, and how well averagings per gradient and consensus distance agree with those of the virtual engine. Times
are wall-clock times, because they have to include waiting.
"""

import argparse
import itertools
import json
import multiprocessing
import os
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from multiprocessing import forkserver
from pathlib import Path
from statistics import median
from typing import Any

import pages
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel

from gossip import BATCH, IMAGES, SIZE
from unlocked.gossip import AsyncGossip
from unlocked.gossip.clock import Slowdown
from unlocked.gossip.distributed.exchange import Memory
from unlocked.gossip.distributed.wire import LOOPBACK, Channel, read
from unlocked.items.measures import mean_of_second_half
from unlocked.papers.acid import settings as acid
from unlocked.papers.acid.items.tables import tabulate_averaging_shares
from unlocked.papers.acid.processes.training import ProcessTraining
from unlocked.planning.config import complete_run
from unlocked.store import integrity, record
from unlocked.training import runner
from unlocked.vision.data import Dataset

# Ratios. All runs train on random data without evaluations, with two workers, or with four that sleep for most of the
# time that a gradient takes.

PAIR = 2
WAITERS = 4
WAIT_MILLISECONDS = 20.0  # time per gradient in which the processor is free, as if a GPU computed it
LENGTH = {"mlp": 8, "conv": 2}  # gradients of a run, in multiples of `Options.gradients`; a run takes about a second
NEVER = 1e-9  # communications per gradient: practically none
DENSE = 64.0  # communications per gradient: so many that workers mostly average
MEANINGS = {
    "gossip_on_off_mlp_2": "gradients per second with gossip / without, 2 workers, multilayer perceptron",
    "gossip_on_off_conv_2": "the same, small convolutional net",
    "gossip_on_off_waiting_4": "the same, 4 workers, perceptron; a gradient leaves the processor free for 20 ms",
    "async_vs_ddp_straggler": "time of DistributedDataParallel / of A²CiD², one worker of 2 slowed twofold",
    "averaging_vs_raw": "pair averagings per second, with gradients beside / exchanges of as many bytes by gloo alone",
    "core_milliseconds_per_averaging": "CPU time of both workers in asking, answering and averaging (perceptron)",
    "core_milliseconds_floor": "the same of a bare exchange: two copies in shared memory, a byte each way",
    "idle_cpu": "CPU seconds of a worker's gossip threads beyond transfers and updates / second (perceptron)",
    "milliseconds_per_gradient_mlp": "without gossip",
    "milliseconds_per_gradient_conv": "without gossip",
    "communications_per_gradient_mlp": "per worker, of 1 that is asked for",
    "communications_per_gradient_conv": "per worker, of 1 that is asked for",
    "microseconds_per_exchange": "of the bytes of the small convolutional net, by gloo alone",
}


def ratios(options: pages.Options) -> dict[str, float]:
    """Measure all values in `MEANINGS`. The runs that a ratio compares take turns."""
    numbers: dict[str, float] = {}
    for network in ("mlp", "conv"):
        runs = {"on": run_of(network, options), "off": run_of(network, options, rate=NEVER)}
        turns = race(runs, options.turns)
        numbers[f"gossip_on_off_{network}_{PAIR}"] = pages.ratio(speeds(turns["on"]), speeds(turns["off"]))
        numbers[f"milliseconds_per_gradient_{network}"] = 1e3 * PAIR / median(speeds(turns["off"]))
        numbers[f"communications_per_gradient_{network}"] = median(2 * o.averagings / o.gradients for o in turns["on"])
        if network == "mlp":
            numbers["idle_cpu"] = median(o.overhead_cpu / (PAIR * o.seconds) for o in turns["on"])
            numbers["core_milliseconds_per_averaging"] = median(
                1e3 * (o.useful_cpu + o.overhead_cpu) / o.averagings for o in turns["on"]
            )
    factor = WAIT_MILLISECONDS / numbers["milliseconds_per_gradient_mlp"]
    waiting: dict[str, Any] = {"workers": WAITERS, "clock": Slowdown(WAITERS, max(1.0, factor))}
    few = replace(options, gradients=max(WAITERS, options.gradients // 4))
    turns = race({"on": run_of("mlp", few, **waiting), "off": run_of("mlp", few, rate=NEVER, **waiting)}, options.turns)
    numbers["gossip_on_off_waiting_4"] = pages.ratio(speeds(turns["on"]), speeds(turns["off"]))
    kinds = {"ddp": acid.ProcessAllReduce, "async": acid.ProcessAcid}
    runs = {name: run_of("conv", options, kind, clock=Slowdown(1)) for name, kind in kinds.items()}
    turns = race(runs, options.turns)
    numbers["async_vs_ddp_straggler"] = pages.ratio(*([o.seconds for o in turns[name]] for name in kinds))
    return numbers | averagings(options)


def noise() -> Dataset:
    """Return random data that replaces Fashion-MNIST."""
    return pages.noise(IMAGES, SIZE, 1, 1)


def run_of(
    network: str, options: pages.Options, kind: type[acid.ProcessRun] = acid.ProcessAcid, **settings: Any
) -> acid.ProcessRun:
    """Return a run without evaluations. Its settings name Fashion-MNIST, but it is trained on `noise`."""
    if issubclass(kind, acid.ProcessAcid):
        settings["graph"] = "complete"
    epochs = options.gradients * LENGTH[network] * BATCH / IMAGES
    return kind(
        data=acid.PartitionedData(name="fashion_mnist", train_limit=IMAGES),
        model=acid.Network(name=network),
        workers=settings.pop("workers", PAIR),
        optim=acid.LargeBatch(lr=0.02, batch_size=BATCH, epochs=epochs),
        evaluation=acid.WorkerEvaluation(points=1, workers="never"),
        **settings,
    )


@dataclass(frozen=True)
class Outcome:
    """Counts and times of one run."""

    gradients: int
    averagings: int
    seconds: float
    useful_cpu: float  # CPU seconds of gossip in transfers and updates, over all workers
    overhead_cpu: float  # all other CPU seconds of gossip


def outcome(run: acid.ProcessRun) -> Outcome:
    """Train a run once and return its counts and times."""
    training = ProcessTraining(run, noise())
    try:
        for _ in training.advance(0, 0):
            pass
        seconds = training.state()["seconds"]
        counts = training.counts()
        tallies = training.progress.tallies.values()
        cpu = [sum(getattr(tally, f"{name}cpu_seconds") for tally in tallies) for name in ("useful_", "overhead_")]
        return Outcome(counts["gradients"], counts.get("communications", 0), seconds, *cpu)
    finally:
        training.close()


def race(runs: Mapping[str, acid.ProcessRun], turns: int) -> dict[str, list[Outcome]]:
    """Train every run once in every turn. Returns the outcomes without turn 0, which warms up, keyed by name."""
    outcomes = [{name: outcome(run) for name, run in runs.items()} for _ in range(turns + 1)]
    return {name: [turn[name] for turn in outcomes[1:]] for name in runs}


def speeds(outcomes: list[Outcome]) -> list[float]:
    """Return the gradients per second of every run."""
    return [o.gradients / o.seconds for o in outcomes]


def averagings(options: pages.Options) -> dict[str, float]:
    """Compare averagings of two workers with plain exchanges of the same number of bytes.

    More averagings are due than the workers can do. They still compute a gradient now and then, because a worker does
    not wait while its partner is busy.
    """
    few = max(PAIR * 4, options.gradients // 8)
    run = run_of("conv", replace(options, gradients=few // LENGTH["conv"]), rate=DENSE)
    size = len(ProcessTraining(run, noise()).start)
    count = max(16, int(few * DENSE / PAIR))
    perceptron = len(ProcessTraining(run_of("mlp", options), noise()).start)
    turns = [(outcome(run), bare(size, count)) for _ in range(options.turns + 1)][1:]
    return {
        "averaging_vs_raw": median(done.averagings / done.seconds * raw["gloo"] for done, raw in turns),
        "microseconds_per_exchange": median(1e6 * raw["gloo"] for _, raw in turns),
        "core_milliseconds_floor": median(1e3 * bare(perceptron, count)["cpu"] for _ in range(options.turns)),
    }


def bare(size: int, count: int) -> dict[str, float]:
    """Time `count` exchanges of float32 vectors of length `size` between two processes that do nothing else.

    Returns the seconds per exchange by gloo, and the CPU seconds of both processes per exchange through shared memory.
    """
    folder = tempfile.TemporaryDirectory()
    context = multiprocessing.get_context("forkserver")
    lines = socket.socketpair()
    ends = []
    for worker, line in enumerate(lines):
        here, there = socket.socketpair()
        context.Process(target=exchange_alone, args=(there, line, folder.name, worker, size, count)).start()
        there.close()
        line.close()
        ends.append(Channel(here))
    (one, *cpu), (other, *more) = (end.receive()[1:] for end in ends)
    folder.cleanup()
    return {"gloo": max(one, other) / count, "cpu": (cpu[0] + more[0]) / count}


def exchange_alone(end: socket.socket, line: socket.socket, folder: str, worker: int, size: int, count: int) -> None:
    """Be one of the two processes: exchange vectors in both ways and send the times to the parent process."""
    torch.set_num_threads(1)
    os.environ["GLOO_SOCKET_IFNAME"] = LOOPBACK
    dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=worker, world_size=PAIR)
    x = torch.zeros(size)
    received = torch.zeros(size)
    begun = 0.0
    for turn in range(count + 1):
        if turn == 1:  # the first exchange includes the time to connect
            begun = time.perf_counter()
        for work in [dist.isend(x, 1 - worker), dist.irecv(received, 1 - worker)]:
            assert work is not None
            work.wait()
    seconds = time.perf_counter() - begun
    cpu = share(line, worker, x, count)
    dist.destroy_process_group()
    Channel(end).send("took", seconds, cpu)


def share(line: socket.socket, worker: int, x: torch.Tensor, count: int) -> float:
    """Exchange vectors through shared memory, as gossip does, and return the CPU seconds of this process.

    Worker 0 sends requests and worker 1 replies.
    """
    memory, where, mark = Memory.allocate(x, 1)
    channel = Channel(line)
    channel.send("memory", where, mark)
    _, where, mark = channel.receive()
    sent, back = (memory if worker == 0 else Memory.map_peer(x, where, mark) or memory).pair(0)
    begun = time.process_time()
    for _ in range(count):
        if worker == 0:
            sent.copy_(x)
            line.sendall(b"a")
            read(line, 1)
        else:
            read(line, 1)
            back.copy_(x)
            line.sendall(b"d")
    return time.process_time() - begun


# Comparison with DistributedDataParallel, which overlaps backward passes with its all-reduce. An ordinary training loop
# uses it, and then `AsyncGossip` for the same time. The processor is mostly free, as if a GPU computed the gradients.

LAYERS = 4
WIDTH = 512
WARM_UP = 2  # gradients of a first turn, which does not count
BUCKET_MB = 1  # gradients reduced together: those of one layer, so that this overlaps with the other layers' passes
CASES = ((PAIR, 1.0), (PAIR, 2.0), (WAITERS, 1.0))  # number of workers, slowdown factor of one of them


class Device(nn.Module):
    """A linear layer whose backward pass sleeps for some seconds, as if another device computed it."""

    def __init__(self, seconds: float) -> None:
        super().__init__()
        self.layer = nn.Linear(WIDTH, WIDTH)
        self.seconds = seconds

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        y = self.layer(x).relu()
        y.register_hook(lambda _: time.sleep(self.seconds))
        return y


def gradients_until(model: nn.Module, step: Callable[[], object], more: Callable[[int], bool]) -> int:
    """Train on random data while `more(count)` is true, and return `count`, the number of gradients."""
    x = torch.randn(BATCH, WIDTH)
    count = 0
    while more(count):
        model.zero_grad()
        model(x).square().mean().backward()
        step()
        count += 1
    return count


def loop(folder: str, rank: int, workers: int, slow: float, turns: int, gradients: int) -> None:
    """Be one worker: in every turn, train with DistributedDataParallel, then with gossip for the same time.

    Rank 0 writes a file with three numbers for every turn: the seconds that DistributedDataParallel took, and the
    gradients and averagings of all workers with gossip.
    """
    torch.set_num_threads(1)
    os.environ["GLOO_SOCKET_IFNAME"] = LOOPBACK
    dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=workers)
    seconds = 1e-3 * WAIT_MILLISECONDS / LAYERS * (slow if rank == 0 else 1.0)
    found = []
    for length in (WARM_UP, *[gradients] * turns):
        model = nn.Sequential(*(Device(seconds) for _ in range(LAYERS)))
        parallel = DistributedDataParallel(model, bucket_cap_mb=BUCKET_MB)
        optimizer = torch.optim.SGD(model.parameters(), lr=1e-3, momentum=0.9)
        gradients_until(parallel, optimizer.step, lambda count: count < 3)  # in these it rearranges its buckets
        dist.barrier()
        begun = time.perf_counter()
        gradients_until(parallel, optimizer.step, lambda count, length=length: count < length)
        took = time.perf_counter() - begun
        with AsyncGossip(model, optimizer, graph="complete") as gossip:
            gradients_until(model, gossip.step, lambda count: count < 3)
            dist.barrier()
            before = gossip.statistics()["averagings"]
            begun = time.perf_counter()
            end = begun + took
            done = gradients_until(model, gossip.step, lambda _, end=end: time.perf_counter() < end)
            in_time = done * took / (time.perf_counter() - begun)  # the last gradient ends later
            told: list[Any] = [None] * workers
            dist.all_gather_object(told, (in_time, gossip.statistics()["averagings"] - before))
        found.append((took, *map(sum, zip(*told, strict=True))))
    if rank == 0:
        Path(folder, "found.json").write_text(json.dumps(found[1:]))
    dist.destroy_process_group()


def beside(turns: int, gradients: int) -> pages.Rows:
    """Compare gossip with DistributedDataParallel in all `CASES`."""
    context = multiprocessing.get_context("forkserver")
    rows = []
    context.set_forkserver_preload(["unlocked.gossip.distributed.async_gossip"])
    for workers, slow in CASES:
        with tempfile.TemporaryDirectory() as folder:
            arguments = [(folder, rank, workers, slow, turns, gradients) for rank in range(workers)]
            processes = [context.Process(target=loop, args=own) for own in arguments]
            for process in processes:
                process.start()
            for process in processes:
                process.join()
            found = json.loads(Path(folder, "found.json").read_text())
        rows.append(
            {
                "workers": workers,
                "one of them slowed": slow,
                "gradients per second, DistributedDataParallel": median(
                    workers * gradients / took for took, *_ in found
                ),
                "gossip / that": median(done / (workers * gradients) for _, done, _ in found),
                "averagings per gradient": median(met / done for _, done, met in found),
            }
        )
    return rows


# Comparison with the virtual engine, the simulator

WORKERS = 4
GRADIENTS = 896
STRETCH = 12.0
METHODS = ("baseline", "acid")
GRAPHS = ("ring", "complete")
RATES = (0.5, 1.0, 2.0)
ENGINES: dict[str, dict[str, Any]] = {
    "virtual": {"pairing": "availability", "gradient_read": "start", "clock.law": "gamma"},
    "processes": {"engine": "processes", "clock.slow_workers": WORKERS, "clock.slow_factor": STRETCH},
}


def agreement(graph: str, rate: float, seeds: int, results: Path) -> pages.Rows:
    """Train on the digits with both engines, without and with the A²CiD² momentum, and compare the engines."""
    shared = {"graph": graph, "rate": rate, "workers": WORKERS, "evaluation.points": 10}
    shared["optim.epochs"] = (GRADIENTS + 0.5) / (1437 // 8)
    cases = itertools.product(METHODS, ENGINES.values(), range(seeds))
    runs = [
        complete_run("acid", pages.QUICK | shared | engine | {"method": method, "seed": seed})
        for method, engine, seed in cases
    ]
    runner.train(runs, results)
    frames = record.to_frames(record.load(integrity.folder_of(results, run)) for run in runs)
    talks = 2 * frames.runs["counts.communications"] / frames.runs["counts.gradients"]
    means = frames.runs.assign(talks=talks, distance=mean_of_second_half(frames, "consensus_distance"))
    means = means.groupby(["method", "engine"])[["talks", "distance"]].mean()
    ratio = means.distance.xs("processes", level="engine") / means.distance.xs("virtual", level="engine")
    variation = tabulate_averaging_shares(frames.runs)["variation"]
    return [
        {
            "method": method,
            "graph": graph,
            "rate": rate,
            "communications per gradient, virtual": means.talks[method, "virtual"],
            "processes": means.talks[method, "processes"],
            "total variation": variation[method, "processes"],
            "consensus distance, processes / virtual": ratio[method],
        }
        for method in METHODS
    ]


def start_fork_server() -> None:
    """Import once what every worker would. Otherwise starting the workers takes longer than all measurements."""
    heavy = [name for name in sys.modules if name.startswith(("unlocked", "scipy"))]
    forkserver.set_forkserver_preload(["torch._dynamo", *heavy])
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # as the engine does before it starts this server
    forkserver.ensure_running()


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    """Measure all tables of the page."""
    start_fork_server()
    numbers = ratios(pages.Options(turns=options.turns))
    with tempfile.TemporaryDirectory() as folder:
        cases = [agreement(*case, options.seeds, Path(folder)) for case in itertools.product(GRAPHS, RATES)]
    return {
        "ratios": pages.meant(numbers, MEANINGS),
        "beside": beside(options.loop_turns, options.loop_gradients),
        "agreement": [row for rows in cases for row in rows],
    }


TEXT = f"""# The engine of processes, measured

Written by `python benchmarks/processes.py`. {{environment}}. Wall-clock times.

## Ratios

{{ratios}}

## Beside DistributedDataParallel

An ordinary training loop by the wrapper, which overlaps backward passes with its all-reduce, and by `AsyncGossip` for
the same time, in turns; {LAYERS} layers of {WIDTH} by {WIDTH}, whose gradients leave the processor free for
{WAIT_MILLISECONDS:g} ms. Complete graph, one communication per gradient. Medians of {{loop_turns}} turns of
{{loop_gradients}} gradients per worker.

{{beside}}

## Against the virtual engine

{WORKERS} workers, the digits, {GRADIENTS} gradients in all, {{seeds}} seeds; every real gradient is stretched by a
factor of {STRETCH:g} (sleeping), so that the workers do not compete for the cores. Virtual time: gradient durations of
a gamma law, coefficient of variation 0.3, pairing by availability. Total variation between the distributions of the
number of averagings from one gradient of a worker to its next: 0 if they are the same. Consensus distance over the
second half.

{{agreement}}
"""

if __name__ == "__main__":
    pages.write("processes", TEXT, measure, turns=5, seeds=3, loop_turns=3, loop_gradients=20)

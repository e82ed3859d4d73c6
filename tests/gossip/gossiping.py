"""Runs ranks that train with `AsyncGossip`, and the tasks that the tests give them.

Each rank is a process of its own, forked from a process that has already imported torch.
"""

import contextlib
import gc
import itertools
import os
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import get_context
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any
from unittest import mock

import networkx as nx
import psutil
import torch
import torch.distributed as dist
from torch import nn

from unlocked.errors import MachineError, SettingError
from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed import async_gossip, averaging, parameters, start, wire
from unlocked.gossip.distributed.exchange import Memory

os.environ.setdefault("GLOO_SOCKET_IFNAME", wire.LOOPBACK)
CONTEXT = get_context("forkserver")
CONTEXT.set_forkserver_preload(
    ["__main__", "unlocked.gossip.distributed.async_gossip", "scipy.linalg", "torch._dynamo"]
)
Task = Callable[..., Any]


def run(folder: Path, workers: int, task: Task, *arguments: Any, last: int = 0, seconds: float = 300) -> list[Any]:
    """Run `task(rank, *arguments)` on every rank and return one result per rank.

    A result is what the task returned, the exit code of a process that ended without returning, or None if the process
    was still running after `seconds`. Rank `last`, if it is not 0, is checked after all others and gets no more time
    than they needed: for a rank that the test stops or kills.
    """
    folder.mkdir(exist_ok=True)
    results: dict[int, Any] = {}
    ends = {}
    processes = {}
    deadline = time.monotonic() + seconds
    for rank in range(workers):
        ends[rank], theirs = CONTEXT.Pipe(duplex=False)
        place = (f"file://{folder}/rendezvous", rank, workers)
        processes[rank] = CONTEXT.Process(target=_rank, args=(theirs, place, task, arguments))
        processes[rank].start()
        theirs.close()
    for rank in sorted(ends, key=lambda rank: rank == last):
        if ends[rank].poll(0.1 if rank == last and last else max(0.1, deadline - time.monotonic())):
            with contextlib.suppress(EOFError):
                results[rank] = ends[rank].recv()
            processes[rank].join(5)
            results.setdefault(rank, processes[rank].exitcode)
    for process in processes.values():
        process.kill()
    return [results.get(rank) for rank in range(workers)]


def _rank(end: Connection, place: tuple[str, int, int], task: Task, arguments: tuple) -> None:
    method, rank, workers = place
    gc.freeze()  # else searching the objects copies all memory that this fork shares with its parent
    torch.set_num_threads(1)
    dist.init_process_group("gloo", init_method=method, rank=rank, world_size=workers)
    end.send(task(rank, *arguments))
    dist.destroy_process_group()


# Tasks for `run`


def network(rank: int, dtype: torch.dtype = torch.float32) -> nn.Module:
    """Return a small network, initialised differently on every rank.

    The weight of its second linear layer is stored transposed, so that its strides are not the default ones.
    """
    torch.manual_seed(rank)
    model = nn.Sequential(nn.Linear(8, 6), nn.BatchNorm1d(6), nn.ReLU(), nn.Linear(6, 3)).to(dtype)
    model[3].weight.data = model[3].weight.data.t().contiguous().t()
    return model


def all_begin(step: int) -> None:
    """Wait after the first step until all ranks have made theirs. Call this after every step.

    Before its first step a worker takes no part in averagings, and on a busy machine another one could finish before
    it.
    """
    if step == 0:
        dist.barrier()


def gradient(model: nn.Module, pause: float = 0.0) -> None:
    """Sleep for `pause` seconds, then compute the gradient of a loss on random inputs."""
    time.sleep(pause)
    dtype = model[0].weight.dtype
    model.zero_grad()
    model(torch.randn(16, 8, dtype=dtype)).square().mean().backward()


def values(model: nn.Module) -> list[float]:
    """Return all parameters and floating-point buffers as one list."""
    return [v for t in (*model.parameters(), *model.buffers()) if t.is_floating_point() for v in t.flatten().tolist()]


def begin(
    rank: int, optimizer: str = "SGD", dtype: torch.dtype = torch.float32, far: bool = False, **options: Any
) -> Any:
    """Return a network and its `AsyncGossip`. With `far`, the process shares no memory from now on."""
    if far:
        Memory.map_peer = lambda *_: None
    model = network(rank, dtype)
    chosen = getattr(torch.optim, optimizer)(model.parameters(), lr=0.01)
    return model, AsyncGossip(model, chosen, **{"timeout": 10.0, **options})


def train(
    rank: int,
    steps: tuple[int, int] = (40, 5),
    hit: tuple[int, int, float] | None = None,
    pause: float = 0.002,
    **options: Any,
) -> dict[str, Any]:
    """Train for `steps[0] + steps[1] * rank` gradients, then take the mean over all workers.

    `hit`: a rank, the signal that it gets, and the seconds until then.
    """
    model, gossip = begin(rank, **options)
    with gossip:
        first = values(model)
        if hit is not None and rank == hit[0]:
            threading.Timer(hit[2], os.kill, [os.getpid(), hit[1]]).start()
        for step in range(steps[0] + steps[1] * rank):
            gradient(model, pause)
            gossip.step()
            if hit is None:
                all_begin(step)
        stand_still(gossip)
        before = values(model)
        workers = gossip.average_(3 * gossip.timeout)
        result = {"start": first, "before": before, "workers": workers, "after": values(model)}
    return result | {"statistics": gossip.statistics(), "alive": alive(gossip)}


def stand_still(gossip: AsyncGossip) -> None:
    """Stop the averagings and copy the current x to the model; from now on neither changes."""
    gossip._averaging.hold()
    gossip._vectors.step()
    gossip._vectors.copy_to_model()
    gossip._vectors.x_tilde.copy_(gossip._vectors.x)  # or x would go on mixing with it as time passes


def alive(gossip: AsyncGossip) -> bool:
    """Return whether any thread of the gossip is still running."""
    return any(thread.is_alive() for thread in gossip._averaging.threads)


class Recorded(async_gossip.ModelVectors):
    """A `Worker` that records its events for `replay`, each as kind, time and value.

    The value of a gradient is the negated step of the optimiser. An averaging is recorded at a moment at which it could
    have happened instantaneously: when this worker sent its vector, or when it answered. Refused requests are not
    recorded.
    """

    def __init__(self, *arguments: Any) -> None:
        self.events: list[tuple[str, float, Any]] = []
        self.asked = (0, 0.0)  # number of events before the last request, and its time
        super().__init__(*arguments)

    def step(self) -> None:
        moved = self.read - torch.cat([p.as_strided((p.numel(),), (1,)) for p in self.parameters]).detach()
        super().step()
        self.events.append(("gradient", self.last, moved.tolist()))

    def offer(self, *arguments: Any) -> None:
        super().offer(*arguments)
        self.asked = len(self.events), self.last

    def answer(self, *arguments: Any) -> None:
        super().answer(*arguments)
        self.events.append(("answers", self.last, None))

    def average(self, *arguments: Any) -> None:
        super().average(*arguments)
        place, time_of = self.asked
        self.events.insert(place, ("asks", time_of, None))


def record(rank: int, lockstep: bool, dtype: torch.dtype, steps: int = 40) -> dict[str, Any]:
    """Train, and return the initial x, all events, and the final x and x_tilde.

    With `lockstep` there is momentum and a simulated clock: rank 1 makes its k-th step at time k and rank 0 at k + 0.1,
    after which rank 0 begins an averaging at once. Otherwise there is no momentum, and both ranks run at their real
    speed. Refused averagings are not recorded.
    """
    now = 0.0

    def clock() -> float:
        return now + (0.1 if rank == 0 or threading.current_thread() is not threading.main_thread() else 0.0)

    patches: list[Any] = [mock.patch.object(async_gossip, "ModelVectors", Recorded)]
    if lockstep:
        patches += [mock.patch("time.perf_counter", clock)]
        debts = itertools.repeat(1 - rank)
        patches += [mock.patch.object(averaging, "communications_owed", return_value=debts)]
    with contextlib.ExitStack() as stack:
        for patch in patches:
            stack.enter_context(patch)
        model, gossip = begin(0, dtype=dtype, momentum=lockstep, wait=True, strength=4.0, rate=1.0 if lockstep else 4.0)
        stack.enter_context(gossip)
        first = gossip._vectors.x.tolist()
        events = gossip._vectors.events
        own = gossip._averaging
        torch.manual_seed(rank)
        for step in range(steps):
            now = float(step)
            if lockstep and rank == 0:
                dist.barrier()  # wait until rank 1 has made its step
            gradient(model, 0.003)
            gossip.step()
            if not lockstep:
                all_begin(step)
            else:
                if rank == 1:
                    dist.barrier()
                gossip._wait(lambda due=step + 1: (own.asked + own.answered).total() == due)
        own.hold()
        state = gossip.state_dict()
    return {"start": first, "events": events, "x": state["x"].tolist(), "x_tilde": state["x_tilde"].tolist()}


def fail(call: Callable[..., Any], *arguments: Any) -> str:
    """Return the message of the `MachineError` that a call raises, or "" if it succeeds."""
    try:
        call(*arguments)
    except MachineError as error:
        return str(error)
    return ""


def leave(rank: int) -> dict[str, Any]:
    """Gossip twice with the same model. The first time rank 1 fails early."""
    model, first = begin(rank)
    services = [child.pid for child in psutil.Process().children()]
    with contextlib.suppress(ZeroDivisionError), first:
        for step in range(30):
            gradient(model, 0.002)
            first.step()
            if rank == 1 and step == 10:
                raise ZeroDivisionError
        assert first.average_() == 2
    with AsyncGossip(model, torch.optim.SGD(model.parameters(), lr=0.01), timeout=10) as second:
        gradient(model)
        second.step()
        workers = second.average_()
    return {"lost": first.statistics()["lost"], "alive": alive(first), "services": services, "workers": workers}


def lag(rank: int) -> dict[str, Any]:
    """Let rank 1 make steps, none of which reaches x, for twice as long as either timeout while rank 0 waits."""
    model, gossip = begin(rank, timeout=3.0, every=1000)
    with gossip:
        for _ in range(1 + 60 * rank):
            gradient(model, 0.1)
            gossip.step()
        before = values(model)
        return {"before": before, "workers": gossip.average_(3.0), "after": values(model)}


def idle(rank: int, fails: bool, has_outer: bool) -> dict[str, Any]:
    """Train and average. With `fails`, rank 0 first calls `average_` in vain, as rank 1 waits for it elsewhere."""
    model, gossip = begin(rank, every=3, rate=1e-9, momentum=False, outer=halve if has_outer else None)
    with gossip:
        for _ in range(8):
            gradient(model)
            gossip.step()
        before = values(model)
        error = fail(gossip.average_, 0.2) if fails and rank == 0 else ""
        is_unchanged = values(model) == before
        dist.barrier()
        return {"error": error, "is_unchanged": is_unchanged, "workers": gossip.average_(), "after": values(model)}


def halve(x: list[torch.Tensor]) -> torch.optim.Optimizer:
    return torch.optim.SGD(x, lr=0.5)


def wake_too_late(rank: int) -> Any:
    """Stop rank 1's process until rank 0 has ended with its mean. Return its workers, or rank 1's error."""
    model, gossip = begin(rank, timeout=1.0)
    sleeper = psutil.Process(start.all_gather(os.getpid(), None)[1])
    with gossip:
        before = values(model)
        if rank == 1:
            dist.barrier()
            return fail(gossip.average_), values(model) == before
        sleeper.suspend()
        workers = gossip.average_()
    sleeper.resume()
    dist.barrier()
    return workers


def lose_the_service(rank: int) -> dict[str, Any]:
    """Kill the service, rank 0's only child process, then train and ask for means. At last, break the averagings."""
    model, gossip = begin(rank, rate=4.0, wait=True)
    with gossip:
        if rank == 0:
            psutil.Process().children()[0].kill()
        gossip._wait(lambda: gossip._service.failure, 100)
        for _ in range(20):
            gradient(model)
            gossip.step()
            dist.barrier()
        before = values(model)
        result = {"errors": [fail(gossip.average_), fail(gossip.mean)], "is_unchanged": values(model) == before}
        result["statistics"] = gossip.statistics()
        gossip._averaging.fail(MemoryError("no room"))
        gradient(model)
        return result | {"step": fail(gossip.step)}


def start_apart(rank: int) -> str:
    """Start three ranks, of which the last learns no neighbour's address. Return the error message."""
    start.PROOF_SECONDS = 0.0
    if rank == 2:
        averaging.Averaging.locate = lambda *_: None
    try:
        begin(rank, timeout=1.0)
    except SettingError as error:
        return str(error)
    return ""


def lose_the_connection(rank: int) -> dict[str, Any]:
    """Break rank 1's connection to the service, and take a mean when it has a new one."""
    _, gossip = begin(rank, timeout=100.0)
    with gossip:
        if rank == 1:
            old = gossip._service.channel
            wire.hang_up(old.sock)
            gossip._wait(lambda: gossip._service.channel is not old, 100)
        dist.barrier()
        workers = gossip.average_()
        said = gossip.statistics()
        dist.barrier()
    return {"workers": workers, "gossip": said["gossip"], "lost": said["lost"]}


def leave_a_loader(rank: int, done: str) -> dict[str, Any]:
    """Kill rank 1 after it has forked a process, as a data loader does, that lives until rank 0 is done."""
    _, gossip = begin(rank)
    with gossip:
        if rank == 1:
            if os.fork():
                os.kill(os.getpid(), signal.SIGKILL)
            deadline = time.monotonic() + 60
            while not Path(done).exists() and time.monotonic() < deadline:
                time.sleep(0.1)
            os._exit(0)
        gossip._wait(lambda: gossip.statistics()["lost"] and not gossip._averaging.links, 20)
        result = {"lost": gossip.statistics()["lost"], "peers": [*gossip._averaging.links]}
        Path(done).touch()
    return result


def save_and_load(rank: int) -> dict[str, Any]:
    """Return a state, the state after another worker has loaded it, and the next communications due in both."""
    model, gossip = begin(rank, "Adam", strength=4.0)
    with gossip:
        for step in range(20):
            gradient(model, 0.003)
            gossip.step()
            all_begin(step)
        gossip._averaging.hold()
        state = gossip.state_dict()
    other, second = begin(7)
    with second:
        second.load_state_dict(state)
        again = second.state_dict()
    for kept in (state, again):
        kept |= {"x": kept["x"].tolist(), "x_tilde": kept["x_tilde"].tolist()}
        kept["buffers"] = {name: value.tolist() for name, value in kept["buffers"].items()}
    due, due_again = ([next(one._averaging._due_counts) for _ in range(50)] for one in (gossip, second))
    weight = other[0].weight.flatten().tolist()
    return {"state": state, "again": again, "due": due, "due_again": due_again, "weight": weight}


def begin_late(rank: int) -> dict[str, Any]:
    """Train rank 0 alone for twenty steps, then both ranks; finally convert the models to float64.

    Returns the number of averagings after each of the two parts, and the error that the conversion causes.
    """
    model, gossip = begin(rank, rate=4.0)
    with gossip:
        for _ in range(20 - 20 * rank):
            gradient(model, 0.002)
            gossip.step()
        dist.barrier()
        result = {"averagings": gossip.statistics()["averagings"]}
        dist.barrier()
        for _ in range(40):
            gradient(model, 0.002)
            gossip.step()
        dist.barrier()
        result["later"] = gossip.statistics()["averagings"]
        gradient(model.double())
        try:
            gossip.step()
        except SettingError as error:
            result["moved"] = str(error)
    return result


def disagree(rank: int) -> str:
    """Start ranks with different settings and return the error message."""
    try:
        begin(rank, rate=1.0 + rank)
    except SettingError as error:
        return str(error)
    return ""


def look(rank: int) -> dict[str, Any]:
    """Call `mean()` on rank 1 while all ranks train, and again when all have stopped."""
    model, gossip = begin(rank)
    with gossip:
        for step in range(30):
            gradient(model, 0.002)
            gossip.step()
            if rank == 1 and step == 10:
                assert torch.isfinite(gossip.mean()["0.weight"]).all()
        stand_still(gossip)
        dist.barrier()
        before = values(model)
        other = network(7)
        if rank == 1:
            other.load_state_dict(gossip.mean())
        result = {"before": before, "after": values(model), "mean": values(other)}
        dist.barrier()
    return result | {"distance": gossip.statistics()["consensus_distance"]}


def masked(rank: int) -> dict[str, Any]:
    """Average models that have a buffer with -inf, such as an attention mask, then immediately call `mean()`."""
    model = network(rank)
    model.register_buffer("mask", torch.tensor([0.0, -torch.inf]))
    with AsyncGossip(model, torch.optim.SGD(model.parameters(), lr=0.01), timeout=10) as gossip:
        for step in range(5):
            gradient(model)
            gossip.step()
            all_begin(step)
        workers = gossip.average_()
        mean = gossip.mean()
        dist.barrier()
    weight, mean = (state["0.weight"].flatten().tolist() for state in (model.state_dict(), mean))
    return {"workers": workers, "weight": weight, "mean": mean, "mask": model.mask.tolist()}


def nodes(rank: int, kind: str) -> dict[str, Any]:
    """Train two workers of two ranks each; the ranks of a worker share a model by DistributedDataParallel or FSDP."""
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("between", "within"))
    between, within = (mesh[name].get_group() for name in ("between", "within"))
    model = network(rank)
    model[3].weight.data = model[3].weight.data.contiguous()  # FSDP needs contiguous parameters
    if kind == "FSDP":
        parallel = fully_shard(model, mesh=mesh["within"])
        options = {}
    else:
        parallel = nn.parallel.DistributedDataParallel(model, process_group=within)
        options = {"within": within}
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)
    with AsyncGossip(parallel, optimizer, process_group=between, rate=4.0, timeout=10.0, **options) as gossip:
        for step in range(12 + 4 * (rank // 2)):
            optimizer.zero_grad()
            parallel(torch.randn(16, 8)).square().mean().backward()
            optimizer.step()
            all_begin(step)
        before = shown(model)
        if rank < 2:  # the other worker does not come yet
            assert "no mean" in fail(gossip.average_, 0.2)
            assert shown(model) == before
        dist.barrier()
        workers = gossip.average_()
        result = {"before": before, "workers": workers, "after": shown(model)}
    return result | {"averagings": gossip.statistics()["averagings"]}


def shown(model: nn.Module) -> list[float]:
    """Return this rank's parameters, or its shards of them."""
    return [value for p in model.parameters() for value in parameters.local_shard(p).flatten().tolist()]


def come_later(rank: int, options: dict[str, Any]) -> dict[str, Any]:
    """Start three of four workers and close rank 2's; then let rank 2's process join as workers 2 and 3."""
    model, gossip = begin(rank, workers=4, graph=nx.cycle_graph(4), wait=True, **options)
    for _ in range(10):
        gradient(model, 0.002)
        gossip.step()
    invitation = gossip.invitation()
    ours = [(model, gossip)]
    result = {}
    if rank == 2:
        gossip.close()
    dist.barrier()
    if rank == 2:
        before = gossip.statistics()["lost"]
        ours = [joined_at_second_try(invitation, 2), joined(invitation, 3)]
        result = {"lost": before, "joined": values(ours[0][0])}
        try:
            joined(invitation, 0, timeout=0.5)
        except SettingError as error:
            result["refused"] = str(error)
    else:
        stand_still(gossip)
        result = {"before": values(model)}
    dist.barrier()
    for _ in range(30):
        for own, together in ours:
            gradient(own, 0.002)
            together.step()
    with ThreadPoolExecutor() as pool:
        result["workers"] = [*pool.map(lambda one: one[1].average_(100.0), ours)]
    result["peers"] = [together.statistics()["peers"] for _, together in ours]
    result["after"] = [values(own) for own, _ in ours]
    dist.barrier()
    for _, together in ours:
        together.close()
    return result


def joined(invitation: str, rank: int, timeout: float = 30.0) -> Any:
    """Join as worker `rank`, with a network that was initialised differently; return the network and its gossip."""
    model = network(7)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    return model, AsyncGossip.join(invitation, rank, model, optimizer, timeout=timeout, wait=True)


def joined_at_second_try(invitation: str, rank: int) -> Any:
    """Join after a try with another model, whose refusal is still being handled."""
    smaller = network(7)[:1]
    try:
        AsyncGossip.join(invitation, rank, smaller, torch.optim.SGD(smaller.parameters()))
    except SettingError:
        return joined(invitation, rank)
    raise AssertionError("a worker has joined with another model")

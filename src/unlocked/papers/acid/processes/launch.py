"""Starts the workers of a process run, or connects those that torchrun or Slurm started.

Without torchrun or Slurm, the coordinator starts all workers on this machine. It passes them the run and its data, and
communicates with them through socket pairs, which need no port.

With torchrun or srun, rank 0 is the coordinator and starts worker 0. All other ranks call `follow`: for one run after
the other, they connect to the coordinator, authenticate with the user's key, and load the data themselves.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import secrets
import signal
import socket
from collections.abc import Callable, Iterable, Iterator
from multiprocessing.process import BaseProcess

import torch

from unlocked import _plugins
from unlocked.errors import MachineError
from unlocked.gossip.distributed import rendezvous
from unlocked.gossip.distributed.rendezvous import START_SECONDS, Reception, farewell
from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, Channel, shared_key
from unlocked.launcher import ProcessRank
from unlocked.papers.acid.processes.state import State
from unlocked.papers.acid.processes.synchronous import Synchronous
from unlocked.papers.acid.processes.worker import Worker
from unlocked.papers.acid.settings import Gossip, ProcessRun, ProcessRuntime
from unlocked.settings import inside
from unlocked.vision.data import Dataset

Line = tuple[int, Channel, BaseProcess | None]  # a worker's number, connection and process (None if not started here)
Find = Callable[[str], tuple[ProcessRun, Dataset]]  # finds a run and its data by the run's id
_reception: Reception | None = None  # rendezvous server, if this process is rank 0 of several


def ignore_stops() -> None:
    """Ignore SIGTERM and SIGINT in a worker.

    They are sent to all processes of a job. The coordinator reacts to them and saves a checkpoint with all workers.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)


def take_part(channel: Channel, find: Find) -> bool:
    """Take part in one run of the coordinator as a worker, or wait while a run does not need this rank.

    Returns False if there are no more runs.
    """
    word, *values = channel.receive()
    if word in ("dismissed", "spared"):
        return word == "spared"
    name, key, store, start, number, past = values
    run, data = find(name)
    kind = Worker if isinstance(run, Gossip) else Synchronous
    worker = kind(
        channel, run, data, number, bytes.fromhex(key), store, torch.as_tensor(start), past and State.of(past)
    )
    worker.run_to_end()
    return True


def main(line: socket.socket, run: ProcessRun, data: Dataset, plugins: Iterable[str] = ()) -> None:
    """Take part in one run. This is the main function of the processes that `start_local` starts."""
    ignore_stops()
    for plugin in plugins:
        _plugins.load_plugins(plugin)
    take_part(Channel(line), lambda _: (run, data))


def start_local(run: ProcessRun, data: Dataset) -> tuple[Channel, BaseProcess]:
    """Start a worker process on this machine and return a channel to it.

    All workers are forked from one process that has already imported torch.
    """
    context = multiprocessing.get_context("forkserver")
    # Slow imports of `topology.chi` and of DistributedDataParallel: do them once, not in each worker.
    context.set_forkserver_preload(
        [__name__, "scipy.linalg", *(["torch._dynamo"] if run.method == "allreduce" else [])]
    )
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # idle threads must not spin, because workers share cores
    here, there = socket.socketpair()
    process = context.Process(target=main, args=(there, run, data, [*_plugins.LOADED.values()]), daemon=True)
    process.start()
    there.close()
    return Channel(here), process


def key() -> bytes:
    """Return the key with which the processes of a run authenticate.

    If all workers are started here, it is a new random key for this run; otherwise it is the user's key.
    """
    return secrets.token_bytes(32) if _reception is None else _reception.key


def lines(numbers: Iterable[int], run: ProcessRun, data: Dataset) -> Iterator[Line]:
    """Start the workers with these numbers, or wait for those of other ranks, and yield a connection to each.

    Raises `MachineError` if a rank does not connect in time.
    """
    wanted = set(numbers)
    for number in sorted(wanted if _reception is None else wanted & {0}):
        yield number, *start_local(run, data)
        wanted.remove(number)
    for rank, channel in _reception.arrivals(wanted) if _reception is not None else ():
        yield rank, channel, None
        wanted.remove(rank)
    if missing := sorted(wanted):
        raise MachineError(f"ranks {', '.join(map(str, missing))} did not come within {START_SECONDS} s")


def follow(where: ProcessRank, find: Find) -> None:
    """Take part in the coordinator's runs until there are no more. Called by every rank except rank 0."""
    ignore_stops()
    own = shared_key()
    host, port, channel = rendezvous.find(own, where.rank)
    try:
        while take_part(channel, find):
            channel = rendezvous.connect(host, port, own, where.rank)
    except CONNECTION_ERRORS as error:
        raise rendezvous.lost(where.rank, host, error) from None


@contextlib.contextmanager
def together(where: ProcessRank, runtime: ProcessRuntime) -> Iterator[None]:
    """Accept connections of the other ranks while rank 0 trains its runs in this context, then dismiss them."""
    global _reception
    with inside("runtime"):
        _reception = Reception(where.size, runtime.interface)
    try:
        yield
    finally:
        # ranks reconnect soon after a run; if none has ever connected, they may still be starting
        for _, channel in _reception.arrivals(seconds=10.0 if _reception.met else START_SECONDS):
            farewell(channel, "dismissed", "")
        _reception.close()
        _reception = None

"""Starts the workers of a process run, or connects those that torchrun or Slurm started.

Alone, the coordinator starts all workers on this machine. With torchrun or srun, it is rank 0 and starts worker 0. It
publishes its address, and nothing else, in torch's key-value store, which everyone on the network can read and write.
The other ranks follow it: for each run they connect anew, prove that they know the user's key, and load the data.
"""

import contextlib
import multiprocessing
import os
import secrets
import signal
import socket
import time
from collections.abc import Collection, Iterable, Iterator
from datetime import timedelta
from multiprocessing.process import BaseProcess

import torch.distributed as dist

from unlocked import plugins
from unlocked._utils.torch_internals import COMPILER_MODULE
from unlocked.errors import MachineError, format_one_line
from unlocked.gossip.distributed import wire
from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, KEY, START_SECONDS, Channel
from unlocked.launcher import ProcessRank
from unlocked.papers.acid.processes.worker import FindRun, serve
from unlocked.papers.acid.settings import ProcessRun, ProcessRuntime
from unlocked.settings import prefixing_errors
from unlocked.vision.data import Dataset

ADDRESS = "unlocked/coordinator"  # key of rank 0's address in the store
_reception: Reception | None = None  # if this process is rank 0 of several


def ignore_stops() -> None:
    """Ignore the signals that all processes of a job get. The coordinator needs its workers for a checkpoint."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)


def run_worker(sock: socket.socket, run: ProcessRun, data: Dataset, plugin_names: Iterable[str]) -> None:
    """Be a worker that `start_workers` has started."""
    ignore_stops()
    for plugin in plugin_names:
        plugins.load_plugins(plugin)
    serve(Channel(sock), lambda _: (run, data))


def start_workers(
    workers: Collection[int], run: ProcessRun, data: Dataset
) -> tuple[dict[int, Channel], dict[int, BaseProcess]]:
    """Return a channel to each of these workers and to all other ranks, and the processes that were started here."""
    channels = {} if _reception is None else _reception.accept()
    if _reception is not None and (missing := {*workers} - {0, *channels}):
        raise MachineError(f"ranks {', '.join(map(str, sorted(missing)))} did not come within {START_SECONDS:g} s")
    context = multiprocessing.get_context("forkserver")
    slow_imports = ["scipy.linalg", COMPILER_MODULE] if run.method == "allreduce" else ["scipy.linalg"]
    context.set_forkserver_preload([__name__, *slow_imports])
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # idle threads must not spin, because workers share cores
    processes: dict[int, BaseProcess] = {}
    for worker in sorted({*workers} - {*channels}):
        coordinator_end, worker_end = socket.socketpair()
        channels[worker] = Channel(coordinator_end)
        with worker_end:
            arguments = worker_end, run, data, [*plugins.LOADED.values()]
            processes[worker] = context.Process(target=run_worker, args=arguments, daemon=True)
            processes[worker].start()
    return channels, processes


def choose_key() -> bytes:
    """Return the key with which workers authenticate: the user's, or a random one if all are started here."""
    return secrets.token_bytes(32) if _reception is None else _reception.key


@contextlib.contextmanager
def open_store() -> Iterator[dist.Store]:
    """Yield the store that all ranks share. Raise `MachineError` if it, or rank 0, cannot be reached."""
    try:
        yield next(dist.rendezvous("env://", timeout=timedelta(seconds=START_SECONDS)))[0]
    except (dist.DistError, ValueError) as error:
        place = ":".join(os.environ.get(name, f"<no {name}>") for name in ("MASTER_ADDR", "MASTER_PORT"))
        right = "torchrun and srun set both; if rank 0 has ended, it says why"
        raise MachineError(f"no rank 0 at {place} ({str(error).partition(chr(10))[0]}): {right}") from None


class Reception:
    """Rank 0's server, to which the other of `size` ranks connect."""

    def __init__(self, size: int, interface: str) -> None:
        with open_store() as store:
            self._store = store  # under srun, it lives in this process
        self._size = size
        self.has_met = False  # whether any rank has connected yet
        with prefixing_errors("runtime"):
            self.listener = socket.create_server((wire.interface_address(interface), 0), backlog=size)
        self.key = wire.shared_key()
        store.set(ADDRESS, "{} {}".format(*self.listener.getsockname()))

    def accept(self, seconds: float = START_SECONDS) -> dict[int, Channel]:
        """Return a channel to each other rank that connects within `seconds`."""
        channels: dict[int, Channel] = {}
        deadline = time.monotonic() + seconds
        while len(channels) < self._size - 1 and (left := deadline - time.monotonic()) > 0:
            self.listener.settimeout(left)
            with contextlib.suppress(*CONNECTION_ERRORS, ValueError):
                channel, (rank,) = wire.handshake(self.listener.accept()[0], self.key, server=True)
                channels[rank] = channel
                self.has_met = True
        return channels


@contextlib.contextmanager
def leading_ranks(where: ProcessRank, runtime: ProcessRuntime) -> Iterator[None]:
    """Let the other ranks take part in the runs that rank 0 trains in this context, then dismiss them."""
    global _reception
    _reception = reception = Reception(where.size, runtime.interface)
    try:
        yield
    finally:
        _reception = None
        with reception.listener:  # ranks reconnect soon after a run; before the first, they may still be starting
            for channel in reception.accept(10.0 if reception.has_met else START_SECONDS).values():
                with contextlib.suppress(*CONNECTION_ERRORS), channel.sock:
                    channel.send("dismissed")


def follow_rank_0(where: ProcessRank, find: FindRun) -> None:
    """Take part in the runs of rank 0 until there are no more. Called by all other ranks."""
    key = wire.shared_key()
    deadline = time.monotonic() + START_SECONDS
    with open_store() as store:
        while True:
            host, port = store.get(ADDRESS).decode().split()
            try:
                channel = wire.connect(host, int(port), key, where.rank)
            except CONNECTION_ERRORS as error:
                if isinstance(error, ConnectionRefusedError) and time.monotonic() < deadline:
                    time.sleep(0.1)  # after torchrun has restarted all ranks, the address may be the last rank 0's
                    continue
                right = f"runtime.interface must connect all machines, and all must have one {KEY} or home"
                lost = f"rank {where.rank} lost the coordinator at {host} ({format_one_line(error)})"
                raise MachineError(f"{lost}; {right}") from None
            deadline = 0.0
            ignore_stops()
            if not serve(channel, find):
                return

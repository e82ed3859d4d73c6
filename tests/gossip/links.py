"""Workers in one process that behave as if each had a host of its own, with links that a test can slow down and cut."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import networkx as nx
import torch

from unlocked.gossip import topology
from unlocked.gossip.distributed.averaging import Averaging
from unlocked.gossip.distributed.exchange import Memory
from unlocked.gossip.distributed.parameters import ModelVectors
from unlocked.gossip.distributed.wire import accept_connections, hang_up, start_thread
from unlocked.gossip.momentum import Constants

PATIENCE = 120.0  # seconds after which a test gives up; none needs them


class Cable:
    """Carries the connections from a higher rank (`up`) to a lower one (`down`) on this machine."""

    def __init__(self, port: int) -> None:
        self.left = {"up": float("inf"), "down": float("inf")}  # bytes that may still pass towards each end
        self.carried = {"up": 0, "down": 0}
        self.pause = 0.0  # seconds after every 4096 bytes
        self._port = port
        self._ends = []
        self._changed = threading.Condition()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.place = self._listener.getsockname()
        start_thread(accept_connections, self._listener, self._join)

    def allow(self, **left: float) -> None:
        with self._changed:
            self.left |= left
            self._changed.notify_all()

    def cut(self) -> None:
        """End the connections, and lose the bytes that were held up. New connections pass freely."""
        with self._changed:
            while self._ends:
                hang_up(self._ends.pop())
            self.allow(up=float("inf"), down=float("inf"))

    def close(self) -> None:
        hang_up(self._listener)
        self._listener.close()
        self.cut()

    def _join(self, up: socket.socket) -> None:
        with contextlib.suppress(OSError), up, socket.create_connection(("127.0.0.1", self._port)) as down:
            for end in (up, down):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self._changed:
                self._ends += [up, down]
            other = start_thread(self._carry, down, up, "up")
            self._carry(up, down, "down")
            other.join()

    def _carry(self, source: socket.socket, sink: socket.socket, way: str) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(4096 if self.pause else 2**16):
                with self._changed:
                    self._changed.wait_for(lambda data=data: self.left[way] >= len(data))
                    self.left[way] -= len(data)
                    self.carried[way] += len(data)
                sink.sendall(data)
                time.sleep(self.pause)
        hang_up(sink)


class Hosts:
    """One worker in float64 for each node of a graph, and a cable for each edge."""

    def __init__(self, graph: nx.Graph, length: int, equal: bool, momentum: bool, options: dict[str, Any]) -> None:
        draws = torch.Generator().manual_seed(0)
        starts = [torch.randn(length, generator=draws, dtype=torch.float64) for _ in graph]
        options = {"rate": 2.0, "seed": 0, "key": b"key", "timeout": PATIENCE, "paced": False} | options
        constants = Constants.accelerated(*topology.chi(graph, options["rate"])) if momentum else Constants.baseline()
        self.workers = [
            Averaging(ModelVectors([starts[0 if equal else k].clone()], constants), graph, k, **options)
            for k in range(len(graph))
        ]
        ports = [worker.connect("127.0.0.1") for worker in self.workers]
        self.cables = {(min(edge), max(edge)): Cable(ports[min(edge)]) for edge in graph.edges}
        for (low, high), cable in self.cables.items():
            self.workers[high].locate(low, cable.place)
        assert not any(worker.wait_for_neighbours({*graph}, PATIENCE) for worker in self.workers)
        for worker in self.workers:
            worker.vectors.begin(0.01, 0.0)
        self.resume()

    def resume(self) -> None:
        for worker in self.workers:
            worker.resume()

    def hold(self) -> None:
        for worker in self.workers:
            worker.pause()
        assert all(worker.wait_until_settled() for worker in self.workers)

    def step_until(self, condition: Callable[[], Any]) -> None:
        """Make steps that change nothing, on all workers, until a condition holds."""
        deadline = time.monotonic() + PATIENCE
        while not condition():
            assert time.monotonic() < deadline
            for worker in self.workers:
                worker.after_step(lambda: None)
            time.sleep(0.005)

    def made(self, one: int, other: int) -> int:
        """Return the number of averagings of two workers, as the first has counted them."""
        return self.workers[one].asked[other] + self.workers[one].answered[other]

    def average(self, times: int) -> None:
        """Make at least this many more averagings on every edge, then hold."""
        before = {edge: self.made(*edge) for edge in self.cables}
        self.resume()
        self.step_until(lambda: all(self.made(*edge) >= before[edge] + times for edge in self.cables))
        self.hold()

    def total(self) -> torch.Tensor:
        return sum(worker.vectors.x + worker.vectors.x_tilde for worker in self.workers)

    def spread(self) -> float:
        x = torch.stack([worker.vectors.x for worker in self.workers])
        return float((x - x.mean(0)).square().mean().sqrt())


@contextlib.contextmanager
def hosts(
    graph: nx.Graph,
    length: int = 20_000,
    equal: bool = False,
    momentum: bool = True,
    near: bool = False,
    **options: Any,
) -> Iterator[Hosts]:
    """Start `Hosts`. With `near`, the workers 0 and 1 share a host."""

    def opened(like: torch.Tensor, where: str, mark: str, opened: Any = Memory.map_peer) -> Memory | None:
        return opened(like, where, mark) if near and mark in marks[:2] else None

    def made(like: torch.Tensor, pairs: int, made: Any = Memory.allocate) -> Any:
        marks.append((result := made(like, pairs))[2])
        return result

    marks: list[str] = []
    with mock.patch.object(Memory, "map_peer", opened), mock.patch.object(Memory, "allocate", made):
        started = Hosts(graph, length, equal, momentum, options)
        try:
            yield started
        finally:
            for cable in started.cables.values():
                cable.close()
            for worker in started.workers:
                worker.close()

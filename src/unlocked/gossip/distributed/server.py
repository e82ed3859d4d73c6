"""The service process of `AsyncGossip`: tracks the connected workers and directs means over them.

Rank 0 starts it as a separate process, so that it does not compete for rank 0's interpreter lock and continues if rank
0 is lost. It does not import torch, and no vector passes through it. It ends when no worker is left. Workers send:

- `timed` (number of gradients so far, their seconds, share of its rate that the worker's slowest link delivers), after
  a step: the service replies `unit` (mean seconds of a gradient over all workers, or 0 if none is timed; lowest share).
- `share` (number of the request, seconds, timeout): requests the mean over all workers, which must send `share`, too.
  It is refused once for a worker that the others have left behind.
- `ask` (the same values): requests the mean over all connected workers, which continue to train.
- `shown`, `done`, `broken`: the stages of a mean, which `means` describes.
- `ping`: the worker still waits for a mean; the service replies `pong`. `withdraw`: it waits no longer.
- `alive`: the reply to `probe`.
- `leave`: the worker has ended.
- `place` (host, port): the address at which neighbours can connect to the worker. The service sends `place` (rank,
  host, port) to the others.
- `about` (settings): for workers that join later.
- `join` (whether it is new): sent by a worker that joins later or connects again. The service replies `welcome`
  (settings, all addresses).

When a worker is lost or joins, the service sends `lost` (rank, reason) or `joined` (rank) to the others. After an error
of its own it sends `failed` (reason) to all, and ends.

A separate thread sends each worker's messages, so that a worker that does not read them cannot delay the others.
"""

import contextlib
import json
import os
import socket
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import IO, Any, cast

from unlocked.errors import format_with_type
from unlocked.gossip.distributed import means
from unlocked.gossip.distributed.wire import (
    CONNECTION_ERRORS,
    START_SECONDS,
    Channel,
    accept_connections,
    handshake,
    limit_silence,
    start_thread,
)

TICK_SECONDS = 0.05  # seconds between two looks at the deadlines of unfinished means
SHUTDOWN_GRACE = 5.0  # seconds for which a service that has failed waits until the workers have heard of it


class Service:
    """Handles the messages of all workers; the module's docstring describes them."""

    def __init__(self, key: bytes) -> None:
        self.changed = threading.Condition()  # its lock guards all attributes
        self.here: set[int] = set()  # ranks of the connected workers
        self.heard: dict[int, float] = {}  # time of each worker's last message, also of lost ones
        self.handlers: dict[str, Callable[..., None]] = {  # called under the lock, with a rank and a message's values
            "timed": self._on_step_time,
            "share": self._on_share,
            "ask": self._on_ask,
            "ping": lambda rank: self.say(rank, "pong"),
            "alive": lambda _rank: None,
            "withdraw": self._on_withdraw,
            "leave": partial(self._lose, reason="ended"),
            "place": self._on_place,
            "about": lambda _rank, settings: self._settings.update(settings),
            "join": self._on_join,
        }
        self.handlers |= {word: partial(self._reply, word) for word in ("shown", "done", "broken")}
        self.failure = ""
        self._key = key
        self._times = dict[int, tuple[int, float]]()
        self._shares: dict[int, float] = {}
        self._stepped: dict[int, float] = {}  # time of each worker's last report of a step
        self._late: set[int] = set()  # workers without which the others have averaged, and which do not know it yet
        self._means: list[means.Mean] = []  # unfinished ones
        self._outboxes: dict[int, SimpleQueue[tuple[Any, ...]]] = {}
        self._places: dict[int, tuple[str, int]] = {}
        self._settings: dict[str, Any] = {}

    def run(self, workers: int) -> None:
        """Direct the means until none of the workers is left, or the service has failed."""
        with self.changed:
            self.changed.wait_for(lambda: len(self.heard) >= workers or self.failure, START_SECONDS)
            while self.here and not self.failure:
                for mean in self._means:
                    mean.advance(self.here, self.heard, self._stepped, time.monotonic())
                    self._late |= mean.missed
                    mean.missed.clear()
                self._means = [mean for mean in self._means if not mean.finished]
                self.changed.wait(TICK_SECONDS if self._means else None)

    def fail(self, error: BaseException) -> None:
        """Tell all workers of an error in the service, and make `run` return."""
        with self.changed:
            if not self.failure:
                self.failure = format_with_type(error)
                for rank in self.here:
                    self.say(rank, "failed", self.failure)
            self.changed.notify_all()
        traceback.print_exception(error)

    def welcome(self, sock: socket.socket) -> None:
        """Make the handshake with a worker, then handle its messages until it disconnects."""
        with contextlib.suppress(*CONNECTION_ERRORS):
            channel, (rank,) = handshake(sock, self._key, server=True)
            limit_silence(sock)
            with self.changed:
                if rank in self.here:  # the end of its previous connection has not been noticed yet
                    channel.close()
                    return
                queue = self._outboxes[rank] = SimpleQueue()
                self.here.add(rank)
                self.heard[rank] = time.monotonic()
                self.changed.notify_all()
            start_thread(send_queued, channel, queue)
            with contextlib.suppress(*CONNECTION_ERRORS):
                while (message := channel.receive())[0] in self.handlers:
                    with self.changed:
                        self.heard[rank] = time.monotonic()
                        if rank in self.here:
                            self.handlers[message[0]](rank, *message[1:])
                        self.changed.notify_all()
            with self.changed:
                if rank in self.here and self._outboxes[rank] is queue:  # otherwise it has left, or connected again
                    self._lose(rank, "lost its connection")
                channel.close()

    def say(self, rank: int, *message: Any) -> None:
        """Queue a message for the thread that sends to this worker."""
        self._outboxes[rank].put(message)

    def _on_step_time(self, rank: int, gradients: int, seconds: float, share: float) -> None:
        self._times[rank] = (gradients, seconds)
        self._shares[rank] = share
        self._stepped[rank] = time.monotonic()
        gradients, seconds = map(sum, zip(*self._times.values(), strict=True))
        self.say(rank, "unit", seconds / max(1, gradients), min(self._shares.values()))

    def _lose(self, rank: int, reason: str) -> None:
        self.here.remove(rank)
        self._outboxes[rank].put(())  # ends its thread
        self._shares.pop(rank, None)
        self._places.pop(rank, None)
        for other in self.here:
            self.say(other, "lost", rank, reason)
        for mean in self._means:
            mean.drop(rank)
        self.changed.notify_all()

    # Workers that join later

    def _on_place(self, rank: int, host: str, port: int) -> None:
        self._places[rank] = host, port
        for other in self.here - {rank}:
            self.say(other, "place", rank, host, port)

    def _on_join(self, rank: int, is_new: bool) -> None:
        if is_new:
            self._late.discard(rank)
        for other in self.here - {rank}:
            self.say(other, "joined", rank)
        places = [(other, *self._places[other]) for other in self.here & self._places.keys()]
        self.say(rank, "welcome", self._settings, places)

    # Means

    def _on_share(self, rank: int, request: int, seconds: float, timeout: float) -> None:
        if rank in self._late:
            self._late.remove(rank)
            self.say(rank, "mean", request, means.Verdict("the others have averaged while it was out of reach"))
            return
        gathering = [mean for mean in self._means if mean.sharing and mean.attempt < 0]
        if not gathering:
            self._means.append(means.Mean(self.say, sharing=True))
        (gathering or self._means)[-1].add(rank, request, seconds, timeout, time.monotonic())

    def _on_ask(self, rank: int, request: int, seconds: float, timeout: float) -> None:
        self._means.append(means.Mean(self.say, sharing=False))
        self._means[-1].add(rank, request, seconds, timeout, time.monotonic())

    def _reply(self, word: str, rank: int, attempt: int, value: Any) -> None:
        for mean in self._means:
            if mean.attempt == attempt:
                mean.hear(rank, word, value)

    def _on_withdraw(self, rank: int) -> None:
        for mean in self._means:
            mean.withdraw(rank)


def send_queued(channel: Channel, queue: SimpleQueue[tuple[Any, ...]]) -> None:
    """Send a worker the queued messages, until an empty one or the end of the connection."""
    with contextlib.suppress(*CONNECTION_ERRORS):
        while message := queue.get():
            channel.send(*message)


def main() -> None:
    """Run the service. Reads its settings as a line of JSON from stdin and prints its port."""
    settings = json.loads(sys.stdin.readline())
    service = Service(bytes.fromhex(settings["key"]))
    threading.excepthook = lambda raised: service.fail(cast(BaseException, raised.exc_value))
    listener = socket.create_server((settings["address"], 0), backlog=settings["workers"])
    print(listener.getsockname()[1], flush=True)
    start_thread(accept_connections, listener, service.welcome)
    try:
        service.run(settings["workers"])
    except Exception as error:
        service.fail(error)
    if service.failure:
        with service.changed:
            service.changed.wait_for(lambda: not service.here, SHUTDOWN_GRACE)
        sys.exit(f"the gossip service ends: {service.failure}")


def start(workers: int, address: str, key: bytes) -> int:
    """Start the service process and return its port.

    The process ends by itself. It has its own session, so that signals to this process's group do not reach it.
    """
    process = subprocess.Popen(
        [sys.executable, "-c", f"from {__name__} import main; main()"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
        text=True,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)},
    )
    start_thread(process.wait)  # otherwise it would remain as a zombie process
    with cast(IO, process.stdin) as its_input, cast(IO, process.stdout) as its_output:
        print(json.dumps({"workers": workers, "address": address, "key": key.hex()}), file=its_input, flush=True)
        return int(its_output.readline())

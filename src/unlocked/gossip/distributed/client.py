"""A worker's connection to the service of `AsyncGossip`, which `server` describes."""

import contextlib
import math
import socket
import threading
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

import numpy as np
from torch import Tensor

from unlocked.errors import format_with_type
from unlocked.gossip.distributed import buffers
from unlocked.gossip.distributed.averaging import DIAL_SECONDS, LOG, MAX_RETRY_SECONDS, Averaging
from unlocked.gossip.distributed.means import Plan, Shown, Verdict
from unlocked.gossip.distributed.reduction import Reduction
from unlocked.gossip.distributed.wire import (
    CONNECTION_ERRORS,
    Channel,
    ProtocolError,
    handshake,
    hang_up,
    limit_silence,
    start_thread,
)

SECONDS_BETWEEN_REPORTS = 0.1  # shortest interval between two reports of gradient times
MAX_REFUSALS = 30  # tries to connect again after which the worker's rank is taken to belong to another process


@dataclass(frozen=True)
class Sample:
    """A worker's contribution to a mean."""

    x: np.ndarray  # a copy, which the result may replace
    layout: str
    counts: bool  # False for a worker that is joining
    tensors: dict[str, Tensor]  # buffers and frozen parameters


@dataclass(frozen=True)
class Result:
    """A mean over workers."""

    x: np.ndarray
    others: list[tuple[Tensor, Tensor]]  # the buffers and frozen parameters that differed, each with its mean


def warn_of_unequal_tensors(rank: int, names: Collection[str]) -> None:
    """Warn of buffers and frozen parameters that cannot be made equal."""
    shown = ", ".join(sorted(names)[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")
    why = "a tensor of their module differs between workers in shape or type, or they are not dense"
    LOG.warning("rank %d: the workers keep different values of %s: %s", rank, shown, why)


def request_welcome(channel: Channel, is_new: bool) -> tuple[dict[str, Any], list[Any]] | None:
    """Ask the service to join. Return its settings and the workers' addresses, or None if it refuses this rank."""
    with contextlib.suppress(*CONNECTION_ERRORS):
        channel.send("join", is_new)
        while (message := channel.receive())[0] != "welcome":
            pass
        return message[1], message[2]
    channel.close()
    return None


class Client:
    """A worker's connection to the service. It is made again if it breaks. Averagings do not depend on it.

    The lock of `averaging` guards the attributes.
    """

    def __init__(self, channel: Channel, averaging: Averaging, host: str, sample: Callable[[], Sample]) -> None:
        """`host` is this worker's address. `sample` is called in other threads, and may wait for `changed`."""
        self.workers = set[int]()  # ranks that ever took part
        self.lost = dict[int, str]()  # reasons by lost rank
        self.failure = ""  # why the service is gone for good, if so
        self.verdict: Verdict | None = None  # on the last request for a mean, once received
        self.channel = channel
        self._averaging = averaging
        self._host = host
        self._sample = sample
        self._request_number = 0  # number of the last request for a mean
        self._reductions: dict[int, tuple[Reduction, threading.Thread]] = {}  # unfinished ones, by attempt
        self._results: dict[int, Result] = {}  # by attempt, until it is over
        self._result: Result | None = None  # the one that `verdict` names
        self._missing = set[int]()  # workers that were missing from the last mean
        self._apart = set[str]()  # tensors of which a warning has said that they stay different
        self._reported = -math.inf  # time of the last report
        self._heard = time.monotonic()  # time of the service's last message
        self._unanswered = False  # whether the reply to the last report is still to come
        self._address = channel.sock.getpeername()  # the service's
        self._port = 0  # for this worker's neighbours
        self._connected = True
        self.closing = threading.Event()
        limit_silence(channel.sock)
        self._listener = start_thread(self._listen)

    def invitation(self) -> str:
        """Return host and port of the service and the key in hexadecimal, separated by spaces."""
        host, port = self._address
        return f"{host} {port} {self._averaging.key.hex()}"

    def announce(self, port: int) -> None:
        """Tell all workers the port at which this one listens for its neighbours."""
        self._port = port
        self.say("place", self._host, port)

    def say(self, *message: Any) -> None:
        """Send a message to the service. If the connection is lost, do nothing: the listening thread handles that."""
        with contextlib.suppress(*CONNECTION_ERRORS):
            self.channel.send(*message)

    def mean(self, word: str, seconds: float) -> tuple[Verdict, Result | None]:
        """Request a mean by `share` or `ask` (see `server`), and wait for it as long as the service answers."""
        averaging = self._averaging
        with averaging.changed:
            if not averaging.changed.wait_for(lambda: self._connected or self.failure, averaging.timeout):
                return Verdict("the gossip service is out of reach"), None
            self.verdict = None
            self._request_number += 1
            self._heard = time.monotonic()
        self.say(word, self._request_number, seconds, averaging.timeout)
        try:
            while time.monotonic() < self._heard + 2 * averaging.timeout:
                with averaging.changed:
                    if averaging.changed.wait_for(lambda: self.verdict or self.failure, averaging.timeout / 4):
                        break
                self.say("ping")
        finally:
            with averaging.changed:
                verdict = self.verdict
                result = self._result
                self._result = None
                self._request_number += 1  # a later verdict is ignored
            if result is None:
                self.say("withdraw")
        return verdict or Verdict(self.failure or "the gossip service does not answer"), result

    def notice(self, verdict: Verdict, missing: set[int]) -> None:
        """Warn of workers that are newly `missing` from a mean, and once of each tensor that cannot be averaged."""
        if missing - self._missing:
            reasons = dict(verdict.absent) | self.lost
            why = ", ".join(f"{rank} ({reasons.get(rank, 'out of reach')})" for rank in sorted(missing))
            LOG.warning("rank %d has a mean without workers %s", self._averaging.rank, why)
        if apart := {*verdict.apart} - self._apart:
            warn_of_unequal_tensors(self._averaging.rank, apart)
        self._missing = missing
        self._apart |= apart

    def report(self, gradients: int, seconds: float) -> None:
        """Report a step, with the number of gradients so far and the seconds that they took.

        Does nothing if the last report is less than `SECONDS_BETWEEN_REPORTS` old or unanswered, so it never waits.
        The service replies with the mean duration of a gradient over all workers, and the achieved share of the rate.
        """
        now = time.monotonic()
        if now - self._reported > SECONDS_BETWEEN_REPORTS and not self._unanswered:
            self._reported = now
            self._unanswered = True
            self.say("timed", gradients, seconds, self._averaging.share)

    def leave(self) -> None:
        """Finish this worker's part in the means of others, then tell the service that it has ended."""
        with self._averaging.changed:
            threads = [thread for _, thread in self._reductions.values()]
        for thread in threads:
            thread.join(self._averaging.timeout)
        self.closing.set()
        self.say("leave")

    def close(self) -> None:
        """Close the connection."""
        with self._averaging.changed:
            hang_up(self.channel.sock)
            connected = self._connected
        if connected:  # otherwise the thread ends after its current try to connect
            self._listener.join()

    def _listen(self) -> None:
        reason = ""
        while not reason:
            reason = self._handle_messages()
            with self._averaging.changed:
                self._connected = False
                for attempt in [*self._reductions]:
                    self._follow_mean("over", attempt)
            self.channel.close()
            reason = reason or self._connect_again()
        if not self.closing.is_set():
            with self._averaging.changed:
                self.failure = reason
                self._averaging.changed.notify_all()
            LOG.warning("rank %d gossips on, but average_ and mean will fail: %s", self._averaging.rank, reason)

    def _handle_messages(self) -> str:
        """Handle messages until the connection ends. Return why the service cannot be used again, or ""."""
        try:
            while (message := self.channel.receive())[0] != "failed":
                with self._averaging.changed:
                    self._heard = time.monotonic()
                    self._handle_message(*message)
                    self._averaging.changed.notify_all()
        except CONNECTION_ERRORS:
            return ""
        except Exception as error:
            return format_with_type(error)
        return f"the gossip service has failed: {message[1]}"

    def _connect_again(self) -> str:
        """Reconnect to the service until it answers. Return the reason for giving up, or "" on success."""
        averaging = self._averaging
        pause = 0.0
        refusals = 0
        while refusals < MAX_REFUSALS and not self.closing.wait(pause):
            pause = min(max(0.1, 2 * pause), MAX_RETRY_SECONDS)
            try:
                sock = socket.create_connection(self._address, timeout=DIAL_SECONDS)
                channel, _ = handshake(sock, averaging.key, averaging.rank, server=False)
            except ConnectionRefusedError, ProtocolError:
                break
            except CONNECTION_ERRORS:
                continue
            limit_silence(sock)
            if (welcome := request_welcome(channel, is_new=False)) is not None:
                return self._use_connection(channel, welcome[1])
            refusals += 1
        if refusals == MAX_REFUSALS:
            averaging.stop("another process has joined with its rank")
        return "the gossip service is lost"

    def _use_connection(self, channel: Channel, places: list[Any]) -> str:
        """Use a new connection, unless this worker has ended meanwhile. `places`: of the connected workers."""
        with self._averaging.changed:
            if self.closing.is_set():
                channel.close()
                return "closed"
            self.channel = channel
            self._connected = True
            self._unanswered = False
            self.verdict = self.verdict or Verdict("its connection to the gossip service was broken")
            for rank, host, port in places:
                self._handle_message("joined", rank)
                self._handle_message("place", rank, host, port)
            self._averaging.changed.notify_all()
        self.announce(self._port)
        return ""

    def _handle_message(self, *message: Any) -> None:
        """Handle one of the messages that `server` describes. The caller must hold the lock."""
        averaging = self._averaging
        match message:
            case "joined", rank:
                self.workers.add(rank)
                self.lost.pop(rank, None)
            case "lost", rank, reason:
                self.lost[rank] = reason
                averaging.locate(rank, None)
            case "place", rank, host, port:
                averaging.locate(rank, (host, port))
            case "unit", seconds, share:
                averaging.vectors.unit = seconds or averaging.vectors.unit
                averaging.vectors.share = share
                self._unanswered = False
            case ("probe",):
                self.say("alive")
            case _:
                self._follow_mean(*message)

    def _follow_mean(self, *message: Any) -> None:
        """Follow the service through the stages of a mean, which `means` describes."""
        match message:
            case "show", attempt:
                reduction = Reduction(self._host, self._averaging.key, self._averaging.timeout)
                self._reductions[attempt] = reduction, start_thread(self._contribute, attempt, reduction)
            case "plan", attempt, plan if attempt in self._reductions:
                self._reductions[attempt][0].plans.put(Plan(**plan))
            case "mean", request, verdict if request == self._request_number:
                self.verdict = Verdict(**verdict)
                self._result = self._results.get(self.verdict.attempt)
            case "over", attempt:
                self._results.pop(attempt, None)
                if attempt in self._reductions:
                    self._reductions.pop(attempt)[0].abort()

    def _contribute(self, attempt: int, reduction: Reduction) -> None:
        """Do this worker's part in an attempt at a mean."""
        try:
            sample = self._sample()
            counts = sample.counts and bool(np.isfinite(sample.x).all())
            described = {name: buffers.describe_tensor(tensor) for name, tensor in sample.tensors.items()}
            self.say("shown", attempt, Shown(reduction.place, sample.layout, counts, described))
            if (plan := reduction.plans.get()) is None:
                return
            tensors = [sample.tensors[name] for name in plan.names]
            arrays = [*map(buffers.to_array, tensors)]
            if [*map(buffers.describe_shape, tensors)] != [described[name][0] for name in plan.names]:
                raise EOFError("a buffer has changed its size")
            others = [
                (buffer, buffers.from_array(array, buffer)) for buffer, array in zip(tensors, arrays, strict=True)
            ]
            spread = reduction.run(plan, [sample.x, *arrays], counts)
            with self._averaging.changed:
                if attempt in self._reductions and (plan.back or plan.following is None):
                    self._results[attempt] = Result(sample.x, others)
            self.say("done", attempt, spread)
        except Exception as error:
            reduction.abort()
            self.say("broken", attempt, format_with_type(error))
        finally:
            reduction.close()

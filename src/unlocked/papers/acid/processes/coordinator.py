"""The coordinator of a process run: hands out gradients to the workers and notices lost workers.

It calls the methods of each `Worker` by messages, one at a time, and has no threads. Whoever has done its gradients
gets the next few, so fast workers do more, and the others do those of a lost one.
"""

import contextlib
import multiprocessing.connection
import signal
import time
from collections.abc import Collection, Mapping
from multiprocessing.process import BaseProcess
from typing import Any

import numpy as np
import torch

from unlocked._utils.console import say
from unlocked._utils.torch_internals import tree_map_only
from unlocked.errors import MachineError
from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, Channel
from unlocked.papers.acid.processes.state import Progress, Tally
from unlocked.papers.acid.settings import Gossip, ProcessRun

SET_UP_SECONDS = 1800.0  # a worker may have to find a million images on a network file system
ORDER_SECONDS = 0.04  # a worker gets as many gradients at once as it does in this time, plus one


class Coordinator:
    """Controls the workers of a run and keeps its `progress` up to date. Raises `MachineError` if it cannot go on."""

    def __init__(self, run: ProcessRun, progress: Progress) -> None:
        self.progress = progress
        self.channels: Mapping[int, Channel] = {}  # by worker
        self.processes: Mapping[int, BaseProcess] = {}  # of the workers that neither torchrun nor Slurm has started
        self._gossips = isinstance(run, Gossip)
        self._timeout = run.runtime.timeout
        self._deadlines: dict[int, float] = {}  # for each worker's next message
        self._orders: dict[int, int] = {}  # by worker that has yet to reply: the gradients that it was given
        self._replies: dict[int, Any] = {}
        self._paces: dict[int, float] = {}  # seconds of each worker's gradient during its set-up
        self._resumed: float | None = None  # when the workers last resumed; None while they halt

    def start(self, *arguments: Any) -> None:
        """Set up and connect the workers of `channels`. `arguments` begin the first message of `worker.serve`."""
        for worker, state in [*self.progress.states.items()]:
            self._call(worker, "begin", *arguments, worker, state, seconds=SET_UP_SECONDS)
        ready = self._gather()
        self._paces = {worker: pace for worker, (pace, _) in ready.items()}
        for worker, missing in self._call_all(
            "meet", [(worker, place) for worker, (_, place) in ready.items()]
        ).items():
            if apart := self.progress.states.keys() & missing:  # without that edge, it would be another graph
                right = "runtime.interface must name the network interface that connects all machines"
                raise MachineError(f"workers {worker} and {min(apart)} have no connection: {right}")

    def seconds_per_gradient(self, workers: Collection[int] = ()) -> float:
        """Return the mean time per gradient of these workers, or of all. The warm-up counts as one gradient."""
        tallies = self.progress.tallies
        chosen = workers or tallies
        paces = [self._paces[worker] for worker in chosen if worker in self._paces]
        seconds = sum(tallies[worker].gradient_seconds for worker in chosen) + sum(paces)
        return seconds / (sum(tallies[worker].steps for worker in chosen) + len(paces))

    def train(self, count: int, bound: int) -> None:
        """Wait until `count` gradients are done in total. Workers keep training, up to `bound` gradients."""
        if self._resumed is None:
            self._call_all("resume", self.seconds_per_gradient())
            self._resumed = time.perf_counter()
        self._hand_out(bound)
        while self.progress.gradients < count:
            self._receive()
            self._hand_out(bound)

    def halt(self) -> None:
        """Let the workers finish their gradients and averagings, and store their states in `progress`."""
        if self._resumed is not None:
            self._gather()
            self.progress.seconds = self._seconds()
            self._resumed = None
            self.progress.states |= tree_map_only(np.ndarray, torch.tensor, self._call_all("halt"))

    def close(self) -> None:
        """End the run for all workers, and the processes that this one has started."""
        for channel in self.channels.values():
            channel.close()
        deadline = time.monotonic() + 1.0
        for process in self.processes.values():
            process.join(max(0.0, deadline - time.monotonic()))
            process.kill()
            process.join()

    def _seconds(self) -> float:
        return self.progress.seconds + (0.0 if self._resumed is None else time.perf_counter() - self._resumed)

    def _hand_out(self, bound: int) -> None:
        """Give gradients to the workers that have none."""
        workers = [*self.progress.states]
        left = bound - self.progress.gradients - sum(self._orders.values())
        unit = self.seconds_per_gradient()
        if self._gossips:
            for worker in [worker for worker in workers if worker not in self._orders][: max(0, left)]:
                fair = max(1, left // (2 * len(workers)))  # fewer towards the bound, so that all reach it together
                count = min(fair, 1 + int(ORDER_SECONDS / self.seconds_per_gradient([worker])))
                self._call(worker, "train", count, unit, gradients=count)
                left -= count
        elif left > 0 and not self._orders:  # a step that one worker does, all must do
            count = min(-(-left // len(workers)), 1 + int(ORDER_SECONDS / unit))
            for worker in workers:
                self._call(worker, "train", count, unit, gradients=count)

    def _call(self, worker: int, *message: Any, gradients: int = 0, seconds: float = 0.0) -> None:
        """Send a worker a call. Its next message is due after the timeout, or after `seconds` if that is later."""
        seconds = max(seconds, self._timeout)
        self._orders[worker] = gradients
        self._deadlines[worker] = time.monotonic() + seconds
        self.channels[worker].sock.settimeout(seconds)
        with contextlib.suppress(*CONNECTION_ERRORS):  # `_receive` notices the loss
            self.channels[worker].send(*message)

    def _call_all(self, *message: Any) -> dict[int, Any]:
        for worker in self.progress.states:
            self._call(worker, *message)
        return self._gather()

    def _gather(self) -> dict[int, Any]:
        """Wait for all replies, and return those of the workers that are not lost."""
        while self._orders:
            self._receive()
        return {worker: self._replies.pop(worker, None) for worker in self.progress.states}

    def _receive(self) -> None:
        """Wait for messages and handle them. Drop the workers that have failed, are gone or stay silent."""
        sockets = {worker: self.channels[worker].sock for worker in self.progress.states}
        readable = multiprocessing.connection.wait(sockets.values(), self._timeout / 4)
        now = time.monotonic()
        for worker, sock in sockets.items():
            if sock in readable:
                self._read(worker)
            elif now > self._deadlines[worker]:
                self._lose(worker, f"was silent for more than {sock.gettimeout():g} s")
        is_broken = not self.progress.states or (self.progress.deaths and not self._gossips)
        if is_broken and not self._orders:  # by now, all that were lost together can be named
            lost = "; ".join("worker {worker} {reason}".format(**death) for death in self.progress.deaths)
            raise MachineError(f"no worker can go on: {lost}; the next call continues from the last checkpoint")

    def _read(self, worker: int) -> None:
        try:
            word, *values = self.channels[worker].receive()
        except CONNECTION_ERRORS:
            self._lose(worker, "lost its connection")
            return
        self._deadlines[worker] = time.monotonic() + self._timeout
        if word == "failed":
            self._lose(worker, f"failed ({values[0]})")
        elif word == "done":
            self._replies[worker], tally = values
            self.progress.tallies[worker] = Tally(**tally)
            del self._orders[worker]

    def _lose(self, worker: int, reason: str) -> None:
        self.channels[worker].close()
        if process := self.processes.get(worker):
            process.join(1.0)
            if (process.exitcode or 0) < 0:
                reason = f"was killed by {signal.Signals(-(process.exitcode or 0)).name}"
            process.kill()
        del self.progress.states[worker]
        self._orders.pop(worker, None)
        self.progress.deaths.append({"worker": worker, "reason": reason, "seconds": round(self._seconds(), 3)})
        say(f"worker {worker} {reason}")

"""The service's part in a mean over workers: it decides who takes part, and whether the result counts.

The vectors themselves go from worker to worker (`reduction`). A mean has these stages:

1. For `average_`, the service waits until all workers have asked, and sends `probe` to the others meanwhile. It goes on
   without those that do not answer. It gives up if one answers, but makes no step for too long.
2. It sends `show` (attempt). Each worker replies `shown` (attempt, `Shown`); those that do not in time are left out.
3. It sends `plan` (attempt, `Plan`). Each worker replies `done` (attempt, spread) or `broken` (attempt, reason).
4. When all that have asked hold the result, it sends them `mean` (request, `Verdict`). Only then do they use it.

If a worker is lost or a transfer breaks, the mean starts again at stage 2. So either all workers that remain get the
same result, or all are told why there is none. `over` (attempt) ends every attempt. This module does not import torch.
"""

import itertools
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

Description = tuple[str, int, bool]  # of a tensor: dtype and shape, checksum, whether it can be sent
MAX_ATTEMPTS = 2  # failed attempts with the same workers, after which a mean is given up
ATTEMPT_NUMBERS = itertools.count()


@dataclass(frozen=True)
class Shown:
    """What a worker has announced for a mean."""

    place: tuple[str, int]  # host and port at which the worker before it can connect
    layout: str  # digest of the shapes of its trained parameters
    counts: bool  # whether its values go into the mean: not if it is joining, or if its weights are not finite
    tensors: dict[str, Description]  # buffers and frozen parameters


@dataclass(frozen=True)
class Plan:
    """A worker's role in one attempt to compute a mean."""

    position: int  # in the chain of workers
    following: tuple[str, int] | None  # address of the next worker; None for the last one
    back: bool  # whether all workers get the result, or only the last one
    names: list[str]  # of the buffers and frozen parameters to send


@dataclass(frozen=True)
class Verdict:
    """The outcome of a mean."""

    failure: str = ""  # why there is no result; then the other fields are empty
    attempt: int = -1  # whose result counts
    ranks: list[int] = field(default_factory=list)  # of the workers in the mean
    distance: float = math.nan  # consensus distance
    absent: list[tuple[int, str]] = field(default_factory=list)  # workers that were left out, and why
    apart: list[str] = field(default_factory=list)  # names of the tensors that stay different


def compare_tensors(described: Sequence[Mapping[str, Description]]) -> tuple[list[str], list[str]]:
    """Return the names of the tensors that differ between workers: those that can be made equal, and the others.

    If a tensor differs in shape, as a cache may, no tensor of its module is made equal, as they may belong together.
    """
    versions = {name: [of_worker.get(name) for of_worker in described] for of_worker in described for name in of_worker}
    differing = {name: copies for name, copies in versions.items() if any(copy != copies[0] for copy in copies)}
    mismatched_modules = {
        name.rpartition(".")[0] for name, copies in differing.items() if len({copy and copy[0] for copy in copies}) > 1
    }
    shared = [
        name
        for name, copies in differing.items()
        if name.rpartition(".")[0] not in mismatched_modules and all(copy and copy[2] for copy in copies)
    ]
    return shared, sorted(differing.keys() - {*shared})


class Mean:
    """One mean, from the first request to the verdict. The service calls `advance` until it is `finished`."""

    def __init__(self, say: Callable[..., None], sharing: bool) -> None:
        """`say(rank, *message)` sends a message. `sharing`: whether it is for `average_` and not for one worker."""
        self.sharing = sharing
        self.finished = False
        self.attempt = -1  # until the workers are called
        self.missed: set[int] = set()  # workers that had not asked when the others began `average_` without them
        self._say = say
        self._askers: dict[int, int] = {}  # number of the request, by rank
        self._members: set[int] = set()
        self._shown: dict[int, Shown] = {}
        self._chain: list[int] = []  # empty until the plan is made
        self._done: dict[int, float] = {}
        self._absent: dict[int, str] = {}
        self._apart: list[str] = []
        self._broken = ""  # why the attempt has failed
        self._failures: list[set[int]] = []  # members of the failed attempts
        self._begun = math.inf  # time of the first request
        self._probed = -math.inf
        self._patience = math.inf  # seconds for which a worker that has not asked may make no step
        self._deadline = math.inf  # for `shown`
        self._timeout = 0.0

    def add(self, rank: int, request: int, seconds: float, timeout: float, now: float) -> None:
        """Add a worker that wants the result. It waits `seconds` for an idle one, and `timeout` for a silent one."""
        self._askers[rank] = request
        self._begun = min(self._begun, now)
        self._patience = min(self._patience, seconds)
        self._timeout = max(self._timeout, timeout)

    @property
    def _seconds(self) -> float:
        """Seconds to wait for `shown`. For `average_`, this includes the time until a silent link is given up."""
        return 2 * self._timeout if self.sharing else self._patience

    def hear(self, rank: int, word: str, value: Any) -> None:
        """Handle `shown`, `done` or `broken` of the current attempt."""
        if rank not in self._members:
            return
        if word == "shown":
            self._shown[rank] = Shown(**value)
        elif word == "done":
            self._done[rank] = value
        elif self._chain:
            self._broken = self._broken or f"worker {rank}: {value}"
        else:
            self._leave_out(rank, value)

    def withdraw(self, rank: int) -> None:
        """Go on without a worker that has asked for this mean and waits no longer."""
        if rank in self._askers:
            self._say(rank, "over", self.attempt)
            self.drop(rank)

    def drop(self, rank: int) -> None:
        """Go on without a worker that is lost."""
        self._askers.pop(rank, None)
        self._members.discard(rank)
        if rank in self._chain and rank not in self._done:
            self._broken = self._broken or f"worker {rank} is lost"

    def advance(
        self, here: Collection[int], heard: Mapping[int, float], stepped: Mapping[int, float], now: float
    ) -> None:
        """Go to the next stage if it is time.

        `here`: the connected workers; `heard`: when each last sent anything; `stepped`: when it last reported a step.
        """
        if not self._askers:
            self._finish(Verdict("nobody waits for it"))
        elif self.attempt < 0 and self.sharing:
            self._wait_for_requests({*here} - self._askers.keys(), heard, stepped, now)
        elif self.attempt < 0:
            self._start_attempt({*here}, now)
        elif not self._chain:
            if self._shown.keys() >= self._members or now > self._deadline:
                self._plan()
        else:
            self._check_transfers(heard, now)

    def _wait_for_requests(
        self, missing: set[int], heard: Mapping[int, float], stepped: Mapping[int, float], now: float
    ) -> None:
        alive = {rank for rank in missing if now - max(heard[rank], self._begun) <= self._timeout}
        idle = [rank for rank in alive if now - max(stepped.get(rank, -math.inf), self._begun) > self._patience]
        if idle:
            why = f"worker {min(idle)} has neither made a step nor called average_ for {self._patience:g} s"
            self._finish(Verdict(f"{why}; all must call it or close(), and average_(timeout) allows more time"))
        elif not alive:
            self._absent = dict.fromkeys(missing, f"no answer within {self._timeout:g} s")
            self.missed = heard.keys() - self._askers.keys()
            self._start_attempt({*self._askers}, now)
        elif now - self._probed > self._timeout / 4:
            self._probed = now
            for rank in missing:
                self._say(rank, "probe")

    def _start_attempt(self, members: set[int], now: float) -> None:
        self._end_attempt()
        self.attempt = next(ATTEMPT_NUMBERS)
        self._members = members
        self._deadline = now + self._seconds
        self._shown = {}
        self._chain = []
        self._done = {}
        self._broken = ""
        for rank in members:
            self._say(rank, "show", self.attempt)

    def _plan(self) -> None:
        for rank in self._members - self._shown.keys():
            self._leave_out(rank, f"no answer within {self._seconds:g} s")
        if not self._askers:
            return
        layout = self._shown[min(self._askers)].layout
        mismatched = [rank for rank in self._members if self._shown[rank].layout != layout]
        if mismatched and self.sharing:
            self._finish(Verdict(f"workers {min(self._askers)} and {min(mismatched)} train different parameters"))
            return
        for rank in mismatched:
            self._leave_out(rank, "it trains other parameters")
        for rank in [rank for rank in self._members if not self._shown[rank].counts]:
            self._absent[rank] = "its weights are not finite"
        if not any(self._shown[rank].counts for rank in self._members):
            self._finish(Verdict("no worker's weights are finite"))
            return
        participants = [rank for rank in self._members if self._shown[rank].counts or rank in self._askers]
        self._chain = sorted(participants, key=lambda rank: (rank in self._askers, not self._shown[rank].counts, rank))
        names, self._apart = compare_tensors([self._shown[rank].tensors for rank in self._chain])
        places = [*(self._shown[rank].place for rank in self._chain[1:]), None]
        for position, (rank, following) in enumerate(zip(self._chain, places, strict=True)):
            self._say(rank, "plan", self.attempt, Plan(position, following, self.sharing, names))

    def _check_transfers(self, heard: Mapping[int, float], now: float) -> None:
        """Give the verdict if all have the result, or start again if the attempt has failed."""
        waiting = self._askers.keys() - self._done.keys()
        if not waiting:
            ranks = sorted(rank for rank in self._chain if self._shown[rank].counts)
            distance = self._done.get(self._chain[-1], max(self._done.values())) / len(ranks)
            self._finish(Verdict("", self.attempt, ranks, distance, [*self._absent.items()], self._apart))
        elif self._broken or any(now - heard[rank] > self._timeout for rank in waiting):
            self._failures.append({*self._chain})
            if self._failures.count({*self._chain}) < MAX_ATTEMPTS or not self._members >= {*self._chain}:
                self._start_attempt(self._members, now)
            else:
                self._finish(Verdict(f"the transfers for the mean have failed ({self._broken or 'no progress'})"))

    def _leave_out(self, rank: int, reason: str) -> None:
        self._absent[rank] = reason
        self._members.discard(rank)
        self._say(rank, "over", self.attempt)
        if rank in self._askers:
            self._say(rank, "mean", self._askers.pop(rank), Verdict(f"it was left out of the mean: {reason}"))

    def _finish(self, verdict: Verdict) -> None:
        self.finished = True
        for rank, request in self._askers.items():
            self._say(rank, "mean", request, verdict)
        self._end_attempt()

    def _end_attempt(self) -> None:
        for rank in self._members:
            self._say(rank, "over", self.attempt)

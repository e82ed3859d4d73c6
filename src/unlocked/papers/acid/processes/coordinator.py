"""The coordinator of a process run: assigns gradients to the workers and notices lost workers.

One thread per worker receives its messages and handles them under a common lock. Another thread detects workers that
have been silent for too long. Gradients are granted a few at a time, so that workers do not wait for messages. If a
worker is lost, its remaining gradients are granted to others, so the total is exact. The workers choose their averaging
partners themselves.

Messages from a worker:

- `ready`: seconds per gradient; host and port at which its neighbours can reach it.
- `met`: the neighbours to which it has no connection.
- `progress`: its tally; seconds spent on the current gradient so far, 0 between gradients.
- `shown`: an occasion, and its state.
- `failed`: the reason.

Messages to a worker:

- `begin`: id and key of the run; host and port of the store through which all-reduce workers find each other; initial
  parameters; the worker's number; a state to continue from, or None.
- `meet`: number, host and port of every worker; mean seconds per gradient.
- `grant`: the total number of gradients that it may have done; mean seconds per gradient.
- `show`: an occasion for which to send its state; whether to halt averagings first.
- `continue`: the end of such a halt.
- `ping`: request for a `progress` message.
- `dismissed`: the reason, or an empty string at the normal end of the run.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from multiprocessing.process import BaseProcess
from typing import Any

from unlocked._utils.console import say
from unlocked.errors import MachineError
from unlocked.gossip.distributed.hub import Hub
from unlocked.gossip.distributed.wire import start_thread
from unlocked.papers.acid.processes.launch import Line
from unlocked.papers.acid.processes.state import Checkpoint, Death, Sample, State, Tally

# Time limit for the set-up of a worker, which may have to find a million images on a network file system. A worker that
# dies during its set-up is noticed earlier, because its connection closes.
SET_UP_SECONDS = 1800.0
GRANT_SECONDS = 0.04  # a worker is granted as many gradients ahead as it does in this time, plus two
SAVE = -1  # occasions of `show`, besides sample numbers; averagings are halted first
FINAL = -2


@dataclass
class Member:
    """What the coordinator knows of a worker."""

    number: int
    process: BaseProcess | None  # None if torchrun or Slurm started it
    until: int  # total number of gradients that it may have done
    ready: float = 0.0  # seconds per gradient, measured during its set-up; 0 before
    place: tuple[str, int] = ("", 0)  # host and port at which neighbours can reach it


class Coordinator(Hub):
    """Controls the workers of a run, from start to end. Public methods are called by the main thread."""

    def __init__(
        self,
        lines: Iterable[Line],
        first: tuple,
        *,
        gossip: bool,
        total: int,
        samples_at: list[int],
        timeout: float,
        past: Checkpoint,
    ) -> None:
        """Start a thread for each worker.

        Args:
            lines: Connections to the workers.
            first: The values of `begin` that are the same for all workers.
            gossip: Whether workers are asynchronous; if not, all do the same number of steps.
            total: Number of gradients over all workers.
            samples_at: Numbers of gradients after which the states of all workers are sampled.
            timeout: Seconds of silence after which a worker is considered lost.
            past: The checkpoint from which the workers start. It is updated during the run.
        """
        super().__init__()
        self.gossip = gossip
        self.past = past
        self.total = total
        self.samples_at = samples_at
        self.timeout = timeout
        self.awaited: Callable[[], bool] | None = None  # condition that the main thread waits for
        self.closing = threading.Event()
        self.paused = self.running = self.closed = False
        self.begun = 0.0
        self.trained = past.seconds
        self.apart: tuple[int, int] | None = None  # neighbours that cannot reach each other
        self.answers = {
            "ready": self._ready,
            "met": self._met,
            "progress": self._progress,
            "shown": self._shown,
            "failed": lambda rank, reason: self.lose(rank, f"failed ({reason})"),
        }
        self.members: dict[int, Member] = {}
        for number, channel, process in lines:
            self.members[number] = Member(number, process, self.done(number))
            self.join(number, channel)
        self.pool = total - self.counted  # gradients that are not granted yet
        self.threads = [start_thread(self._attend, number, first) for number in self.members]
        self.threads.append(start_thread(self._watch))

    # State of the run

    @property
    def counted(self) -> int:
        """Number of gradients done by all workers, including lost ones."""
        return sum(tally.steps for tally in self.past.tallies.values())

    def done(self, number: int) -> int:
        """Return how many gradients a worker has reported."""
        return self.past.tallies[number].steps

    @property
    def alive(self) -> list[Member]:
        """The connected workers, in order of their numbers."""
        return [self.members[number] for number in sorted(self.here)]

    def unit(self) -> float:
        """Return the mean seconds per gradient so far.

        Until there are as many gradients as workers, this is the mean of the times measured during set-up.
        """
        tallies = self.past.tallies.values()
        if self.counted < len(tallies):
            return sum(member.ready for member in self.alive) / max(1, len(self.alive))
        return sum(tally.gradient_seconds for tally in tallies) / self.counted

    def quiet(self) -> bool:
        """Return whether all granted gradients are done."""
        return all(self.done(member.number) == member.until for member in self.alive)

    def shown(self, occasion: int) -> bool:
        """Return whether every connected worker has sent its state for an occasion."""
        states = self.past.samples[occasion].states if occasion in self.past.samples else {}
        return bool(self.here) and self.here <= states.keys()

    def broken(self) -> bool:
        """Return whether the run cannot continue."""
        return not self.alive or (not self.gossip and bool(self.past.deaths)) or self.apart is not None

    def seconds(self) -> float:
        """Return the wall-clock seconds of training so far.

        This includes the time before a restart from a checkpoint, but neither pauses nor the start-up.
        """
        return self.past.seconds + (time.perf_counter() - self.begun if self.running else 0.0)

    # Called by the main thread

    def wait(self, condition: Callable[[], bool]) -> None:
        """Block until a condition holds. Raises `MachineError` if the run cannot continue."""
        with self.changed:
            self.awaited = lambda: condition() or self.broken()
            self.changed.wait_for(self.awaited)
            if condition():
                self.awaited = None
                return
            if self.apart is not None:
                right = "runtime.interface must name the network interface that connects all machines"
                raise MachineError(f"workers {self.apart[0]} and {self.apart[1]} have no connection: {right}")
            self.awaited = lambda: not self.alive
            self.changed.wait_for(self.awaited, timeout=1.0)  # more may be lost at the same moment: name them all
        lost = "; ".join(f"worker {death.worker} {death.reason}" for death in self.past.deaths)
        raise MachineError(f"no worker can go on: {lost}; the next call continues from the last checkpoint")

    def wait_for(self, count: int) -> None:
        """Block until `count` gradients are done."""
        if self.counted < count:
            self.wait(lambda: self.counted >= count)

    def sample(self, number: int) -> Sample:
        """Return the sample with this number, once all connected workers have sent their states."""
        self.wait(lambda: self.shown(number))
        with self.changed:
            return self.past.samples.pop(number)

    def save(self) -> Checkpoint:
        """Return a checkpoint, taken while no worker computes or averages, and let the workers continue."""
        now = self._stop(SAVE)
        with self.changed:
            self.begun += self.seconds() - now.seconds
            past = self.past
            kept = Checkpoint({**now.states}, {**past.tallies}, {**past.samples}, [*past.deaths], now.seconds)
            self.paused = False
            for member in self.alive:
                self.say(member.number, "continue")
                self._grant(member)
            return kept

    def finish(self) -> Sample:
        """Wait until all gradients are done and all averagings have ended, and return the workers' final states."""
        self.wait_for(self.total)
        return Sample(self.trained, self._stop(FINAL).states)

    def _stop(self, occasion: int) -> Sample:
        """Stop all workers and return the states of the connected ones.

        No worker computes or averages while the states are taken. Before a worker sends its state, it completes the
        averaging that it has requested, and from then on it refuses requests. So an averaging is contained in the
        states of both workers or of neither.
        """
        self.wait(lambda: self.running)
        with self.changed:
            self.paused = True
        self.wait(self.quiet)
        with self.changed:
            self._ask(occasion)
        self.wait(lambda: self.shown(occasion))
        with self.changed:
            sample = self.past.samples[occasion] if occasion == FINAL else self.past.samples.pop(occasion)
            return Sample(sample.seconds, {number: sample.states[number] for number in sorted(self.here)})

    def close(self) -> None:
        """Dismiss all workers and wait for the processes that this one started.

        Workers that have sent their final state get 5 seconds to exit; all others are killed immediately.
        """
        with self.changed:
            if self.closed:
                return
            self.closed = True
            orderly = self.past.samples[FINAL].states if FINAL in self.past.samples else {}
            for member in self.alive:
                self.say(member.number, "dismissed", "")
        self.closing.set()
        for member in self.members.values():
            if member.process is not None:
                member.process.join(5.0 if member.number in orderly else 0.0)
                member.process.kill()
                member.process.join()
            self.channels[member.number].hang_up()
        for thread in self.threads:
            thread.join()

    # Called by the workers' threads

    def _attend(self, number: int, first: tuple) -> None:
        """Send a worker what it needs to begin, then handle its messages until the connection ends."""
        self.say(number, "begin", *first, number, self.past.states[number])
        with self.changed:
            self.heard[number] = time.monotonic()
        self.serve(number)

    def _wake(self) -> None:
        """Wake the main thread if the condition that it waits for holds."""
        if self.awaited is not None and self.awaited():
            self.changed.notify_all()

    def _ready(self, number: int, seconds: float, host: str, port: int) -> None:
        self.members[number].ready = seconds
        self.members[number].place = (host, port)
        self._begin_if_ready()

    def _begin_if_ready(self) -> None:
        """Once all workers are set up, let them start at the same moment."""
        if not self.running and self.alive and all(m.ready for m in self.alive):
            self.running = True
            self.begun = time.perf_counter()
            for member in self.alive:
                self.say(member.number, "meet", [(m.number, *m.place) for m in self.alive], self.unit())
            self._grant_all()
            self._wake()

    def _met(self, number: int, missing: list[int]) -> None:
        """End the run if two connected neighbours cannot reach each other.

        Without that edge, the run would use a different graph. Missing connections to lost workers do not matter.
        """
        for peer in self.here.intersection(missing):
            self.apart = min(number, peer), max(number, peer)
            self._wake()

    def _progress(self, number: int, tally: dict[str, Any], busy: float) -> None:
        self._reported(number, Tally(**tally))
        if busy > self.timeout:
            self.lose(number, f"spent more than {self.timeout:g} s on one gradient")
        self._wake()

    def _shown(self, number: int, occasion: int, state: dict[str, Any]) -> None:
        self.past.samples[occasion].states[number] = own = State.of(state)
        if occasion in (SAVE, FINAL):
            self.past.tallies[number] = own.tally
        self._wake()

    def _ask(self, occasion: int) -> None:
        """Request the states of all workers."""
        self.past.samples[occasion] = Sample(self.seconds())
        for member in self.alive:
            self.say(member.number, "show", occasion, occasion in (SAVE, FINAL))

    # Granting gradients

    def _reported(self, number: int, tally: Tally) -> None:
        before = self.counted
        self.past.tallies[number] = tally
        if before < self.counted == self.total:
            self.trained = self.seconds()
        for sample, bound in enumerate(self.samples_at):
            if before < bound <= self.counted:
                self._ask(sample)
        for member in [self.members[number]] if self.gossip else self.alive:
            self._grant(member)

    def _grant_all(self) -> None:
        for member in self.alive:
            self._grant(member)

    def _grant(self, member: Member) -> None:
        """Grant a worker more gradients if it has few left, as long as there are any."""
        if self.paused or not self.running or member.number not in self.here:
            return
        unit = self.unit()
        done = self.done(member.number)
        want = 2 + int(GRANT_SECONDS / unit)
        if member.until - done > want // 2:
            return
        if not self.gossip:
            until = min(self.total // len(self.members), min(map(self.done, self.here)) + want)
            until = max([until, *(m.until for m in self.alive)])  # a step that one worker does, all must do
        else:
            # towards the end, grant fewer at a time, so that all workers finish at about the same time
            want = min(want, max(1, self.pool // (2 * len(self.alive))))
            until = max(member.until, min(done + want, member.until + self.pool))
        if until > member.until:
            self.pool -= until - member.until
            member.until = until
            self.say(member.number, "grant", until, unit)

    # Lost workers

    def lost(self, rank: int, reason: str) -> None:
        """Continue without a worker. Its remaining gradients go to others; the averagings that it owes are dropped."""
        if self.closed:
            return
        member = self.members[rank]
        if member.process is not None:
            member.process.join(1.0 if reason == "lost its connection" else 0.0)
            if member.process.exitcode is not None and member.process.exitcode < 0:
                reason = f"was killed by {signal.Signals(-member.process.exitcode).name}"
            member.process.kill()
        self.say(rank, "dismissed", reason)
        self.channels[rank].hang_up()
        self.past.deaths.append(Death(rank, reason, round(self.seconds(), 3)))
        say(f"worker {rank} {reason}" + "; the others go on" * self.gossip)
        self.pool += member.until - self.done(rank)
        self._begin_if_ready()
        self._grant_all()
        self._wake()

    def _watch(self) -> None:
        """Ping silent workers, and drop those that do not answer in time."""
        while not self.closing.wait(self.timeout / 4):
            with self.changed:
                for member in self.alive:
                    limit = self.timeout if member.ready else max(self.timeout, SET_UP_SECONDS)
                    silent = time.monotonic() - self.heard[member.number]
                    if silent > limit:
                        self.lose(member.number, f"was silent for more than {limit:g} s")
                    elif silent > self.timeout / 4 and member.ready:
                        self.say(member.number, "ping")

"""A worker process: computes gradients in the main thread, while other threads average with its neighbours.

The averaging is in `gossip.distributed.averaging`. A listener thread handles the messages of the coordinator (listed in
`coordinator`), so that they are answered while a gradient is being computed. No thread here polls: all wait on a
condition or in a blocking receive.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import os
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

import networkx as nx
import torch
from torch import Tensor

from unlocked import seeding
from unlocked._utils.console import say
from unlocked._utils.generators import GlobalGenerators
from unlocked.errors import named
from unlocked.gossip import topology
from unlocked.gossip.distributed.averaging import Averaging
from unlocked.gossip.distributed.rendezvous import interface_address
from unlocked.gossip.distributed.vectors import Vectors
from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, Channel, start_thread
from unlocked.papers.acid import common, gossip
from unlocked.papers.acid.processes.state import State, Tally, count
from unlocked.papers.acid.settings import Gossip, ProcessRun
from unlocked.seeding import deterministic_kernels
from unlocked.vision.data import Dataset

WARM_UP = 6  # gradients computed before the start, to measure their duration
SECONDS_BETWEEN_REPORTS = 0.01  # minimum; several fast gradients share one report


def device_of(device: str, worker: int) -> str:
    """Return a worker's device. With `cuda`, the workers on a machine are distributed evenly over its GPUs."""
    if device != "cuda":
        return device
    return f"cuda:{int(os.environ.get('LOCAL_RANK', worker)) % torch.cuda.device_count()}"


class Worker:
    """One worker of one run. `run_to_end` does all its work.

    In a run without a graph, the worker has no neighbours, so it never averages.
    """

    def __init__(
        self,
        channel: Channel,
        run: ProcessRun,
        data: Dataset,
        number: int,
        key: bytes,
        store: tuple[str, int],
        start: Tensor,
        past: State | None,
    ) -> None:
        """Create a worker without its network and vectors; `set_up` adds them.

        Args:
            key: The key with which workers authenticate to each other.
            store: Host and port of the store through which all-reduce workers find each other.
            start: The parameters (d,) from which all workers start.
            past: A state to continue from, or None.
        """
        self.channel = channel
        self.run = run
        self.data = data
        self.number = number
        self.key = key
        self.store = store
        self.start = start
        self.past = past
        self.changed = threading.Condition()  # guards everything that threads share
        self.until = 0  # gradients that may be done in total
        self.over = False  # whether the run has ended
        self.introduced = False  # whether connecting to the neighbours is finished
        self.busy_since: float | None = None
        self.stopped_at = 0.0  # time at which averagings were last halted
        self.ended: float | None = None  # time at which the last gradient ended
        self.stepped = 0  # number of averagings at that time
        self.reported = 0.0
        self.tally = Tally() if past is None else past.tally
        self.before = dataclasses.replace(self.tally)
        self.answers: dict[str, Callable[..., None]] = {
            "meet": self._meet,
            "grant": self._granted,
            "show": self._show,
            "continue": self._continue,
            "ping": self._ping,
            "dismissed": self._dismissed,
        }

    # Set-up

    def set_up(self) -> None:
        """Create the data streams, vectors, averaging and network, in the same way as the simulator does."""
        device = device_of(self.run.runtime.device, self.number)
        runtime = dataclasses.replace(self.run.runtime, device=device)
        self.run = run = dataclasses.replace(self.run, runtime=runtime)
        torch.set_num_threads(runtime.threads)
        deterministic_kernels()
        self.data = self.data.to(device)
        self.streams = common.streams_of(run, self.data)
        self.vectors = Vectors(self.start.to(device), gossip.constants_of(run), gossip.dynamics_of(run), self.changed)
        graph = nx.empty_graph(run.workers)
        schedule: dict[str, Any] = {"rate": 0.0}
        if isinstance(run, Gossip):
            graph = topology.build(run.graph, run.workers, run.seed)
            schedule = {"rate": run.rate, "fixed_count": run.fixed_count, "in_turn": run.in_turn}
        self.averaging = Averaging(
            self.vectors, graph, self.number, seed=run.seed, key=self.key, timeout=runtime.timeout, **schedule
        )
        model = common.build_model(run, self.data)
        if common.is_users(run):
            GlobalGenerators([device]).seed(seeding.integer(run.seed, "worker", self.number))
        # The network's parameters are views of `vectors.read`, the copy of x at which gradients are computed. Autograd
        # computes them (`written_out=False`), as for DistributedDataParallel, so that real times only differ by method.
        read = self.vectors.read[None]
        self.networks = common.choose_networks(run)(
            model, self.data, self.streams, read, run.optim.clip, written_out=False, precision=runtime.precision
        )
        self.sgd = common.sgd_of(run, model, run.total_gradients)

    def warm_up(self) -> float:
        """Measure and return the seconds per gradient, and set how long a slow worker sleeps at every gradient.

        The result is the time of the fastest of a few gradients, without the first. It does not change the worker's
        state. The sleep makes a slow worker slower by its factor if it has a core to itself. It is fixed here, because
        later measurements would include waiting; so it is the same for gossip and all-reduce.
        """
        self.pause = 0.0
        before = self._buffers()
        measured = []
        for _ in range(WARM_UP):
            begun = time.perf_counter()
            self.computed(0)
            measured.append(time.perf_counter() - begun)
        self.networks.restore([before])
        alone = min(measured[1:])
        clock = self.run.clock
        self.pause = max(0.0, clock.slow_factor - 1) * alone if self.number < clock.slow_workers else 0.0
        return alone + self.pause

    def restore(self, state: State) -> None:
        """Continue from a state in a checkpoint."""
        self.vectors.restore(state.x, state.x_tilde, state.m)
        self.vectors.averagings = self.stepped = state.tally.averagings
        self.networks.restore([state.buffers])
        self.averaging.skip(state.tally.steps)
        self.averaging.owed = state.owed
        self.averaging.asked.update(dict(enumerate(state.tally.asked)))
        self.averaging.answered.update(dict(enumerate(state.tally.answered)))

    def computed(self, step: int) -> tuple[Tensor, float]:
        """Compute gradient (d,) and loss of the `step`-th batch at `vectors.read`; a slow worker also sleeps."""
        images, labels = self.streams.batches(self.data, [self.number], [step])
        gradient, loss = self.networks.one(0, (images[0], labels[0]))
        value = float(loss)  # on a GPU, this waits until the gradient is computed
        if self.pause:
            time.sleep(self.pause)
        return gradient, value

    # Partly overridden for all-reduce in `synchronous`

    def connect(self, host: str) -> int:
        """Listen for connections of neighbours; return the port."""
        return self.averaging.connect(host)

    def gradient(self, step: int) -> tuple[float, int, int]:
        """Compute a gradient at the current x, and apply it to x, which averagings may have changed meanwhile.

        Returns the loss, and the number of averagings before x was read and before the gradient was applied.
        """
        read = self.vectors.start_gradient()
        gradient, loss = self.computed(step)
        return loss, read, self.averaging.after_step(lambda: self.descend(gradient, step))

    def descend(self, gradient: Tensor, step: int) -> int:
        """Apply the `step`-th gradient; return the number of averagings so far."""
        return self.vectors.descend(gradient, self.sgd.rates[step], self.sgd.decay, self.sgd.momentum)

    def wind_down(self) -> None:
        """End the communication with other workers."""
        self.averaging.close()

    # Main thread

    def run_to_end(self) -> None:
        """Set up, compute the granted gradients, and return when the coordinator dismisses this worker."""
        start_thread(self._listen)
        try:
            self.set_up()
            seconds = self.warm_up()
            if self.past is not None:
                self.restore(self.past)
            host = interface_address(self.run.runtime.interface)
            self.channel.send("ready", seconds, host, self.connect(host))
            while self._turn():
                self._do_gradient()
            self.wind_down()
        except CONNECTION_ERRORS:
            pass  # the listener thread handles lost connections
        except Exception as error:
            self._give_up(error)
        with self.changed:
            self.changed.wait_for(lambda: self.over)

    def _turn(self) -> bool:
        """Wait until the next gradient may begin. Returns False if the run has ended."""
        with self.changed:
            if not self._may_go():
                begun = time.perf_counter()
                self.busy_since = None
                if self.tally.steps == self.until:
                    self._report(force=True)
                self.changed.wait_for(self._may_go)
                if self.ended is not None:  # the wait for the common start does not count
                    self.tally.idle_seconds += time.perf_counter() - begun
            if self.busy_since is None:
                self.busy_since = time.perf_counter()
            return not self.over

    def _may_go(self) -> bool:
        """Return whether a gradient is granted and not too many averagings are pending, or the run has ended."""
        ready = self.introduced and not self.averaging.must_wait()
        return self.over or (ready and self.tally.steps < self.until)

    def _do_gradient(self) -> None:
        """Compute and apply one gradient, and update the statistics."""
        begun = time.perf_counter() if self.ended is None else self.ended
        loss, read, stepped = self.gradient(self.tally.steps)
        self.ended = time.perf_counter()
        with self.changed:
            self.tally.steps += 1
            self.tally.loss_sum += loss
            self.tally.gradient_seconds += self.ended - begun
            count(self.tally.staleness, stepped - read)
            count(self.tally.between, stepped - self.stepped)
            self.stepped = stepped
            self.busy_since = self.ended
            self._report()

    def _give_up(self, error: Exception) -> None:
        """Report an error to the coordinator and in the terminal, and end this process."""
        traceback.print_exception(error)
        reason = named(error)
        say(f"worker {self.number}: {reason}")
        with contextlib.suppress(*CONNECTION_ERRORS):
            self.channel.send("failed", reason)
        os._exit(1)

    # Called by both threads while they hold `changed`

    def _report(self, force: bool = False, busy: float = 0.0) -> None:
        """Send the tally, if the last report is old enough or `force` is set.

        `busy`: seconds spent on the current gradient so far.
        """
        now = time.perf_counter()
        if force or now - self.reported > SECONDS_BETWEEN_REPORTS:
            self.reported = now
            self.channel.send("progress", self._counted(), busy)

    def _counted(self) -> Tally:
        """Update the tally with the counts of the averagings since this process started, and return it."""
        own = self.averaging
        before = self.before
        tally = self.tally
        workers = range(self.run.workers)
        tally.asked = [own.asked[k] for k in workers]
        tally.answered = [own.answered[k] for k in workers]
        tally.averagings = sum(tally.asked) + sum(tally.answered)
        tally.in_vain = before.in_vain + own.in_vain
        tally.transfer_seconds = before.transfer_seconds + own.seconds
        tally.useful_cpu_seconds = before.useful_cpu_seconds + own.useful_cpu
        tally.overhead_cpu_seconds = before.overhead_cpu_seconds + own.overhead_cpu
        return tally

    # Listener thread

    def _listen(self) -> None:
        try:
            while not self.over:
                word, *values = self.channel.receive()
                self.answers[word](*values)
        except CONNECTION_ERRORS:
            say(f"worker {self.number}: lost the connection to the coordinating process; this worker stops")
            os._exit(1)
        except Exception as error:
            self._give_up(error)

    def _dismissed(self, reason: str) -> None:
        if reason:
            say(f"worker {self.number}: the others go on without this worker: {reason}")
        with self.changed:
            self.over = True
            self.changed.notify_all()

    def _meet(self, places: list[tuple[int, str, int]], unit: float) -> None:
        self.vectors.begin(unit, 0.0 if self.past is None else self.past.age)
        start_thread(self._find, {worker: (host, port) for worker, host, port in places})

    def _find(self, places: dict[int, tuple[str, int]]) -> None:
        """Connect to the neighbours, in a separate thread, and then let the gradients begin.

        Missing neighbours are reported after twice the timeout. By then, the coordinator has dropped workers that hang,
        so they are not mistaken for workers without a connection.
        """
        try:
            self.averaging.meet(places)
            missing = self.averaging.missing({*places}, 2 * self.averaging.timeout)
            self.channel.send("met", missing)
            self.averaging.resume()
        except CONNECTION_ERRORS:
            return  # the listener thread handles lost connections
        except Exception as error:
            self._give_up(error)
        with self.changed:
            self.introduced = True
            self.changed.notify_all()

    def _granted(self, until: int, unit: float) -> None:
        with self.changed:
            self.vectors.unit = unit
            self.until = until
            self.changed.notify_all()

    def _show(self, occasion: Any, halt: bool) -> None:
        """Send this worker's state. With `halt`, stop averagings first, until `continue` is received."""
        if halt:
            with self.changed:
                self.changed.wait_for(lambda: self.introduced)
            self.averaging.hold()
            self.stopped_at = time.perf_counter()
        vectors = self.vectors.copies()
        buffers = self._buffers()
        with self.changed:
            owed = self.averaging.owed
            tally = copy.deepcopy(self._counted())
        self.channel.send("shown", occasion, State(*vectors, owed=owed, buffers=buffers, tally=tally))

    def _continue(self) -> None:
        pause = time.perf_counter() - self.stopped_at
        self.vectors.pass_over(pause)
        with self.changed:
            self.tally.idle_seconds -= pause  # the waiting gradient loop counts the pause as idle time
            if self.ended is not None:
                self.ended += pause
        self.averaging.resume()

    def _ping(self) -> None:
        with self.changed:
            busy = 0.0 if self.busy_since is None else time.perf_counter() - self.busy_since
            self._report(force=True, busy=busy)

    def _buffers(self) -> dict[str, Tensor]:
        """Return a copy of the BatchNorm statistics on the CPU."""
        return {name: buffer.detach().cpu().clone() for name, buffer in self.networks.statistics[0].items()}

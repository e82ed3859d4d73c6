"""A worker process: computes gradients in the main thread, while other threads average with its neighbours."""

import contextlib
import dataclasses
import functools
import os
import socket
import threading
import time
import traceback
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import networkx as nx
import numpy as np
import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from unlocked import optim, seeding
from unlocked._utils.generators import GlobalGenerators
from unlocked._utils.precision import backward_context
from unlocked._utils.torch_internals import tree_map_only
from unlocked.errors import MachineError, format_with_type
from unlocked.gossip import topology
from unlocked.gossip.distributed.averaging import Averaging
from unlocked.gossip.distributed.vectors import Vectors
from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, Channel, interface_address, interface_name, start_thread
from unlocked.gossip.workers import bind
from unlocked.papers.acid import common, gossip
from unlocked.papers.acid.processes.state import State, Tally
from unlocked.papers.acid.settings import Gossip, ProcessRun
from unlocked.vision.data import Dataset

FindRun = Callable[[str], tuple[ProcessRun, Dataset]]  # finds a run and its data by the run's id
WARM_UP_GRADIENTS = 6  # gradients computed before the start, to measure their duration


def serve(channel: Channel, find: FindRun) -> bool:
    """Be a worker of the coordinator's next run, until it closes the channel. Return False if it has no more runs."""
    with contextlib.suppress(*CONNECTION_ERRORS), channel.sock, contextlib.ExitStack() as ending:
        word, *values = tree_map_only(np.ndarray, torch.tensor, channel.receive())
        if word == "dismissed":
            return False
        while True:
            try:
                if word == "begin":
                    run, data = find(values[0])
                    worker = (Worker if isinstance(run, Gossip) else AllReduceWorker)(run, data, *values[1:])
                    ending.callback(worker.close)
                    start_thread(worker.send_heartbeats, channel)
                    reply = worker.pace, worker.listen()
                else:
                    reply = worker.calls[word](*values)
            except Exception as error:
                traceback.print_exception(error)
                channel.send("failed", format_with_type(error))
                break
            channel.send("done", reply, worker.update_tally())
            word, *values = channel.receive()
    return True


def add_to_histogram(histogram: list[int], value: int) -> None:
    """Count one more occurrence of `value`; the histogram grows if necessary."""
    histogram += [0] * (value + 1 - len(histogram))
    histogram[value] += 1


class Worker:
    """A worker that gossips. It gets its network and data in the same way as those of the simulator.

    Args:
        key: With which workers authenticate to each other, in hexadecimal.
        start: The parameters (d,) from which all workers start.
        state: A result of `halt` to continue from, or None.
    """

    def __init__(self, run: ProcessRun, data: Dataset, key: str, start: Tensor, rank: int, state: State | None) -> None:
        device = run.runtime.device
        if device == "cuda":  # the workers of a machine are spread over its GPUs
            device = f"cuda:{int(os.environ.get('LOCAL_RANK', rank)) % torch.cuda.device_count()}"
        self.run = run = dataclasses.replace(run, runtime=dataclasses.replace(run.runtime, device=device))
        self.rank = rank
        torch.set_num_threads(run.runtime.threads)
        seeding.deterministic_kernels()
        self.data = data = data.to(device)
        self.streams = common.build_streams(run, data)
        self.vectors = Vectors(start.to(device), gossip.compute_constants(run), gossip.get_dynamics(run))
        graph = nx.empty_graph(run.workers)
        options: dict[str, Any] = {"rate": 0.0, "seed": run.seed, "timeout": run.runtime.timeout}
        if isinstance(run, Gossip):
            graph = topology.build(run.graph, run.workers, run.seed)
            options |= {"rate": run.rate, "fixed_count": run.fixed_count, "in_turn": run.in_turn}
        self.averaging = Averaging(self.vectors, graph, rank, key=bytes.fromhex(key), **options)
        model = common.build_model(run, data)
        if common.has_plugin_model(run):
            GlobalGenerators([device]).seed(seeding.integer(run.seed, "worker", rank))
        # The network's parameters are views of `vectors.read`, the copy of x at which gradients are computed. Autograd
        # computes them (`written_out=False`), as for DistributedDataParallel, so that real times only differ by method.
        read = self.vectors.read[None]
        self.networks = common.choose_networks(run)(
            model, data, self.streams, read, run.optim.clip, written_out=False, precision=run.runtime.precision
        )
        self.sgd = common.build_sgd(run, model, run.total_gradients)
        self.tally = Tally()
        self._age = self._stepped_at = 0.0
        self._averagings = 0  # their number at the last step
        self._is_computing = False
        self._closed = threading.Event()
        self.calls: dict[str, Callable[..., Any]] = {  # that the coordinator makes
            method.__name__: method for method in (self.meet, self.resume, self.train, self.halt)
        }
        self._warm_up()
        if state is not None:
            self._restore(state)

    def _warm_up(self) -> None:
        """Measure `pace`, the seconds per gradient, and set the `delay` for which a slow worker sleeps in each.

        It is fixed here, because later measurements would include waiting; so it is the same for gossip and all-reduce.
        """
        self.delay = 0.0
        buffers = self._copy_buffers()
        seconds = []
        for _ in range(WARM_UP_GRADIENTS):
            begun = time.perf_counter()
            Worker.compute_gradient(self, 0)
            seconds.append(time.perf_counter() - begun)
        self.networks.restore([buffers])
        if self.rank < self.run.clock.slow_workers:
            self.delay = max(0.0, self.run.clock.slow_factor - 1) * min(seconds)
        self.pace = min(seconds) + self.delay

    def _restore(self, state: State) -> None:
        self.tally = tally = Tally(**state["tally"])
        self._age = state["age"]
        self.vectors.restore(state["x"], state["x_tilde"], state["m"])
        self.vectors.averagings = self._averagings = tally.averagings
        self.networks.restore([state["buffers"]])
        averaging = self.averaging
        averaging.skip_draws(tally.steps)
        averaging.owed = state["owed"]
        averaging.asked.update(dict(enumerate(tally.asked)))
        averaging.answered.update(dict(enumerate(tally.answered)))
        averaging.in_vain, averaging.seconds = tally.in_vain, tally.transfer_seconds
        averaging.useful_cpu, averaging.overhead_cpu = tally.useful_cpu_seconds, tally.overhead_cpu_seconds

    def _copy_buffers(self) -> dict[str, Tensor]:
        return {name: buffer.detach().cpu().clone() for name, buffer in self.networks.statistics[0].items()}

    def update_tally(self) -> Tally:
        """Return the tally, with the counts of the averagings so far."""
        tally = self.tally
        averaging = self.averaging
        with averaging.changed:
            tally.asked = [averaging.asked[peer] for peer in range(self.run.workers)]
            tally.answered = [averaging.answered[peer] for peer in range(self.run.workers)]
        tally.averagings = sum(tally.asked) + sum(tally.answered)
        tally.in_vain, tally.transfer_seconds = averaging.in_vain, averaging.seconds
        tally.useful_cpu_seconds, tally.overhead_cpu_seconds = averaging.useful_cpu, averaging.overhead_cpu
        return tally

    def send_heartbeats(self, channel: Channel) -> None:
        """Tell the coordinator that this worker is alive while it waits for others, but not while a gradient hangs."""
        with contextlib.suppress(*CONNECTION_ERRORS):
            while not self._closed.wait(self.run.runtime.timeout / 8):
                if not self._is_computing:
                    channel.send("alive")

    def listen(self) -> tuple[str, int]:
        """Return the host and port at which the other workers can connect."""
        host = interface_address(self.run.runtime.interface)
        return host, self.averaging.connect(host)

    def meet(self, places: list[tuple[int, tuple[str, int]]]) -> list[int]:
        """Connect to the neighbours, and return those still missing after hanging workers were dropped."""
        for peer, (host, port) in places:
            self.averaging.locate(peer, (host, port))
        return self.averaging.wait_for_neighbours({*dict(places)}, 2 * self.averaging.timeout)

    def resume(self, unit: float) -> None:
        """Take part in averagings, and let time pass with `unit` seconds per gradient."""
        self.vectors.begin(unit, self._age)
        self.averaging.resume()
        self._stepped_at = time.perf_counter()

    def train(self, gradients: int, unit: float) -> None:
        """Compute gradients at the current x, and apply each to x, which averagings may have changed meanwhile."""
        tally = self.tally
        self.vectors.unit = unit
        for _ in range(gradients):
            with self.averaging.changed:
                self.averaging.changed.wait_for(lambda: not self.averaging.must_wait())
            if self.averaging.stop_reason:
                raise MachineError(f"its gossip has ended: {self.averaging.stop_reason}")
            tally.idle_seconds += time.perf_counter() - self._stepped_at
            self._is_computing = True
            read = self.vectors.start_gradient()
            gradient, loss = self.compute_gradient(tally.steps)
            self._is_computing = False
            step = gradient, self.sgd.rates[tally.steps], self.sgd.decay, self.sgd.momentum
            averagings = self.averaging.after_step(functools.partial(self.vectors.descend, *step))
            add_to_histogram(tally.staleness, averagings - read)
            add_to_histogram(tally.between, averagings - self._averagings)
            self._averagings = averagings
            tally.steps += 1
            tally.loss_sum += loss
            now = time.perf_counter()
            tally.gradient_seconds += now - self._stepped_at
            self._stepped_at = now

    def compute_gradient(self, step: int) -> tuple[Tensor, float]:
        """Return gradient (d,) and loss of the `step`-th batch at `vectors.read`."""
        images, labels = self.streams.batches(self.data, [self.rank], [step])
        gradient, loss = self.networks.one(0, (images[0], labels[0]))
        value = float(loss)  # on a GPU, this waits until the gradient is computed
        if self.delay:
            time.sleep(self.delay)
        return gradient, value

    def halt(self) -> State:
        """Complete the averaging under way, refuse further ones, and return this worker's state."""
        self.averaging.hold()
        x, x_tilde, m, self._age = self.vectors.copy_to_cpu()
        rest = {"owed": self.averaging.owed, "buffers": self._copy_buffers(), "tally": self.update_tally()}
        return {"x": x, "x_tilde": x_tilde, "m": m, "age": self._age, **rest}

    def close(self) -> None:
        """End the communication with other workers."""
        self._closed.set()
        self.averaging.close()


class AllReduceWorker(Worker):
    """A worker without neighbours: DistributedDataParallel averages every gradient over all workers."""

    def listen(self) -> tuple[str, int]:
        """On worker 0, start the store through which the workers find each other."""
        host = interface_address(self.run.runtime.interface)
        if self.rank:
            return host, 0
        listener = socket.create_server((host, 0))  # by itself, the store would listen on all interfaces
        port = listener.getsockname()[1]
        self._store = dist.TCPStore(host, port, is_master=True, master_listen_fd=listener.detach())
        return host, port

    def meet(self, places: list[tuple[int, tuple[str, int]]]) -> list[int]:
        """Join the process group of all workers."""
        runtime = self.run.runtime
        timeout = timedelta(seconds=runtime.timeout)
        os.environ["GLOO_SOCKET_IFNAME"] = os.environ["NCCL_SOCKET_IFNAME"] = interface_name(runtime.interface)
        store = dist.TCPStore(*dict(places)[0], timeout=timeout)
        dist.init_process_group(runtime.backend, store=store, rank=self.rank, world_size=len(places), timeout=timeout)
        self._gradient = torch.zeros_like(self.vectors.x)
        model = self.networks.network(0)
        bind(model, self.vectors.read, self._gradient)
        self._parallel = DistributedDataParallel(model, init_sync=False, forward_sync_buffers=False)
        return []

    def compute_gradient(self, step: int) -> tuple[Tensor, float]:
        """Return the mean gradient and this worker's loss. A slow worker sleeps before the others need its gradient."""
        images, labels = self.streams.batches(self.data, [self.rank], [step])
        self._gradient.zero_()
        loss = self.networks.loss(self._parallel, images[0], labels[0])
        value = float(loss.detach())
        if self.delay:
            time.sleep(self.delay)
        with backward_context(self.networks.precision):
            loss.backward()
        return optim.clip_(self._gradient, self.run.optim.clip), value

    def close(self) -> None:
        """Leave the process group, so that this process can join another one."""
        super().close()
        if dist.is_initialized():
            dist.destroy_process_group()

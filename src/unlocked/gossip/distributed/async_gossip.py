"""Defines `AsyncGossip`, which adds A²CiD² to any PyTorch training loop.

Gradients are computed with the model. Separate threads average a copy x of its parameters, and the auxiliary variable
x̃, with neighbours (`averaging`). After each step of the optimiser, the model's change is added to x and x̃, and the
model receives the current x (`parameters`). A service process directs means over all workers (`server`).
"""

import atexit
import contextlib
import copy
import math
import os
import time
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from typing import Any, cast

import networkx as nx
import torch
import torch.distributed as dist

# Import this before a process group exists. Imported later, as by optimisers and DistributedDataParallel, it keeps the
# group in default arguments: its threads then outlive `destroy_process_group` and may abort the process when it exits.
import torch.distributed.nn.functional
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from unlocked.errors import MachineError, SettingError, choose
from unlocked.gossip.compression import parse_bits
from unlocked.gossip.distributed import buffers, start
from unlocked.gossip.distributed.averaging import LOG, Averaging
from unlocked.gossip.distributed.client import Client, Result, Sample
from unlocked.gossip.distributed.edits import total_norm
from unlocked.gossip.distributed.parameters import ModelVectors, as_real, hash_layout, list_trained
from unlocked.gossip.distributed.steps import Steps, run_eagerly, unwrap_model
from unlocked.gossip.distributed.weight_copies import WeightCopies
from unlocked.gossip.distributed.wire import interface_address, join_threads

VERSION = 2  # format of `state_dict`; states of version 1 have no version number
IDLE_TIMEOUTS = 30  # for which `average_` waits for a worker that answers but makes no step, e.g. as it evaluates
_EXIT_SECONDS = 6.0  # for which the end of the process waits for gossip's threads
_NO_STEP = "has seen no step, though the weights have changed: make updates by gossip.step(update)"
_UNCLOSED: set[AsyncGossip] = set()


class AsyncGossip:
    """Averages a model with those of other workers while they train. Not thread-safe.

    This is algorithm 1 of [A²CiD²](https://arxiv.org/abs/2306.08289) for any model and optimiser.
    All ranks create it at the same time. With a single process, results are bit-identical to training without gossip.

    Gossip averages the parameters that need a gradient, including the optimiser's outside the model. They may be tied,
    complex, of different types and on several devices; x has the widest type. They must be dense; their gradients need
    not be. A copy of the weights in the optimiser's state, as of a schedule-free one, is averaged with them.

    Other tensors stay local during training. At the start they get rank 0's values, and in `average_` and `mean`:

    - Buffers and frozen parameters get the mean of the finite ones. Equal ones are not sent, so a frozen base model
      costs no traffic.
    - Integer and boolean buffers get the first worker's values.
    - Sparse and quantised buffers always stay local, with a warning if they differ. So do all buffers of a module in
      which one differs in shape or type, such as a cache.

    Args:
        model: the model that this worker trains. All workers start with rank 0's parameters and buffers.
        optimizer: its optimiser; if several optimisers train the model, the one that makes its step last.
        graph: ring, complete, exponential, hypercube, torus, star, path or erdos_renyi; or a graph over the ranks, in
            which an edge with `weight=2` counts as two. A ring of two workers is a pair.
        rate: mean number of averagings per worker and gradient that is aimed at; slow links deliver fewer.
        schedule: `regular`: every gradient makes the same number of averagings due, with the neighbours in turn.
            `poisson`: random numbers and partners, as in the paper's theory.
        wait: if True, `step` blocks when averagings are more than two steps behind. If False, the backlog is dropped.
        compression: bits per value between hosts: 16, 8 or 4. None sends exact values.
        momentum: whether to use the momentum of A²CiD²; False is plain gossip, without an auxiliary variable.
        strength: factor on the graph's constant chi1; below 1, the momentum is weaker.
        process_group: the ranks that gossip, one per worker; None means all ranks.
        within: the ranks that train this worker's model together, with DistributedDataParallel.
        seed: seed of the random times and partners of averagings.
        timeout: seconds without progress until a link is given up, and without an answer until a worker is.
        workers: final number of workers if some `join` later; None means the size of the group.
        every: number of steps whose total change is added to x at once, and which count as one gradient.
        outer: function that creates an optimiser for x, which gets the model's change as a gradient.
        log: function that is called with the numbers in `statistics()`, e.g. `wandb.log`.
        log_every: steps between two such calls.

    Raises:
        SettingError: if gossip cannot work with these arguments, or if they differ between ranks.

    Examples:
        >>> import torch
        >>> from unlocked.gossip import AsyncGossip
        >>> torch.distributed.init_process_group("gloo", rank=0, world_size=1, store=torch.distributed.HashStore())
        >>> model = torch.nn.Linear(4, 1)
        >>> with AsyncGossip(model, torch.optim.SGD(model.parameters(), lr=0.1)) as gossip:
        ...     model(torch.ones(4)).backward()
        ...     gossip.step()
        ...     gossip.average_()  # returns the number of workers in the mean
        1
        >>> torch.distributed.destroy_process_group()
    """

    def __init__(
        self,
        model: nn.Module,
        optimizer: torch.optim.Optimizer,
        *,
        graph: str | nx.Graph = "ring",
        rate: float = 1.0,
        schedule: str = "poisson",
        wait: bool = False,
        compression: int | None = None,
        momentum: bool = True,
        strength: float = 1.0,
        process_group: dist.ProcessGroup | None = None,
        within: dist.ProcessGroup | None = None,
        seed: int = 0,
        timeout: float | timedelta = 60.0,
        workers: int | None = None,
        every: int = 1,
        outer: Callable[[list[Tensor]], torch.optim.Optimizer] | None = None,
        log: Callable[[dict[str, float]], object] | None = None,
        log_every: int = 100,
        _guest: start.Guest | None = None,
    ) -> None:
        start.check_numbers(every=every, log_every=log_every, **{"workers": workers} if workers is not None else {})
        start.check_numbers(0, seed=seed)
        if wait not in (False, True):
            raise SettingError("wait", wait, "must be True or False: whether steps wait for averagings")
        bits = parse_bits(compression)
        is_regular = choose("schedule", schedule, ("regular", "poisson")) == "regular"
        group = start.Group(process_group) if _guest is None else _guest
        if workers is not None and workers < group.size:
            raise SettingError("workers", workers, f"must be at least the {group.size} that start")
        self.rank = group.rank
        self.timeout = start.parse_timeout(timeout)
        self._every = every
        self._log = (log, log_every)
        self._model = model = unwrap_model(model, within)
        parameters = list_trained(model, optimizer)
        self._copies = WeightCopies()
        self._copies.search(optimizer)
        parameters += self._copies.locate()
        self._within = within
        self._rank_within = start.rank_within(parameters, process_group, within)
        settings: dict[str, Any] = {"graph": start.serialise_graph(graph), "rate": rate, "momentum": momentum}
        settings |= {"strength": strength, "seed": seed}
        self._graph, constants = start.build_network(workers=workers or group.size, **settings)
        layout_settings = {"workers": len(self._graph), "every": every, "compression": bits, "schedule": schedule}
        group.agree(model, parameters, settings | layout_settings)
        if within is not None:
            start.agree(model, parameters, settings, within)
        if self._rank_within:  # only the first rank of a worker gossips
            self._graph, constants = start.build_network(workers=1, **settings)
        self._vectors = ModelVectors(parameters, constants)
        self._vectors.layout = hash_layout(parameters, model)
        if outer is not None and not self._rank_within:
            self._vectors.set_outer_optimizer(outer)
        self._changed = self._vectors.changed  # its lock guards the following attributes
        self._counts: dict[str, Any] = {"steps": 0, "timed": 0, "seconds": 0.0}  # timed gradients, their seconds
        self._last_step_time: float | None = None  # None if the next gradient is not to be timed
        self._seconds_waited = 0.0
        self._distance = math.nan  # consensus distance in the last mean
        self.is_closed = self._sharing = self._is_reading = False
        self._joining = _guest is not None  # if so, its weights go into no mean
        self._connect(
            group, optimizer, rate, seed=seed, paced=wait, bits=bits, fixed_count=is_regular, in_turn=is_regular
        )
        _UNCLOSED.add(self)

    def _connect(
        self, group: start.Group | start.Guest, optimizer: torch.optim.Optimizer, rate: float, **options: Any
    ) -> None:
        """Connect to the optimiser, the service and the neighbours. Averagings start with the first step."""
        alone = len(self._graph) == 1
        here = interface_address("lo" if alone else os.environ.get(start.INTERFACE, "lo"))
        channel, key = (None, b"") if alone else group.service(here)
        node, rate = (0, 0.0) if alone else (self.rank, rate)
        self._averaging = Averaging(
            self._vectors, self._graph, node, rate=rate, key=key, timeout=self.timeout, **options
        )
        self._steps = Steps(
            self._model,
            optimizer,
            self._copies,
            self._vectors,
            self._averaging,
            self._after_step,
            self._within,
            self._grow,
        )
        self._service: Client | None = None
        if channel is not None:
            try:
                self._service = Client(channel, self._averaging, here, self._sample)
                self._service.workers = group.meet(self._averaging, here, self._service)
            except BaseException:
                self.close()
                raise

    @classmethod
    def join(
        cls, invitation: str, rank: int, model: nn.Module, optimizer: torch.optim.Optimizer, **options: Any
    ) -> AsyncGossip:
        """Join a running training, starting from the mean of all other workers. Needs no process group.

        Args:
            invitation: what `invitation()` returned on any worker.
            rank: rank of a worker that was lost or has not started yet.
            model: as for `AsyncGossip`.
            optimizer: likewise.
            options: `timeout`, `wait`, `outer`, `log` and `log_every`. Other settings are those of the training.

        Raises:
            MachineError: if the mean of the others cannot be formed.
        """
        guest = start.Guest(invitation, rank, start.parse_timeout(options.get("timeout", 60.0)))
        with contextlib.ExitStack() as on_error:  # the service would take the rank for occupied
            on_error.callback(guest.channel.close)
            gossip = on_error.enter_context(cls(model, optimizer, **{**guest.settings, **options}, _guest=guest))
            gossip._reset_to(gossip._request_mean("ask", gossip.timeout)[1])
            on_error.pop_all()
        gossip._joining = False
        return gossip

    def invitation(self) -> str:
        """Return a string with which another process can `join`. Keep it secret: it gives access to the training."""
        return "" if self._service is None else self._service.invitation()

    def step(self, step_fn: Callable[[], Any] | None = None) -> Any:
        """Make the optimiser's step and start the averagings that are due. Return the result of the step.

        `step_fn` makes the step if `optimizer.step` does not, e.g. `lambda: scaler.step(optimizer)`.
        Calling `optimizer.step()` directly has the same effect; after it, this method does nothing until there is a new
        gradient. It waits for averagings only with `wait`, after a load, and for at most 50 ms if steps outrun those on
        their own host. After the step, it raises `MachineError` if this worker's averagings have ended with an error.
        """
        return self._steps.make(step_fn)

    @run_eagerly
    def refresh_(self) -> None:
        """Give the model the averagings since the last step. Call it between loading a batch and the forward pass.

        It waits for no neighbour. It does nothing while the model holds a change that gossip has not taken up: a load,
        an edit, or steps that `every` has held back.
        """
        if self._within is not None:
            raise SettingError("within", "given", "must be left out for refresh_(), which changes one rank's model")
        self._steps.check()
        self._vectors.refresh_model()

    def _grow(self, parameters: list[Tensor]) -> None:
        """Average these parameters from now on, with the neighbours that train the same ones."""
        vectors = self._vectors
        sharded = any(hasattr(p, "to_local") for p in vectors.parameters)
        if sharded or vectors.outer is not None or self._within is not None:
            if self._copies.keys:
                right = "keeps a copy of the weights, which cannot be averaged with `outer`, `within` or FSDP"
                raise SettingError("optimizer's state", ", ".join(sorted(self._copies.keys)), right)
            right = (
                "must stay the same with `outer`, `within` or FSDP: before they change, call average_() and close(); "
                "then make another AsyncGossip, on all ranks, which begins with rank 0's model"
            )
            raise SettingError("model", "its trained parameters", right)

        def change() -> None:
            vectors.grow(parameters)
            vectors.layout = hash_layout(parameters, self._model)

        self._averaging.change_layout(change)
        if self._service is not None:
            self._service.say("about", {"layout": vectors.layout})

    def _after_step(self) -> None:
        """Handle a step of the optimiser."""
        self._counts["steps"] += 1
        if self._averaging.stop_reason and not self.is_closed:
            raise MachineError(f"rank {self.rank} would train on without gossip: {self._averaging.stop_reason}")
        if self._counts["steps"] % self._every:
            self._vectors.defer_step()
            if self._averaging.is_paused:
                self._averaging.resume()
        else:
            self._publish_step()
        if self._service is not None:
            self._service.report(self._counts["timed"], self._counts["seconds"])
        log, every = self._log
        if log is not None and self._counts["steps"] % every == 0:
            log({name: value for name, value in self.statistics().items() if isinstance(value, (int, float))})

    def _publish_step(self) -> None:
        """Add the model's change to x, start the averagings that are due, and copy the current x to the model."""
        now = time.perf_counter()
        if self._last_step_time is not None:  # the first gradient is not timed, because it often takes much longer
            self._counts["timed"] += 1
            self._counts["seconds"] += now - self._last_step_time
            if math.isinf(self._vectors.unit):  # until the service sends the mean over all workers
                self._vectors.unit = self._counts["seconds"]
        self._last_step_time = now
        if self._averaging.must_wait():
            self._wait(lambda: not self._averaging.must_wait())
        if self._averaging.is_paused:
            self._averaging.resume()
        self._averaging.after_step(self._vectors.step)
        self._copy_to_model()

    def _copy_to_model(self) -> None:
        """Copy the current x to the model, on all ranks that train it together."""
        if self._within is not None:
            dist.broadcast(self._vectors.read, group=self._within, group_src=0)
            if self._rank_within:
                self._vectors.reset_to(self._vectors.read)
        self._vectors.copy_to_model()

    def _wait(self, condition: Callable[[], Any], seconds: float | None = None) -> bool:
        """Wait until a condition holds, gossip has ended, or `seconds` are over. Return whether the condition holds."""
        begun = time.perf_counter()
        with self._changed:
            self._changed.wait_for(lambda: condition() or self._averaging.stop_reason, seconds)
            self._seconds_waited += time.perf_counter() - begun
            return bool(condition())

    @run_eagerly
    def average_(self, timeout: float | timedelta | None = None) -> int:
        """Replace parameters, x̃ and buffers by their means over all workers. Return the number of workers in it.

        Waits until all have called this method, as long as they make steps. Workers that have ended, died or stopped
        answering, and weights that are not finite, are left out with a warning. No worker averages with this one until
        its next `step`.

        Args:
            timeout: seconds for which a worker that answers may make no step; by default 30 times the constructor's.

        Raises:
            MachineError: if the mean cannot be formed, or the others have formed it while this worker was out of
                reach. The model is then unchanged, and can be saved or trained on.
        """
        seconds = IDLE_TIMEOUTS * self.timeout if timeout is None else start.parse_timeout(timeout)
        self._steps.check()
        if self._service is not None and self._has_missed_all_steps():
            LOG.warning("rank %d has made no averagings: it %s", self.rank, _NO_STEP)
        self._last_step_time = None
        self._averaging.pause()
        self._steps.accept_change(is_final=True)
        self._vectors.flush()
        with self._changed:
            self._sharing = True
            if self._service is not None:
                self._service.verdict = None  # discard the previous one
        workers = 0  # if there is no mean
        try:
            workers, mean = self._request_mean("share", seconds)
            self._reset_to(mean)
        except MachineError:
            if self._within is not None:
                start.all_gather(workers, self._within)
            raise
        finally:
            with self._changed:
                self._sharing = False
                self._changed.notify_all()
        if self._within is not None and not (workers := start.all_gather(workers, self._within)[0]):
            raise MachineError(f"rank {self._rank_within} of a worker has no mean: its first rank says why")
        self._vectors.refresh_model()  # without other workers, x may hold a step of `outer`
        if self._within is not None:
            self._copy_to_model()
            start.broadcast_untrained(self._model, self._vectors.parameters, self._within)
        return workers

    def _reset_to(self, mean: Result | None) -> None:
        """Set the model, x, x̃ and the buffers to a mean, unless it is None."""
        if mean is not None:
            self._averaging.forget_unconfirmed()
            self._vectors.reset_to(torch.from_numpy(mean.x))
            for tensor, value in mean.others:
                buffers.overwrite(tensor, value)

    @run_eagerly
    def mean(self, timeout: float | timedelta | None = None) -> dict[str, Any]:
        """Return the model's `state_dict` with the means of parameters and buffers over all workers.

        One worker can call this alone, at any time, to evaluate or save the mean: the others continue to train, and no
        model changes. Workers that do not answer within `timeout` seconds are left out, with a warning.

        Raises:
            MachineError: if the mean cannot be formed.
        """
        if self._rank_within:
            raise SettingError(
                "mean", f"rank {self._rank_within} of a worker", "must be asked for by the worker's first rank"
            )
        self._steps.check()
        self._is_reading = True
        try:
            _, mean = self._request_mean("ask", start.parse_timeout(self.timeout if timeout is None else timeout))
            x = self._read_x() if mean is None else torch.from_numpy(mean.x)
        finally:
            with self._changed:
                self._is_reading = False
        pieces = dict(zip(map(id, self._vectors.parameters), self._vectors.pieces(x), strict=True))
        others = {} if mean is None else {id(tensor): value for tensor, value in mean.others}
        state = self._model.state_dict(keep_vars=True)
        for name, tensor in state.items():
            if isinstance(tensor, Tensor) and not is_lazy(tensor):
                state[name] = tensor.detach().clone()
                if id(tensor) in pieces:
                    as_real(state[name]).copy_(pieces[id(tensor)])
                elif id(tensor) in others:
                    buffers.overwrite(state[name], others[id(tensor)])
        return state

    def _read_x(self) -> Tensor:
        """Return x; as a copy with the model's changes if no step can be under way."""
        vectors = self._vectors
        with vectors.locked():
            if not (self._is_reading or vectors.edits.loads):
                return vectors.x
            x = vectors.x.clone()
            vectors.preview(vectors.find_change(is_final=True), x)
            return x

    def _sample(self) -> Sample:
        """Return this worker's contribution to a mean, once a pending result of `average_` is applied."""
        vectors = self._vectors
        with self._changed:
            self._changed.wait_for(lambda: not self._sharing or not cast(Client, self._service).verdict, self.timeout)
            if self._sharing and not self._averaging.wait_until_settled():
                raise TimeoutError("an exchange has not ended in time")
        with vectors.locked():
            tensors = buffers.list_untrained(self._model, self._steps.watch.frozen)
            return Sample(buffers.to_array(self._read_x()), vectors.layout, not self._joining, tensors)

    def _request_mean(self, word: str, seconds: float) -> tuple[int, Result | None]:
        """Request a mean by the message `word`. Return its number of workers and values, or (1, None) if alone."""
        if (service := self._service) is None:
            return 1, None
        begun = time.perf_counter()
        verdict, mean = service.mean(word, seconds)
        self._seconds_waited += time.perf_counter() - begun
        if mean is None:
            raise MachineError(f"rank {self.rank} has no mean, and keeps its own weights: {verdict.failure}")
        service.notice(verdict, service.workers - {*verdict.ranks} - ({self.rank} if self._joining else set()))
        self._distance = verdict.distance
        return len(verdict.ranks), mean

    @run_eagerly
    def statistics(self) -> dict[str, Any]:
        """Return this worker's statistics so far.

        - `steps`, `averagings`: their numbers. `peers`: averagings with each neighbour, by rank.
        - `owed`: averagings that are due and not yet made.
        - `rate_share`: the part of `rate` that the slowest link of any worker has recently delivered.
        - `lost`, `failed`: workers that have left, and neighbours whose link is down; the reasons by rank.
        - `seconds_waited`: in `step`, `average_` and `mean`.
        - `gradient_seconds`: the unit of time, the mean over all workers of the time between two steps. Until the
          service has sent it, this worker's own. The first gradient, and the first after `average_`, do not count.
        - `consensus_distance`: mean squared distance of the workers from their mean, when this one last received it.
        - `peer_distance`: squared distance to the last neighbour, before the averaging.
        - `gossip`: "runs", "alone" (one process), or why it or the service has stopped.
        """
        with self._changed:
            peers = self._averaging.asked + self._averaging.answered
            return {
                "steps": self._counts["steps"],
                "owed": self._averaging.owed,
                "averagings": peers.total(),
                "rate_share": self._vectors.share,
                "peers": dict(sorted(peers.items())),
                "lost": {} if self._service is None else {**self._service.lost},
                "failed": {**self._averaging.failed},
                "seconds_waited": self._seconds_waited,
                "gradient_seconds": self._vectors.unit,
                "consensus_distance": self._distance,
                "peer_distance": self._vectors.distance,
                "gossip": self._averaging.stop_reason or self._describe_status(),
            }

    def _describe_status(self) -> str:
        if self._service is None:
            return "alone"
        return self._service.failure or (_NO_STEP if self._has_missed_all_steps() else "runs")

    def _has_missed_all_steps(self) -> bool:
        vectors = self._vectors
        return not (self._counts["steps"] or vectors.is_stepping or vectors.edits.loads) and vectors.has_moved()

    def state_dict(self) -> dict[str, Any]:
        """Return this worker's x, x̃, counters, buffers and outer optimiser's state, to be saved with its model's."""
        with contextlib.suppress(SettingError):  # saving is possible even if training is not
            self._steps.check()
        averaging = self._averaging
        vectors = self._vectors
        with vectors.locked():
            if vectors.chunk_times:
                vectors.mix()
            change = vectors.find_change()
            x = vectors.x.clone()
            x_tilde = vectors.x_tilde.clone() if vectors.constants.momentum else x
            ahead = vectors.preview(change, x, x_tilde)
            age = vectors.age()
            counts = {**self._counts, "owed": averaging.owed}
            peers = {"asked": {**averaging.asked}, "answered": {**averaging.answered}}
        length = self._count_trained_entries()
        x = x[:length].to("cpu", copy=length < len(x))
        x_tilde = x_tilde[:length].to("cpu", copy=length < len(x_tilde)) if vectors.constants.momentum else x
        rest: dict[str, Any] = {"model_norm": total_norm(vectors.list_values()), "copies": sorted(self._copies.keys)}
        if vectors.outer is not None:
            rest |= {"outer": copy.deepcopy(vectors.outer.state_dict()), "ahead": ahead.cpu()}
            vectors.reset_outer(change, rest["outer"]["state"])
        saved = buffers.list_persistent(self._model)  # resuming restores them, as the start has copied rank 0's
        rest["buffers"] = {name: buffer.detach().cpu().clone() for name, buffer in saved.items()}
        return {"version": VERSION, "x": x, "x_tilde": x_tilde, "age": age, "counts": counts, "peers": peers, **rest}

    def _count_trained_entries(self) -> int:
        """Return the length of x without the optimisers' copies of the weights, which their own states hold."""
        copies = {*self._copies.locate()}
        return sum(as_real(p).numel() for p in self._vectors.parameters if p not in copies)

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Load a `state` from `state_dict`, on each rank its own, before the first step. The model receives x."""
        vectors = self._vectors
        averaging = self._averaging
        self._steps.check()
        check_state(state, self._count_trained_entries())
        self._copies.keys.update(state.get("copies", ()))
        x, x_tilde = map(vectors.append_copies, (state["x"], state["x_tilde"]))
        counts = {**state["counts"]}
        averaging.hold()  # no averagings until the first step
        with self._changed:
            averaging.owed = counts.pop("owed")
            self._counts = counts
            averaging.asked = Counter(state["peers"]["asked"])
            averaging.answered = Counter(state["peers"]["answered"])
            averaging.skip_draws(counts["steps"] // self._every)
        averaging.forget_unconfirmed()
        vectors.reset_to(x)
        vectors.replacements += 1
        if vectors.constants.momentum:
            vectors.restore(x, x_tilde, vectors.m)
        if counts["timed"]:
            vectors.begin(counts["seconds"] / counts["timed"], state["age"])
        if vectors.outer is not None and "outer" in state:
            vectors.outer.load_state_dict(copy.deepcopy(state["outer"]))
            vectors.restore_deferred(state["ahead"])
        vectors.edits.saved_norm = state.get("model_norm", math.nan)
        for name, buffer in buffers.list_persistent(self._model).items():
            value = state.get("buffers", {}).get(name)
            if value is not None and value.shape == buffer.shape and not buffer.is_meta:
                buffers.overwrite(buffer, value)

    def close(self) -> None:
        """End this worker's gossip after the exchange under way. The other workers continue."""
        if self.is_closed:
            return
        self.is_closed = True
        _UNCLOSED.discard(self)
        self._steps.close()
        self._averaging.hold()
        if self._service is not None:
            self._service.leave()
        self._averaging.close()
        if self._service is not None:
            self._service.close()

    def __enter__(self) -> AsyncGossip:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@atexit.register
def _end_threads() -> None:
    """End gossip's threads before Python does: one that it stops inside torch aborts the process."""
    for gossip in [*_UNCLOSED]:
        gossip._averaging.disconnect()
        if gossip._service is not None:
            gossip._service.closing.set()
            gossip._service.close()
    join_threads(_EXIT_SECONDS)


def _close_inherited_sockets() -> None:
    """Close the parent's connections in a forked process, such as a worker of a data loader.

    Otherwise they would stay open if this process outlives its parent, and other workers would not notice the loss.
    """
    while _UNCLOSED:
        gossip = _UNCLOSED.pop()
        if gossip._service is not None:
            for sock in (gossip._service.channel.sock, *gossip._averaging.list_sockets()):
                sock.close()


os.register_at_fork(after_in_child=_close_inherited_sockets)


def check_state(state: dict[str, Any], length: int) -> None:
    """Raise `SettingError` unless `state_dict` of this or an earlier release returned `state`, for the same model."""
    if not {"x", "x_tilde", "counts"} <= {*state}:
        raise SettingError("state", ", ".join([*map(str, state)][:3]), "must be what AsyncGossip.state_dict() returned")
    if state.get("version", 1) > VERSION:
        right = f"comes from a later release; this one reads versions up to {VERSION}"
        raise SettingError("state's version", state["version"], right)
    if len(state["x"]) != length:
        raise SettingError("state's parameters", len(state["x"]), f"must be those of this model, which trains {length}")

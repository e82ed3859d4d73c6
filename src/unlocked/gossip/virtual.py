"""Provides `simulate`, which trains many workers in one process on a custom loss, without a cluster."""

import math
from collections.abc import Callable
from functools import partial
from numbers import Real
from typing import Any

import networkx as nx
import numpy as np
import torch
from torch import Tensor

from unlocked.errors import SettingError
from unlocked.gossip import schedule, topology
from unlocked.gossip.compression import count_bytes, decode, encode, move_base_, parse_bits
from unlocked.gossip.distributed.ledger import to_float_array
from unlocked.gossip.distributed.start import build_network, check_numbers, serialise_graph
from unlocked.gossip.momentum import Constants, average_, mix_
from unlocked.gossip.simulator import Engine, consensus
from unlocked.gossip.workers import GradientSource
from unlocked.optim import Sgd

Losses = Callable[[Tensor, Tensor], Tensor]  # (parameters (k, d), worker numbers (k,)) -> losses (k,)


class CustomLoss(GradientSource):
    """Gradients of a custom function that returns the losses of several workers at once."""

    def __init__(self, losses: Losses) -> None:
        self.losses = losses

    def stacked(self, workers: list[int], steps: list[int], vectors: Tensor) -> tuple[Tensor, Tensor]:
        x = vectors.detach().requires_grad_()
        with torch.enable_grad():
            losses = self.losses(x, torch.tensor(workers, device=x.device))
        if losses.shape != (len(workers),):
            raise SettingError("loss", tuple(losses.shape), f"must give one number per worker: ({len(workers)},)")
        return torch.autograd.grad(losses.sum(), x)[0], losses.detach()


class CompressedEngine(Engine):
    """An engine whose workers exchange quantised deltas to a base, as `AsyncGossip` does (see `compression`)."""

    def __init__(self, start: Tensor, *arguments: Any, graph: nx.Graph, bits: int, **options: Any) -> None:
        super().__init__(start, *arguments, **options)
        self.bits = bits
        equal = [(min(i, j), max(i, j)) for i, j in graph.edges if torch.equal(start[i], start[j])]
        self.bases = {
            edge: to_float_array(start[edge[0]].cpu()).copy() for edge in equal
        }  # others start with exact vectors

    def communicate(self, i: np.ndarray, j: np.ndarray, times: np.ndarray) -> None:
        for first, second, time in zip(i.tolist(), j.tolist(), times.tolist(), strict=True):
            for worker in (first, second):
                mix_(self.x[worker], self.x_tilde[worker], self.constants.eta, time - float(self.last[worker]))
            sent = [to_float_array(self.x[worker].cpu()) for worker in (first, second)]
            if (base := self.bases.get((first, second))) is None:
                self.bases[first, second] = (sent[0] + sent[1]) / 2
            else:
                sent = [decode(encode(vector - base, self.bits), len(base), self.bits) for vector in sent]
                move_base_(base, *sent)
            difference = torch.from_numpy(sent[0] - sent[1]).to(self.x)
            average_(self.x[first], self.x_tilde[first], difference, self.constants)
            average_(self.x[second], self.x_tilde[second], -difference, self.constants)
        self.last[i] = self.last[j] = times
        self.averagings[i, j] += 1


def achievable_rate(graph: nx.Graph, rate: float, transfer: float) -> float:
    """Return the rate at which the busiest worker's link is full, or `rate` if that is lower.

    An averaging occupies the links of both its workers for `transfer` gradient times.
    """
    load = float(topology.laplacian(graph, rate).diagonal().max()) * transfer
    return rate / load if load > 1 else rate


def simulate(
    loss: Losses,
    start: Tensor,
    *,
    lr: float,
    steps: int,
    graph: str | nx.Graph = "ring",
    rate: float = 1.0,
    transfer: float = 0.0,
    compression: int | None = None,
    momentum: bool = True,
    strength: float = 1.0,
    constants: Constants | None = None,
    seed: int = 0,
) -> tuple[Tensor, list[float]]:
    """Train n workers by SGD and gossip in simulated time.

    The events depend only on `seed`, `graph` and the achieved rate, so that compared methods have the same events.

    Args:
        loss: Takes the parameters (k, d) of some workers and the numbers (k,) of these workers. Returns one loss for
            each, (k,).
        start: Initial parameters (n, d).
        lr: Learning rate of SGD.
        steps: Mean number of gradients per worker.
        graph: A graph's name or a `networkx.Graph`, as for `AsyncGossip`.
        rate: Mean number of averagings of a worker per gradient that is aimed at.
        transfer: Gradient times that a worker's link needs for an uncompressed vector. If it cannot deliver `rate`,
            there are fewer averagings, and the momentum follows their rate.
        compression: Bits per value, as for `AsyncGossip`. A transfer takes less time in proportion to its bytes.
        momentum: Whether to use the momentum of A²CiD².
        strength: Strength of this momentum. The paper uses 1.
        constants: Used instead of those of A²CiD², to change the method itself.
        seed: For the events and random graphs.

    Returns:
        The parameters (n, d), and a list of `steps` consensus distances, one after every n gradients.

    Raises:
        SettingError: If an argument or the shape of the losses is invalid.

    Examples:
        >>> import torch
        >>> from unlocked.gossip import simulate
        >>> x, distances = simulate(lambda x, _: (x - 1).square().sum(1), torch.zeros(8, 2), lr=0.1, steps=50)
        >>> round(float(x.mean()), 2)
        1.0
    """
    check_numbers(steps=steps)
    if start.dim() != 2 or len(start) < 2:
        raise SettingError("start", tuple(start.shape), "must have a row for each of at least two workers")
    if not (isinstance(transfer, Real) and 0 <= transfer < math.inf):
        raise SettingError("transfer", transfer, "must be a number of gradient times, at least 0")
    (workers, length) = start.shape
    bits = parse_bits(compression)
    network, _ = build_network(serialise_graph(graph), workers, rate, False, strength, seed)
    rate = achievable_rate(network, rate, transfer * (count_bytes(length, bits) / start[0].nbytes if bits else 1))
    _, default_constants = build_network(serialise_graph(graph), workers, rate, momentum, strength, seed)
    events = schedule.poisson(network, rate, workers * steps, seed)
    rates = [lr] * int(events.gradients_per_worker().max())
    sgd = Sgd(0.0, torch.zeros_like(start[0]), rates)
    source = CustomLoss(loss)
    kind: Callable[..., Engine] = partial(CompressedEngine, graph=network, bits=bits) if bits else Engine
    engine = kind(
        start.clone(), constants or default_constants, sgd, dynamics="exact", batched=True, read_at_start=False
    )
    distances = []
    for part in events.cut([workers * (step + 1) for step in range(steps)]):
        for gradients, averagings in schedule.levels(events, part):
            engine.execute(events, gradients, averagings, source)
        distances.append(consensus(engine, events.time[part.stop - 1])[1]["consensus_distance"])
    return engine.x, distances

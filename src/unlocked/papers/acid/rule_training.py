"""Trains with a user's gossip rule, on the events, batches and optimiser of the baseline."""

import copy
import functools
from collections.abc import Iterator, Mapping
from typing import Any

import networkx as nx
import numpy as np
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

from unlocked import optim, registry
from unlocked.gossip import rules, topology
from unlocked.gossip.momentum import Constants
from unlocked.gossip.options import parse_options
from unlocked.gossip.simulator import Engine
from unlocked.gossip.workers import GradientSource
from unlocked.papers.acid.settings import Baseline
from unlocked.papers.acid.training import GossipTraining
from unlocked.vision.data import Dataset


def _is_plain(value: Any) -> bool:
    """Return whether a checkpoint can hold a value."""
    if type(value) in (list, tuple, dict):
        return all(map(_is_plain, value.items() if isinstance(value, Mapping) else value))
    return value is None or type(value) in (Tensor, bool, int, float, str)


class _RuleEngine(Engine):
    """Takes over the vectors of an engine, and leaves their updates to one instance of the run's rule per worker."""

    def __init__(self, engine: Engine, run: Baseline) -> None:
        vars(self).update(vars(engine), together=False)
        self.stack = self.x.new_empty(min(self.group_size, run.workers) if self.batched else 0, self.x.shape[1])
        self._name = run.method
        self.sent = 0  # bytes of the tensors in all messages
        graph = topology.build(run.graph, run.workers, run.seed)
        rule: Any = functools.partial(rules.RULES[run.method], **parse_options(run.method, run["options"]))
        self._workers = [rule(x.clone(), graph.copy(), run.rate, rank) for rank, x in enumerate(self.x)]
        self.state()  # refuses now what a checkpoint would refuse later

    def _call(self, rank: int, method: str, *arguments: Any, publish: bool = True) -> Any:
        """Call a method of a worker. To `publish` is to copy its `x` to the engine, where gradients are taken."""
        worker = self._workers[rank]
        result = getattr(worker, method)(*arguments)
        registry.check_shape("gossip rule", self._name, worker.x, self.x.shape[1:], f"x after {method}")
        if publish:
            self.x[rank] = worker.x
        return result

    def _compute_apart(
        self, workers: np.ndarray, steps: list[int], elapsed: np.ndarray, rates: list[float], source: GradientSource
    ) -> None:
        ranks = workers.tolist()
        for rank, time in zip(ranks, elapsed.tolist(), strict=True):
            self._call(rank, "elapse", time, publish=self.reads_mixed)
        for rank, gradient, lr in zip(ranks, self.take_gradients(ranks, steps, source), rates, strict=True):
            if not self.reads_mixed:
                self.x[rank] = self._workers[rank].x
            optim.momentum_(self.m[rank], gradient, self.x[rank], self.sgd.decay, self.sgd.momentum)
            self._call(rank, "descend", self.m[rank].clone(), lr)
            if self.read is not self.x:
                self.read[rank] = self.x[rank]

    def communicate(self, i: np.ndarray, j: np.ndarray, times: np.ndarray) -> None:
        for *pair, time in zip(i.tolist(), j.tolist(), times.tolist(), strict=True):
            for rank in pair:
                self._call(rank, "elapse", time - float(self.last[rank]))
            messages = [copy.deepcopy(self._call(rank, "send")) for rank in pair]
            self.sent += sum(leaf.nbytes for leaf in tree_leaves(messages) if isinstance(leaf, Tensor | np.ndarray))
            for rank, message in zip(pair, reversed(messages), strict=True):
                self._call(rank, "receive", message)
        self.last[i] = self.last[j] = times
        self.averagings[i, j] += 1

    def now(self, worker: int, time: float) -> tuple[Tensor, Tensor]:
        later = copy.copy(self._workers[worker])
        vars(later).update(copy.deepcopy(self._state_of(later)))
        later.elapse(time - float(self.last[worker]))
        return later.x, self.x_tilde[worker]

    def _state_of(self, worker: rules.Rule) -> dict[str, Any]:
        state = {name: value for name, value in vars(worker).items() if not isinstance(value, (nx.Graph, Constants))}
        for name, value in state.items():
            state[name] = value.item() if isinstance(value, np.generic) else value
            right = f"its {name} must be a tensor, a number, or a list or dict of them, not a {type(value).__name__}"
            registry.require("gossip rule", self._name, _is_plain(state[name]), right)
        registry.check_shape("gossip rule", self._name, state.get("x"), self.x.shape[1:], "x")
        return state

    def state(self) -> dict[str, Any]:
        return super().state() | {"workers": [*map(self._state_of, self._workers)]}

    def restore(self, state: dict[str, Any]) -> None:
        for name, tensor in super().state().items():
            tensor.copy_(state[name])
        for worker, saved in zip(self._workers, state["workers"], strict=True):
            vars(worker).update(tree_map_only(Tensor, lambda tensor: tensor.to(self.x.device), copy.deepcopy(saved)))


class RuleTraining(GossipTraining):
    """Network training by a registered rule."""

    engine: _RuleEngine

    def __init__(self, run: Baseline, data: Dataset) -> None:
        super().__init__(run, data)
        self.engine = _RuleEngine(self.engine, run)
        self._sent = [0] * self.spans  # bytes, up to each evaluation

    def advance(self, span: int, skip: int) -> Iterator[None]:
        for _ in super().advance(span, skip):
            self._sent[span] = self.engine.sent
            yield

    def _count_bytes(self, communications: np.ndarray) -> np.ndarray:
        return np.array(self._sent)

    def state(self) -> dict[str, Any]:
        return super().state() | {"sent": self._sent}

    def restore(self, state: dict[str, Any]) -> None:
        super().restore(state)
        self._sent = [*state.get("sent", self._sent)]
        self.engine.sent = max(self._sent)

"""Finds the copies of the weights in optimisers' states, so that gossip averages them along with the weights.

Schedule-free optimisers, Lookahead and those with master weights compute the model's values from such a copy. If it
stayed local, it would pull each model away from the mean again. Nothing declares a copy, so its values have to show it.
"""

import math
from collections.abc import Sequence
from typing import Any
from weakref import WeakKeyDictionary

import torch
from torch import Tensor

from unlocked.errors import SettingError
from unlocked.gossip.distributed.edits import total_norm
from unlocked.gossip.distributed.parameters import as_real, list_optimised, local_shard

# Keys of torch's own optimisers, which others use in the same sense. No weights are computed from ASGD's `ax`.
_TORCH_KEYS = frozenset(
    {"acc_delta", "ax", "d", "exp_avg", "exp_avg_sq", "exp_inf", "grad_avg", "max_exp_avg_sq", "momentum_buffer"}
    | {"prev", "prev_flat_grad", "square_avg", "step", "step_size", "sum", "variance"}
)
_FIRST_WEIGHTS_KEY = "x0"  # of dual averaging: MADGRAD, and D-Adaptation's SGD and AdaGrad
_MAX_DISTANCE = 0.5  # of a copy from the weights, as a fraction of their norm
_CHANCE = 1e-4  # roughly, that other values of a tiny model are taken for a copy


class WeightCopies:
    """The copies that have been found so far. Each has a tensor here that shares its memory."""

    def __init__(self) -> None:
        self.keys: set[str] = set()  # under which a state holds copies
        self._other_keys = {*_TORCH_KEYS}
        self._copies: dict[tuple[int, str], tuple[Any, Tensor, Tensor]] = {}  # optimiser, parameter and that tensor
        self._calls = WeakKeyDictionary[Any, int]()

    def search(self, optimizer: Any) -> None:
        """Look for copies in an optimiser's state, at the 1st, 2nd, 4th, 8th ... call, as some are made late.

        A key is judged by its first values that are not zero. Later ones differ more between workers, who must agree.
        """
        calls = self._calls[optimizer] = self._calls.get(optimizer, 0) + 1
        if calls.bit_count() > 1 or not (state := getattr(optimizer, "state", None)):
            return
        parameters = [p for p in list_optimised(optimizer) if p.requires_grad]
        for key in sorted({str(key) for p in parameters for key in state.get(p, ())} - (self._other_keys - self.keys)):
            holders = [p for p in parameters if key in state.get(p, ())]
            values = [state[p][key] for p in holders]
            if key in self.keys or is_copy(values, holders):
                self._add(optimizer, key, parameters)
            elif any(isinstance(value, Tensor) and local_shard(value).any() for value in values):
                self._other_keys.add(key)

    def _add(self, optimizer: Any, key: str, parameters: list[Tensor]) -> None:
        """Add all parameters, also those without a state yet, so that all workers have the same vectors."""
        if key == _FIRST_WEIGHTS_KEY:
            right = f"computes the weights anew from its state {key!r}, which undoes all averagings: take another"
            raise SettingError("optimizer", type(optimizer).__name__, right)
        self.keys.add(key)
        dtype = next(state[key].dtype for state in map(optimizer.state.get, parameters) if state and key in state)
        for p in parameters:
            known = self._copies.get((id(p), key))
            self._copies[id(p), key] = optimizer, p, known[2] if known else local_shard(p).to(dtype, copy=True)

    def locate(self) -> list[Tensor]:
        """Return the copies, at the memory that they have now: a step or a load may have replaced a state's tensors."""
        for (_, key), (optimizer, p, tensor) in self._copies.items():
            if (copy := optimizer.state.get(p, {}).get(key)) is not None:
                tensor.data = local_shard(copy)
        return [tensor for _, _, tensor in self._copies.values()]


def is_copy(states: Sequence[Any], parameters: Sequence[Tensor]) -> bool:
    """Return whether these entries of a state are near their parameters, and nearer than to the gradients.

    Entries that share a parameter's memory, as after a sharpness-aware step, are no copy.
    """
    if not all(
        isinstance(state, Tensor) and (state.shape, state.layout) == (p.shape, p.layout)
        for state, p in zip(states, parameters, strict=True)
    ):
        return False
    weights = [*map(as_real, parameters)]
    size = sum(map(Tensor.numel, weights))
    if not size or any(
        p.numel() and p.data_ptr() == as_real(state).data_ptr() for p, state in zip(weights, states, strict=True)
    ):
        return False
    distance = _measure_distance(states, parameters)
    gradients = [torch.zeros_like(p) if p.grad is None else p.grad.to_dense() for p in parameters]
    tolerance = min(_MAX_DISTANCE, _CHANCE ** (1 / size))
    return distance < tolerance * total_norm(weights) and distance < _measure_distance(states, gradients)


def _measure_distance(tensors: Sequence[Tensor], others: Sequence[Tensor]) -> float:
    pairs = zip(map(local_shard, tensors), map(local_shard, others), strict=True)
    return math.hypot(*(total_norm([tensor.to(other) - other]) for tensor, other in pairs))

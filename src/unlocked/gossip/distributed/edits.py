"""Finds out what a training script has done to its model between two steps.

A load replaces parameters: `load_state_dict`, or a large change by hand. An edit, such as clipping, shifts them.
Weights that were swapped out and back are neither. Nothing in here changes a tensor.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

_HABIT_STEPS = 10  # after so many steps in a row with a load, loads count as edits; else no averaging would last


class Change(NamedTuple):
    """What has happened to the parameters, by their indices."""

    loaded: Sequence[int] = ()
    edited: Sequence[int] = ()
    is_far: bool = False  # whether the loaded weights are too far from the old ones to be averaged with them


def total_norm(tensors: Sequence[Tensor]) -> float:
    norms = [torch.linalg.vector_norm(t, dtype=torch.promote_types(t.dtype, torch.float32)) for t in tensors]
    return math.hypot(*map(float, norms))


class _LoadHook:
    """Reports the index of each parameter of a module that `load_state_dict` is about to write."""

    def __init__(self, indices: dict[str, int], report: Callable[[int], None]) -> None:
        self._indices = indices
        self._report = report

    def __call__(self, _module: nn.Module, state: dict[str, Any], prefix: str, *_: object) -> None:
        for name, index in self._indices.items():
            if prefix + name in state:
                self._report(index)

    def __reduce__(self) -> tuple[Any, ...]:
        """Give copies and pickles of the model a built-in that ignores its arguments, so that they need no gossip."""
        return getattr, ("", "format")


def hook_loads(model: nn.Module, parameters: list[Tensor], report: Callable[[int], None]) -> list[Any]:
    """Report loads of these parameters, tied ones once. Return the handles of the hooks."""
    unhooked = {p: index for index, p in enumerate(parameters)}
    handles = []
    for module in model.modules():
        if indices := {name: unhooked.pop(p) for name, p in module.named_parameters(recurse=False) if p in unhooked}:
            handles.append(module.register_load_state_dict_pre_hook(_LoadHook(indices, report)))
    return handles


class Edits:
    """Tracks writes to the parameters, to tell `load_state_dict` from other edits."""

    def __init__(self) -> None:
        self.loads: dict[int, int] = {}  # by parameter: how often it was replaced since it had the last step's values
        self.is_edited = False  # since the last step
        self.was_edited = False  # before the last step
        self.saved_norm: float | None = None  # after resuming: of the model that goes with the state; nan if unknown
        self._has_load = False
        self._streak = 0  # steps in a row with a load

    def count_load(self, index: int, is_unchanged: bool) -> None:
        """Count a load of a parameter. `is_unchanged`: whether it still, or again, has the last step's values."""
        self._has_load = True
        if self._streak < _HABIT_STEPS:
            earlier = self.loads.get(index, 0)
            self.loads[index] = 1 if is_unchanged and earlier != 1 else 2

    def end_step(self) -> None:
        self._streak = self._streak + 1 if self._has_load else 0
        self.was_edited = self.is_edited
        self.is_edited = self._has_load = False
        self.loads = {}
        self.saved_norm = None

    def classify(self, before: list[Tensor], now: list[Tensor], far: float, is_final: bool) -> Change:
        """Compare the parameters with their values after the last step.

        Args:
            far: the fraction of their norm from which a change is large.
            is_final: whether a mean follows instead of a step. Then every change is a load.
        """
        changed = [k for k, old in enumerate(before) if not torch.equal(old, now[k].to(old))]
        if not changed and {*self.loads.values()} != {1}:
            return Change()
        distance = math.hypot(*(total_norm([now[k] - before[k]]) for k in changed))
        is_far = not distance <= far * total_norm(before)
        if self._is_saved_model(now, if_unknown=not (is_far or is_final)):
            return Change(edited=changed)
        if self.was_edited and not self.loads and math.isfinite(distance):  # e.g. noise at every step
            is_far = False
        if is_far or is_final:
            return Change(sorted({*changed, *self.loads}), is_far=is_far)
        return Change([*self.loads], [k for k in changed if k not in self.loads])

    def _is_saved_model(self, values: list[Tensor], if_unknown: bool) -> bool:
        """Return whether a script that resumes has loaded the model's state after that of the gossip."""
        if self.saved_norm is None:
            return False
        if math.isnan(self.saved_norm):
            return if_unknown
        return math.isclose(total_norm(values), self.saved_norm, rel_tol=1e-6)

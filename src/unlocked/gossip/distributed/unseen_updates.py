"""Notices a training loop that updates the weights by hand, where no hook of an optimiser can see it.

Gossip cannot follow such updates, because it does not know when the model may be written to. They show as gradients at
ever new weights. Accumulation stays at the same weights, and a sharpness-aware method comes back to them.
"""

import math
from collections.abc import Callable
from functools import partial

import torch
from torch import Tensor
from torch.utils.hooks import RemovableHandle

from unlocked.errors import SettingError
from unlocked.gossip.distributed.parameters import ModelVectors

MAX_UPDATES = 8  # between two steps
_ROUNDING = 1e-6  # as a fraction of a parameter's norm: what may be left when a perturbation is subtracted again


def hook_gradient(p: Tensor, hook: Callable[[Tensor], None]) -> RemovableHandle:
    """Call `hook` for each gradient, also of `autograd.grad`. FSDP calls another kind of hook for its shards."""
    return p.register_post_accumulate_grad_hook(hook) if hasattr(p, "to_local") else p.register_hook(hook)


class UnseenUpdates:
    """Hooks the gradients of the first, the middle and the last parameter. Their backward pass raises the error."""

    def __init__(self, vectors: ModelVectors) -> None:
        self.is_in_step = False  # during a step, a closure may compute any gradients
        self._vectors = vectors
        self._gradients = 0  # of the hooked parameters, since the last step
        self._usual = 0  # their number for that step; only further ones are looked at
        self._distances: dict[int, list[float]] = {}  # by parameter: from the values that it last received
        trained = [(index, p) for index, p in enumerate(vectors.parameters) if p.requires_grad and p.is_leaf]
        chosen = dict(trained[:: len(trained) // 2 or 1] + trained[-1:])
        self.hooks = [hook_gradient(p, partial(self._on_gradient, index)) for index, p in chosen.items()]

    def end_step(self) -> None:
        self.is_in_step = False
        self._usual = self._gradients or self._usual
        self._gradients = 0
        self.forget()

    def forget(self) -> None:
        self._distances.clear()

    @torch.compiler.disable
    def _on_gradient(self, index: int, _: Tensor) -> None:
        self._gradients += 1
        if self.is_in_step or self._gradients <= self._usual:
            return
        distance, norm = self._vectors.measure_change(index)
        distances = self._distances.setdefault(index, [distance])
        if abs(distance - distances[0]) <= _ROUNDING * norm:
            del distances[1:]
        elif distance != distances[-1] and math.isfinite(distance):
            distances.append(distance)
        if len(distances) > MAX_UPDATES:
            right = "must change in a step that gossip sees: call gossip.step(update), with a function that does it"
            raise SettingError("model", f"weights that have changed {MAX_UPDATES} times without a step", right)

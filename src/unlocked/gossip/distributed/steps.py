"""Follows the steps of an optimiser, whether `AsyncGossip.step`, the training loop or a framework makes them.

Also refuses models and steps with which gossip would silently give wrong results.
"""

import functools
import gc
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import register_optimizer_step_pre_hook

from unlocked.errors import SettingError
from unlocked.gossip.distributed.averaging import LOG, Averaging
from unlocked.gossip.distributed.edits import hook_loads
from unlocked.gossip.distributed.parameters import ModelVectors, ParameterWatch, list_optimised
from unlocked.gossip.distributed.torch_internals import calls_step_hooks, count_writes, get_stored_values

DDP_ADVICE = (
    "must be the module inside, and not be used by it: it averages all gradients, at every step, with all ranks"
)
_OPEN: set[Steps] = set()


@functools.cache
def _hook_all_optimizers() -> None:
    """Tell all open `Steps` of any optimiser's step. The hook stays, as other threads may be running torch's hooks."""

    def announce(optimizer: torch.optim.Optimizer, *_: object) -> None:
        for steps in [*_OPEN]:
            steps._before_any_step(optimizer)

    register_optimizer_step_pre_hook(announce)


class Steps:
    """Hooks an optimiser: applies loads and edits of the model to x before each step, then calls `after`."""

    def __init__(
        self,
        model: nn.Module,
        optimizer: torch.optim.Optimizer,
        vectors: ModelVectors,
        averaging: Averaging,
        after: Callable[[], None],
        within: dist.ProcessGroup | None,
        grow: Callable[[list[Tensor]], None],
    ) -> None:
        """`grow` is called with the parameters to average when there are new ones.

        `within`: the process group in which DistributedDataParallel may average gradients, or None.
        """
        self._optimizer = optimizer
        self._vectors = vectors
        self._after = after
        self.watch = ParameterWatch(model, optimizer, vectors.parameters)
        self._grow = grow
        self._inside = False
        self._step_count = 0  # steps that the optimiser's hooks have reported
        # set by a direct call of `optimizer.step()`: the smallest parameter, its gradient, and the gradient's version
        self._used_gradient: tuple[Tensor, Tensor, int] | None = None
        self._loop_may_step = True  # the training loop may call `optimizer.step()` itself, as far as is known
        self._hooks: list[Any] = []
        if (hooked := unwrap_optimizer(optimizer)) is not None:
            for hook in [*hooked._optimizer_step_post_hooks.values()]:  # of an earlier AsyncGossip that was not closed
                if isinstance(older := getattr(hook, "__self__", None), Steps):
                    older.close()
            self._hooks = [
                hooked.register_step_pre_hook(self._before_step),
                hooked.register_step_post_hook(self._after_step),
            ]
        self._within = within
        self._guarded = False
        self._model = model
        self._hooked = hooked
        self._averaging = averaging
        self._load_hooks: list[Any] = []
        self._hook_loads()
        _hook_all_optimizers()
        _OPEN.add(self)

    def _hook_loads(self) -> None:
        """Follow the loads of the parameters that are averaged now."""
        self._parameter_ids = {*map(id, self._vectors.parameters)}
        for hook in self._load_hooks:
            hook.remove()

        def before_load(index: int) -> None:
            if self._vectors.count_load(index):
                self._averaging.pause()  # or the old weights would reach neighbours that have loaded the new ones

        self._load_hooks = hook_loads(self._model, self._vectors.parameters, before_load)

    def accept_change(self, is_final: bool = False) -> None:
        """Apply to the vectors whatever was loaded or edited in the model since the last step."""
        if is_final or self._vectors.needs_comparison():
            change = self._vectors.find_change(is_final)
            if change.loaded:
                self._averaging.hold()
            self._vectors.accept(change)

    def _before_any_step(self, optimizer: torch.optim.Optimizer) -> None:
        """Let the step begin with the first of the model's optimisers."""
        is_other = not (optimizer is self._hooked or self._inside or self._vectors.is_stepping)
        if is_other and not self._parameter_ids.isdisjoint(map(id, list_optimised(optimizer))):
            self.accept_change()
            self._vectors.is_stepping = True

    def make(self, make: Callable[[], Any] | None) -> Any:
        """Make one step by calling `make`, or `optimizer.step` if it is None, and return the result.

        Without `make`, do nothing if the training loop has just called `optimizer.step()` itself.
        """
        if make is None and self._is_step_made():
            return None
        if not (make is None or callable(make)):
            shown = make if isinstance(make, (int, float)) else type(make).__name__
            raise SettingError("step_fn", shown, "must be a function that makes the optimiser's step")
        self.begin()
        before = self._step_count
        self._inside = True
        try:
            result = (make or self._optimizer.step)()
        finally:
            self._inside = False
        if make and self._hooks and self._step_count == before and result is not None and not self._vectors.has_moved():
            right = "made no step; a closure belongs in the optimiser's: step(lambda: optimizer.step(closure))"
            raise SettingError("step_fn", getattr(make, "__name__", make), right)
        self._after()
        return result

    def check(self) -> None:
        """Follow a change of the set of trained parameters. Raise `SettingError` if that is not possible."""
        if (parameters := self.watch.find_new_parameters()) is not None:
            self._grow(parameters)
            self.watch.accept(parameters)
            if self in _OPEN:
                self._hook_loads()

    def begin(self) -> None:
        """Prepare for a step, and `check` the trained parameters.

        Before the first step, also find the model's DistributedDataParallel wrappers that average gradients outside
        `within`, and make them raise an error at their next use.
        """
        self.check()
        self.accept_change()
        if not self._guarded:
            self._guarded = True
            wrappers = [
                wrapper
                for wrapper in find_ddp_wrappers(self._vectors.parameters)
                if wrapper.process_group is not self._within
            ]
            self._hooks += [wrapper.register_forward_pre_hook(refuse_ddp) for wrapper in wrappers]

    def _before_step(self, *_: object) -> None:
        if not self._inside:
            self.begin()

    def _after_step(self, *_: object) -> None:
        self._step_count += 1
        if not self._inside:
            used = [p for p in self._vectors.parameters if p.grad is not None]
            smallest = min(used, key=Tensor.numel, default=None)
            self._used_gradient = None if smallest is None else (smallest, smallest.grad, count_writes([smallest.grad]))
            self._after()

    def _is_step_made(self) -> bool:
        """Return whether the training loop's own `optimizer.step()` has already used the current gradients.

        Gradients that are all zero do not count as new ones. Neither do those that a gradient scaler has just left out
        because they are not finite.
        """
        used = self._used_gradient
        self._used_gradient = None
        if used is None:
            self._loop_may_step = self._loop_may_step and not all(map(is_finite, self._vectors.parameters))
            return self._loop_may_step
        self._loop_may_step = True
        p, grad, version = used
        same = p.grad is grad and count_writes([grad]) == version
        return same or not any(map(has_gradient, self._vectors.parameters))

    def close(self) -> None:
        """Remove all hooks."""
        _OPEN.discard(self)
        for hook in self._hooks + self._load_hooks:
            hook.remove()
        self._hooks = []


def has_gradient(p: Tensor) -> bool:
    """Return whether a parameter has a gradient that is not zero, including the shards on other ranks."""
    answer: Any = None if p.grad is None else get_stored_values(p.grad).any()
    return bool(answer.full_tensor() if hasattr(answer, "full_tensor") else answer)


def is_finite(p: Tensor) -> bool:
    """Return whether a parameter's gradient is finite, including the shards on other ranks."""
    answer: Any = None if p.grad is None else get_stored_values(p.grad).isfinite().all()
    return answer is None or bool(answer.full_tensor() if hasattr(answer, "full_tensor") else answer)


def unwrap_optimizer(optimizer: Any) -> torch.optim.Optimizer | None:
    """Return the optimiser that calls hooks at its steps: this one, or the one that it wraps (as with accelerate).

    Returns None if there is none.
    """
    while optimizer is not None and not calls_step_hooks(optimizer):
        optimizer = getattr(optimizer, "optimizer", None)
    return optimizer


def find_ddp_wrappers(parameters: list[Tensor]) -> list[DistributedDataParallel]:
    """Return all DistributedDataParallel modules in this process that contain any of these parameters."""
    ids = {*map(id, parameters)}
    candidates = [wrapper for wrapper in gc.get_objects() if issubclass(type(wrapper), DistributedDataParallel)]
    return [wrapper for wrapper in candidates if any(id(p) in ids for p in wrapper.parameters())]


def refuse_ddp(*_: object) -> None:
    """Raise the error for a model that is used through DistributedDataParallel. Also serves as a forward pre-hook."""
    raise SettingError("model", "DistributedDataParallel", DDP_ADVICE)


def unwrap_model(model: Any, within: dist.ProcessGroup | None) -> Any:
    """Return the model without its DistributedDataParallel wrapper, if it has one that only averages within `within`.

    Raises `SettingError` for wrappers with which gossip does not work, and warns of SyncBatchNorm.
    """
    if isinstance(model, DistributedDataParallel):
        if within is None or model.process_group is not within:
            refuse_ddp()
        return model.module
    parts = [type(part).__name__ for part in model.modules()] if isinstance(model, nn.Module) else []
    if "FullyShardedDataParallel" in parts:  # its shards would be taken for complete parameters
        raise SettingError("model", "FullyShardedDataParallel", "must be cut up by torch's fully_shard instead")
    if "SyncBatchNorm" in parts and within is None and dist.is_initialized() and dist.get_world_size() > 1:
        LOG.warning(
            "SyncBatchNorm waits for all ranks at every step, and for ever for one that has fewer: use BatchNorm"
        )
    return model

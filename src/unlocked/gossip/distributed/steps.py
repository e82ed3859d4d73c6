"""Follows the steps of an optimiser, whether `AsyncGossip.step`, the training loop or a framework makes them.

Also refuses models and steps with which gossip would silently give wrong results.
"""

import functools
import gc
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import Optimizer, register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from unlocked._utils.torch_internals import calls_step_hooks, count_writes, get_stored_values
from unlocked.errors import SettingError
from unlocked.gossip.distributed.averaging import LOG, Averaging
from unlocked.gossip.distributed.edits import hook_loads
from unlocked.gossip.distributed.parameters import ModelVectors, ParameterWatch, list_optimised
from unlocked.gossip.distributed.unseen_updates import UnseenUpdates
from unlocked.gossip.distributed.weight_copies import WeightCopies

DDP_ADVICE = (
    "must be the module inside, and not be used by it: it averages all gradients, at every step, with all ranks"
)
MAX_OTHER_STEPS = 5  # of another optimiser between two steps, as of a GAN's critic; with more, it has taken over
Role = tuple[type, int]  # an optimiser's class and the id of its first averaged parameter; the same if it is made anew
_OPEN: set[Steps] = set()
run_eagerly = functools.partial(torch.compiler.disable, reason="gossip's threads and locks cannot be compiled")


@functools.cache
def _hook_all_optimizers() -> None:
    """Tell all open `Steps` of any optimiser's step. The hooks stay, as other threads may be running torch's hooks."""

    @run_eagerly
    def announce(method: Callable[[Steps, Optimizer], None], optimizer: Optimizer) -> None:
        for steps in [*_OPEN]:
            method(steps, optimizer)

    register_optimizer_step_pre_hook(lambda optimizer, *_: announce(Steps._before_step, optimizer) if _OPEN else None)
    register_optimizer_step_post_hook(lambda optimizer, *_: announce(Steps._after_step, optimizer) if _OPEN else None)


class UsedGradient(NamedTuple):
    """The gradient of the smallest parameter after a step that the training loop has made itself."""

    optimizer: Optimizer
    parameter: Tensor
    gradient: Tensor
    writes: int  # to the gradient


class Steps:
    """Applies loads and edits of the model to x before each step, and calls `after` after it.

    A step ends with that of the given optimiser. If that makes none while others keep stepping, such as its
    replacement or the one inside it, the last of those is its successor until it steps again.
    """

    def __init__(
        self,
        model: nn.Module,
        optimizer: Optimizer,
        copies: WeightCopies,
        vectors: ModelVectors,
        averaging: Averaging,
        after: Callable[[], None],
        within: dist.ProcessGroup | None,
        grow: Callable[[list[Tensor]], None],
    ) -> None:
        """`grow` is called with the parameters to average when there are new ones.

        `within`: the process group in which DistributedDataParallel may average gradients, or None.
        """
        self._model = model
        self._optimizer = optimizer
        self._hooked = unwrap_optimizer(optimizer)
        self._copies = copies
        self._vectors = vectors
        self._averaging = averaging
        self._after = after
        self._within = within
        self._grow = grow
        self.watch = ParameterWatch(model, optimizer, vectors.parameters, copies.locate)
        self._is_making = False  # whether `make` is under way
        self._has_stepped = False  # whether the given optimiser has, during `make`
        self._other_steps = Counter[Role]()  # since the last step
        self._last_other: Role | None = None
        self._successor: Role | None = None
        self._used_gradient: UsedGradient | None = None
        self._loop_may_step = True  # the training loop may call `optimizer.step()` itself, as far as is known
        self._ddp_hooks: list[Any] | None = None  # None until the first step
        self._hook_model()
        for older in [*_OPEN]:  # of an AsyncGossip that was not closed, and would take this one's steps for its own
            is_same = older._model is model or older._optimizer is optimizer
            if is_same or older._parameter_ids <= self._parameter_ids:
                older.close()
        _hook_all_optimizers()
        _OPEN.add(self)

    def _hook_model(self) -> None:
        """Follow the loads and the gradients of the parameters that are averaged now."""
        self._parameter_ids = {*map(id, self._vectors.parameters)}
        self._updates = UnseenUpdates(self._vectors)

        def before_load(index: int) -> None:
            self._updates.forget()
            if self._vectors.count_load(index):
                self._averaging.pause()  # or the old weights would reach neighbours that have loaded the new ones

        self._model_hooks = hook_loads(self._model, self._vectors.parameters, before_load) + self._updates.hooks

    def accept_change(self, is_final: bool = False) -> None:
        """Apply to the vectors whatever was loaded or edited in the model since the last step."""
        if is_final or self._vectors.needs_comparison():
            change = self._vectors.find_change(is_final)
            if change.loaded:
                self._averaging.hold()
            self._vectors.accept(change)

    @run_eagerly(recursive=False)
    def make(self, step_fn: Callable[[], Any] | None) -> Any:
        """Make one step by calling `step_fn`, or `optimizer.step` if it is None, and return the result.

        Without `step_fn`, do nothing if the training loop has just called `optimizer.step()` itself.
        """
        if not self._begin_making(step_fn):
            return None
        try:
            result = (step_fn or self._optimizer.step)()
        finally:
            self._is_making = False
        self._end_making(step_fn, result)
        return result

    @run_eagerly
    def _begin_making(self, step_fn: Callable[[], Any] | None) -> bool:
        """Prepare for `make`. Return whether there is a step to make."""
        if step_fn is None and self._is_step_made():
            return False
        if not (step_fn is None or callable(step_fn)):
            shown = step_fn if isinstance(step_fn, (int, float)) else type(step_fn).__name__
            raise SettingError("step_fn", shown, "must be a function that makes the optimiser's step")
        self.begin()
        self._has_stepped = False
        self._is_making = self._updates.is_in_step = True
        return True

    @run_eagerly
    def _end_making(self, step_fn: Callable[[], Any] | None, result: Any) -> None:
        may_be_closure = step_fn and result is not None and self._hooked is not None and self in _OPEN
        if may_be_closure and not (self._has_stepped or self._vectors.has_moved()):
            right = "made no step; a closure belongs in the optimiser's: step(lambda: optimizer.step(closure))"
            raise SettingError("step_fn", getattr(step_fn, "__name__", step_fn), right)
        self._end()

    def check(self) -> None:
        """Follow a change of the set of trained parameters. Raise `SettingError` if that is not possible."""
        if (parameters := self.watch.find_new_parameters()) is not None:
            self._grow(parameters)
            self.watch.accept(parameters)
            if self in _OPEN:
                remove_hooks(self._model_hooks)
                self._hook_model()

    def begin(self) -> None:
        """Prepare for a step, and `check` the trained parameters.

        Before the first step, also find the model's DistributedDataParallel wrappers that average gradients outside
        `within`, and make them raise an error at their next use.
        """
        self.check()
        self.accept_change()
        if self._ddp_hooks is None:
            self._ddp_hooks = [
                wrapper.register_forward_pre_hook(refuse_ddp)
                for wrapper in find_ddp_wrappers(self._vectors.parameters)
                if wrapper.process_group is not self._within
            ]

    def _end(self) -> None:
        if self._optimizer is not self._hooked:
            self._copies.search(self._optimizer)
        self._copies.locate()
        self._other_steps.clear()
        self._updates.end_step()
        self._after()

    def _find_role(self, optimizer: Optimizer) -> Role | None:
        """Return None for an optimiser that trains none of the averaged parameters."""
        ids = filter(self._parameter_ids.__contains__, map(id, list_optimised(optimizer)))
        return next(((type(optimizer), first) for first in ids), None)

    def _before_step(self, optimizer: Optimizer) -> None:
        if self._is_making or optimizer is self._vectors.outer:
            return
        if optimizer is self._hooked:
            self._successor = None
            self.watch.optimizer = self._optimizer
            self.begin()
        elif self.watch.has_new_parameters_for(optimizer) or self._find_role(optimizer):
            self._before_other_step(optimizer)
        else:
            return
        self._updates.is_in_step = True

    def _before_other_step(self, optimizer: Optimizer) -> None:
        """Let the step begin with the first of the model's optimisers, and choose a successor if it is time."""
        self.check()
        if (role := self._find_role(optimizer)) is None:
            return
        self._other_steps[role] += 1
        if self._other_steps[role] > MAX_OTHER_STEPS and role != self._successor:
            self._successor = self._last_other
        if role == self._successor:
            self.watch.optimizer = optimizer
            self.begin()
        elif not self._vectors.is_stepping:
            self.accept_change()
            self._vectors.is_stepping = True

    def _after_step(self, optimizer: Optimizer) -> None:
        is_given = optimizer is self._hooked
        role = None if is_given else self._find_role(optimizer)
        if not (is_given or role):
            return
        self._copies.search(optimizer)
        if self._is_making:
            self._has_stepped |= is_given
            return
        if is_given or {*list_optimised(optimizer)}.issuperset(list_optimised(self._optimizer)):
            self._note_used_gradient(optimizer)
        if is_given or role == self._successor:
            self._end()
        else:
            self._last_other = role
            self._updates.end_step()

    def _note_used_gradient(self, optimizer: Optimizer) -> None:
        used = [p for p in self._vectors.parameters if p.grad is not None]
        p = min(used, key=Tensor.numel, default=None)
        self._used_gradient = None if p is None else UsedGradient(optimizer, p, p.grad, count_writes([p.grad]))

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
        is_same = used.parameter.grad is used.gradient and count_writes([used.gradient]) == used.writes
        if used.optimizer is self._hooked:
            return is_same or not any(map(has_gradient, self._vectors.parameters))
        if is_same:
            right = "would use these gradients again, after another one: call gossip.step(optimizer.step) for either"
            raise SettingError("optimizer", type(self._optimizer).__name__, right)
        return False

    def close(self) -> None:
        """Remove all hooks."""
        _OPEN.discard(self)
        remove_hooks(self._model_hooks + (self._ddp_hooks or []))


def remove_hooks(hooks: list[Any]) -> None:
    for hook in hooks:
        hook.remove()


def has_gradient(p: Tensor) -> bool:
    """Return whether a parameter has a gradient that is not zero, including the shards on other ranks."""
    answer: Any = None if p.grad is None else get_stored_values(p.grad).any()
    return bool(answer.full_tensor() if hasattr(answer, "full_tensor") else answer)


def is_finite(p: Tensor) -> bool:
    """Return whether a parameter's gradient is finite, including the shards on other ranks."""
    answer: Any = None if p.grad is None else get_stored_values(p.grad).isfinite().all()
    return answer is None or bool(answer.full_tensor() if hasattr(answer, "full_tensor") else answer)


def unwrap_optimizer(optimizer: Any) -> Optimizer | None:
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

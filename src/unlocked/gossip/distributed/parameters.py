"""Keeps a model's parameters and its worker's vectors x and x_tilde synchronised.

The model has its own copy of the parameters, and `read` contains the values that it last received from x. Its steps and
edits since then are added to x and x_tilde; only steps pass through an outer optimiser. Loaded weights replace x and
x_tilde. `edits` tells the three apart.

The vectors have the widest dtype of the parameters; a complex number is two entries. A parameter of a narrower dtype
receives rounded values. `read` contains these, so what the rounding leaves out stays in x.
"""

import hashlib
import math
import time
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial, reduce
from itertools import accumulate, pairwise
from operator import is_
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from unlocked._utils.torch_internals import (
    count_writes,
    foreach_copy_,
    foreach_norm,
    foreach_sub_,
    foreach_zero_,
    list_registries,
)
from unlocked.errors import SettingError
from unlocked.gossip.distributed.edits import Change, Edits, total_norm
from unlocked.gossip.distributed.vectors import Vectors, copy_x
from unlocked.gossip.momentum import Constants, average_, descend_

REPLACEMENT_FRACTION = 0.1  # of the parameters' norm; a larger change by hand replaces the weights
FUSED_LENGTH = 2**23  # entries from which it pays to update vectors and model together; shorter ones stay cached
VERSION_SECONDS = 60.0  # for which a worker with replaced weights does not average with workers that have old ones


def local_shard(p: Tensor) -> Tensor:
    """Return the part of a parameter that this process holds: its shard with FSDP, otherwise all of it.

    Autograd does not record what is done with the result.
    """
    data: Any = p.data
    return data.to_local() if hasattr(data, "to_local") else data


def as_real(p: Tensor) -> Tensor:
    """Return `local_shard(p)` as real numbers: a complex parameter gets a last dimension of size 2."""
    shard = local_shard(p)
    return torch.view_as_real(shard) if shard.is_complex() else shard


def list_trained(
    model: nn.Module, optimizer: torch.optim.Optimizer, averaged: Collection[Tensor] = frozenset()
) -> list[Tensor]:
    """Return the parameters to average: those of the model that need a gradient, then others of the optimiser.

    Those in the set `averaged` count even if they are frozen. Raises `SettingError` if the model or the optimiser is
    not supported.
    """
    if not isinstance(model, nn.Module):
        raise SettingError("model", type(model).__name__, "must be a torch.nn.Module")
    if not hasattr(optimizer, "param_groups"):
        raise SettingError("optimizer", type(optimizer).__name__, "must be a torch.optim.Optimizer of the model")
    names: dict[Tensor, str] = {p: name for name, p in model.named_parameters() if p.requires_grad or p in averaged}
    for number, p in enumerate(list_optimised(optimizer)):
        if p.requires_grad or p in averaged:
            names.setdefault(p, f"parameter {number} of the optimiser")
    if not names:
        raise SettingError("model", "nothing to train", "must have a parameter that needs a gradient")
    for p, name in names.items():
        _check_parameter(p, name)
    return [*names]


def _check_parameter(p: Tensor, name: str) -> None:
    if is_lazy(p):
        raise SettingError("model", name, "has no shape yet: run a batch through the model first")
    if p.is_meta:
        raise SettingError("model", name, "has no values yet: move the model from the meta device first")
    if p.layout != torch.strided or type(local_shard(p)) is not Tensor:
        raise SettingError("model", name, "must be a dense parameter; its gradient may be sparse")


def list_optimised(optimizer: torch.optim.Optimizer) -> list[Tensor]:
    """Return the parameters of an optimiser."""
    return [p for group in optimizer.param_groups for p in group["params"]]


def list_frozen(model: nn.Module, parameters: Sequence[Tensor]) -> dict[str, Tensor]:
    """Return the parameters of a model that are not averaged by gossip, by name."""
    averaged = {*parameters}
    return {name: p for name, p in model.named_parameters() if p not in averaged}


def hash_layout(parameters: Sequence[Tensor], model: nn.Module) -> str:
    """Return a digest that is equal for two workers if the entries of their vectors mean the same."""
    numbers = {p: number for number, p in enumerate(model.parameters())}
    layout: list[Any] = [numbers.get(p) for p in parameters]
    for shard in map(local_shard, parameters):
        strides = torch.empty_like(shard, device="meta").stride()
        layout.append(
            (shard.dtype, [(size, step) for size, step in zip(shard.shape, strides, strict=True) if size != 1])
        )
    return hashlib.sha256(repr(layout).encode()).hexdigest()[:16]


class ParameterWatch:
    """Detects changes of the set of trained parameters in a model or its optimiser. A check takes microseconds."""

    def __init__(
        self,
        model: nn.Module,
        optimizer: torch.optim.Optimizer,
        parameters: list[Tensor],
        list_copies: Callable[[], list[Tensor]],
    ) -> None:
        """`list_copies` returns the optimisers' copies of the weights, which are averaged like parameters."""
        self._model = model
        self._list_copies = list_copies
        self.optimizer = optimizer
        self.accept(parameters)

    def accept(self, parameters: list[Tensor]) -> None:
        """Record the current state, in which these parameters are averaged."""
        self._averaged = parameters
        self._kinds = [(p.dtype, p.device) for p in parameters]
        self._parts = list_registries(self._model)
        self._all = [*self._model.parameters(), *list_optimised(self.optimizer)]
        self._seen = self._state()
        self.frozen = list_frozen(self._model, parameters)  # for other threads, as FSDP swaps them during a gradient

    def _state(self) -> list[Any]:
        """Return a list of objects that are identical (by `is`) as long as nothing has changed."""
        state: list[Any] = [value for part in self._parts for value in part.values()]
        state += [p.requires_grad for p in self._all]
        state += [kind for p in self._averaged for kind in (p.dtype, p.get_device())]
        return state + list_optimised(self.optimizer) + self._list_copies()

    def _has_changed(self) -> bool:
        state = self._state()
        return len(state) != len(self._seen) or not all(map(is_, state, self._seen, strict=True))

    def has_new_parameters_for(self, optimizer: torch.optim.Optimizer) -> bool:
        """Return whether the model has changed, and is one that this optimiser trains."""
        return self._has_changed() and not {*self._model.parameters()}.isdisjoint(list_optimised(optimizer))

    def find_new_parameters(self) -> list[Tensor] | None:
        """Return the parameters to average if new ones are among them, otherwise None.

        Raises `SettingError` if known ones have changed their dtype or device.
        """
        if not self._has_changed():
            return None
        if [(p.dtype, p.device) for p in self._averaged] != self._kinds:
            right = "must stay where AsyncGossip found them: move or convert a model before, not afterwards"
            raise SettingError("model", "its parameters", right)
        averaged = {*self._averaged}
        parameters = list_trained(self._model, self.optimizer, averaged) + self._list_copies()
        if not averaged.issuperset(parameters):
            return parameters
        self.accept(self._averaged)
        return None


class ModelVectors(Vectors):
    """The vectors of a worker that trains a model. `read` contains the values that the model last received."""

    def __init__(self, parameters: list[Tensor], constants: Constants) -> None:
        super().__init__(self._lay_out(parameters), constants, "exact")
        self._bind()
        self._moves_at_copy = 0  # `moves` when the model last received x
        self._latest_version = 0
        self._replaced_at = -math.inf
        self.outer: torch.optim.Optimizer | None = None

    def _lay_out(self, parameters: list[Tensor]) -> Tensor:
        """Give each of these parameters a place in the vectors, and return a vector of their values."""
        self.parameters = parameters
        values = self.list_values()
        strides = [torch.empty_like(p, device="meta").stride() for p in values]  # theirs, but without gaps
        self._places = list(zip([p.shape for p in values], strides, strict=True))
        widest = reduce(torch.promote_types, [p.dtype for p in values])
        start = max(values, key=Tensor.numel).new_empty(sum(p.numel() for p in values), dtype=widest)
        self._is_uniform = all((p.dtype, p.device) == (widest, start.device) for p in values)
        self._narrow = [k for k, p in enumerate(values) if p.dtype != widest]
        foreach_copy_(self.pieces(start), values)
        return start

    def _bind(self) -> None:
        """Reset the tracking of changes to the model, whose parameters must equal `read`."""
        self.m = self.read  # saves memory: the optimiser has its own momentum buffer
        self._x_pieces = self.pieces(self.x)
        self._read_pieces = self.pieces(self.read)
        self._starts = [0, *accumulate(piece.numel() for piece in self._x_pieces)]  # of the parameters in a vector
        self._written = False  # whether the last `step` has already done the work of `copy_to_model`
        self._writes_at_step = count_writes(self.parameters)
        self.edits = Edits()
        self._stepped = self._read_pieces  # the model's values after the last step
        self._deferred: list[Tensor] = []  # memory for them, if that step is not yet added to x
        self._norms: dict[int, Tensor] = {}  # of those that are not in that memory yet
        self.is_stepping = False  # whether the first of several optimisers has stepped, and the last has not

    def grow(self, parameters: list[Tensor]) -> None:
        """Average these parameters from now on. For those that are new, x and x_tilde start with the model's values."""
        with self.locked():
            self.apply_model_delta()
            self.mix()
            old = [dict(zip(self.parameters, self.pieces(vector), strict=True)) for vector in (self.x, self.x_tilde)]
            self.read = self._lay_out(parameters)
            self.x = self.read.clone()
            self.x_tilde = self.read.clone() if self.constants.momentum else self.x
            for vector, old_pieces in zip((self.x, self.x_tilde), old, strict=True):
                for p, piece in zip(parameters, self.pieces(vector), strict=True):
                    piece.copy_(old_pieces.get(p, piece))
            self._bind()

    def pieces(self, vector: Tensor) -> list[Tensor]:
        """Return views of a vector with the shapes and memory layouts of the parameters."""
        parts = vector.split([shape.numel() for shape, _ in self._places])
        return [part.as_strided(*place) for part, place in zip(parts, self._places, strict=True)]

    def list_values(self) -> list[Tensor]:
        return [*map(as_real, self.parameters)]

    def _gather_values(self) -> list[Tensor]:
        """Return the model's values on the device of x."""
        return self.list_values() if self._is_uniform else [p.to(self.x.device) for p in self.list_values()]

    def has_moved(self) -> bool:
        """Return whether the model's values differ from those that it last received."""
        return not all(
            torch.equal(old, new.to(old)) for old, new in zip(self._read_pieces, self.list_values(), strict=True)
        )

    def measure_change(self, index: int) -> tuple[float, float]:
        """Return a parameter's distance from the values that it last received, and their norm."""
        old = self._read_pieces[index]
        return total_norm([as_real(self.parameters[index]).to(old) - old]), total_norm([old])

    def set_outer_optimizer(self, outer: Callable[[list[Tensor]], torch.optim.Optimizer]) -> None:
        """Use an outer optimiser, created by `outer`, to turn changes of the model into changes of x."""
        if not callable(outer):
            right = "must be a function that makes one: lambda x: torch.optim.SGD(x, lr=0.7)"
            raise SettingError("outer", type(outer).__name__, right)
        self._outer_parameter = nn.Parameter(self.x.clone())
        self._deferred = self.pieces(self._outer_parameter.data)  # unused between the outer optimiser's steps
        self.outer = outer([self._outer_parameter])

    def defer_step(self) -> None:
        """Continue after an optimiser step that is not yet added to x."""
        with self.changed:
            self._end_step(self._deferred)
            self._remember()

    def _remember(self) -> None:
        """Remember the model's values after a step, so that later edits can be detected."""
        if self.outer is None:  # cheaper than a copy, and enough where edits and steps go the same way
            self._norms = dict(enumerate(foreach_norm(self.list_values())))
        else:
            foreach_copy_(self._deferred, self.list_values())

    def _recall(self, index: int) -> Tensor:
        """Return a parameter's values after the last step or, if it has changed without a copy, those in `read`."""
        if index in self._norms:
            value = as_real(self.parameters[index])
            if not torch.equal(self._norms[index], foreach_norm([value])[0]):
                return self._read_pieces[index]
            self._deferred[:] = self._deferred or self.pieces(torch.empty_like(self.read))
            self._deferred[index].copy_(value)
            del self._norms[index]
        return self._stepped[index]

    def _end_step(self, values: list[Tensor]) -> None:
        self._stepped = values
        self._norms = {}
        self._writes_at_step = count_writes(self.parameters)
        self.is_stepping = False
        self.edits.end_step()

    def step(self) -> None:
        """Add the model's change to x and x_tilde, then copy the new x to `read`. `copy_to_model` has to follow."""
        with self.locked():
            self._add_model_change()
            self._moves_at_copy = self.moves

    def flush(self) -> None:
        """Add deferred steps to x, without changing the model. Without any, the outer optimiser makes no step."""
        with self.locked():
            self.mix()
            if self.outer is None or self.is_stepping or self._stepped is not self._read_pieces:
                self.apply_model_delta()

    def apply_model_delta(self) -> None:
        """Add the model's change to x and x_tilde between two steps, without changing the model."""
        with self.locked():
            alone = self._only_model_changed()
            self.accept(self.find_change())
            self._add_model_change(fresh=True)
            foreach_copy_(self._read_pieces, self.list_values())
            self._moves_at_copy = self.moves if alone else -1
            self._end_step(self._read_pieces)

    def _only_model_changed(self) -> bool:
        """Return whether x and the model differ only by the model's change since it last received x.

        This is the case without momentum and outer optimiser, as long as there was no averaging.
        """
        is_rounded = self._narrow and self.moves
        return self._moves_at_copy == self.moves and not (self.constants.momentum or is_rounded) and self.outer is None

    def _add_model_change(self, fresh: bool = False) -> None:
        """Add the model's change to x and x_tilde, and copy the new x to `read`. Unless `fresh`, mix them first."""
        if self._only_model_changed():  # copying keeps the result bit-identical to training without gossip
            foreach_copy_(self._x_pieces, self.list_values())
            self.mix(copy_x, self.read, fresh=fresh)
        elif not fresh and self.outer is None and (flats := self._list_flat_parameters()):
            self.mix(partial(self._exchange, flats), self.read)
            self._written = True
        else:
            foreach_sub_(self._read_pieces, self._gather_values())
            if self.outer is not None:
                if not fresh:
                    self.mix()
                fresh = True
                self._outer_parameter.data.copy_(self.x)
                self._outer_parameter.grad = self.read
                self.outer.step()
                torch.sub(self.x, self._outer_parameter.data, out=self.read)
            self.mix(self._descend, self.read, fresh=fresh)

    def _descend(self, x: Tensor, x_tilde: Tensor, read: Tensor) -> None:
        descend_(x, x_tilde, read, self.constants)
        read.copy_(x)

    def _list_flat_parameters(self) -> list[Tensor]:
        """Return the memory of each parameter as a vector if `_exchange` can use them and is worth it, otherwise []."""
        if not (self._is_uniform and self.x.device.type == "cpu" and len(self.x) > FUSED_LENGTH):
            return []
        values = self.list_values()
        memory = sorted((value.data_ptr(), value.nbytes) for value in values)
        shared = any(start + size > following for (start, size), (following, _) in pairwise(memory))
        if shared or any(value.stride() != strides for value, (_, strides) in zip(values, self._places, strict=True)):
            return []
        return [value.as_strided((value.numel(),), (1,)) for value in values]

    def _exchange(self, flats: list[Tensor], x: Tensor, x_tilde: Tensor, read: Tensor) -> None:
        """Add the model's change to a part of the vectors and copy the new x to the model, while they are cached."""
        start = x.storage_offset()
        stop = x.storage_offset() + len(x)
        numbers = range(bisect_right(self._starts, start) - 1, bisect_right(self._starts, stop - 1))
        if values := [flats[k][max(0, start - self._starts[k]) : stop - self._starts[k]] for k in numbers]:
            given = read.split([len(value) for value in values])
            foreach_sub_(given, values)
            self._descend(x, x_tilde, read)
            foreach_copy_(values, given)

    def append_copies(self, vector: Tensor) -> Tensor:
        """Complete a vector of the trained parameters with the optimisers' current copies of them, which come last."""
        complete = torch.empty_like(self.x)
        foreach_copy_(self.pieces(complete), self.list_values())
        complete[: len(vector)] = vector
        return complete

    def restore_deferred(self, ahead: Tensor) -> None:
        """Add the result of `preview` to the model's parameters. The next `step` adds it to x."""
        foreach_copy_(self.list_values(), self.pieces(self.read + ahead.to(self.x)))
        if ahead.any():
            self.defer_step()

    def _is_unchanged(self, index: int) -> bool:
        """Return whether a parameter has the values that the last step gave it."""
        return torch.equal(self._recall(index), as_real(self.parameters[index]).to(self.x))

    def count_load(self, index: int) -> bool:
        """Note that a parameter is about to be loaded. Return whether x may be replaced at the next step."""
        with self.locked():
            if self.is_stepping:
                self.defer_step()
            self.edits.count_load(index, self._is_unchanged(index))
            return bool(self.edits.loads)

    def needs_comparison(self) -> bool:
        """Return whether the model may have been edited, so that `find_change` has to run before the step."""
        edits = self.edits
        if self.is_stepping:
            return False
        is_written = count_writes(self.parameters) != self._writes_at_step
        if self.outer is not None and not is_written:  # a sample, because writes through `.data` leave no mark
            old, new = self._stepped[-1], as_real(self.parameters[-1])
            if old.dim() > 1:
                old, new = old[:1], new[:1]
            is_written = not torch.equal(old, new if self._is_uniform else new.to(old))
        if edits.loads:
            return True
        edits.is_edited |= is_written
        return is_written and (self.outer is not None or not edits.was_edited or not self.x.sum().isfinite())

    def find_change(self, is_final: bool = False) -> Change:
        """Return what has happened to the model since the last step; see `Edits.classify`."""
        if self.is_stepping:
            return Change()
        with self.locked():
            before = [*map(self._recall, range(len(self.parameters)))]
            return self.edits.classify(before, self._gather_values(), REPLACEMENT_FRACTION, is_final)

    def _apply(self, change: Change, vectors: Iterable[Tensor]) -> None:
        """Make a change of the model in vectors like x; `read` comes last. Without `outer`, edits go with the step."""
        values = self._gather_values()
        for pieces in map(self.pieces, dict.fromkeys(vectors)):  # without momentum, x_tilde is x
            for k in change.loaded:
                pieces[k].copy_(values[k])
            for k in change.edited if self.outer is not None else ():
                pieces[k].sub_(self._stepped[k]).add_(values[k])

    def reset_outer(self, change: Change, states: dict[Any, dict[str, Any]]) -> None:
        """Clear an outer optimiser's `state` for the weights that are replaced."""
        if len(change.loaded) == len(self.parameters):
            states.clear()
        for value in (value for state in states.values() for value in state.values()):
            if change.loaded and isinstance(value, Tensor) and value.shape == self.x.shape:
                pieces = self.pieces(value)
                foreach_zero_([pieces[k] for k in change.loaded])

    def accept(self, change: Change) -> None:
        """Follow a change of the model. No averaging may be under way if it includes a load."""
        with self.locked():
            self._apply(change, (self.x, self.x_tilde, self.read))
            if self.outer is not None:
                self.reset_outer(change, self.outer.state)
            if len(change.loaded) == len(self.parameters):
                self._stepped = self._read_pieces
                self._norms = {}
            elif self._stepped is not self._read_pieces:
                self._remember()
            if change.loaded:
                self.replacements += 1
            if change.is_far:
                self._latest_version = self.weights_version + 1
                self._replaced_at = time.monotonic()
            self.edits.is_edited |= bool(change.edited or change.loaded) and not self.edits.loads
            self.edits.loads = {}
            self._writes_at_step = count_writes(self.parameters)

    def preview(self, change: Change, *copies: Tensor) -> Tensor:
        """Bring copies of x and x_tilde up to date with the model. Return the steps that are left for `outer`."""
        delta = self.read.clone()
        self._apply(change, (*copies, delta))
        foreach_sub_(self.pieces(delta), self._gather_values())
        delta.neg_()
        for vector in dict.fromkeys(copies):
            if self._only_model_changed():
                foreach_copy_(self.pieces(vector), self.list_values())
            elif self.outer is None:
                vector.add_(delta)
        return delta

    @property
    def weights_version(self) -> int:
        """How often the weights were recently replaced. New weights are not averaged with a neighbour's old ones."""
        return self._latest_version if time.monotonic() < self._replaced_at + VERSION_SECONDS else 0

    def copy_to_model(self) -> None:
        """Copy `read`, the x of the last step, to the model."""
        if not self._written:
            self._write_model()
        self._end_step(self._read_pieces)
        self._written = False

    def _write_model(self) -> None:
        values = self.list_values()
        foreach_copy_(values, self._read_pieces)
        for k in self._narrow:
            self._read_pieces[k].copy_(values[k])

    def refresh_model(self) -> None:
        """Copy x to the model if averagings have moved it, unless the model holds anything that x does not have yet."""
        with self.locked():
            is_ahead = self.is_stepping or self._stepped is not self._read_pieces or self.edits.loads
            if self._moves_at_copy == self.moves or is_ahead or self.has_moved():
                return
            writes = count_writes(self.parameters) - self._writes_at_step
            self.read.copy_(self.x)
            self._write_model()
            self._writes_at_step = count_writes(self.parameters) - writes
            self._moves_at_copy = self.moves

    def _average_part(self, x: Tensor, x_tilde: Tensor, sent: Tensor, received: Tensor) -> float:
        """Average a part, unless it is not finite: then both workers skip it, so that nan does not spread."""
        difference = sent - received
        norm = float(torch.linalg.vector_norm(difference, dtype=torch.promote_types(x.dtype, torch.float32)))
        if math.isfinite(norm):
            average_(x, x_tilde, difference, self.constants)
        return norm * norm

    def withdraw(self, sent: Tensor) -> None:
        sent.fill_(math.nan)

    def reset_to(self, value: Tensor) -> None:
        """Set x, x_tilde, `read` and the model's parameters to `value`, as of now."""
        with self.locked():
            for vector in (self.x, self.x_tilde, self.read):
                vector.copy_(value)
            self.last = time.perf_counter()
            self.chunk_times.clear()
        self._written = False
        self.copy_to_model()

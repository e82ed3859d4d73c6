"""What a pass can change in its layers: their buffers, and attributes that are tensors, numbers or generators."""

import copy
import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.modules.lazy import LazyModuleMixin

from unlocked._utils.torch_internals import get_slots, get_version
from unlocked.forward_gradient.parts import ModelPart

type Holder = dict[str, Any]  # the attributes of a layer, or its buffers
type Slot = tuple[Holder, str]
GENERATORS = (torch.Generator, random.Random, np.random.Generator, np.random.RandomState)
_UNSET = object()  # an attribute that the first pass will create


def list_holders(*modules: nn.Module) -> list[Holder]:
    """Return the attributes and the buffers of all layers that a call of these modules may run."""
    layers = [layer for module in modules for layer in module.modules()]
    layers += [opened for layer in layers if isinstance(layer, ModelPart) for opened in layer.shared.opened]
    created = (
        layer for layer in layers if not (isinstance(layer, LazyModuleMixin) and layer.has_uninitialized_params())
    )
    return [holder for layer in created for holder in (vars(layer), get_slots(layer, "buffers"))]


def copy_values(values: Sequence[Any]) -> list[Any]:
    """Return copies of the tensors and generators, and all else as it is. What was one object stays one."""
    by_id = {id(value): value for value in values}
    for key, value in by_id.items():
        if isinstance(value, Tensor):
            by_id[key] = value.detach().clone()
        elif isinstance(value, torch.Generator):  # whose `deepcopy` fails inside a derivative
            by_id[key] = value.clone_state()
        elif type(value) in GENERATORS:
            by_id[key] = copy.deepcopy(value)
    return [by_id[id(value)] for value in values]


def read_slots(slots: Iterable[Slot]) -> list[Any]:
    return [holder.get(name, _UNSET) for holder, name in slots]


def fill_slots(slots: Iterable[Slot], values: Iterable[Any]) -> None:
    for (holder, name), value in zip(slots, values, strict=True):
        holder[name] = value
        if value is _UNSET:
            del holder[name]


@contextmanager
def on_copies(holders: Sequence[Holder]) -> Iterator[list[tuple[int, str]]]:
    """Let layers work on copies of their state inside this context, so that nothing of it changes.

    Afterwards, the list that this yields has what would have changed, as pairs of a holder's index and a name.
    """
    originals = [dict(holder) for holder in holders]
    slots = [(holder, name) for holder in holders for name in holder]
    fill_slots(slots, copy_values(read_slots(slots)))
    copies = [dict(holder) for holder in holders]
    changed: list[tuple[int, str]] = []
    try:
        yield changed
        for index, holder in enumerate(holders):
            original, given = originals[index], copies[index]
            changed += [(index, name) for name in given if _has_changed(original[name], given[name], holder.get(name))]
    finally:
        for holder, original in zip(holders, originals, strict=True):
            for name in holder.keys() - original.keys():
                del holder[name]
            holder.update(original)


def _has_changed(original: Any, given: Any, now: Any) -> bool:
    if isinstance(now, Tensor):
        is_edited = now is not given or get_version(now) > 0
        return is_edited or (now.layout == torch.strided and not torch.equal(now, original))  # through `.data`
    return type(now) in GENERATORS or (isinstance(now, (int, float)) and (type(now), now) != (type(given), given))

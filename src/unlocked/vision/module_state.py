"""All state of a user's module as tensors, for checkpoints, evaluations and saved weights.

A `state_dict` lacks buffers that are not persistent, and attributes such as a permutation that was drawn when the
module was built; and its extra state need not be a tensor. Here all these are packed into one tensor of bytes.
Functions and objects of libraries count as code: they stay what the module was built with.
"""

import copy
import io
import sys
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

ATTRIBUTES = "__attributes__"  # the key of the packed tensor
EXTRA_STATE = "_extra_state"  # how torch's keys of extra state end
ATOMS = (type(None), bool, int, float, complex, str, bytes, torch.Size, torch.dtype)
COLLECTIONS: dict[str, Any] = {kind.__name__: kind for kind in (list, tuple, set, deque)}
LIBRARIES = {*sys.stdlib_module_names, "torch", "numpy", "unlocked"} - {"__main__"}
BOOKKEEPING = {*vars(nn.Module())} - {"_buffers"}


def capture_state(model: nn.Module) -> dict[str, Tensor]:
    """Return the tensors of a model's `state_dict`, and the rest of its state under the key `ATTRIBUTES`."""
    tensors = {name: tensor for name, tensor in model.state_dict().items() if not name.endswith(EXTRA_STATE)}
    return tensors | {ATTRIBUTES: pack_attributes(model)}


def restore_state_(model: nn.Module, state: Mapping[str, Any]) -> None:
    """Load a result of `capture_state`, or a plain `state_dict`."""
    state = dict(state)
    if ATTRIBUTES in state:
        unpack_attributes_(model, state.pop(ATTRIBUTES))
        state |= {name: extra for name, extra in model.state_dict().items() if name.endswith(EXTRA_STATE)}
    model.load_state_dict(state)


def pack_attributes(model: nn.Module) -> Tensor:
    """Return the buffers, attributes and extra state of all submodules, as uint8 (bytes,)."""
    packed = {}
    for name, module in model.named_modules():
        attributes = {key: _encode(value) for key, value in vars(module).items() if key not in BOOKKEEPING}
        has_extra_state = type(module).get_extra_state is not nn.Module.get_extra_state
        packed[name] = attributes, _encode(module.get_extra_state()) if has_extra_state else None
    file = io.BytesIO()
    torch.save(packed, file)
    return torch.frombuffer(bytearray(file.getvalue()), dtype=torch.uint8)


def unpack_attributes_(model: nn.Module, packed: Tensor) -> None:
    """Give a model a result of `pack_attributes`. Raises `ValueError` for extra state that cannot be rebuilt."""
    device = next(model.parameters()).device
    saved = torch.load(
        io.BytesIO(packed.cpu().numpy().tobytes()),
        map_location=lambda storage, place: storage if place == "cpu" else storage.to(device=device),
        weights_only=True,
    )
    for name, (attributes, extra_state) in saved.items():
        module = model.get_submodule(name)
        _decode_attributes_(module, attributes)
        if extra_state is not None:
            module.set_extra_state(_decode(extra_state, copy.deepcopy(module.get_extra_state())))


def copy_module[M: nn.Module](model: M) -> M:
    """Return a deep copy, also of a module that keeps results with their graph, as `nn.utils.weight_norm` does."""
    attributes = (value for module in model.modules() for value in vars(module).values())
    detached = {
        id(value): value.detach().clone() for value in attributes if isinstance(value, Tensor) and value.grad_fn
    }
    return copy.deepcopy(model, detached)


def _encode(value: Any, owners: tuple[int, ...] = ()) -> tuple[str, Any]:
    """Return the kind of a value and its content, in a form that `torch.load` reads without running code."""
    kind = type(value)
    if kind in ATOMS:
        return "atom", value
    if isinstance(value, (nn.Module, nn.Parameter, type)) or id(value) in owners:
        return "code", kind.__name__
    if isinstance(value, Tensor):
        return "tensor", value.detach()
    if isinstance(value, (np.ndarray, np.generic)) and value.dtype.kind in "biufc":
        return "array", torch.from_numpy(np.array(value))
    owners = (*owners, id(value))
    if kind in COLLECTIONS.values():
        return kind.__name__, [_encode(part, owners) for part in value]
    if isinstance(value, dict):
        return "dict", [(_encode(key, owners), _encode(part, owners)) for key, part in value.items()]
    if kind is SimpleNamespace or (hasattr(value, "__dict__") and kind.__module__.partition(".")[0] not in LIBRARIES):
        return "object", (kind.__name__, {key: _encode(part, owners) for key, part in vars(value).items()})
    return "code", kind.__name__


def _decode(saved: tuple[str, Any], present: Any) -> Any:
    """Return an encoded value. Lists, dicts and objects are changed in place, because modules may share them."""
    kind, content = saved
    if kind in ("atom", "tensor"):
        return content
    if kind == "array":
        return content.numpy() if isinstance(present, np.ndarray) else content.numpy()[()]
    if kind in COLLECTIONS:
        container = present if type(present) is COLLECTIONS[kind] else COLLECTIONS[kind]()
        before = iter(container)
        parts = [_decode(part, next(before, None)) for part in content]
        if kind in ("tuple", "set"):
            return COLLECTIONS[kind](parts)
        container.clear()
        container.extend(parts)
        return container
    if kind == "dict":
        container = present if isinstance(present, dict) else {}
        keys = [_decode(key, None) for key, _ in content]
        entries = {key: _decode(part, container.get(key)) for key, (_, part) in zip(keys, content, strict=True)}
        container.clear()
        container.update(entries)
        return container
    name, attributes = content if kind == "object" else (content, {})
    if type(present).__name__ != name:
        raise ValueError(f"a {name} that a module makes in training cannot be saved: use tensors, lists and dicts")
    _decode_attributes_(present, attributes)
    return present


def _decode_attributes_(owner: Any, attributes: Mapping[str, tuple[str, Any]]) -> None:
    for key, saved in attributes.items():
        with suppress(ValueError):  # such as a distribution that each forward pass makes anew
            vars(owner)[key] = _decode(saved, vars(owner).get(key))

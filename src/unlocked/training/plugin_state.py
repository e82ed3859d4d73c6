"""What a user's code remembers outside the training: global generators, and the variables of its own modules.

Every run starts from the same such state, a checkpoint holds it, and an evaluation leaves it as it was. The variables
are found by following the registered objects: their attributes, closures and the global names that they use.
"""

import dis
import functools
import inspect
import random
import sys
from collections import deque
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import CellType, CodeType, FunctionType, LazyImportType, MethodType, ModuleType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from unlocked._utils.generators import GlobalGenerators
from unlocked._utils.torch_internals import tree_map_only
from unlocked.papers.run import Run
from unlocked.plugin_code import READ_IN_TRAINING, list_files, watching

Saved = tuple[str, Any]  # the kind of a value, and its content as tensors and plain values
_ATOMIC_TYPES = (type(None), bool, int, float, complex, str, bytes, torch.Size, torch.dtype, torch.device)
_SEQUENCES = {kind.__name__: kind for kind in (list, tuple, deque)}
_ABSENT = sentinel("_ABSENT")
_LAST_RUN: list[tuple[PluginState, Saved, Saved]] = []  # the latest run's variables before and after it


class PluginState:
    """Saves and restores the state of a run's plugins. Does nothing for a run without any."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._entries = run.list_plugins()
        self._files = {path for entry in self._entries for path in list_files(entry.file)}
        self._generators = GlobalGenerators([run.device])

    def save(self) -> dict[str, Any] | None:
        return {"generators": self._generators.get_state(), "variables": self._read()} if self._entries else None

    def restore(self, state: dict[str, Any] | None) -> None:
        """Raises `ValueError` if the state had an object that neither exists now nor could be saved."""
        if state:
            self._generators.set_state(state["generators"])
            self._write(state["variables"])

    @contextmanager
    def unchanged(self) -> Iterator[None]:
        """Undo what happens to the state inside this context."""
        state = self.save()
        yield
        self.restore(state)

    @contextmanager
    def fresh(self) -> Iterator[None]:
        """Reset and seed the plugins' state for a run. The run's changes stay visible until the next one starts."""
        if not self._entries:
            yield
            return
        rewind()
        self._generators.seed(self._run.seed)
        before = self._read()
        try:
            with watching(READ_IN_TRAINING):
                yield
        finally:
            _LAST_RUN[:] = [(self, before, self._read())]

    def _read(self) -> Saved:
        return _Traversal(self._entries, self._files).save(tuple(entry.value for entry in self._entries))

    def _write(self, saved: Saved) -> None:
        _Traversal(self._entries, self._files, self._run.device).load(
            tuple(entry.value for entry in self._entries), saved
        )


def rewind() -> None:
    """Undo what the latest run has done to its plugins' variables, unless the user has changed them since."""
    while _LAST_RUN:
        state, before, after = _LAST_RUN.pop()
        if _is_same(state._read(), after):
            state._write(before)


def _is_same(first: Any, second: Any) -> bool:
    if type(first) is not type(second):
        return False
    if isinstance(first, Tensor):
        return bool(first.nan_to_num().equal(second.nan_to_num()))
    if isinstance(first, (list, tuple)):
        return len(first) == len(second) and all(map(_is_same, first, second, strict=True))
    return _is_same([*first.items()], [*second.items()]) if isinstance(first, dict) else repr(first) == repr(second)


def _is_atom(value: Any) -> bool:
    return type(value) in _ATOMIC_TYPES or (type(value) is tuple and all(map(_is_atom, value)))


def _read_place(owner: Any, name: str) -> Any:
    value = getattr(owner, name, None)
    return value.resolve() if isinstance(value, LazyImportType) else value


def _list_globals(code: CodeType) -> Iterator[str]:
    """Yield the global names that a function uses, or one that is defined inside it."""
    for instruction in dis.get_instructions(code):
        if isinstance(instruction.argval, CodeType):
            yield from _list_globals(instruction.argval)
        elif instruction.opname.endswith("_GLOBAL"):
            yield instruction.argval


def _list_members(value: Any) -> list[str]:
    """Return the names of the variables of an object or class, and of the special methods that its author wrote."""
    members = {name: part for name, part in getattr(value, "__dict__", {}).items() if name != "__annotate_func__"}
    return [name for name, part in members.items() if name[:2] != "__" or inspect.isfunction(part)]


class _Globals:
    """The global variables that a function names, as attributes."""

    def __init__(self, function: FunctionType) -> None:
        self.__dict__ = function.__globals__


class _Traversal:
    """Saves or loads all objects that are reachable from registered entries. A shared object is saved once."""

    def __init__(self, entries: Sequence[Any], files: Container[Path], device: str = "cpu") -> None:
        self._files = files
        self._roots = [id(entry.value) for entry in entries]
        self._device = device
        self._numbers: dict[int, int] = {}
        self._objects: list[Any] = []

    def _is_users(self, module: str | None) -> bool:
        """Return whether a module is one of the plugins' own, or code that was run without being imported."""
        if module == "__main__" or module not in sys.modules:
            return True
        file = getattr(sys.modules[str(module)], "__file__", None)
        return file is not None and Path(file).resolve() in self._files

    def _list_places(self, value: Any) -> dict[str, tuple[Any, str]]:
        """Return the variables of an object by a key, each as its owner and the name of the attribute."""
        names: list[str] = [
            name for kind, attributes in _INNER_ATTRIBUTES.items() if isinstance(value, kind) for name in attributes
        ]
        if isinstance(value, FunctionType):
            return self._list_variables(value)
        module = value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", "builtins")
        if not names and (
            self._is_users(module or "builtins") or isinstance(value, nn.Module) or id(value) in self._roots
        ):
            names += _list_members(value)
            names.append("__bases__" if isinstance(value, type) else "__class__")
        return {name: (value, name) for name in names}

    def _list_variables(self, function: FunctionType) -> dict[str, tuple[Any, str]]:
        places: dict[str, tuple[Any, str]] = {name: (function, name) for name in vars(function)}
        if self._is_users(function.__globals__.get("__name__")):
            places |= {name: (function, name) for name in ("__closure__", "__defaults__", "__kwdefaults__")}
            used = _list_globals(function.__code__)
            places |= {f"global {name}": (_Globals(function), name) for name in used if name in function.__globals__}
        return places

    def save(self, value: Any) -> Saved:
        if _is_atom(value) or isinstance(value, np.generic):
            return "atom", value.item() if isinstance(value, np.generic) else value
        if id(value) in self._numbers:
            return "again", self._numbers[id(value)]
        self._numbers[id(value)] = len(self._objects)
        self._objects.append(value)
        if isinstance(value, dict):
            return "dict", [(self.save(key), self.save(part)) for key, part in value.items()]
        if type(value) in _SEQUENCES.values():
            return type(value).__name__, [*map(self.save, value)]
        places = self._list_places(value).items()
        return _save_leaf(value) or ("object", {key: self.save(_read_place(*place)) for key, place in places})

    def load(self, value: Any, saved: Saved) -> Any:
        """Return a saved value: `value` itself, changed in place, where that is possible."""
        kind, content = saved
        if kind in ("atom", "again"):
            is_kept = (
                kind == "atom"
                and (_is_atom(value) or isinstance(value, np.generic))
                and _is_same(self.save(value), saved)
            )
            return value if is_kept else content if kind == "atom" else self._objects[content]
        number = len(self._objects)
        self._objects.append(value)
        if kind == "dict":
            loaded = self._load_dict(value, content)
        elif kind in _SEQUENCES:
            loaded = self._load_sequence(value, _SEQUENCES[kind], content)
        elif kind == "object":
            loaded = self._load_object(value, content)
        else:
            loaded = _load_leaf(value, kind, content, self._device)
        self._objects[number] = loaded
        return loaded

    def _load_dict(self, value: Any, content: list[tuple[Saved, Saved]]) -> Any:
        value = value if isinstance(value, dict) else {}
        keys = iter(value)
        loaded = {}
        for saved_key, part in content:
            key = self.load(next(keys, _ABSENT), saved_key)
            loaded[key] = self.load(value.get(key, _ABSENT), part)
        value.clear()
        value.update(loaded)
        return value

    def _load_sequence(self, value: Any, kind: Any, content: list[Saved]) -> Any:
        value = value if type(value) is kind else kind()
        present = iter(value)
        parts = [self.load(next(present, _ABSENT), part) for part in content]
        if kind is tuple:
            return value if [*map(id, parts)] == [*map(id, value)] else tuple(parts)
        value.clear()
        value.extend(parts)
        return value

    def _load_object(self, value: Any, content: dict[str, Saved]) -> Any:
        if value is _ABSENT or _is_atom(value):
            raise ValueError("a plugin has made an object during training that is no tensor, number, list or dict")
        places = self._list_places(value)
        for key in places.keys() - content.keys():
            delattr(*places[key])
        for key, part in content.items():
            name = key.removeprefix("global ")
            owner = value if name == key else _Globals(value)
            if (loaded := self.load(present := _read_place(owner, name), part)) is not present or key not in places:
                setattr(owner, name, loaded)
        return value


_INNER_ATTRIBUTES = {
    CellType: ("cell_contents",),
    MethodType: ("__self__", "__func__"),
    functools.partial: ("func", "args", "keywords"),
}


def _save_leaf(value: Any) -> Saved | None:
    """Return the content of a tensor, an array or a generator; None for anything else."""
    if isinstance(value, Tensor):
        return "tensor", (value.detach().to("cpu", copy=True), value.is_cpu)
    if isinstance(value, np.ndarray) and value.dtype.kind in "biufc":
        return "array", torch.from_numpy(value.copy())
    if isinstance(value, torch.Generator):
        return "torch", value.get_state()
    if isinstance(value, (np.random.Generator, np.random.RandomState)):
        state = value.bit_generator.state if isinstance(value, np.random.Generator) else value.get_state(legacy=False)
        return "numpy", tree_map_only(np.ndarray, np.ndarray.tolist, state)
    if type(value) is set and all(map(_is_atom, value)):
        return "set", sorted(value, key=repr)
    return ("python", value.getstate()) if type(value) is random.Random else None


def _load_leaf(value: Any, kind: str, content: Any, device: str) -> Any:
    if kind == "tensor":
        tensor, is_cpu = content
        if isinstance(value, nn.Parameter):
            value.data = tensor.to(value.device, copy=True)
            return value
        is_same = isinstance(value, Tensor) and _is_same(_save_leaf(value), (kind, content))
        return value if is_same else tensor.to("cpu" if is_cpu else device, copy=True)
    if kind in ("array", "set"):
        is_same = _is_same(_save_leaf(value), (kind, content))
        return value if is_same else content.numpy().copy() if kind == "array" else set(content)
    return _load_generator(value, kind, content)


def _load_generator(value: Any, kind: str, state: Any) -> Any:
    if value is _ABSENT or value is None:
        makers: dict[str, Any] = {"torch": torch.Generator, "numpy": np.random.default_rng, "python": random.Random}
        value = makers[kind]()
    if isinstance(value, np.random.Generator):
        value.bit_generator.state = state
    else:
        (value.setstate if kind == "python" else value.set_state)(state)
    return value

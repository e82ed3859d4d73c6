"""Digests of what users register. They are made from the objects in memory, so they also work in a notebook.

A function counts by its instructions, defaults and closure, and by the global values that it names. These are followed
through the user's own modules. So are the files that it reads and its environment variables, if it spells out their
names. Of installed libraries only the names count.
"""

import dis
import functools
import hashlib
import importlib
import inspect
import logging
import os
import secrets
import site
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType, LazyImportType, ModuleType
from typing import Any

from unlocked import registry
from unlocked._utils.console import say
from unlocked.errors import format_with_type
from unlocked.revision import digest

_LIBRARIES = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())
_PLAIN_TYPES = (type(None), type(...), bool, int, float, complex, str, bytes)
_LOADERS = {"load", "load_file", "safe_load", "loadtxt", "read", "readlines", "read_text", "read_bytes", "read_csv"}
_DISPLAY_FIELDS = ("title", "label", "colour")  # only tables and figures use these
UNREADABLE = "?"  # starts the random digest of what cannot be read
say_once = functools.cache(say)


def digest_entry(entry: registry.Entry) -> str:
    """Return the digest of a registered thing. If a part of it cannot be read, say so and return a random one."""
    value = entry.value
    if type(value).__module__.startswith("unlocked."):
        value = {name: part for name, part in vars(value).items() if name not in _DISPLAY_FIELDS}
    try:
        return digest(*_Serialiser(entry.file).read(value))
    except Exception as error:
        cause = format_with_type(error)
        say_once(f"{entry} cannot be checked for edits ({cause}), so its runs are trained anew at every call")
        return UNREADABLE + secrets.token_hex(8)


def list_instructions(code: CodeType) -> Iterator[tuple[str, Any]]:
    """Yield the operations of a function and of those defined inside it, each with its argument."""
    yield "ARGUMENTS", (code.co_varnames, code.co_argcount, code.co_kwonlyargcount, code.co_exceptiontable)
    for instruction in dis.get_instructions(code):
        if isinstance(instruction.argval, CodeType):
            yield from list_instructions(instruction.argval)
        elif instruction.opname != "NOP":
            yield instruction.opname, instruction.argval


def resolve_import(value: Any) -> Any:
    """Return what a `lazy import` stands for, and any other value as it is."""
    return value.resolve() if isinstance(value, LazyImportType) else value


def list_members(value: Any) -> dict[str, Any]:
    """Return the variables of an object or class, and those special methods that its author has written."""
    return {
        name: part
        for name, part in getattr(value, "__dict__", {}).items()
        if name[:2] != "__" or (inspect.isfunction(part) and name != "__annotate_func__")
    }


def is_library(module: str | None, file: str) -> bool:
    """Return whether a module belongs to a library. The package of the plugin `file` never does, even if installed."""
    top = str(module).partition(".")[0]
    if top == "unlocked" or top in sys.builtin_module_names:
        return True
    path = str(getattr(sys.modules.get(top), "__file__", None) or getattr(sys.modules.get(str(module)), "__file__", ""))
    return top != "__main__" and path.startswith(_LIBRARIES) and not file.startswith(path.removesuffix("__init__.py"))


def _read_files_and_environment(names: list[str], used: list[Any]) -> Iterator[str]:
    """Yield what a function with these names and values may read from files and from the environment."""
    for text in (os.fspath(part) for part in (*names, *used) if isinstance(part, (str, os.PathLike))):
        if not _LOADERS.isdisjoint(names) and os.path.isfile(text):
            with open(text, "rb") as file:
                yield hashlib.file_digest(file, "sha256").hexdigest()
        if not {"environ", "getenv"}.isdisjoint(names) and text in os.environ and text != "_":
            yield os.environ[text]


class _Serialiser:
    """Turns the objects of the plugin `file` into texts that are equal in every process."""

    def __init__(self, file: str) -> None:
        self._file = file
        self._seen: dict[int, tuple[int, object]] = {}  # the object is kept so that its id stays its own

    def _is_library(self, module: str | None) -> bool:
        return is_library(module, self._file)

    def read(self, value: Any) -> Iterator[str]:
        if type(value) in _PLAIN_TYPES:
            yield repr(value)
        elif isinstance(value, (set, frozenset)):
            yield from sorted(digest(*_Serialiser(self._file).read(part)) for part in value)
        elif type(value) is tuple:
            yield f"{len(value)} values"
            for part in value:
                yield from self.read(part)
        elif id(value) in self._seen:
            yield f"object {self._seen[id(value)][0]}"
        else:
            self._seen[id(value)] = len(self._seen), value
            is_definition = isinstance(value, (FunctionType, type))
            yield from self.read(self._split_definition(value) if is_definition else self._split_value(value))

    def _split_definition(self, value: Any) -> tuple[Any, ...]:
        """Return what decides the behaviour of a function or class."""
        module = value.__globals__.get("__name__") if isinstance(value, FunctionType) else value.__module__
        if self._is_library(module):
            wrapped = getattr(value, "__wrapped__", None)  # by a decorator such as `torch.no_grad`
            return module, value.__qualname__, wrapped
        if isinstance(value, type):
            ignored = (*_DISPLAY_FIELDS, "_abc_impl")
            return value.__bases__, {name: part for name, part in list_members(value).items() if name not in ignored}
        code = value.__code__
        instructions = tuple(list_instructions(code))
        names = [name for operation, name in instructions if isinstance(name, str)]
        used = [
            value.__globals__.get(name) for operation, name in instructions if operation in ("LOAD_GLOBAL", "LOAD_NAME")
        ]
        used += [importlib.import_module(name) for operation, name in instructions if operation == "IMPORT_NAME"]
        used += [cell.cell_contents for cell in value.__closure__ or ()]
        if not {"globals", "eval", "exec"}.isdisjoint(
            name for operation, name in instructions if operation == "LOAD_GLOBAL"
        ):
            used += [part for name, part in value.__globals__.items() if not name.startswith("__")]
        used = [*map(resolve_import, used)]
        used += [*_read_files_and_environment(names, [*used, *(value.__defaults__ or ())])]
        members_used = tuple(self._select_members(part, names) for part in used)
        return instructions, value.__defaults__, value.__kwdefaults__, vars(value), members_used

    def _select_members(self, value: Any, names: list[str]) -> Any:
        """Return those members of a user's module that have one of these names; any other value as it is."""
        if not isinstance(value, ModuleType) or self._is_library(value.__name__):
            return value
        used_names = [name for name in vars(value) if not name.startswith("__")] if "getattr" in names else names
        members = {name: getattr(value, name) for name in used_names if name in vars(value)}
        return {
            name: self._select_members(part, [n for n in names if n not in (name, "getattr")])
            for name, part in members.items()
        }

    def _split_value(self, value: Any) -> tuple[Any, ...]:
        """Return the parts of any other object. Raises an error for those that cannot be pickled."""
        if isinstance(value, logging.Logger) or (isinstance(value, ModuleType) and self._is_library(value.__name__)):
            return (getattr(value, "__name__", ""),)
        if isinstance(value, (Mapping, list)):
            return type(value), *(value.items() if isinstance(value, Mapping) else value)
        if isinstance(value, property):
            return value.fget, value.fset
        if isinstance(value, (functools.partial, functools.partialmethod)):
            return value.func, value.args, value.keywords
        if hasattr(value, "__wrapped__"):  # static methods, cached functions
            return (value.__wrapped__,)
        if hasattr(value, "tolist"):  # tensors and arrays
            return str(value.dtype), repr(value.tolist())
        if inspect.isbuiltin(value) or inspect.ismethoddescriptor(value) or inspect.isdatadescriptor(value):
            return getattr(value, "__qualname__", None), getattr(value, "__self__", None), getattr(value, "func", None)
        parts = value.__reduce_ex__(4)
        return tuple(tuple(part) if isinstance(part, Iterator) else part for part in parts)

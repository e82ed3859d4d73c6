"""Checks what is registered, such as graphs, guesses and models, and remembers which of it is a user's.

`check_function` is for functions that are registered under their own names, `check` for everything else. Both raise a
`SettingError` that names the kind, the name and the first problem.
"""

import inspect
import os
import re
import sys
import traceback
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from unlocked._utils.signatures import read_signature
from unlocked.errors import SettingError

# The setting that names an entry, its kind, and the module and name of its registry
_REGISTRIES = (
    ("guess", "guess", "forward_gradient.guesses", "GUESSES"),
    ("target", "target", "forward_gradient.targets", "TARGETS"),
    ("auxiliary", "auxiliary net", "vision.auxiliary", "_BUILDERS"),
    ("model.name", "model", "vision.models", "MODELS"),
    ("model.name", "model", "vision.blocks", "_CHAINS"),
    ("graph", "graph", "gossip.topology", "GRAPHS"),
    ("method", "gossip rule", "gossip.rules", "RULES"),
    ("clock.law", "law", "gossip.clock", "LAWS"),
    ("data.name", "data set", "vision.data.registry", "DATASETS"),
)
ORIGINS: dict[tuple[str, str], str] = {}  # by kind and name: the file that has registered it; "" if it is built in
_LOOKS: dict[tuple[str, str], tuple[str, str]] = {}  # label and colour of users' entries
_STRICT: list[bool] = []  # not empty while a plugin is imported


def check(kind: str, name: str, taken: Container[str], *problems: tuple[object, str]) -> None:
    """Raise `SettingError` if `name` is invalid or already `taken`, or for the first of `problems` that applies.

    `problems` are pairs of a condition, which is true if something is wrong, and a text that says what is required.
    """
    name_problems = (
        (not re.fullmatch(r"[a-z][a-z0-9_]*", str(name)), "must be lower-case letters, digits and _"),
        (
            name in taken or (_STRICT and (kind, name) in ORIGINS),
            f"is the name of another {kind} that is registered already",
        ),
    )
    for is_wrong, reason in (*name_problems, *problems):
        if is_wrong:
            raise SettingError(kind, name, reason)
    ORIGINS[kind, name] = _find_caller()


def check_function(kind: str, function: Callable[..., Any], taken: Container[str], parameters: tuple[str, ...]) -> str:
    """Check a function and return its name. It must have a docstring and exactly these `parameters`.

    Unused parameters may begin with an underscore.
    """
    names = tuple(parameter.lstrip("_") for parameter in read_signature(function).parameters)
    check(
        kind,
        function.__name__,
        taken,
        (not inspect.getdoc(function), "needs a docstring that says what it is"),
        (names != parameters, f"must take ({', '.join(parameters)})"),
    )
    return function.__name__


def _find_caller() -> str:
    """Return the user's file that is registering something, or "" if a module of this package does."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if not str(frame.f_globals.get("__name__")).startswith("unlocked."):
            return frame.f_code.co_filename
        if frame.f_code.co_name == "<module>":
            break
    return ""


@contextmanager
def refusing_replacements() -> Iterator[None]:
    """Refuse every repeated name, also those that a notebook may register again."""
    _STRICT.append(True)
    try:
        yield
    finally:
        _STRICT.pop()


def is_users(kind: str, name: str) -> bool:
    """Return whether a user has registered this name, so that nothing may be assumed about the code behind it."""
    return bool(ORIGINS.get((kind, name)))


def require(kind: str, name: str, condition: object, right: str) -> None:
    """Raise `SettingError` for a registered thing, with the user's file, unless the condition holds."""
    if not condition:
        raise SettingError(kind, name, right + (f" ({file})" if (file := ORIGINS.get((kind, name))) else ""))


def check_shape(kind: str, name: str, result: Any, shape: Sequence[int], what: str = "its result") -> Any:
    """Return what a registered thing has computed, or raise `SettingError` unless it is a tensor of this shape."""
    actual = tuple(result.shape) if hasattr(result, "requires_grad") else type(result).__name__
    require(kind, name, actual == tuple(shape), f"{what} must be a tensor of shape {tuple(shape)}, not {actual}")
    return result


def set_look(kind: str, name: str, label: str, colour: str) -> None:
    require(kind, name, re.fullmatch(r"(#[0-9A-Fa-f]{6})?", str(colour)), "needs a colour like #0072B2, or none")
    _LOOKS[kind, name] = str(label or name), colour


def find_look(setting: str, value: object) -> tuple[str, str]:
    """Return label and colour for the value of a setting: those of a user's entry, or else empty."""
    looks = (_LOOKS.get((entry.kind, entry.name)) for entry in list_entries({setting: value}.get))
    return next(looks, None) or ("", "")


class Entry(NamedTuple):
    """Something that a user has registered."""

    kind: str
    name: str
    file: str
    value: Any

    def __str__(self) -> str:
        return f"{self.kind} {self.name} of {os.path.basename(self.file)}"


def list_entries(get_setting: Callable[[str], Any]) -> Iterator[Entry]:
    """Yield the users' entries that some settings name. Imports nothing."""
    for setting, kind, module, registry in _REGISTRIES:
        name = str(get_setting(setting))
        if (value := getattr(sys.modules.get(f"unlocked.{module}"), registry, {}).get(name)) is None:
            continue
        function = next((getattr(value, key) for key in ("function", "build", "func") if hasattr(value, key)), value)
        owner = str(getattr(function, "__module__", None))  # tells of entries that were assigned, not registered
        if file := ORIGINS.get((kind, name)) or ("" if owner.startswith("unlocked.") else owner):
            yield Entry(kind, name, file, value)

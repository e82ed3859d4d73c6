"""Typed settings: frozen dataclasses whose fields declare their meaning and their valid values.

A field is declared with `setting(default, "what it does", above=0)`. When an object is created, each field is checked
against its type and its rule; then the method `check` tests conditions that involve several fields. The first problem
raises a `SettingError`. Settings are only checked here, so other code can rely on valid values of the declared types.
"""

import dataclasses
import functools
import math
import re
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from unlocked.errors import IdleSetting, SettingError, choose

Names = Iterable[str] | Callable[[], Iterable[str]]  # a function if names can be registered later


@dataclass(frozen=True)
class Rule:
    """Meaning and valid values of a field. For a tuple, bounds, names and pattern apply to each entry."""

    says: str = ""  # meaning
    above: float | None = None  # exclusive lower bound
    least: float | None = None  # inclusive lower bound
    below: float | None = None  # exclusive upper bound
    most: float | None = None  # inclusive upper bound
    names: Names | None = None  # the only valid values
    pattern: str | None = None  # regular expression for the whole text
    nonempty: bool = False  # whether a tuple needs at least one entry
    later: bool = False  # whether the default is left out of run ids; for fields added when runs already existed

    def allowed(self) -> tuple[str, ...] | None:
        """Return the valid names, or None if there is no such restriction."""
        return None if self.names is None else tuple(self.names() if callable(self.names) else self.names)

    def range(self) -> str:
        """Return the bounds as text, e.g. `above 0, at most 1`; empty if there are none."""
        bounds = (("above", self.above), ("at least", self.least), ("below", self.below), ("at most", self.most))
        return ", ".join(f"{word} {bound:g}" for word, bound in bounds if bound is not None)

    def holds(self, number: float) -> bool:
        """Return whether a number is within the bounds."""
        return (
            (self.above is None or number > self.above)
            and (self.least is None or number >= self.least)
            and (self.below is None or number < self.below)
            and (self.most is None or number <= self.most)
        )


def setting(default: Any, says: str, *, empty: Callable[[], Any] | None = None, **rule: Any) -> Any:
    """Declare a field of a `Settings` class.

    Args:
        default: Default value. All objects share it, so it must be immutable, as `Settings` objects are. It is ignored
            if `empty` is given.
        says: What the setting means, as a short text for tables.
        empty: For mutable defaults: a type such as `dict`, of which each object gets a new, empty instance.
        rule: Other fields of `Rule`, e.g. `above=0`.
    """
    metadata = {"rule": Rule(says, **rule)}
    if empty is not None:
        return dataclasses.field(default_factory=empty, metadata=metadata)
    return dataclasses.field(default=default, metadata=metadata)


@dataclass(frozen=True)
class Settings:
    """Base class of all settings."""

    def __post_init__(self) -> None:
        for spec in list_specs(type(self)):
            value = spec.checked(getattr(self, spec.name))
            object.__setattr__(self, spec.name, value)  # 1 becomes 1.0, so that equal settings have equal hashes
        self.check()

    def __getitem__(self, name: str) -> Any:
        """Return a setting by its dotted name, e.g. `run["optim.lr"]` or `run["optim"]["lr"]`."""
        if name.partition(".")[0] not in {spec.name for spec in list_specs(type(self))}:
            raise KeyError(name)
        return functools.reduce(getattr, name.split("."), self)

    def get(self, name: str, default: Any = None) -> Any:
        """Return a setting by its dotted name, or `default` if there is none."""
        try:
            return self[name]
        except AttributeError, KeyError:
            return default

    def check(self) -> None:
        """Raise `SettingError` for invalid combinations of fields. Subclasses override this."""

    def refuse_unless(self, condition: bool, name: str, reason: str) -> None:
        """Raise `SettingError` for the field `name` unless `condition` is true."""
        if not condition:
            raise SettingError(name, getattr(self, name), reason)

    def refuse_idle(self, name: str, condition: bool, reason: str) -> None:
        """Raise `IdleSetting` if the field `name` was changed from its default although it has no effect.

        It has an effect if `condition` is true; `reason` says what it needs.
        """
        default = next(spec.default for spec in list_specs(type(self)) if spec.name == name)
        if not condition and getattr(self, name) != default:
            raise IdleSetting(name, getattr(self, name), f"has no effect here: it needs {reason}")


@dataclass(frozen=True)
class Spec:
    """The declaration of a field."""

    name: str
    kind: Any  # int, float, bool, str, or a subclass of Settings
    optional: bool  # whether None is allowed
    many: bool  # whether it is a tuple of values of this kind
    default: Any
    rule: Rule

    @functools.cached_property
    def nested(self) -> bool:
        """Whether the field's values are `Settings` objects."""
        return isinstance(self.kind, type) and issubclass(self.kind, Settings)

    def checked(self, value: Any) -> Any:
        """Return the value converted to the declared type. Raises `SettingError` if it is invalid."""
        if value is None and self.optional:
            return None
        if not self.many:
            return self._check_entry(value)
        if not isinstance(value, (list, tuple)):
            raise SettingError(self.name, value, f"must be a list of {self.type_text(plural=True)}")
        if self.rule.nonempty and not value:
            raise SettingError(self.name, list(value), "must not be empty")
        return tuple(self._check_entry(entry) for entry in value)

    def _check_entry(self, value: Any) -> Any:
        """Check and convert a single value, or one entry of a tuple."""
        if self.nested and not isinstance(value, self.kind):
            raise SettingError(self.name, value, "must hold settings of its own")
        if self.nested:
            return value
        value = self._convert(value)
        if (names := self.rule.allowed()) is not None:
            return choose(self.name, value, names)
        if self.rule.pattern is not None and not re.fullmatch(self.rule.pattern, value):
            raise SettingError(self.name, value, f"must look like {self.rule.pattern} ({self.rule.says})")
        if self.kind in (int, float) and not (math.isfinite(value) and self.rule.holds(value)):
            raise SettingError(self.name, value, " ".join(f"must be {self.type_text()} {self.rule.range()}".split()))
        return value

    def _convert(self, value: Any) -> Any:
        """Convert a value from YAML or the command line to the declared type, or raise `SettingError`.

        Integers and whole floats are converted to each other, and numbers to text. Text such as `5e-2` is converted to
        a number, because YAML reads it as text.
        """
        if self.kind in (int, float) and type(value) is str and re.fullmatch(EXPONENT_NUMBER, value):
            value = float(value)
        if self.kind is str and type(value) in (int, float):
            return str(value)
        if self.kind is float and type(value) is int:
            return float(value)
        if self.kind is int and type(value) is float and value.is_integer():
            return int(value)
        if type(value) is not self.kind:
            raise SettingError(self.name, value, f"must be {self.type_text()}")
        return value

    def type_text(self, plural: bool = False) -> str:
        """Return the name of the type for messages, e.g. `a whole number` or, as plural, `numbers`."""
        singular, many = TYPE_NAMES.get(self.kind, ("settings", "settings"))
        if plural:
            return many
        return f"{singular} or null" if self.optional else singular


EXPONENT_NUMBER = r"[-+]?(\d+\.?\d*|\.\d+)[eE][-+]?\d+"  # numbers with an exponent
TYPE_NAMES = {
    int: ("a whole number", "whole numbers"),
    float: ("a finite number", "numbers"),
    bool: ("true or false", "truth values"),
    str: ("text", "texts"),
    dict: ("a mapping", "mappings"),
}


_SPECS: dict[type, tuple[Spec, ...]] = {}


def list_specs(cls: type[Settings]) -> tuple[Spec, ...]:
    """Return the declarations of a class's fields, in order. A field that is not compared is no setting."""
    if cls not in _SPECS:
        hints = typing.get_type_hints(cls)
        _SPECS[cls] = tuple(_read_spec(field, hints[field.name]) for field in dataclasses.fields(cls) if field.compare)
    return _SPECS[cls]


def _read_spec(field: dataclasses.Field[Any], hint: Any) -> Spec:
    optional = many = False
    if isinstance(hint, types.UnionType) or typing.get_origin(hint) is typing.Union:
        [hint] = [part for part in typing.get_args(hint) if part is not type(None)]
        optional = True
    if typing.get_origin(hint) is tuple:
        hint = typing.get_args(hint)[0]
        many = True
    if typing.get_origin(hint) is dict:  # its entries are not checked here
        hint = dict
    return Spec(field.name, hint, optional, many, field.default, field.metadata.get("rule", Rule()))


def build[S: Settings](cls: type[S], values: Mapping[str, Any]) -> S:
    """Create settings from nested plain values, with defaults for missing ones.

    Raises `SettingError` with the dotted path of the first unknown or invalid setting.
    """
    spec_by_name = {spec.name: spec for spec in list_specs(cls)}
    fields = {}
    for name, value in values.items():
        if name not in spec_by_name:
            choose("setting", name, spec_by_name)
        with prefixing_errors(name):
            fields[name] = _build_nested(spec_by_name[name], value)
    return cls(**fields)


def _build_nested(spec: Spec, value: Any) -> Any:
    """Create nested settings from mappings, if the field holds settings. Other values are returned unchanged."""
    if not spec.nested:
        return value
    if spec.many and isinstance(value, (list, tuple)):
        return tuple(build(spec.kind, entry) if isinstance(entry, Mapping) else entry for entry in value)
    return build(spec.kind, value) if isinstance(value, Mapping) else value


class prefixing_errors:
    """Context manager that prefixes the setting in a `SettingError` with the name of the group it belongs to."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: Any, error: Any, trace: Any) -> None:
        if isinstance(error, SettingError):
            name = f"{self.name}: {error.setting}" if error.setting == "setting" else f"{self.name}.{error.setting}"
            raise type(error)(name, error.value, error.right) from None


def plain(settings: Settings, later: bool = True) -> dict[str, Any]:
    """Convert settings to nested plain values, for `build`, YAML and JSON. Tuples become lists.

    If `later` is false, settings declared with `later=True` (see `Rule`) are left out if they have their default.
    """
    values = ((spec, getattr(settings, spec.name)) for spec in list_specs(type(settings)))
    return {
        spec.name: _to_plain(value, later)
        for spec, value in values
        if later or not spec.rule.later or value != spec.default
    }


def _to_plain(value: Any, later: bool) -> Any:
    if isinstance(value, Settings):
        return plain(value, later)
    return [_to_plain(entry, later) for entry in value] if isinstance(value, tuple) else value


def flatten(values: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Flatten nested mappings to one mapping with dotted keys."""
    flat: dict[str, Any] = {}
    for key, value in values.items():
        flat |= flatten(value, f"{prefix}{key}.") if isinstance(value, Mapping) else {f"{prefix}{key}": value}
    return flat


def nest(flat: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a mapping with dotted keys to nested mappings: the inverse of `flatten`."""
    nested: dict[str, Any] = {}
    for key, value in flat.items():
        *path, last = key.split(".")
        place = nested
        for part in path:
            place = place.setdefault(part, {})
        place[last] = value
    return nested


def list_fields(cls: type[Settings], prefix: str = "") -> Iterator[tuple[str, Spec]]:
    """Yield dotted name and declaration of all fields, including those of nested settings."""
    for spec in list_specs(cls):
        if spec.nested and not spec.many:
            yield from list_fields(spec.kind, f"{prefix}{spec.name}.")
        else:
            yield f"{prefix}{spec.name}", spec


_DOTTED: dict[type, frozenset[str]] = {}


def list_dotted_names(cls: type[Settings]) -> frozenset[str]:
    """Return the dotted names of all fields."""
    if cls not in _DOTTED:
        _DOTTED[cls] = frozenset(name for name, _ in list_fields(cls))
    return _DOTTED[cls]

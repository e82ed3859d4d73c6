"""Keeps programs working that were written for earlier releases. New code needs nothing in here.

`aliases` lists what was moved or renamed, and the import finder below serves these names. An old path gives the same
module object as today's, and an old name reads and writes today's definition, so pickles, `mock.patch` and `python -m`
work with both. The other modules hold what earlier releases had and today's code no longer uses.

Every job of a workflow imports this module, so it imports nothing that Python has not loaded already.
"""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType

from unlocked._compat.aliases import KEYWORDS, MEMBERS, MODULES, NAMES

PREFIX = "unlocked."
_DISSOLVED = "artifact"  # a package of which only the aliases of its modules are left
_WITH_OLD_NAMES = {*NAMES, *MEMBERS, *KEYWORDS}
_REPLACED: dict[tuple[str, str], list[object]] = {}  # by module and old name: what assignments to it have replaced


def resolve_path(dotted: str) -> str:
    """Return today's dotted path of a top-level definition, given the one that it had in any release."""
    if not dotted.startswith(PREFIX):
        return dotted
    module, _, name = dotted.removeprefix(PREFIX).rpartition(".")
    module = MODULES.get(module, module)
    name = NAMES.get(module, {}).get(name, name)
    return PREFIX + (name if "." in name or not module else f"{module}.{name}")


class _ModuleWithOldNames(ModuleType):
    """A module whose old names stand for today's definitions."""

    def _locate(self, name: str) -> tuple[ModuleType, str]:
        if name in vars(self) or name not in NAMES[self.__name__.removeprefix(PREFIX)]:
            return self, name
        module, _, name = resolve_path(f"{self.__name__}.{name}").rpartition(".")
        return importlib.import_module(module), name

    def __getattr__(self, name: str) -> object:
        return ModuleType.__getattribute__(*self._locate(name))

    def __setattr__(self, name: str, value: object) -> None:
        module, today = self._locate(name)
        if (module, today) != (self, name):
            _REPLACED.setdefault((self.__name__, name), []).append(getattr(module, today))
        ModuleType.__setattr__(module, today, value)

    def __delattr__(self, name: str) -> None:
        """Undo the last assignment to an old name: tools for patching delete what is not in a module's dictionary."""
        if earlier := _REPLACED.get((self.__name__, name)):
            ModuleType.__setattr__(*self._locate(name), earlier.pop())
        else:
            ModuleType.__delattr__(self, name)


def _accept_keywords(owner: object, name: str, keywords: dict[str, str]) -> None:
    """Let a function of a module or class also take the old names of its arguments."""
    import functools
    import inspect

    function = getattr(owner, name)

    @functools.wraps(function)
    def call(*arguments: object, **options: object) -> object:
        return function(*arguments, **{keywords.get(key, key): value for key, value in options.items()})

    signature = inspect.signature(function)
    old = [inspect.Parameter(key, inspect.Parameter.KEYWORD_ONLY, default=...) for key in keywords]
    vars(call)["__signature__"] = signature.replace(parameters=[*signature.parameters.values(), *old])
    setattr(owner, name, call)


class _OldNamesLoader(SourceFileLoader):
    """Loads one of today's modules, and adds the old names of its definitions."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        path = self.name.removeprefix(PREFIX)
        for name, keywords in KEYWORDS.get(path, {}).items():
            owner, _, name = name.rpartition(".")
            _accept_keywords(getattr(module, owner) if owner else module, name, keywords)
        for owner, members in MEMBERS.get(path, {}).items():
            cls = getattr(module, owner)
            for old, new in members.items():
                setattr(cls, old, vars(cls)[new])
        if path in NAMES:
            module.__class__ = _ModuleWithOldNames
            getattr(module, "__all__", []).extend(NAMES[path])


class _OldPathLoader(SourceFileLoader):
    """Answers the import of an old path with the module `name`, whose file is `path`."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(self.name)

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the code that `python -m` runs."""
        return super().get_code(self.name)


class _Finder:
    """The import finder for old paths, and for modules with old names."""

    @staticmethod
    def find_spec(fullname: str, path: list[str] | None = None, target: ModuleType | None = None) -> ModuleSpec | None:
        name = fullname.removeprefix(PREFIX) if fullname.startswith(PREFIX) else ""
        if name == _DISSOLVED:
            return ModuleSpec(fullname, None, is_package=True)
        if name in MODULES:
            from importlib.util import find_spec

            today = find_spec(PREFIX + MODULES[name])
            assert today is not None
            return ModuleSpec(fullname, _OldPathLoader(today.name, str(today.origin)), origin=today.origin)
        spec = PathFinder.find_spec(fullname, path, target) if name in _WITH_OLD_NAMES else None
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None
        spec.loader = _OldNamesLoader(fullname, spec.loader.path)
        return spec


def install_finder() -> None:
    """Let imports find the old names."""
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)  # type: ignore[arg-type]

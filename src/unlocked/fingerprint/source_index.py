"""Reads the package's source code without importing it: definitions, imports, and registered entries.

`fingerprint` uses this to find the code that a run depends on. Three terms:

- A `Definition` is a top-level definition, such as the function `build` of `unlocked.gossip.topology`.
- A registry is a top-level dictionary of things that settings name, such as `GRAPHS` in the same module.
- An `Entry` is one entry of a registry, such as the function `ring`, which the decorator `@graph("ring")` adds.
"""

from __future__ import annotations

import ast
import os
import subprocess
from collections.abc import Callable, Container, Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

PACKAGE = "unlocked"
INNER = ("body", "orelse", "handlers", "finalbody", "cases")  # fields of a statement that can contain statements
WHOLE = "*"  # name of a `Definition` that stands for the whole module
LOOSE = ""  # name of one that stands for a module's statements that neither define nor register anything


def git(*words: str) -> bytes | None:
    """Run git in the checkout that contains this code and return its output, or None if that fails.

    It works whoever owns the checkout. A repository in a folder above it belongs to another project (this code may be
    an unpacked archive) and is ignored.
    """
    root = Path(__file__).resolve().parents[3]
    around = os.environ | {"GIT_CEILING_DIRECTORIES": str(root.parent)}
    line = ["git", "-c", f"safe.directory={root}", *words]
    try:
        return subprocess.run(line, cwd=root, env=around, capture_output=True, timeout=60, check=True).stdout
    except (OSError, subprocess.SubprocessError):
        return None


class Definition(NamedTuple):
    """A top-level definition of a module. `name` can also be `WHOLE` or `LOOSE`."""

    module: str
    name: str


class Entry(NamedTuple):
    """An entry of a registry, which is a dictionary at the top level of a module, or a member of a class."""

    registry: Definition
    name: str
    module: str
    node: ast.AST


def is_for_types(node: ast.AST) -> bool:
    """Return whether a statement is `if TYPE_CHECKING:`, whose body only type checkers read."""
    return isinstance(node, ast.If) and isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING"


def walk_statements(body: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield statements and, recursively, the statements inside them, except those for type checkers."""
    for node in body:
        if not is_for_types(node):
            yield node
            for part in INNER:
                yield from walk_statements(inner if isinstance(inner := getattr(node, part, ()), list) else ())


def list_imports(body: Iterable[ast.AST]) -> Iterator[tuple[str, str]]:
    """Yield (name, dotted path) for everything that some statements import."""
    for node in walk_statements(body):
        if isinstance(node, ast.ImportFrom) and node.module:
            yield from ((alias.asname or alias.name, f"{node.module}.{alias.name}") for alias in node.names)
        elif isinstance(node, ast.Import):
            yield from ((alias.asname, alias.name) for alias in node.names if alias.asname)
            tops = {alias.name.partition(".")[0] for alias in node.names if not alias.asname}
            yield from ((top, top) for top in tops)


def defined_names(node: ast.AST) -> list[str]:
    """Return the names that a top-level statement defines, also inside `if` or `try`."""
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
        return [node.name]
    if isinstance(node, (ast.Assign, ast.AnnAssign)):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        parts = [part for target in targets for part in getattr(target, "elts", [target])]
        return [part.id for part in parts if isinstance(part, ast.Name)]
    return [name for part in walk_statements([node]) if part is not node for name in defined_names(part)]


class Module:
    """A parsed source file."""

    def __init__(self, name: str, path: Path) -> None:
        self.name = name
        self.path = path
        self.text = path.read_text(encoding="utf-8")

    @cached_property
    def body(self) -> list[ast.stmt]:
        """The top-level statements."""
        return ast.parse(self.text).body

    @cached_property
    def definitions(self) -> dict[str, ast.stmt]:
        """The statement that defines each top-level name."""
        return {name: node for node in self.body if not is_for_types(node) for name in defined_names(node)}

    @cached_property
    def names(self) -> dict[str, str]:
        """The dotted path that each name in this module stands for: its definitions, and imports at any level."""
        types = [part for node in self.body if isinstance(node, ast.If) and is_for_types(node) for part in node.body]
        return dict(list_imports([*types, *self.body])) | {name: f"{self.name}.{name}" for name in self.definitions}

    @cached_property
    def imports(self) -> set[str]:
        """Dotted paths of everything that the module imports at run time, and of the packages that contain it."""
        paths = {path for _, path in list_imports(self.body)}
        paths |= {
            alias.name for node in walk_statements(self.body) if isinstance(node, ast.Import) for alias in node.names
        }
        if "iter_modules(__path__)" in self.text:  # a package that imports every module in its folder
            paths |= {f"{self.name}.{path.stem}" for path in self.path.parent.glob("[!_]*.py")}
        return {
            ".".join(parts[:count])
            for parts in (path.split(".") for path in paths)
            for count in range(1, len(parts) + 1)
        }

    @cached_property
    def fillers(self) -> dict[str, str]:
        """Functions that add to a registry by `REGISTRY[name] = ...`, each with the registry's name."""
        filled = {}
        for name, node in self.definitions.items():
            for part in ast.walk(node) if isinstance(node, ast.FunctionDef) else ():
                registry = part.value if isinstance(part, ast.Subscript) and isinstance(part.ctx, ast.Store) else None
                if isinstance(registry, ast.Name) and registry.id in self.definitions:
                    filled[name] = registry.id
        return filled


class SourceIndex:
    """The source code of the package in `folder`, which may be another version than the running one."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._modules: dict[str, Module | None] = {}

    def find(self, name: str) -> Module | None:
        """Return a module of this package, or None for other names. Reads files, because importing takes seconds."""
        if name not in self._modules:
            top, *parts = name.split(".")
            path = self.folder.joinpath(*parts)
            files = [
                file for file in (path / "__init__.py", path.with_suffix(".py")) if top == PACKAGE and file.is_file()
            ]
            self._modules[name] = Module(name, files[0]) if files else None
        return self._modules[name]

    def module(self, name: str) -> Module:
        """Return a module that is known to exist."""
        found = self.find(name)
        assert found is not None, name
        return found

    def place(self, dotted: str) -> Definition | None:
        """Return the definition that a dotted path refers to, or None if it is outside of the package.

        Imports are followed: `unlocked.gossip.simulator.mix_` is defined in `unlocked.gossip.momentum`. For a name that
        a module only creates on access (`__getattr__`), the result is the whole module.
        """
        parts = dotted.split(".")
        lengths = (length for length in range(len(parts), 0, -1) if self.find(".".join(parts[:length])))
        if (length := next(lengths, 0)) == 0:
            return None
        module = self.module(".".join(parts[:length]))
        rest = parts[length:]
        if not rest or rest[0] not in module.names:
            return Definition(module.name, WHOLE)
        if rest[0] in module.definitions:
            return Definition(module.name, rest[0])
        path = ".".join([module.names[rest[0]], *rest[1:]])
        return None if path == dotted else self.place(path)

    def closure(self, names: Iterable[str], stop: Callable[[str], bool] = lambda name: False) -> tuple[str, ...]:
        """Return modules and all that they import, directly or not, except where `stop` is true for a module."""
        reached: set[str] = set()
        waiting = [*names]
        while waiting:
            name = waiting.pop()
            if name not in reached and not stop(name) and (module := self.find(name)):
                reached.add(name)
                waiting += module.imports
        return tuple(sorted(reached))

    def filled_by(self, module: Module, call: ast.AST) -> Definition | None:
        """Return the registry to which a decorator or a top-level call adds an entry, or None."""
        function = call.func if isinstance(call, ast.Call) else call
        if not isinstance(function, (ast.Name, ast.Attribute)):
            return None
        first, *rest = ast.unparse(function).split(".")
        place = self.place(".".join([module.names.get(first, first), *rest]))
        registry = self.module(place.module).fillers.get(place.name) if place else None
        return Definition(place.module, registry) if place and registry else None

    def registries(self, module: Module, node: ast.AST) -> Iterator[tuple[Definition, ast.AST]]:
        """Yield each registry to which a top-level statement adds, with the decorator or call that does so."""
        for call in [node.value] if isinstance(node, ast.Expr) else getattr(node, "decorator_list", []):
            if registry := self.filled_by(module, call):
                yield registry, call

    def added(self, name: str) -> Iterator[Entry]:
        """Yield what a module registers by decorators, or by calls such as `register(Guess("ntk"))`."""
        module = self.module(name)
        for node in module.body:
            for registry, call in self.registries(module, node):
                texts = [part.value for part in ast.walk(call) if isinstance(part, ast.Constant)]
                yield Entry(registry, getattr(node, "name", str(texts[0]) if texts else ""), name, node)

    def listed(self, registry: Definition) -> Iterator[Entry]:
        """Yield the entries of a registry that is written as a dictionary literal."""
        value = getattr(self.module(registry.module).definitions[registry.name], "value", None)
        if isinstance(value, ast.Dict):
            for key, node in zip(value.keys, value.values, strict=True):
                yield Entry(registry, str(getattr(key, "value", "")), registry.module, node)

    def is_class(self, place: Definition) -> bool:
        """Return whether a definition is that of a class."""
        return isinstance(self.module(place.module).definitions.get(place.name), ast.ClassDef)

    def members(self, bases: Iterable[Definition], names: Container[str]) -> Iterator[Entry]:
        """Yield the members with these `names` that a class has, given the class and its `bases` in their order.

        Fields are left out, since a run's id covers their values, except those that it omits at their default.
        """
        hidden: set[str] = set()
        for owner in bases:
            module = self.find(owner.module)
            for node in getattr(module and module.definitions.get(owner.name), "body", ()):
                for name in (name for name in defined_names(node) if name in names and name not in hidden):
                    text = ast.unparse(node)
                    if "= setting(" not in text or "later=True" in text:
                        yield Entry(owner, name, owner.module, node)
                    if "super()" not in text:
                        hidden.add(name)

"""Writes code in a normal form that contains only what can change results.

Code with the same normal form gives identical results. For example, these two functions have the same:

    def half(x: float) -> float:
        '''Return half of x.'''
        return x / 2

    def half(x):
        return x / 2  # exact

Left out are comments, layout, docstrings, annotations, messages, help texts of settings, and how a registered
thing is shown in figures (`SHOWN`). The module of a definition is left out too, so that definitions can be moved.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from unlocked.fingerprint.source_index import LOOSE, WHOLE, Definition, Module, SourceIndex, defined_names, is_for_types

SHOWN = ("title", "label", "colour")  # keywords of registrations that only tables and figures use
UNREAD = ("ctx", "type_comment", "type_params", "kind", "annotation", "returns")  # fields without effect on results


@dataclass
class NormalForm:
    """Some code in its normal form, and what it uses."""

    text: str
    uses: set[Definition]  # definitions
    picks: set[Definition]  # registries of which it uses one entry, which a setting names
    attributes: set[str] = field(default_factory=set)  # names that it reads from other objects
    own: set[str] = field(default_factory=set)  # names that it reads from `self`


def normalise_definition(source: SourceIndex, place: Definition) -> NormalForm:
    """Return the normal form of a definition, or of a module if the place is `WHOLE` or `LOOSE`."""
    module = source.module(place.module)
    if place.name not in (WHOLE, LOOSE):
        return normalise_nodes(source, module, [module.definitions[place.name]])
    rest = (node for node in module.body if not defined_names(node) and not [*source.registries(module, node)])
    return normalise_nodes(source, module, module.body if place.name == WHOLE else rest)


def normalise_nodes(source: SourceIndex, module: Module, nodes: Iterable[ast.AST]) -> NormalForm:
    """Return the normal form of some syntax-tree nodes of a module."""
    writer = Writer(source, module)
    for node in nodes:
        writer.write(node)
    return NormalForm(" ".join(writer.words), writer.uses, writer.picks, writer.attributes, writer.own)


class Writer:
    """Writes syntax-tree nodes as a list of words.

    A method named like a type of node writes nodes of that type; `fields` writes all others.
    """

    def __init__(self, source: SourceIndex, module: Module) -> None:
        self.source = source
        self.module = module
        self.words: list[str] = []
        self.uses: set[Definition] = set()
        self.picks: set[Definition] = set()
        self.attributes: set[str] = set()
        self.own: set[str] = set()
        self.unseen: tuple[str, ...] = ()  # keywords to leave out at the moment
        self.local: frozenset[str] = frozenset()  # arguments and variables of the function that is being written

    def write(self, node: object) -> None:
        """Write a node with everything below it, a list of nodes, or a plain value."""
        if isinstance(node, list):
            for part in node:
                self.write(part)
        elif not isinstance(node, ast.AST):
            self.words.append(repr(node))
        elif not computes_nothing(node):
            getattr(self, type(node).__name__, self.fields)(node)

    def fields(self, node: ast.AST) -> None:
        """Write a node whose type has no method of its own."""
        self.words.append(type(node).__name__)
        for name, value in ast.iter_fields(node):
            if name not in UNREAD and value is not None and value != []:
                self.words.append(f"{name}(")
                self.write(value)
                self.words.append(")")

    def named_otherwise(self, *nodes: ast.AST) -> None:
        """Write parts of a registration, without the keywords in `SHOWN`."""
        self.unseen = SHOWN
        self.write([*nodes])
        self.unseen = ()

    def keyword(self, node: ast.keyword) -> None:
        if node.arg not in self.unseen:
            self.fields(node)

    def FunctionDef(self, node: ast.FunctionDef) -> None:
        """Write a function. Of a decorator that registers it, only the keywords count."""
        adding = [call for _, call in self.source.registries(self.module, node)]
        self.named_otherwise(*(part for call in adding for part in getattr(call, "keywords", [])))
        self.write([one for one in node.decorator_list if one not in adding])
        outside = self.local
        self.local = self.local | set(local_names(node))
        self.fields(ast.FunctionDef(node.name, node.args, node.body, []))
        self.local = outside

    def ClassDef(self, node: ast.ClassDef) -> None:
        """Write a class and the names of its annotated fields, because those without a value are left out below."""
        self.words += [ast.unparse(part.target) for part in node.body if isinstance(part, ast.AnnAssign)]
        self.fields(node)

    def Expr(self, node: ast.Expr) -> None:
        """Write an expression statement. Of a call that registers something, only the arguments count."""
        if isinstance(node.value, ast.Call) and self.source.filled_by(self.module, node.value):
            self.named_otherwise(*node.value.args, *node.value.keywords)
        else:
            self.fields(node)

    def Raise(self, node: ast.Raise) -> None:
        """Write which exception is raised, without its message."""
        self.words.append("Raise")
        self.write(node.exc.func if isinstance(node.exc, ast.Call) else [node.exc] if node.exc else [])

    def Assert(self, node: ast.Assert) -> None:
        """Write the condition, without the message."""
        self.words.append("Assert")
        self.write(node.test)

    def AnnAssign(self, node: ast.AnnAssign) -> None:
        """Write an assignment without its annotation."""
        self.fields(ast.Assign([node.target], node.value or node.target))

    def Call(self, node: ast.Call) -> None:
        """Write a call. Of `setting(default, help, ...)` only the default counts; the rest explains and checks it."""
        if isinstance(node.func, ast.Name) and node.func.id in ("getattr", "hasattr"):
            self.attributes |= {str(name.value) for name in node.args[1:2] if isinstance(name, ast.Constant)}
        is_setting = isinstance(node.func, ast.Name) and node.func.id == "setting"
        self.fields(ast.Call(node.func, node.args[:1], []) if is_setting else node)

    def Subscript(self, node: ast.Subscript) -> None:
        """Write a subscript. `REGISTRY[choose(what, name, REGISTRY)]` uses only the entry that a setting names."""
        call = node.slice
        registry = node.value
        chosen = isinstance(call, ast.Call) and isinstance(call.func, ast.Name) and call.func.id == "choose"
        place = self.source.place(self.module.names.get(registry.id, "")) if isinstance(registry, ast.Name) else None
        if isinstance(call, ast.Call) and chosen and place:
            self.picks.add(place)
            self.words.append(place.name)
            self.write(call.args[1])
        else:
            self.fields(node)

    def Name(self, node: ast.Name) -> None:
        self.refer([node.id])

    def Attribute(self, node: ast.Attribute) -> None:
        """Write `module.function` as the function, however it was imported, and other attributes as they are."""
        parts = [node.attr]
        value = node.value
        while isinstance(value, ast.Attribute):
            parts = [value.attr, *parts]
            value = value.value
        is_own = isinstance(value, ast.Name) and value.id == "self"
        self.own.update(parts[:is_own])
        self.attributes.update(parts[is_own:])
        if isinstance(value, ast.Name):
            self.refer([value.id, *parts])
        else:
            self.fields(node)

    def refer(self, parts: list[str]) -> None:
        """Write a name. Names from this package are written without the path of their module, which may change."""
        dotted = ".".join([self.module.names.get(parts[0], parts[0]), *parts[1:]])
        if parts[0] in self.local:
            dotted = ".".join(parts)
        place = self.source.place(dotted) if parts[0] in self.module.names and parts[0] not in self.local else None
        if place:
            self.uses.add(place)
            words = dotted.split(".")
            dotted = ".".join(words[words.index(place.name) :]) if place.name in words else parts[-1]
        self.words.append(dotted)


def local_names(function: ast.FunctionDef) -> Iterator[str]:
    """Yield the names of a function's arguments and local variables."""
    for node in ast.walk(function):
        if isinstance(node, ast.arg):
            yield node.arg
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id


def computes_nothing(node: ast.AST) -> bool:
    """Return whether a node computes nothing. Imports count only where the imported names are used."""
    text = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    bare = isinstance(node, ast.AnnAssign) and node.value is None
    call = node.value if isinstance(node, ast.Expr) else None
    message = isinstance(call, ast.Call) and isinstance(call.func, ast.Name) and call.func.id in ("say", "print")
    return text or bare or message or isinstance(node, (ast.Import, ast.ImportFrom, ast.Pass)) or is_for_types(node)

"""Prints every public name of a checkout with its arguments, one per line: `python names.py CHECKOUT`.

These are all modules, their top-level definitions, and the methods and fields of their classes, unless the name starts
with an underscore. Only the source is read, so the checkout's dependencies need not be installed.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from pathlib import Path


def format_arguments(function: ast.FunctionDef) -> str:
    """Return the names of a function's arguments, e.g. `(folder, run, *, force)`, without `self` and `cls`."""
    names = [one.arg for one in (*function.args.posonlyargs, *function.args.args) if one.arg not in ("self", "cls")]
    if function.args.kwonlyargs:
        names += ["*", *(one.arg for one in function.args.kwonlyargs)]
    return f"({', '.join(names)})"


def list_names(owner: str, body: list[ast.stmt]) -> Iterator[str]:
    """Yield the public names that the statements of a module or class define."""
    for node in body:
        if isinstance(node, ast.FunctionDef) and node.name == "__init__":
            yield f"{owner}.__init__{format_arguments(node)}"
        elif isinstance(node, ast.FunctionDef) and node.name[0] != "_":
            is_property = any(
                "property" in ast.unparse(one) or "setter" in ast.unparse(one) for one in node.decorator_list
            )
            yield f"{owner}.{node.name}{'' if is_property else format_arguments(node)}"
        elif isinstance(node, ast.ClassDef) and node.name[0] != "_":
            yield f"{owner}.{node.name}"
            yield from list_names(f"{owner}.{node.name}", node.body)
        elif isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            parts = (part for target in targets for part in getattr(target, "elts", [target]))
            yield from (f"{owner}.{part.id}" for part in parts if isinstance(part, ast.Name) and part.id[0] != "_")


def list_checkout(checkout: Path) -> Iterator[str]:
    """Yield the public names of all modules, as `module:name(arguments)`."""
    for path in sorted((checkout / "src" / "unlocked").rglob("*.py")):
        parts = [part for part in path.relative_to(checkout / "src").with_suffix("").parts if part != "__init__"]
        if not any(part[0] == "_" for part in parts):
            yield (module := ".".join(parts))
            names = list_names("", ast.parse(path.read_text(encoding="utf-8")).body)
            yield from (f"{module}:{name[1:]}" for name in dict.fromkeys(names))


if __name__ == "__main__":
    print(*list_checkout(Path(sys.argv[1])), sep="\n")

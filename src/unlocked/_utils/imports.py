"""Follows the import statements of source files, without running them."""

import ast
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path


def follow(files: Iterable[Path], list_needed: Callable[[Path], Iterable[Path]]) -> set[Path]:
    """Return the files, and those that they need, also indirectly."""
    found = set[Path]()
    waiting = [*files]
    while waiting:
        if (path := waiting.pop()) not in found:
            found.add(path)
            waiting += list_needed(path)
    return found


def list_imports(path: Path, roots: Sequence[Path], with_packages: bool = False) -> Iterator[Path]:
    """Yield the files below `roots` that a file imports anywhere; optionally with the `__init__.py` on the way."""
    with suppress(SyntaxError, OSError):  # importing it will say so
        for node in ast.walk(ast.parse(path.read_bytes())):
            for alias in node.names if isinstance(node, ast.Import | ast.ImportFrom) else ():
                parts = f"{getattr(node, 'module', None) or ''}.{alias.name}".lstrip(".").split(".")
                level = getattr(node, "level", 0)
                for root in path.parents[level - 1 : level] if level else roots:
                    files = _locate(parts, root)
                    yield from files if with_packages else files[-1:]


def _locate(parts: Sequence[str], root: Path) -> list[Path]:
    """Return the files of a dotted name's packages and module. Its last part may name something in the module."""
    places = (root.joinpath(*parts[:count]) for count in range(1, len(parts) + 1))
    return [file for place in places for file in (Path(f"{place}.py"), place / "__init__.py") if file.is_file()]

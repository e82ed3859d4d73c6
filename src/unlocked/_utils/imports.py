"""Follows the import statements of source files, without running them."""

import ast
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path


def follow_imports(files: Iterable[Path], roots: Sequence[Path], is_wanted: Callable[[Path], bool]) -> set[Path]:
    """Return the files, and the wanted ones below `roots` that they import: anywhere in them, and also indirectly."""
    found = set[Path]()
    waiting = [*files]
    while waiting:
        if (path := waiting.pop()) not in found:
            found.add(path)
            waiting += filter(is_wanted, _list_imported(path, roots))
    return found


def _list_imported(path: Path, roots: Sequence[Path]) -> Iterator[Path]:
    with suppress(SyntaxError, OSError):  # importing it will say so
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    yield from _locate(alias.name, roots)
            elif isinstance(node, ast.ImportFrom):
                bases = [path.parents[node.level - 1]] if node.level else roots
                for alias in node.names:
                    submodule = _locate(f"{node.module or ''}.{alias.name}", bases)
                    yield from submodule or _locate(node.module or "", bases)


def _locate(module: str, roots: Sequence[Path]) -> list[Path]:
    places = (root.joinpath(*module.split(".")) for root in roots)
    return [file for place in places for file in (Path(f"{place}.py"), place / "__init__.py") if file.is_file()]

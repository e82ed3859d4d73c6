"""Finds and digests the files of a user's plugin: the one that registers something, and those that it imports or reads.

Imports are found in the source, so also those inside functions. Everything else is seen when Python opens it. What is
read while a plugin is imported joins the name of its runs' code. What is read only in a training cannot, because that
name is needed before; the record lists it instead. The files of installed libraries never count.
"""

import functools
import hashlib
import importlib.util
import itertools
import os
import secrets
import sys
import sysconfig
import traceback
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from unlocked import registry
from unlocked._utils.console import say
from unlocked._utils.imports import follow, list_imports
from unlocked._utils.paths import PACKAGE
from unlocked.revision import digest

type Reads = defaultdict[Path, dict[Path, str]]  # by a user's source file: the files that it has read, with checksums

UNREADABLE = "?"  # starts the random digest of what has no file
READ_AT_IMPORT: Reads = defaultdict(dict)
READ_IN_TRAINING: Reads = defaultdict(dict)
_SYSTEM = [*map(Path, ("/proc", "/sys", "/dev", "/etc")), Path(sysconfig.get_path("stdlib")).resolve()]
_WATCHING: list[tuple[Reads, set[tuple[Path, Path]]]] = []  # of each open `watching`: its result, and what it has seen
_WRITTEN: set[Path] = set()  # a plugin's own logs and caches
_DIGESTS: dict[int, tuple[object, str]] = {}  # by the id of a registered object, which is kept so that it stays its own


@functools.cache
def _holds_libraries(folder: Path) -> bool:
    if folder in (PACKAGE, *_SYSTEM) or folder.name in ("site-packages", "dist-packages", ".cache"):
        return True
    return str(folder) in sys.path and any(folder.glob("*.dist-info"))


def _is_installed(path: Path) -> bool:
    return any(map(_holds_libraries, path.parents))


def _hash_file(path: Path) -> str:
    """Return the SHA-256 of a file; empty if there is none."""
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()
    except OSError:
        return ""


@contextmanager
def watching(reads: Reads) -> Iterator[None]:
    """Add to `reads` the files that a user's code reads inside this context, itself or through a library's function."""
    _add_hook()
    _WATCHING.append((reads, set()))
    try:
        yield
    finally:
        _WATCHING.pop()


@functools.cache
def _add_hook() -> None:
    sys.addaudithook(_note_open)


def _note_open(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "open" or not _WATCHING or isinstance(arguments[0], int) or not (reader := _find_reader()):
        return
    name, _, flags = arguments
    reads, seen = _WATCHING[-1]
    path = Path(os.fsdecode(name)).resolve()
    if path.parent.name == "__pycache__" and path.name.count(".") == 2:  # it is read in place of its source
        path = Path(importlib.util.source_from_cache(path))
    if flags & (os.O_WRONLY | os.O_CREAT):
        _WRITTEN.add(path)
    elif (reader, path) not in seen and path not in _WRITTEN and not _is_installed(path):
        seen.add((reader, path))
        reads[reader][path] = _hash_file(path) if path.is_file() else ""


def _find_reader() -> Path | None:
    """Return the user's file that is opening another; None for this package, a library's import, or a traceback."""
    for frame, _ in itertools.islice(traceback.walk_stack(sys._getframe()), 2, None):  # after the hook's own
        if frame.f_globals.get("__name__") == "linecache":
            break
        if not (name := frame.f_code.co_filename).startswith("<"):
            path = Path(name).resolve()
            if not _is_installed(path):
                return path
            if path.is_relative_to(PACKAGE) or frame.f_code.co_name == "<module>":
                break
    return None


def list_files(file: str) -> set[Path]:
    """Return a plugin's file, and the files that it imports, or has read while it was imported; also indirectly.

    Of a folder with installed libraries, only the plugin's own package counts.
    """
    if not (path := Path(file).resolve()).is_file():
        return set()
    top = path
    packages = []
    while (package := top.parent / "__init__.py").is_file():
        top = top.parent
        packages.append(package)
    roots = [top.parent, Path.cwd(), *(Path(folder).resolve() for folder in sys.path)]

    def list_needed(source: Path) -> Iterator[Path]:
        imported = list_imports(source, roots, with_packages=True) if source.suffix == ".py" else ()
        yield from (found for found in imported if found.is_relative_to(top) or not _is_installed(found))
        yield from (found for found, checksum in READ_AT_IMPORT[source].items() if checksum)

    return follow([path, *packages], list_needed)


def digest_entry(entry: registry.Entry) -> str:
    """Return the digest of the files behind a registered thing, as they were when it was first asked for."""
    if id(entry.value) not in _DIGESTS:
        checksums = sorted(map(_hash_file, list_files(entry.file)))
        if not checksums:
            _say_once(f"{entry} is in no file that shows its edits, so its runs are trained anew at every call")
        _DIGESTS[id(entry.value)] = entry.value, digest(*checksums) if checksums else UNREADABLE + secrets.token_hex(8)
    return _DIGESTS[id(entry.value)][1]


def list_read_in_training(entries: Sequence[registry.Entry]) -> dict[str, str]:
    """Return the checksums of the other files that some plugins have read, by their paths from the first one's."""
    known = {path for entry in entries for path in list_files(entry.file)}
    sources = follow(known, READ_IN_TRAINING.__getitem__)
    read = {path: checksum for source in sources for path, checksum in READ_IN_TRAINING[source].items()}
    return {os.path.relpath(path, _locate(entries)): read[path] for path in sorted(read.keys() - known - _WRITTEN)}


def have_changed(checksums: Mapping[str, str], entries: Sequence[registry.Entry]) -> bool:
    """Return whether any file of a result of `list_read_in_training` is another now."""
    return bool(entries) and any(_hash_file(_locate(entries) / name) != old for name, old in checksums.items())


def _locate(entries: Sequence[registry.Entry]) -> Path:
    return Path(entries[0].file).resolve().parent


_say_once = functools.cache(say)

"""Caches decoded images on disk, so that later jobs start within seconds and share the memory.

The cache is the folder `.decoded` beside the original files or, if that is not writable, a folder in the user's cache.
Its file names contain a hash of the names, sizes and modification times of the original files, so changed files are
decoded again. The cache may be deleted at any time.
"""

import functools
import hashlib
import json
import os
import shutil
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import numpy as np
lazy from filelock import lock_descriptor

from unlocked._utils import cache
from unlocked._utils.console import say

FOLDER = ".decoded"  # hidden, so that it is not mistaken for a class


def load_array(
    files: Sequence[str], folder: Path, name: str, decode: Callable[[], np.ndarray], is_editable: bool = False
) -> np.ndarray:
    """Return the array that `decode` creates from `files`, which are below `folder`, using the cache.

    The array is memory-mapped from the cached file. It can be modified, which does not change the file. If it cannot be
    cached, it is decoded into memory.
    """
    once = functools.cache(decode)

    def save(path: Path) -> None:
        with path.open("xb") as file:
            np.save(file, once())

    mapped = load_path(files, folder, (name, ".npy"), save, functools.partial(np.load, mmap_mode="c"), is_editable)
    return once() if mapped is None else mapped


def load_value(
    files: Sequence[str], folder: Path, name: str, compute: Callable[[], Any], is_editable: bool = False
) -> Any:
    """Return the small JSON value that `compute` derives from `files`, which are below `folder`, using the cache."""
    text = functools.cache(lambda: json.dumps(compute()))
    stored = load_path(
        files, folder, (name, ".json"), lambda path: path.write_text(text()), Path.read_text, is_editable
    )
    return json.loads(stored or text())


def load_path[T](
    files: Sequence[str],
    folder: Path,
    name: tuple[str, str],
    write: Callable[[Path], object],
    read: Callable[[Path], T],
    is_editable: bool = False,
) -> T | None:
    """Return `read(path)` for a cached file or folder, creating it first with `write(path)` if necessary.

    If several processes need it at the same time, only one creates it.

    Args:
        files: The original files from which it is created.
        folder: A folder that contains them.
        name: Beginning and end of its name; a hash that identifies the original files is put between them.
        write: Creates the file or folder at a given path.
        read: Reads it from a given path.
        is_editable: Also tell the files by their inodes and the times of their last change, which no program can set
            back. A copy of the folder is then read anew.

    Returns:
        The result of `read`, or None if it cannot be stored, e.g. because the disk is full.
    """
    stats = [(os.path.relpath(path, folder), os.stat(path)) for path in files]
    listing = repr([(path, stat.st_size, stat.st_mtime_ns) for path, stat in stats])
    if is_editable:
        listing += repr([(stat.st_ino, stat.st_ctime_ns) for _, stat in stats])
    file = f"-{hashlib.sha256(listing.encode()).hexdigest()[:16]}".join(name)
    places = folder / FOLDER, cache.cache_folder(folder)
    for place in places:
        if (content := _read_whole(place / file, read)) is not None:
            return content
    is_closed = not folder.stat().st_mode & 0o200  # respected even for root, who could write to it
    for place in places[1:] if is_closed else places:
        with suppress(OSError), _lock(place):
            if (content := _read_whole(place / file, read)) is not None:  # another process was faster
                return content
            _replace(place / file, name, write)
            return read(place / file)
    return None


@contextmanager
def _lock(folder: Path) -> Iterator[None]:
    """Wait for other processes that write into a folder. On a drive without locks, each does the work itself."""
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("a") as file:
        with suppress(OSError, ImportError):  # Snakemake's own environment may lack the package
            lock_descriptor(file.fileno())
        yield


def _read_whole[T](path: Path, read: Callable[[Path], T]) -> T | None:
    """Return the cached content, or None if it is missing or incomplete."""
    with suppress(OSError, ValueError, EOFError):
        return read(path) if path.exists() else None
    return None


def _replace(path: Path, name: tuple[str, str], write: Callable[[Path], object]) -> None:
    """Create a file or folder completely or not at all, and delete older versions of it."""
    if path.suffix != ".json":
        say(f"decoding the images once, into {path}")
    new = path.with_name(f"{uuid.uuid4().hex}.partial")
    for old in (*path.parent.glob("-*".join(name)), *path.parent.glob("*.partial")):
        _remove(old)
    try:
        write(new)
        new.replace(path)
    finally:
        _remove(new)


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)

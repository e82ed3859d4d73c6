"""Locks between processes. They belong to the kernel, so they end with their process, although their files remain."""

import functools
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

lazy from filelock import lock_descriptor  # planning may run in a Python that lacks it

from unlocked._utils.console import say

_say_once = functools.cache(say)


@contextmanager
def try_lock(path: Path) -> Iterator[bool]:
    """Hold the lock of a run's folder, or of any other name. Yields False at once if another process has it.

    On a drive without locks it yields True: a lock file in their place would outlast a machine that vanishes.
    """
    (path.parent / "locks").mkdir(parents=True, exist_ok=True)
    with (path.parent / "locks" / path.name).open("a") as file:
        try:
            is_mine = lock_descriptor(file.fileno(), blocking=False)
        except OSError:
            _say_once(f"{path.parent} has no file locks: do not start a second workflow on these results")
            is_mine = True
        yield is_mine

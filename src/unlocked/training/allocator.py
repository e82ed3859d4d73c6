"""Lets a process that trains keep the memory that it frees.

glibc gives large blocks back to the kernel at once, so every training step would fault its tensors in again, page by
page. Only `unlocked train` and the workflow change this: a program that imports the methods keeps its allocator.
"""

import ctypes
import gc
import os
import platform

# environment variables of glibc, each with its number for `mallopt` and our value
MALLOC_OPTIONS = {"MALLOC_MMAP_MAX_": (-4, 0), "MALLOC_TRIM_THRESHOLD_": (-1, 2**31 - 1)}
YOUNG_OBJECTS = 50_000  # new objects after which Python looks for cycles; with its 700, it does so many times a step


def collect_seldom() -> None:
    """Look for unreachable cycles less often than Python does by default. It also speeds up importing torch."""
    gc.set_threshold(YOUNG_OBJECTS)


def keep_freed_memory() -> None:
    """Keep freed memory for reuse, in this process and those that it starts. A user's own variables still hold."""
    collect_seldom()
    if (glibc := _load_glibc()) is None:
        return
    for name, (number, value) in MALLOC_OPTIONS.items():
        if name not in os.environ and "glibc.malloc" not in os.environ.get("GLIBC_TUNABLES", ""):
            glibc.mallopt(number, value)
            os.environ[name] = str(value)


def release_freed_memory() -> None:
    """Give freed memory back to the kernel, so that it does not count towards the peak of the next run."""
    if (glibc := _load_glibc()) is not None:
        glibc.malloc_trim(0)


def _load_glibc() -> ctypes.CDLL | None:
    return ctypes.CDLL(None) if platform.libc_ver()[0] == "glibc" else None

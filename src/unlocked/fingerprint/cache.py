"""Caches what `fingerprint` finds out about the source code, because reading it takes a second or two at every start.

For example, the answer to the question "function unlocked.items.output.save" is the digest of that function.
The answers are stored in a file in the user's cache folder. Its name contains a digest of all source files and of
Python's version, so that after an edit everything is computed again. The folder can be deleted at any time. If it
cannot be written, nothing is stored.
"""

from __future__ import annotations

import atexit
import hashlib
import json
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from unlocked._utils import cache
from unlocked._utils.atomic import atomically

T = TypeVar("T")


def cache_path(folder: Path) -> Path:
    """Return the path of the cache file for the modules in a folder, which depends on their content."""
    content = hashlib.sha256(sys.version.encode())
    for path in sorted(folder.rglob("*.py")):
        content.update(f"\0{path.relative_to(folder)}\0".encode() + path.read_bytes())
    return cache.cache_folder(folder) / f"code-{content.hexdigest()[:16]}.json"


class Answers:
    """Cached answers to questions about the modules in a folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.path = cache_path(folder)
        self.known = self.read()
        self.new: dict[str, Any] = {}
        atexit.register(self.keep)

    def read(self) -> dict[str, Any]:
        """Return the stored answers, or none if they cannot be read."""
        with suppress(OSError, ValueError):
            found = json.loads(self.path.read_bytes())
            return found if isinstance(found, dict) else {}
        return {}

    def get(self, question: str, answer: Callable[[], T]) -> T:
        """Return the stored answer to a question, or compute it with `answer`. It must be JSON-serialisable."""
        if question not in self.known:
            self.known[question] = self.new[question] = answer()
        found: T = self.known[question]
        return found

    def is_outdated(self) -> bool:
        """Return whether the source was edited since these answers were read."""
        return cache_path(self.folder) != self.path

    def keep(self) -> None:
        """Store new answers, together with those that other processes have stored meanwhile.

        Files with answers about earlier versions of the source are deleted. If the source was edited since this process
        started, its answers may be about either version, so they are not stored.
        """
        if not self.new or self.is_outdated():
            return
        with suppress(OSError):
            atomically(self.path, lambda path: path.write_text(json.dumps(self.read() | self.new), encoding="utf-8"))
            for old in {*self.path.parent.glob("code-*.json")} - {self.path}:
                old.unlink(missing_ok=True)

"""Finds and digests the files of a user's plugin: the one that registers something, and its own that it imports."""

import functools
import hashlib
import secrets
from pathlib import Path

from unlocked import registry
from unlocked._utils.console import say
from unlocked._utils.imports import follow_imports
from unlocked.revision import digest

UNREADABLE = "?"  # starts the random digest of what has no file
_DIGESTS: dict[int, tuple[object, str]] = {}  # by the id of a registered object, which is kept so that it stays its own


def list_files(file: str) -> list[Path]:
    """Return a plugin's file, and the modules beside it or in the current folder that it imports, also indirectly.

    Of a folder with installed libraries, only the plugin's own package counts.
    """
    if not (path := Path(file).resolve()).is_file():
        return []
    top = path
    while (top.parent / "__init__.py").is_file():
        top = top.parent
    is_installed = any(top.parent.glob("*.dist-info"))

    def is_own(found: Path) -> bool:
        is_library = is_installed and found.is_relative_to(top.parent) and not found.is_relative_to(top)
        return not is_library and not found.is_relative_to(Path(registry.__file__).parent)

    return sorted(follow_imports([path], [top.parent, Path.cwd()], is_own))


def digest_entry(entry: registry.Entry) -> str:
    """Return the digest of the files behind a registered thing, as they were when it was first asked for."""
    if id(entry.value) not in _DIGESTS:
        checksums = sorted(hashlib.sha256(path.read_bytes()).hexdigest() for path in list_files(entry.file))
        if not checksums:
            _say_once(f"{entry} is in no file that shows its edits, so its runs are trained anew at every call")
        _DIGESTS[id(entry.value)] = entry.value, digest(*checksums) if checksums else UNREADABLE + secrets.token_hex(8)
    return _DIGESTS[id(entry.value)][1]


_say_once = functools.cache(say)

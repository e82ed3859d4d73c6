"""Locates the user's cache. Everything in it can be recreated, so it may be deleted at any time."""

import hashlib
import os
from pathlib import Path


def cache_folder(folder: Path) -> Path:
    """Return the cache folder for data that are derived from the files in `folder`."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    return cache / "unlocked" / hashlib.sha256(str(folder.resolve()).encode()).hexdigest()[:16]

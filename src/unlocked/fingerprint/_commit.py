"""Unpacks files of a commit of this repository."""

from __future__ import annotations

import io
import zipfile

from unlocked.fingerprint.source_index import git


def unpack_commit(commit: str, folder: str, *paths: str) -> bool:
    """Write some paths of a commit into a folder. Returns False, and writes nothing, if git cannot give them all."""
    # a zip, because `tarfile` has safe extraction only since Python 3.11.4
    if (packed := git("archive", "--format=zip", "--end-of-options", commit, *paths)) is None:
        return False
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        archive.extractall(folder)
    return True

"""Result folders: finds the records of runs, checks that they are intact and valid, and writes safely to disk.

A record's summary contains the SHA-256 of its other files and of itself; a checkpoint's name contains the SHA-256 of
its content. A damaged record or checkpoint is treated as missing, and kept under another name. This module is imported
at every start of the workflow, so it must not import torch or pandas.
"""

import errno
import hashlib
import itertools
import json
import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from unlocked._utils.console import say
from unlocked.errors import StorageError, format_with_type
from unlocked.papers.run import Run
from unlocked.planning.migrations import RECORD_FORMAT, NewerFormatError, check_format
from unlocked.store import images, migrations

FILES = ("config.yaml", "history.parquet")  # files of a record, besides its summary
WEIGHTS = "model.safetensors"  # optional file of a record, which may be deleted
COUNTS_FOR = "counts_for"  # optional file in a record's folder, written by `override_validity`
NAME_BYTES = 255  # longest file name in common file systems
PATH_BYTES = 3500  # longest path of a results folder; systems allow 4096 bytes, the rest is for the files in it


def folder_of(results: Path, run: Run) -> Path:
    """Return the folder of a run's record."""
    return results / run.scale / run.paper / run.id


def hash_file(path: Path) -> str:
    """Return the SHA-256 of a file, in hex."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def hash_summary(summary: dict[str, Any]) -> str:
    """Return the SHA-256 of a summary without its `digest` entry, in hex."""
    rest = {key: value for key, value in summary.items() if key != "digest"}
    return hashlib.sha256(json.dumps(rest, sort_keys=True).encode()).hexdigest()


def seal_summary(summary: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Return a summary with three entries added: its format, the digests of the files in `folder`, and its own."""
    names = (*FILES, WEIGHTS) if (folder / WEIGHTS).is_file() else FILES
    summary = summary | {"format": RECORD_FORMAT, "files": {name: hash_file(folder / name) for name in names}}
    return summary | {"digest": hash_summary(summary)}


def unseal_summary(summary: dict[str, Any]) -> dict[str, Any]:
    """Return a summary without the digests of `seal_summary`, which are only valid for the files of one folder."""
    return {key: value for key, value in summary.items() if key not in ("files", "digest")}


def find_damage(folder: Path) -> str | None:
    """Return what is wrong with the record in a folder, or None if it is intact.

    The files of old records without digests cannot be checked and are assumed to be intact. Raises `NewerFormatError`
    for a record that a later version wrote, because it must not be replaced.
    """
    try:
        summary = migrations.read_stored_summary(folder)
        check_format(summary, folder, RECORD_FORMAT)
        if summary["run_id"] != folder.name.removesuffix(".partial"):
            return f"its summary is that of {summary['run_id']}"
        if "digest" not in summary:
            return None
        if summary["digest"] != hash_summary(summary):
            return "its summary.json was altered"
        altered = [name for name in FILES if summary["files"][name] != hash_file(folder / name)]
    except NewerFormatError:
        raise
    except Exception as error:  # damaged files can raise errors of any type
        return f"it cannot be read ({format_with_type(error)})"
    return f"its {' and '.join(altered)} was altered" if altered else None


def has_same_code(provenance: Mapping[str, Any], run: Run) -> bool:
    """Return whether the code that a record or checkpoint names gives the same results for `run` as today's."""
    return migrations.upgrade_code(provenance, run) == run.code


def name_origin(summary: Mapping[str, Any], run: Run) -> tuple[str, str]:
    """Return the code and images behind a record or checkpoint. It can only replace one that has the same."""
    return migrations.upgrade_code(summary["provenance"], run), summary["provenance"]["data"]["checksum"]


def matches_run(folder: Path, run: Run, any_code: bool = False) -> bool:
    """Return whether a run has a complete, intact record that was made with the same settings, code and images.

    The code is ignored if `any_code` is set or the run's `runtime.reuse` is not `same_code`.
    """
    if find_damage(folder := migrations.resolve_record_folder(folder)) is not None:
        return False
    try:
        summary = migrations.read_summary(folder)
        ignores_code = any_code or run.runtime.reuse != "same_code"
        same_code = ignores_code or has_same_code(summary["provenance"], run)
        complete = summary["config_hash"] == run.hash and summary["status"] in ("completed", "diverged")
    except OSError, ValueError, KeyError, TypeError:
        return False
    return complete and same_code and not images.have_changed(summary, run)


def is_valid(folder: Path, run: Run) -> bool:
    """Return whether a run's record is valid, so that the run needs no training.

    This is `matches_run`, unless `override_validity` has accepted a record of other code, or rejected the record.
    """
    path = folder / COUNTS_FOR
    code = path.read_text() if path.is_file() else None
    is_accepted = bool(code) and has_same_code({"code": code}, run)
    return code != "" and matches_run(folder, run, any_code=is_accepted)


def override_validity(folder: Path, code: str) -> None:
    """Accept a record as if this code had made it. An empty `code` rejects the record: the run is trained again."""
    if (folder / "history.parquet").is_file():
        (folder / COUNTS_FOR).write_text(code)


def is_rejected(folder: Path) -> bool:
    return (folder / COUNTS_FOR).is_file() and not (folder / COUNTS_FOR).read_text()


def set_aside(path: Path, why: str) -> None:
    """Rename a damaged file or folder to `damaged-...` in the same folder, and print a message."""
    names = (f"damaged-{path.name}.{k}" if k > 1 else f"damaged-{path.name}" for k in itertools.count(1))
    target = next(place for name in names if not (place := path.with_name(name)).exists())
    path.rename(target)
    say(f"{path} is damaged ({why}) and was moved to {target.name}")


def flush(*paths: Path) -> None:
    """Wait until files are on disk. For a folder, this applies to its list of files, not to their contents."""
    for path in paths:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS):  # of mounted drives
                raise
        finally:
            os.close(descriptor)


def refuse_impossible(folder: Path) -> None:
    """Raise `StorageError` if a folder cannot exist: a file or a broken link is in the way, or a name is too long."""
    absolute = folder.absolute()
    if any(len(os.fsencode(name)) > NAME_BYTES for name in absolute.parts) or len(os.fsencode(absolute)) > PATH_BYTES:
        possible = f"names have at most {NAME_BYTES} bytes, {PATH_BYTES} with the folders that they are in"
        raise StorageError(f"{str(folder)[:60]}... is too long: {possible}")
    for path in (*reversed(absolute.parents), absolute):
        if path.is_symlink() and not path.exists():
            raise StorageError(f"{path} is a link to {os.readlink(path)}, which is not there: choose another folder")
        if path.exists() and not path.is_dir():
            raise StorageError(f"{path} is a file where a folder should be: remove it, or choose another folder")


def is_full(path: Path) -> bool:
    """Return whether the disk of a folder, which need not exist yet, has less than a megabyte free."""
    with suppress(OSError):
        return shutil.disk_usage(closest_existing(path)).free < 2**20
    return False


def closest_existing(folder: Path) -> Path:
    """Return the folder, or its closest parent that exists."""
    return next(path for path in (folder.absolute(), *folder.absolute().parents) if path.exists())

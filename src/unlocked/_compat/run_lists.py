"""Lists of runs for `unlocked train --list`, a format of earlier versions that other programs may still use."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path

from unlocked.errors import SettingError, named
from unlocked.papers.run import Run
from unlocked.planning import config
from unlocked.store.integrity import folder_of
from unlocked.store.migrations import read_summary


def read_list(path: Path) -> list[tuple[Run, list[str]]]:
    """Return the runs in a list file, each with the names of the items that need it.

    Raises `SettingError` if the file is not such a list.
    """
    try:
        entries = [(entry["settings"], entry["items"]) for entry in json.loads(path.read_text())["runs"]]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise SettingError("--list", str(path), f"must be a list of runs ({named(error)})") from None
    return [(config.run_from(settings), items) for settings, items in entries]


def index_text(runs: Iterable[Run], results: Path) -> str:
    """Return one line per run, with its id and the digest of its record."""
    return "".join(f"{run.id} {read_summary(folder_of(results, run)).get('digest')}\n" for run in runs)

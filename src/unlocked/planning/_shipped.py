"""Finds a scale's table of runs, and reads what planning needs of it without pandas."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from pathlib import Path

from unlocked._utils import csv_reader, paths
from unlocked.planning.config import Scale

TABLE = "runs.csv"
# Scales of which only a few runs are shipped. Their usual folder is the user's: git would overwrite its ignored files.
PARTIAL = paths.FIGURES / "partial"


def find_file(figures: Path, path: str | Path) -> Path:
    """Return the path of a file in a folder of figures, or in its `partial` if it is only there.

    An installed package finds its shipped file if none was built in the current folder.
    """
    usual, partial = (
        paths.current_path(paths.FIGURES / own) if figures == paths.writable_path(paths.FIGURES) else figures / own
        for own in (path, Path(PARTIAL.name, path))
    )
    return partial if partial.is_file() and not usual.exists() else usual


def find_table(figures: Path, scale: Scale) -> Path:
    """Return the scale's table of runs in a folder of figures or, if that has none, the shipped one."""
    own = figures / scale.name / TABLE
    shipped = (paths.FIGURES if scale.head.shipped == scale.name else PARTIAL) / scale.name / TABLE
    return shipped if shipped.is_file() and not own.is_file() else own


def read_seconds(table: Path) -> Mapping[str, float]:
    """Return the runs of such a table with the seconds that each took, 0 if unknown; none without a file."""
    return _read_seconds(table.absolute(), table.stat().st_mtime_ns) if table.is_file() else {}


@functools.lru_cache(maxsize=4)
def _read_seconds(table: Path, _changed: int) -> dict[str, float]:
    rows = csv_reader.read_rows(table, "table of runs", ("run", "seconds"), ("seconds",))
    return {row["run"]: float(row["seconds"] or 0) for _, row in rows}

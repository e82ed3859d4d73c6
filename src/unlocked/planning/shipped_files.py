"""Finds a scale's files, shipped or built, and reads what planning needs of its table of runs without pandas."""

import functools
import json
import zipfile
from collections.abc import Mapping
from pathlib import Path

from unlocked._utils import csv_reader, paths
from unlocked.planning.sheet import Scale

TABLE = "runs.csv"
UNFINISHED = "unfinished"  # a run's status
OWN = "figures"  # in the folder of results: what was drawn there to leave the shipped files alone
# Scales of which only a few runs are shipped. Their usual folder is the user's: git would overwrite its ignored files.
PARTIAL = paths.FIGURES / "partial"
WEIGHTS = paths.FIGURES / "weights"  # `<scale>.zip` packs runs with their weights or small states; not in the wheel


def find_file(figures: Path, path: str | Path) -> Path:
    """Return the path of a file in a folder of figures, or in its `partial` if it is only there.

    An installed package finds its shipped file if none was built in the current folder.
    """
    usual, partial = (
        paths.current_path(paths.FIGURES / relative)
        if figures == paths.writable_path(paths.FIGURES)
        else figures / relative
        for relative in (path, Path(PARTIAL.name, path))
    )
    return partial if partial.is_file() and not usual.exists() else usual


def find_table(figures: Path, scale: Scale) -> Path:
    """Return the scale's table of runs in a folder of figures or, if that has none, the shipped one."""
    built = figures / scale.name / TABLE
    shipped = (paths.FIGURES if scale.is_shipped else PARTIAL) / scale.name / TABLE
    return shipped if shipped.is_file() and not built.is_file() else built


def list_tables(figures: Path, scale: Scale) -> list[Path]:
    """Return the tables that list a scale's runs, the shipped and the user's. Later tables override earlier ones."""
    tables = (PARTIAL / scale.name / TABLE, find_table(figures, scale))
    return list({table.resolve(): table for table in tables if table.is_file()}.values())


def list_packs(table: Path) -> list[Path]:
    """Return the files with the records of a table's runs, in the order in which they were added."""
    packs = (table.with_suffix(".zip"), *sorted(table.parent.glob(f"{table.stem}-[0-9][0-9][0-9].zip")))
    return list(filter(Path.is_file, packs))


def read_packed_ids(pack: Path) -> set[str]:
    """Return the ids of the runs in a pack, without reading their histories."""
    with zipfile.ZipFile(pack) as archive:
        return {json.loads(line)["summary"]["run_id"] for line in archive.read("runs.jsonl").splitlines()[1:]}


def is_shipped(figures: Path, scale: Scale) -> bool:
    """Return whether a scale's files in a folder of figures are the project's own, which git tracks."""
    return figures.resolve() == (paths.FIGURES if scale.is_shipped else PARTIAL).resolve()


def read_seconds(table: Path) -> Mapping[str, float]:
    """Return the finished runs in a table with the seconds that each took on a CPU, or 0; none without a file."""
    return _read_seconds(table.absolute(), table.stat().st_mtime_ns) if table.is_file() else {}


@functools.lru_cache(maxsize=4)
def _read_seconds(table: Path, _changed: int) -> dict[str, float]:
    rows = (row for _, row in csv_reader.read_rows(table, "table of runs", ("run", "seconds"), ("seconds",)))
    return {
        row["run"]: float(row["seconds"] or 0) if row.get("device", "cpu") == "cpu" else 0.0
        for row in rows
        if row.get("status") != UNFINISHED
    }

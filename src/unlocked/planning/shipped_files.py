"""Finds a scale's files, shipped or built."""

from pathlib import Path

from unlocked._utils import paths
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
    """Return the places of a scale's tables of runs and their packs: the shipped one, then the user's."""
    tables = (PARTIAL / scale.name / TABLE, find_table(figures, scale))
    return list({table.resolve(): table for table in tables}.values())


def list_packs(table: Path) -> list[Path]:
    """Return the files with the records of a table's runs, in the order in which they were added."""
    packs = (table.with_suffix(".zip"), *sorted(table.parent.glob(f"{table.stem}-[0-9][0-9][0-9].zip")))
    return list(filter(Path.is_file, packs))


def is_shipped(figures: Path, scale: Scale) -> bool:
    """Return whether a scale's files in a folder of figures are the project's own, which git tracks."""
    return figures.resolve() == (paths.FIGURES if scale.is_shipped else PARTIAL).resolve()

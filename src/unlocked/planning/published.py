"""Reads the values printed in the papers, which tables show next to our results.

`configs/<paper>/cells.csv` has every cell of the paper's tables: the item, the settings of the experiment, the metric,
the value and its deviation as printed, and the number of runs. Cells find our runs by their settings.
"""

import functools
import re
from pathlib import Path

from unlocked._utils import csv_reader
from unlocked._utils.console import say
from unlocked.errors import DataError
from unlocked.items.cell import TableCell
from unlocked.papers import PAPERS
from unlocked.planning.config import CONFIGS
from unlocked.planning.words import parse_setting
from unlocked.settings import list_dotted_names

CELL_COLUMNS = ("item", "metric", "value", "deviation", "runs")  # other columns of `cells.csv` are settings or remarks


def read_cells(paper: str) -> tuple[TableCell, ...]:
    """Return the cells of a paper's tables in the paper's order, without runs. Raises `DataError` for a wrong line."""
    path = CONFIGS / paper / "cells.csv"
    return _read_cells(path, path.stat().st_mtime_ns) if path.is_file() else ()


@functools.lru_cache(maxsize=8)
def _read_cells(path: Path, _changed: int) -> tuple[TableCell, ...]:
    cells = []
    setting_names = frozenset().union(*(list_dotted_names(kind) for paper in PAPERS.values() for kind in paper.kinds))
    remarks: set[str] = set()
    for number, row in csv_reader.read_rows(path, "published cells", CELL_COLUMNS, ("value", "deviation", "runs")):
        if not re.fullmatch(r"\w+_\w+", row["item"]):
            say(f"{path}, line {number}: left out, because {row['item']!r} is no table or figure, such as table_4")
            continue
        remarks |= row.keys() - {*setting_names, *CELL_COLUMNS}
        if not row["value"]:
            raise DataError(f"{path}, line {number}: has no value")
        settings = {name: parse_setting(text) for name, text in row.items() if text and name in setting_names}
        repeats = int(float(row["runs"])) if row["runs"] else None
        cells.append(TableCell(row["item"], settings, row["metric"], row["value"], row["deviation"], repeats))
    if remarks:
        say(f"{path}: these columns are no settings, and are taken for remarks: {', '.join(sorted(remarks))}")
    return tuple(cells)

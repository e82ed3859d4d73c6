"""Reads the values printed in the papers, which tables show next to our results.

`configs/<paper>/cells.csv` has every cell of the paper's tables: the item, the settings of the experiment, the metric,
the value and its deviation as printed, and the number of runs. Cells find our runs by their settings.

In `configs/published/<paper>.csv`, users can add values to any table, by the labels of its rows and columns. Its
columns are the item's id, the row and the column as printed, the value and its deviation, the source (paper, table,
page), and `checked`: `no`, `yes`, or the date on which the value was compared with its source. A value without a source
is refused, and an unchecked one is not shown. Both files can be saved by any spreadsheet program.
"""

import datetime
import functools
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from unlocked import revision
from unlocked._utils import csv_reader
from unlocked._utils.console import say
from unlocked.errors import DataError, choose
from unlocked.items.cell import TableCell
from unlocked.papers import PAPERS
from unlocked.planning import migrations
from unlocked.planning.config import CONFIGS, read_yaml
from unlocked.planning.words import parse_setting
from unlocked.settings import list_dotted_names
lazy from unlocked.items.table import NONE, OURS, PUBLISHED, Table

FOLDER = CONFIGS / "published"
COLUMNS = ("item", "row", "column", "value", "deviation", "source", "checked")
Value = dict[str, str]  # cells by column name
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


def read_user_values(paper: str) -> list[Value]:
    """Return the values that users added to a paper's tables, or an empty list if it has no file.

    Raises `DataError` with file and line for an invalid value.
    """
    path = FOLDER / f"{paper}.csv"
    items = CONFIGS / paper / "items.yaml"
    if not path.is_file():
        return []
    return [*_read_user_values(path, items, path.stat().st_mtime_ns, items.stat().st_mtime_ns)]


@functools.lru_cache(maxsize=8)
def _read_user_values(path: Path, items_file: Path, *_changed: int) -> tuple[Value, ...]:
    """Read the values in the file `path`; `items_file` lists the paper's items.

    The result is cached, because every table needs it while Snakemake plans. `_changed` are the files' modification
    times, so that a changed file is read again.
    """
    items = read_yaml(items_file)
    values = []
    rows = csv_reader.read_rows(path, "published values", COLUMNS, ("value", "deviation"))
    for number, cells in migrations.upgrade_values(path, rows):
        try:
            values.append(check_value({name: cells[name] for name in COLUMNS}, items))
        except ValueError as error:  # includes SettingError
            raise DataError(f"{path}, line {number}: {error}") from None
    return tuple(values)


def check_value(line: Value, items: Iterable[str]) -> Value:
    """Return a row with its `checked` entry in lower case, or raise `ValueError` if the row is invalid."""
    if not line["source"]:
        raise ValueError(f"the value {line['value']} has no source")
    choose("item", line["item"], items)
    float(line["value"])  # raises ValueError if it is not a number
    when = line["checked"].lower()
    if when not in ("yes", "no"):
        try:
            datetime.date.fromisoformat(when)
        except ValueError as error:
            raise ValueError(f"checked must be yes, no or a date like 2024-05-01 ({error})") from None
    return line | {"checked": when}


def select_user_values(paper: str, item: str) -> list[Value]:
    """Return the published values for one item."""
    return [value for value in read_user_values(paper) if value["item"] == item]


def digest_values(paper: str, item: str) -> str:
    """Return a digest of an item's published values."""
    return revision.digest(*map(repr, select_user_values(paper, item)))


def add_published(table: Table, values: Sequence[Value]) -> Table:
    """Return the table with published values added, and notes about their sources.

    Each column for which there are values is followed by a column that shows them. If the table has that column
    already, the values replace those in it.
    """
    if not values:
        return table

    def locate(*labels: str) -> tuple[str, ...]:
        """Return a cell's labels with the paper's data set alone: `digits (paper: CIFAR-10)` as `CIFAR-10`."""
        return tuple(re.sub(r"^.* \(paper: (.*?)\)", r"\1", label.removesuffix(OURS)) for label in labels)

    by_place = {locate(value["row"], value["column"]): value for value in values if value["checked"] != "no"}
    given = dict(zip(table.columns, zip(*table.rows, strict=True), strict=True))
    columns: dict[str, tuple[bool, tuple[str, ...]]] = {}
    shown: list[Value] = []
    for name, numeric in zip(table.columns, table.numeric, strict=True):
        columns.setdefault(name, (numeric, given[name]))
        of_column = [by_place.get(locate(row[0], name)) for row in table.rows]
        if any(of_column):
            header = name.removesuffix(OURS) + PUBLISHED
            pairs = zip(of_column, given.get(header, [NONE] * len(of_column)), strict=True)
            printed = (" ± ".join(filter(None, (v["value"], v["deviation"]))) if v else old for v, old in pairs)
            columns[header] = True, tuple(printed)
            shown += filter(None, of_column)
    numeric_columns, cells = zip(*columns.values(), strict=True)
    notes = list(table.notes)
    if shown:
        sources = "; ".join(dict.fromkeys(value["source"] for value in shown))
        notes.append(f"Published, in the paper's setting: {sources}.")
    if hidden := len(values) - len(shown):
        notes.append(f"Published values not shown, not checked against their source or without a cell here: {hidden}.")
    rows = tuple(zip(*cells, strict=True))
    return replace(table, columns=tuple(columns), numeric=numeric_columns, rows=rows, notes=tuple(notes))

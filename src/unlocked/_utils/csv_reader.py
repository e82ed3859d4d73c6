"""Reads CSV files in UTF-8, as we write them or as spreadsheets save them. All cells are returned as text."""

import csv
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from unlocked.errors import DataError

SEPARATORS = ",;\t|"
TITLE_LINES = 100  # the header is one of the first so many lines
DECIMAL = re.compile(r"[+-]?\d*([.,])\d+(e[+-]?\d+)?", re.IGNORECASE)
GROUPED = re.compile(r"[+-]?[1-9]\d{0,2}([.,])\d{3}")  # its mark may also separate thousands

Rows = list[tuple[int, list[str]]]  # each with the number of its first line


def read_rows(
    path: Path, what: str, columns: Sequence[str], numbers: Sequence[str] = (), most: int | None = None
) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield the rows below a table's header in the file's order, each as (line number, cells by column name).

    Args:
        path: The file. A title may stand above its header.
        what: Name of the table for error messages.
        columns: Required columns in lower case. The file may have more.
        numbers: Columns that contain numbers or empty cells. Their decimal commas are returned as points.
        most: Largest number of rows.

    Raises:
        DataError: The file is invalid. The message names the file and the line, and says what would be right.
    """
    try:
        with path.open(encoding="utf-8-sig") as file:
            top = list(itertools.islice(file, TITLE_LINES))
            start, separator, names = _find_header(path, what, top, columns)
            rows = _split_rows(path, itertools.chain(top[start:], file), separator, start, most)
    except OSError as error:
        raise DataError(f"{path}: no {what}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise DataError(f"{path}: no {what}: is not text in UTF-8; save it as 'CSV UTF-8'") from None
    decimal_marks = _find_decimal_marks(rows, separator)
    for number, row in rows:
        try:
            yield number, _name_cells(row, names, numbers, decimal_marks)
        except ValueError as error:
            raise DataError(f"{path}, line {number}: {error}") from None


def _clean_cells(row: Iterable[str]) -> list[str]:
    return [" ".join(cell.split()) for cell in row]


def _split_line(line: str, separator: str) -> list[str]:
    return _clean_cells(next(csv.reader([line[: csv.field_size_limit()]], delimiter=separator, skipinitialspace=True)))


def _find_header(path: Path, what: str, lines: Sequence[str], columns: Sequence[str]) -> tuple[int, str, list[str]]:
    """Return the number, the separator and the names of the first line that has all `columns`."""
    headers = (
        (number, separator, _split_line(line.lower(), separator))
        for number, line in enumerate(lines or [""], 1)
        for separator in SEPARATORS
    )
    start, separator, names = max(headers, key=lambda header: len({*columns} & {*header[2]}))
    if missing := [name for name in columns if name not in names]:
        right = f"must have a line of the columns {','.join(columns)}"
        raise DataError(f"{path}: no {what}: {right}, and lacks {','.join(missing)}")
    if repeated := [name for name in names if name and names.count(name) > 1]:
        raise DataError(f"{path}, line {start}: has the column {repeated[0]} more than once; keep one")
    for number, line in enumerate(lines[: start - 1], 1):  # sorting in a spreadsheet can move the header down
        if len(row := _split_line(line, separator)) == len(names) and sum(map(bool, row)) > 1:
            raise DataError(f"{path}, line {number}: is a row above the header, where only a title may stand")
    return start, separator, names


def _split_rows(path: Path, lines: Iterable[str], separator: str, header_line: int, most: int | None) -> Rows:
    """Return the rows that are not empty in the `lines` below a header."""
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True)
    rows: Rows = []
    number = header_line + 1
    try:
        for row in map(_clean_cells, reader):
            if any(row):
                if len(rows) == most:
                    raise DataError(f"{path}: has more than {most:,} rows; split it")
                rows.append((number, row))
            number = header_line + reader.line_num + 1
    except csv.Error:
        raise DataError(f'{path}, line {number}: a cell begins with a quote (") and does not end with one') from None
    return rows


def _find_decimal_marks(rows: Rows, separator: str) -> set[str]:
    """Return the decimal mark of all unambiguous fractions in a table; else the point if commas separate its cells."""
    cells = {cell for _, row in rows for cell in row}
    marks = {match[1] for cell in cells if (match := DECIMAL.fullmatch(cell)) and not GROUPED.fullmatch(cell)}
    if len(marks) == 1:
        return marks
    return {"."} if separator == "," else set()


def _name_cells(row: list[str], names: list[str], numbers: Sequence[str], decimal_marks: set[str]) -> dict[str, str]:
    """Return the cells of a row by column name. Raises `ValueError` for one that is missing or has no clear meaning."""
    if any(names[len(row) :]) or any(row[len(names) :]):
        raise ValueError(f"has {len(row)} cells for the {len(names)} columns of the header")
    cells = {}
    for position, (name, cell) in enumerate(itertools.zip_longest(names, row, fillvalue=""), 1):
        if cell and not name:
            raise ValueError(f"{cell!r} stands in column {position}, which has no name in the header")
        if (match := GROUPED.fullmatch(cell)) and (mark := match[1]) not in decimal_marks:
            fraction = cell.replace(mark, ".")
            fraction = f"{float(fraction):g}" if cell.endswith("0") else f"{fraction}0"
            right = f"write {cell.replace(mark, '')} or {fraction}"
            raise ValueError(f"{name} = {cell!r}: {mark!r} may separate thousands or decimals; {right}")
        if name:
            cells[name] = cell
    for name in filter(cells.get, numbers):
        try:
            float(text := cells[name].replace(",", "."))
        except ValueError:
            raise ValueError(f"{name} = {cells[name]!r}: must be a number") from None
        cells[name] = text
    return cells

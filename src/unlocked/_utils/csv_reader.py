"""Reads CSV files in UTF-8, as we write them or as spreadsheets save them. All cells are returned as text."""

import csv
from collections.abc import Iterator, Sequence
from pathlib import Path

from unlocked.errors import DataError, format_with_type


def read_rows(
    path: Path, what: str, columns: Sequence[str], numbers: Sequence[str] = ()
) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield the rows of a table in the file's order, each as (number of its last line, cells by column name).

    Args:
        path: The file.
        what: Name of the table for error messages.
        columns: Required columns in lower case. The file may have more.
        numbers: Columns that contain numbers or empty cells. Between semicolons, they may have decimal commas.

    Raises:
        DataError: The file is invalid. The message names the file and the line, and says what would be right.
    """
    right = f"must begin with a line of the columns {','.join(columns)}"
    try:
        lines = path.read_text(encoding="utf-8-sig").splitlines(keepends=True)
        separator = csv.Sniffer().sniff("".join(lines[:1]), delimiters=",;\t|").delimiter
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        raise DataError(f"{path}: no {what} ({format_with_type(error)}): save it as 'CSV UTF-8'; it {right}") from None
    reader = csv.reader(lines, delimiter=separator)
    rows = ([" ".join(cell.split()) for cell in row] for row in reader)
    names = [name.lower() for name in next(rows)]
    if missing := [name for name in columns if name not in names]:
        raise DataError(f"{path}: no {what}: {right}, and lacks {','.join(missing)}")
    for row in filter(any, rows):
        where = f"{path}, line {reader.line_num}"
        if any(row[len(names) :]) or len(row) < len(names):
            raise DataError(f"{where}: has {len(row)} cells for the {len(names)} columns of the first line")
        cells = {name: cell for name, cell in zip(names, row, strict=False) if name}
        for name in filter(cells.get, numbers):
            cells[name] = cells[name].replace(",", ".") if separator == ";" else cells[name]
            try:
                float(cells[name])
            except ValueError:
                raise DataError(f"{where}: {name} = {cells[name]!r}: must be a number with a decimal point") from None
        yield reader.line_num, cells

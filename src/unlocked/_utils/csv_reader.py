"""Reads tables saved by spreadsheet programs: any separator, a byte-order mark, blank lines, columns in any order.

The encoding follows the byte-order mark. A number that could mean two things is refused, with one line that says what
to write instead. All cells are returned as text.
"""

from __future__ import annotations

import codecs
import csv
import io
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from unlocked.errors import DataError, named

SEPARATORS = ",;\t|"
MARKS = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
TITLES = 10  # lines at the start of a file that are searched for the header
THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}(,\d{3})+")  # 1,234: a thousands separator, or three decimals


def read_rows(
    path: Path, what: str, columns: Sequence[str], numbers: Sequence[str] = ()
) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield the rows of a table in the file's order, each as (number of its last line, cells by column name).

    Args:
        path: The file.
        what: Name of the table for error messages.
        columns: Required columns in lower case. The file may have more.
        numbers: Columns that contain numbers or empty cells. Decimal commas are replaced by points.

    Raises:
        DataError: The file is invalid. The message names the file and the line, and says what would be right.
    """
    text = decode_text(path, what)
    above, separator = find_header(text, columns)
    lines = csv.reader(io.StringIO(text, newline=""), delimiter=separator)
    rows = ((lines.line_num, [trim_cell(cell) for cell in row]) for row in lines)
    names = [name.lower() for name in next((row for number, row in rows if number > above), [])]
    right = f"must have the columns {','.join(columns)}"
    if missing := [name for name in columns if name not in names]:
        raise DataError(f"{path}: no {what}: {right}, and lacks {','.join(missing)}")
    for number, row in rows:
        if not any(row):
            continue
        if any(row[len(names) :]) or len(row) < len(names):
            raise DataError(f"{path}, line {number}: {right}, and has {len(row)} cells")
        cells = {name: cell for name, cell in zip(names, row, strict=False) if name}
        try:
            yield (
                number,
                cells | {name: to_decimal_point(cells[name], separator) for name in numbers if cells.get(name)},
            )
        except ValueError as error:
            raise DataError(f"{path}, line {number}: {error}") from None


def decode_text(path: Path, what: str) -> str:
    """Return the text of a file, in the encoding of its byte-order mark or else in UTF-8."""
    try:
        content = path.read_bytes()
        return content.decode(next((name for mark, name in MARKS.items() if content.startswith(mark)), "utf-8"))
    except UnicodeDecodeError:
        raise DataError(f"{path}: no {what}: is no text in UTF-8; save it as 'CSV UTF-8'") from None
    except OSError as error:
        raise DataError(f"{path}: no {what} ({named(error)})") from None


def find_header(text: str, columns: Sequence[str]) -> tuple[int, str]:
    """Return how many lines precede the header, and the separator: the pair with which most columns are found."""
    lines = io.StringIO(text, newline="").readlines(100_000)[:TITLES] or [""]

    def found(place: tuple[int, str]) -> int:
        cells = next(csv.reader([lines[place[0]]], delimiter=place[1]), [])
        return len({trim_cell(cell).lower() for cell in cells}.intersection(columns))

    return max(((above, separator) for above in range(len(lines)) for separator in SEPARATORS), key=found)


def trim_cell(cell: str) -> str:
    """Return a cell without spaces around it. Non-breaking spaces become normal ones."""
    return cell.replace("\N{NO-BREAK SPACE}", " ").strip()


def to_decimal_point(cell: str, separator: str) -> str:
    """Return a number with a decimal point, or raise `ValueError` if the cell is ambiguous or not a number.

    A comma is unambiguous in files separated by semicolons: spreadsheets use these where the comma is the decimal
    point.
    """
    if separator != ";" and THOUSANDS.fullmatch(cell):
        raise ValueError(f"{cell} may have decimals or thousands; write it without a comma")
    text = cell.replace(",", ".")
    float(text)
    return text

"""Tables of formatted numbers. Cells are formatted once, so that Markdown, LaTeX and HTML show the same text."""

import itertools
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any

import pandas as pd

NONE = "–"
OURS = ", ours"  # ends of the headers of columns that stand side by side
PUBLISHED = ", published"

COLUMNS = 7  # a table with more columns than this is transposed if it has fewer rows
Row = Mapping[str, Any]  # a row of a data frame
Format = Callable[[Row], str]  # returns the text of a cell, e.g. `"{n} of {m}".format_map`


def make_number_format(key: str, spec: str = ".2f", scale: float = 1.0) -> Format:
    """Return a format for the number in column `key`, multiplied by `scale`. A missing number becomes a dash."""
    return lambda row: NONE if pd.isna(row[key]) else f"{scale * row[key]:{spec}}"


def mean_deviation(key: str, spec: str = ".1f", scale: float = 100.0, spread: str = "", beside: str = "") -> Format:
    """Return a format such as `97.2 ± 0.3 (95.1) (1 diverged)` for columns of `Frames.summary`.

    If there are no runs or all diverged, a dash replaces the numbers.

    Args:
        key: Column with the mean.
        spec: Format of the mean.
        scale: Factor on all numbers. By default, they are shown in percent.
        spread: Format of the deviation, if it is not `spec`; the mean is then rounded to the same decimal place. The
            deviation is left out if there is only one run.
        beside: Column with a second number, which is shown in brackets.
    """

    def printed(row: Row) -> str:
        text = make_number_format(key, spec, scale)(row)
        if text != NONE and row["runs"] > 1:
            deviation = scale * row[f"{key}_deviation"]
            place = spec
            if spread and deviation > 0:
                place = f".{max(0, -int(Decimal(f'{deviation:{spread}}').as_tuple().exponent))}f"
            text = f"{make_number_format(key, place, scale)(row)} ± {deviation:{place}}"
        if text != NONE:
            text += f" ({make_number_format(beside, spec, scale)(row)})" if beside else ""
        return text + (f" ({row['diverged']:.0f} diverged)" if row["diverged"] > 0 else "")

    return printed


def _escape_cell(text: str) -> str:
    """Return the text of a cell for Markdown."""
    return text.replace("|", r"\|")


@dataclass(frozen=True)
class Table:
    """A table as text, and the numbers from which it was made. The first column has the row labels."""

    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    numeric: tuple[bool, ...]  # for each column, whether it is aligned to the right
    notes: tuple[str, ...] = ()
    numbers: pd.DataFrame = field(default_factory=pd.DataFrame, compare=False)

    @staticmethod
    def of_texts(texts: pd.DataFrame, **more: Any) -> Table:
        """Return a table of texts. `more` are other fields of the table."""
        rows = tuple(tuple(map(str, row)) for row in texts.itertuples(index=False))
        return Table(tuple(texts), rows, **{"numeric": (False,) * len(texts.columns), "numbers": texts, **more})

    @property
    def published(self) -> tuple[bool, ...]:
        """For each column, whether it has a paper's values instead of ours. They are printed in italics."""
        return tuple(name.endswith(PUBLISHED) for name in self.columns)

    def markdown(self) -> str:
        """Return the table and its notes in Markdown. Bars in cells are escaped.

        Of two columns with our values and the published ones, only the first says what they are.
        """
        headers = [name.removesuffix(OURS) for name in self.columns]
        for place, (before, name) in enumerate(itertools.pairwise(tuple(headers)), 1):
            if name == before + PUBLISHED:
                headers[place] = "*published*"
        align = ["right" if numeric else "left" for numeric in self.numeric]
        cells = [[_escape_cell(cell) for cell in row] for row in self.emphasised("*{}*")]
        body = pd.DataFrame(cells, columns=headers).to_markdown(index=False, disable_numparse=True, colalign=align)
        return "\n\n".join([body, *self.notes])

    def emphasised(self, template: str, escape: Callable[[str], str] = str) -> list[list[str]]:
        """Return the cells after `escape`, with published values put into `template`, e.g. `*{}*`."""
        return [
            [
                (template if theirs and cell not in ("", NONE) else "{}").format(escape(cell))
                for cell, theirs in zip(row, self.published, strict=True)
            ]
            for row in self.rows
        ]

    def stack_published(self) -> dict[str, list[int]]:
        """Return the headers of the paper's layout, each with the places of its columns: ours and the published one."""
        stacks: dict[str, list[int]] = {}
        for place, name in enumerate(self.columns):
            stem = name.removesuffix(OURS).removesuffix(PUBLISHED)
            is_paired = {stem + OURS, stem + PUBLISHED} <= {*self.columns}
            stacks.setdefault(stem if is_paired else name, []).append(place)
        return stacks

    def narrow(self) -> Table:
        """Return the table, transposed if it has many columns and fewer rows, so that it fits a page.

        A table with published values keeps the paper's layout.
        """
        if len(self.columns) <= max(COLUMNS, len(self.rows)) or any(self.published):
            return self
        heads, *turned = zip(self.columns, *self.rows, strict=True)
        return replace(self, columns=heads, rows=tuple(turned), numeric=(False,) * len(heads))

    def to_json(self) -> dict[str, Any]:
        """Return the table as plain values, without `numbers`, which are in the CSV file."""
        return {key: value for key, value in vars(self).items() if key != "numbers"}

    @staticmethod
    def from_json(values: Mapping[str, Any]) -> Table:
        """Return a table from the values of `to_json`. It has no `numbers`."""
        fields = {key: tuple(value) if isinstance(value, list) else value for key, value in values.items()}
        fields["rows"] = tuple(map(tuple, values["rows"]))
        return Table(**fields)


def tabulate(
    shown: pd.DataFrame,
    row: str,
    cells: Mapping[str, Format],
    *,
    corner: str,
    notes: Sequence[str] = (),
    numbers: pd.DataFrame | None = None,
) -> Table:
    """Make a table from a frame of numbers. Rows and columns of the table have the order in which they first appear.

    Args:
        shown: The numbers. Each row of this frame fills one or more cells.
        row: Template of the row labels, e.g. `n = {workers}`.
        cells: Formats of the cells, keyed by templates of the column headers. Cells without text become a dash.
        corner: Header of the column with the row labels.
        notes: Notes below the table.
        numbers: The content of the CSV file, if it is not `shown`.
    """
    printed: dict[str, dict[str, str]] = {}
    for record in shown.to_dict("records"):
        row_texts = printed.setdefault(row.format_map(record), {})
        for header, cell in cells.items():
            if text := cell(record):
                row_texts[header.format_map(record)] = text
    texts = pd.DataFrame(list(printed.values()), index=pd.Index(printed, name=corner)).fillna(NONE)
    numeric = [all(re.match(rf"{NONE}|-?\d", text) for text in texts[name]) for name in texts]
    return Table.of_texts(
        texts.reset_index(),
        numeric=(False, *numeric),
        notes=tuple(notes),
        numbers=shown if numbers is None else numbers,
    )

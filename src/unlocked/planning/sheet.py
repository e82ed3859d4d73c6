"""Reads sample sheets. A sheet has a row for each experiment, and a scale is a folder of sheets or a single one.

The column `cells` says what a row stands for, in the words of the setting `cells`. `seeds` are trained by default, and
`more_seeds` when they are asked for. `remark` is for people. Every other column is a setting of the runs; an empty cell
leaves it as in `configs/<paper>/training.yaml`.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from unlocked._utils import csv_reader
from unlocked.errors import DataError, SettingError, choose
from unlocked.papers import PAPERS
from unlocked.planning.config import CONFIGS, from_dotlist, read_yaml
from unlocked.planning.words import parse_setting, parse_words
from unlocked.settings import Settings, build, flatten, list_dotted_names, prefixing_errors, setting

SCALES = ("quick", "photographs", "paper")  # in the order in which they are shown
FOLDER = CONFIGS / "scales"
SUFFIXES = (".csv", ".tsv")
SHEETS = "[!.]*.[ct]sv"  # in a scale's folder
MOST_ROWS = 100_000
NO_SETTINGS = ("cells", "seeds", "more_seeds", "remark")  # columns


@dataclass(frozen=True)
class About(Settings):
    """What `about.yaml` says in a scale's folder."""

    about: str = setting("", "one-line description for captions and reports")
    about_paper: dict[str, Any] = setting(None, "another description for the runs of a paper", empty=dict)
    notes: dict[str, Any] = setting(None, "a sentence for the caption of a table or figure, by its name", empty=dict)
    warnings: dict[str, Any] = setting(None, "what is said before the runs of a paper are trained", empty=dict)
    judges_claims: bool = setting(True, "whether the runs are good enough for verdicts")
    job_minutes: float = setting(
        30.0, "on a cluster, runs that take less than a tenth of this time share jobs", above=0, most=1e6
    )


@dataclass(frozen=True)
class Overrides(Settings):
    """What `set` can change, besides the columns and `About`."""

    seeds: tuple[int, ...] = setting((), "seeds in place of those of every row", least=0, most=2**63 - 1)


@dataclass(frozen=True)
class Row:
    """An experiment: the runs that differ only in their seeds."""

    place: str  # file and row, for messages
    paper: str
    cells: tuple[tuple[str, Mapping[str, list[Any]]], ...]  # each a table or figure, and the settings of cells in it
    seeds: tuple[int, ...]
    more_seeds: tuple[int, ...]
    settings: Mapping[str, Any]


@dataclass(frozen=True)
class Scale:
    """The rows of a scale's sheets, with the changes of `set`."""

    name: str  # part of its runs' ids
    source: str  # its name, or the path of a user's sheet
    texts: About
    rows: tuple[Row, ...]
    columns: Mapping[str, Mapping[str, Any]]  # the values that `set` gives to all rows of a paper

    @property
    def is_shipped(self) -> bool:
        """Whether all its tables and figures are shipped, with their runs."""
        return self.source == "photographs"

    @property
    def seeds(self) -> tuple[int, ...]:
        """The seeds that most rows have."""
        counts = Counter(tuple(sorted(row.seeds + row.more_seeds)) for row in self.rows)
        return max(counts, key=counts.__getitem__, default=(0,))

    def about_paper(self, paper: str) -> str:
        """Return the one-line description for reports about one paper."""
        return str(self.texts.about_paper.get(paper) or self.texts.about)


def list_scale_names() -> list[str]:
    """Return the names of the folders of sheets."""
    return sorted({path.parent.name for path in FOLDER.glob(f"*/{SHEETS}")})


def load_scale(source: str, overrides: Iterable[str] = ()) -> Scale:
    """Read a scale, by its name or the path of a sheet, and apply `overrides` such as `acid.training.optim.lr=0.05`."""
    if source.lower().endswith(SUFFIXES):
        name, files, about = Path(source).stem, [Path(source)], {"about": f"the sheet {Path(source).name}"}
        if name in SCALES or not re.fullmatch(r"\w[\w.-]{0,59}", name):
            right = f"names its scale, so it needs a name of letters, digits, _ and - other than {', '.join(SCALES)}"
            raise SettingError("scale", source, right)
    else:
        if Path(source).suffix and source not in list_scale_names():
            raise SettingError("scale", source, "a sheet must end in .csv or .tsv: save it as 'CSV UTF-8'")
        name = choose("scale", source, list_scale_names())
        files = sorted((FOLDER / name).glob(SHEETS))
        about = read_yaml(path) if (path := FOLDER / name / "about.yaml").is_file() else {}
    changes = from_dotlist(overrides)
    columns = {paper: _read_columns(paper, changes.pop(paper, {})) for paper in PAPERS}
    rows = [row for file in files for row in read_sheet(file)]
    if "seeds" in changes:
        if not (seeds := build(Overrides, {"seeds": changes.pop("seeds")}).seeds):
            raise SettingError("seeds", [], "must have at least one")
        rows = [replace(row, seeds=seeds * bool(row.seeds), more_seeds=seeds * (not row.seeds)) for row in rows]
    for key in changes:
        choose("set", key, ["seeds", *(f"{paper}.training" for paper in PAPERS), *list_dotted_names(About)])
    return Scale(name, source, build(About, about | changes), tuple(rows), columns)


def _read_columns(paper: str, changes: Any) -> dict[str, Any]:
    """Return the settings that `set` gives below `<paper>.training`."""
    columns = {}
    for key, value in flatten({paper: changes}).items() if changes else ():
        if not key.startswith(prefix := f"{paper}.training."):
            right = f"is no column: write {prefix}SETTING to change one, select rows by `cells`, or edit a sheet"
            raise SettingError(key, value, right)
        with prefixing_errors(f"{paper}.training"):
            columns[choose("setting", key.removeprefix(prefix), list_setting_names(paper))] = value
    return columns


def list_setting_names(*papers: str) -> frozenset[str]:
    """Return the settings that a sheet can give to runs of these papers."""
    names = frozenset().union(*(list_dotted_names(kind) for paper in papers for kind in PAPERS[paper].kinds))
    return names - {"scale", "seed", "runtime.until"}


def read_sheet(path: Path) -> list[Row]:
    """Return the rows of a sheet. Raises `DataError` with the row and the column of a mistake."""
    rows: list[Row] = []
    known = [*NO_SETTINGS, *sorted(list_setting_names(*PAPERS))]
    for number, texts in csv_reader.read_rows(path, "sample sheet", ("cells", "seeds"), most=MOST_ROWS):
        place = f"{path}, row {number}"
        try:
            for column in () if rows else texts:
                if not column.startswith("options."):  # a method checks its own options
                    choose("column", column, known)
            rows.append(_read_row(place, texts))
        except SettingError as error:
            raise DataError(f"{place}: {error}") from None
    if not rows:
        raise DataError(f"{path}: has no rows")
    return rows


def _read_row(place: str, texts: Mapping[str, str]) -> Row:
    selections = [parse_words(part) for part in texts["cells"].split(";") if part.strip()]
    cells = tuple((name, wanted) for names, wanted in selections for name in names)
    papers = {paper for name, _ in cells for paper in PAPERS if f"{name}_".startswith(f"{paper}_")}
    if len(papers) != 1 or not all(names for names, _ in selections):
        right = "must name tables or figures of one paper, e.g. acid_table_4 method=acid graph=ring workers=4"
        raise SettingError("cells", texts["cells"], right)
    if any(name in PAPERS and wanted for name, wanted in cells):
        raise SettingError("cells", texts["cells"], "must name the table or figure whose cells these settings select")
    seeds, more_seeds = (_read_seeds(column, texts.get(column, "")) for column in ("seeds", "more_seeds"))
    if not (both := seeds + more_seeds) or len({*both}) < len(both):
        raise SettingError("seeds", texts["seeds"], "and more_seeds must have at least one seed, and each once")
    settings = {column: _read_value(text) for column, text in texts.items() if text and column not in NO_SETTINGS}
    return Row(place, papers.pop(), cells, seeds, more_seeds, settings)


def _read_seeds(column: str, text: str) -> tuple[int, ...]:
    if not re.fullmatch(r"(\d{1,18}(\.0)?( |$))*", text):  # pandas writes 2.0 in a column with empty cells
        raise SettingError(column, text, "must be whole numbers with spaces between them, e.g. 0 1 2")
    return tuple(map(int, text.replace(".0", "").split()))


def _read_value(text: str) -> Any:
    """Return the value of a setting. A list stands in brackets, with spaces between its entries."""
    if text.startswith("[") and text.endswith("]"):
        return [_read_value(entry.rstrip(",")) for entry in text[1:-1].split()]
    return None if text.lower() == "null" else parse_setting(text)

"""Tests the values published in the papers: validating their files, and showing them beside the project's own."""

from collections.abc import Callable
from pathlib import Path

import pytest

from unlocked.errors import DataError
from unlocked.items import latex
from unlocked.items.table import Table
from unlocked.papers import PAPERS
from unlocked.planning import published
from unlocked.workflow.setup import read_setup

GOOD = 'table_4,all-reduce,n = 4,94.50,0.1,"a paper, Table 4",2024-05-01'
Write = Callable[..., None]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Write:
    """Return a function that replaces the published values of the A²CiD² paper by the given lines, below a header."""
    monkeypatch.setattr(published, "FOLDER", tmp_path)
    header = ",".join(published.COLUMNS)
    return lambda *lines: (tmp_path / "acid.csv").write_text("\n".join([header, *lines, ""]))


@pytest.mark.parametrize("paper", PAPERS)
def test_the_files_of_the_project_can_be_read(paper: str) -> None:
    assert (published.FOLDER / f"{paper}.csv").is_file()
    assert all(value["source"] for value in published.read_user_values(paper))
    assert published.read_user_values("claims") == []


BAD = {
    "without a source": ("table_4,all-reduce,n = 4,94.5,0.1,  ,yes", ["94.5 has no source"]),
    "of no item": ("table_44,all-reduce,n = 4,94.5,0.1,p. 7,yes", ["table_44", "table_4"]),
    "that is no number": ("table_4,all-reduce,n = 4,high,0.1,p. 7,yes", ["high"]),
    "that is empty": ("table_4,all-reduce,n = 4,,0.1,p. 7,yes", ["float"]),
    "with a bad deviation": ("table_4,all-reduce,n = 4,94.5,small,p. 7,yes", ["small"]),
    "nobody knows whether checked": ("table_4,all-reduce,n = 4,94.5,0.1,p. 7,", ["isoformat"]),
    "checked on no date": ("table_4,all-reduce,n = 4,94.5,0.1,p. 7,2024-13-01", ["month"]),
    "with a cell too few": ("table_4,all-reduce,n = 4,94.5,0.1,p. 7", ["6 cells", "7 columns"]),
    "with a cell too many": ("table_4,all-reduce,n = 4,94.5,0.1,p. 7,yes,really", ["8 cells", "7 columns"]),
}


@pytest.mark.parametrize(("line", "words"), BAD.values(), ids=BAD)
def test_a_value_that_cannot_stand_is_refused(write: Write, line: str, words: list[str]) -> None:
    """An invalid value gives a one-line error with file, line number and reason; the workflow stops before training."""
    write(GOOD, line)
    with pytest.raises(DataError) as caught:
        published.read_user_values("acid")
    assert "\n" not in str(caught.value)
    assert all(word in str(caught.value) for word in ["acid.csv, line 3", *words])
    with pytest.raises(DataError, match=r"acid.csv, line 3"):
        read_setup({})


def test_any_spreadsheet_may_have_saved_them(write: Write, tmp_path: Path) -> None:
    """Files saved by any spreadsheet program, with other separators or decimal commas, give the same values.

    Their digest is the same as well, so that no table is made again.
    """
    write(GOOD)
    values = published.read_user_values("acid")
    digest = published.digest_values("acid", "table_4")
    assert [value["value"] for value in values] == ["94.50"]
    lines = [
        "Value;deviation;Item;row;column;source;checked;",
        ";;;;;;;",
        '94,50;0,1;table_4;all-reduce;n\N{NO-BREAK SPACE}= 4;"a paper, Table 4";2024-05-01;',
    ]
    for encoding, separator in (("utf-8-sig", ";"), ("utf-8", "\t")):
        text = "\r\n".join(lines).replace(";", separator)
        text = text if separator == ";" else text.replace("94,50\t0,1", "94.50\t0.1")
        (tmp_path / "acid.csv").write_bytes(text.encode(encoding))
        assert published.read_user_values("acid") == values
        assert published.digest_values("acid", "table_4") == digest


@pytest.mark.parametrize(
    ("content", "says"),
    [
        ("item,row\n", "acid.csv: no published values: .*, and lacks column,value"),
        (f"{','.join(published.COLUMNS)}\n{GOOD}²\n".encode("cp1252"), "CSV UTF-8"),
        (f"{','.join(published.COLUMNS)}\n" + GOOD.replace("94.50", '"1,234"'), "line 2: value = '1,234'"),
    ],
)
def test_a_file_that_may_mean_two_things_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: object, says: str
) -> None:
    monkeypatch.setattr(published, "FOLDER", tmp_path)
    (tmp_path / "acid.csv").write_bytes(content if isinstance(content, bytes) else content.encode())
    with pytest.raises(DataError, match=says) as caught:
        published.read_user_values("acid")
    assert "\n" not in str(caught.value)


TABLE = Table(
    ("accuracy", "n = 4", "n = 16"),
    (("all-reduce", "90", "91"), ("A²CiD², ring", "92", "93")),
    (False, True, True),
    ("Ours.",),
)


def test_published_values_stand_beside_ours(write: Write) -> None:
    """Published values are shown in an extra column after the project's own, with a dash where a value is missing.

    A column without published values gets no extra column. Values that were not checked against their source, or that
    have no cell in the table at this scale, are only counted in a note.
    """
    write("table_5,all-reduce,n = 16,70,,p. 9,yes")
    assert published.add_published(TABLE, published.select_user_values("acid", "table_4")) == TABLE
    unchecked = "table_4,all-reduce,n = 16,94.5,,p. 7,no"
    absent = "table_4,all-reduce,n = 64,94.1,,p. 7,yes"
    write(GOOD, "table_5,all-reduce,n = 16,70,,p. 9,yes", unchecked, absent)
    shown = published.add_published(TABLE, published.select_user_values("acid", "table_4"))
    assert shown.columns == ("accuracy", "n = 4", "n = 4, published", "n = 16")
    assert shown.numeric == (False, True, True, True)
    assert [row[2] for row in shown.rows] == ["94.50 ± 0.1", "–"]
    assert [(row[0], row[1], row[3]) for row in shown.rows] == list(TABLE.rows)
    assert shown.notes[:2] == ("Ours.", "Published, in the paper's setting: a paper, Table 4.")
    assert shown.notes[2].endswith("without a cell here: 2.")
    assert r"94.50 $\pm$ 0.1" in latex.render(shown, "caption", "x")


def test_editing_a_value_redraws_its_table_alone(write: Write) -> None:
    setup = read_setup({})

    def codes() -> dict[str, str]:
        return {name: setup.digest_item(item) for name, item in setup.plan.items.items()}

    write()
    before = codes()
    write(GOOD)
    after = codes()
    assert {name for name in before if before[name] != after[name]} == {"acid_table_4"}


def test_remarks_and_totals_among_the_cells_are_left_out(tmp_path, monkeypatch, capsys):
    cells = published.read_cells("acid")
    head, *rows = (published.CONFIGS / "acid" / "cells.csv").read_text().splitlines()
    (tmp_path / "acid").mkdir()
    lines = [f"{head},Remarks", *(f"{row},checked" for row in rows), "Total,,,,,,,5012.3,,,", ",,,,,,,73.7,,,mean"]
    (tmp_path / "acid" / "cells.csv").write_text("\n".join(lines))
    monkeypatch.setattr(published, "CONFIGS", tmp_path)
    assert published.read_cells("acid") == cells
    assert len(capsys.readouterr().err.splitlines()) == 3

"""Tests sample sheets: a user's own, as spreadsheets save them, and with mistakes."""

import csv
import io
import json
import re

import pandas as pd
import pytest

from unlocked import cli
from unlocked.errors import DataError, SettingError
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Plan
from unlocked.planning.sheet import read_sheet
from unlocked.store import record

RING = "acid_table_4 graph=ring workers=4"
BOTH = f"{RING} method=acid; acid_figure_4 method=acid workers=4"
SHARED = {"workers": 4, "data.name": "digits", "model.name": "mlp", "optim.lr": 0.02, "optim.epochs": 0.5}
ROWS = [
    ["cells", "seeds", "more_seeds", "method", *SHARED, "optim.milestones", "optim.batch_size", "remark"],
    [BOTH, "0 1", "2", "acid", *SHARED.values(), "[0.5 0.9]", 8, "ours, für 4"],
    [f"{RING} method=baseline", "0", "", "baseline", *SHARED.values(), "", 8, ""],
]


def write(path, rows=ROWS, separator=",", mark=".", encoding="utf-8"):
    text = io.StringIO()
    cells = ([re.sub(r"(?<=\d)\.", mark, str(cell)) for cell in row] for row in rows)
    csv.writer(text, delimiter=separator).writerows(cells)
    path.parent.mkdir(exist_ok=True)
    path.write_text(text.getvalue(), encoding=encoding, newline="")
    return str(path)


def test_a_users_sheet_is_a_scale(tmp_path):
    plan = Plan(write(tmp_path / "mine.csv"))
    assert plan.scale.name == "mine"
    assert sorted((run.method, run.seed) for run in plan.runs.values()) == [("acid", 0), ("acid", 1), ("baseline", 0)]
    assert len(plan.possible_runs) == 4
    assert {run.optim.milestones for run in plan.runs.values()} == {(0.5, 0.9), (0.5, 0.75)}
    assert [len(cell.runs) for cell in plan.item("acid_table_4").cells if cell.runs] == [1, 2]
    assert {*plan.item("acid_figure_4").runs} < {*plan.item("acid_table_4").runs}
    assert "acid_learning_rate" not in plan.default_items


@pytest.mark.long
def test_the_workflow_builds_a_users_sheet(tmp_path, start_command):
    write(tmp_path / "mine.csv")
    call = start_command("reproduce", "--cores", 1, "--config", "scale=mine.csv", "wandb=disabled", cwd=tmp_path)
    _, errors = call.communicate(timeout=600)
    assert call.returncode == 0, errors
    records = [record.load(path.parent) for path in tmp_path.glob("results/mine/acid/*/summary.json")]
    [baseline] = [one for one in records if one.run.method == "baseline"]
    assert len(records) == 3
    assert (
        f"{100 * baseline.summary['metrics']['test_accuracy']:.1f}"
        in (tmp_path / "paper_figures/mine/acid/table_4.md").read_text()
    )


@pytest.mark.parametrize(
    "options",
    [
        {"separator": ";", "mark": ",", "encoding": "utf-8-sig"},
        {"separator": "\t"},
        {"mark": ","},
        {"rows": [ROWS[0], [""] * 12, ROWS[1], [], ROWS[2], [""] * 12]},
        {"rows": [["My runs, 2nd try", *[""] * 10], [], [""] * 11, *ROWS]},
        {"rows": [["My runs, 2nd try"], *ROWS], "separator": ";", "mark": ","},
        {"rows": [[*row, "", ""] for row in ROWS]},
        {"rows": [ROWS[0], [*ROWS[1][:-1], 'two\nlines, "quoted"'], ROWS[2]]},
    ],
    ids=["German Excel", "tabs", "quoted commas", "empty rows", "title", "short title", "empty columns", "line break"],
)
def test_a_sheet_from_a_spreadsheet_gives_the_same_runs(options, tmp_path):
    plain, saved = write(tmp_path / "a" / "mine.csv"), write(tmp_path / "b" / "mine.csv", **options)
    assert Plan(saved).possible_runs.keys() == Plan(plain).possible_runs.keys()


def test_a_sheet_may_pass_through_pandas(tmp_path):
    runs = Plan(path := write(tmp_path / "mine.csv")).possible_runs.keys()
    pd.read_csv(path).to_csv(path, index=False)
    assert Plan(path).possible_runs.keys() == runs


def test_a_sheet_may_end_in_tsv(tmp_path):
    plain, saved = write(tmp_path / "mine.csv"), write(tmp_path / "mine.tsv", separator="\t")
    assert Plan(saved).possible_runs.keys() == Plan(plain).possible_runs.keys()


def test_the_options_of_a_rule_are_columns(tmp_path, start_command):
    rows = [
        ["cells", "seeds", "method", "optim.momentum", "options.beta"],
        ["acid_figure_4", 0, "quasi_global", 0, 0.5],
    ]
    plugin = f"plugins={ROOT / 'examples' / 'my_momentum.py'}"
    call = start_command("plan", "--scale", write(tmp_path / "mine.csv", rows), "--runtime", plugin, "--json")
    plan, errors = call.communicate(timeout=600)
    assert [run["settings"]["options"] for run in json.loads(plan)["runs"]] == [["beta=0.5"]], errors


@pytest.mark.parametrize(
    ("separator", "rate", "epochs", "expected"),
    [
        (",", "1", "1.125", 1.125),
        (";", "0,02", "1,125", 1.125),
        (";", "0.02", "1.125", 1.125),
        (",", "1", "0,125", 0.125),
        (",", "1", "1,000", None),
        (",", "0.02", "1,000", None),
        (";", "1", "1,000", None),
        (";", "0,02", "1.000", None),
        ("\t", "1", "1.000", None),
    ],
)
def test_a_mark_before_three_digits_is_read_only_if_the_sheet_shows_its_meaning(
    separator, rate, epochs, expected, tmp_path
):
    path = tmp_path / "mine.csv"
    with path.open("w", newline="") as file:
        rows = [["cells", "seeds", "optim.lr", "optim.epochs"], [RING, 0, rate, epochs]]
        csv.writer(file, delimiter=separator).writerows(rows)
    if expected is None:
        with pytest.raises(DataError, match=rf"line 2: optim\.epochs = '{epochs}'"):
            read_sheet(path)
    else:
        assert read_sheet(path)[0].settings["optim.epochs"] == expected


ROW = f"{RING} method=acid,0"


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("mine.csv", f"cells,seeds,optim.lr,Optim.LR\n{ROW},0.02,\n", "line 1: .*optim.lr"),
        ("mine.csv", f'cells,seeds,remark\n{ROW},"best\n{ROW},\n', "line 2: .*quote"),
        ("mine.csv", f'cells,seeds,remark\n{ROW},"best\n{ROW},"worst\n', "line 2: .*quote"),
        ("mine.csv", f'cells,seeds,remark\n{ROW},"best\n' + f"{ROW},\n" * 4000, "line 2: .*quote"),
        ("mine.csv", f"cells,seeds,,remark\n{ROW},0.02,\n", "line 2: '0.02' .*column 3"),
        ("mine.csv", f"cells,seeds\n{ROW},0.02\n", "line 2: .*3 cells"),
        ("mine.csv", f"cells,seeds,optim.lr\n{ROW}\n", "line 2: .*2 cells"),
        ("mine.csv", f"{ROW}\ncells,seeds\n{ROW}\n", "line 1: .*above the header"),
        ("mine.csv", f"Title\ncells,seed\n{ROW}\n", "lacks seeds"),
        ("mine.csv", "", "lacks cells,seeds"),
        ("mine.csv", "cells,seeds\n" + "x,0\n" * 100_001, "100,000"),
        ("mine.csv", f"cells,seeds\n{ROW}\n".encode("utf-16"), "UTF-8"),
        ("mine.csv", None, "No such file"),
        ("mine.xlsx", b"PK", r"\.csv"),
    ],
    ids=lambda value: str(value)[:24],
)
def test_a_file_that_would_be_misread_gets_one_line_with_the_cause(name, content, cause, tmp_path, capsys):
    if content is not None:
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
    assert cli.main(["plan", "--scale", str(tmp_path / name)]) == 2
    [line] = capsys.readouterr().err.splitlines()
    assert re.search(f"{name}.*{cause}", line)


@pytest.mark.parametrize(
    ("column", "value"),
    [
        ("optim.lr", "fast"),
        ("workers", "0"),
        ("seeds", "0,1"),
        ("seeds", ""),
        ("cells", ""),
        ("cells", "acid_table_9 workers=4"),
        ("cells", "acid_table_4 workers=5"),
        ("cells", "acid graph=ring workers=4"),
        ("cells", f"{RING} method=acid"),
        ("cells", "acid_table_4 workers=8; forward_gradient_table_3 guess=global"),
        ("method", "magic"),
    ],
)
def test_a_mistake_names_its_row_and_column(column, value, tmp_path, capsys):
    wrong = [value if name == column else cell for name, cell in zip(ROWS[0], ROWS[2], strict=True)]
    assert cli.main(["plan", "--scale", write(tmp_path / "mine.csv", [*ROWS[:2], wrong])]) == 2
    [line] = capsys.readouterr().err.splitlines()
    assert "mine.csv, row 3" in line
    assert column in line


def test_a_column_that_is_no_setting_or_has_no_effect_is_refused(tmp_path):
    with pytest.raises(DataError, match=r"optim\.rl.*optim\.lr"):
        Plan(write(tmp_path / "mine.csv", [["cells", "seeds", "optim.rl"], [RING, 0, 1]]))
    with pytest.raises(SettingError, match=r"row 2.*graph"):
        Plan(
            write(
                tmp_path / "mine.csv",
                [["cells", "seeds", "graph"], ["acid_table_4 method=allreduce workers=4", 0, "ring"]],
            )
        )


def test_a_sheet_cannot_pass_for_one_of_ours(tmp_path):
    with pytest.raises(SettingError, match="other than"):
        Plan(write(tmp_path / "paper.csv"))

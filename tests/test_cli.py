"""Tests the command line: output, errors, and that a record can be reproduced from its config file."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from unlocked import cli
from unlocked._utils.units import human_time
from unlocked.papers import PAPERS
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Plan
from unlocked.settings import list_fields
from unlocked.store import integrity, record
from unlocked.workflow import settings_docs

FEW = ["--set", "seeds=[0]", "acid.training.workers=4", "acid.training.optim.epochs=1"]


def refusal(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> str:
    """Run a command that must fail with exit code 2, and return its one-line error message."""
    assert cli.main(arguments) == 2
    errors = capsys.readouterr().err.strip().splitlines()
    assert len(errors) == 1, errors
    assert errors[0].startswith("unlocked: ")
    return errors[0]


def test_plan_for_people(capsys: pytest.CaptureFixture[str]) -> None:
    """Every figure, table and run has a line, and the last line gives the totals."""
    assert cli.main(["plan", *FEW]) == 0
    lines = capsys.readouterr().out.splitlines()
    named = [line.split()[0] for line in lines if line.strip().startswith(("acid_", "forward_gradient_", "claims_"))]
    assert named == list(Plan("quick").items)
    assert any("allreduce-n4-gamma-clip1-s0-" in line for line in lines)
    assert "items" in lines[-1]
    assert "gradients" in lines[-1]


BAD = {
    "plan --scale huge": "scale = 'huge'",
    "plan --set nonsense": "key=value",
    "plan --set acid.nothing=1": "nothing",
    "plan --runtime devise=cpu": "devise",
    "plan --runtime device": "key=value",
    "plan --paper third": "--paper = 'third'",
    "item acid_figure_77": "acid_figure_77",
    "item acid_table_4 --results nowhere": "nowhere",
    "train": "needs config files",
    "train --runs nothing": "run = 'nothing'",
    "train nowhere.yaml": "nowhere.yaml",
    "data mnist": "mnist",
    "data imagenet --root nowhere": "image-net.org",
    "report --upload": "add --wandb",
    "bench nothing": "must be one of gossip, ",
}


@pytest.mark.parametrize("words", BAD)
def test_bad_input_is_one_line(
    words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The line says what is wrong, and the command leaves no files behind."""
    monkeypatch.chdir(tmp_path)
    assert BAD[words] in refusal(words.split(), capsys)
    assert list(tmp_path.iterdir()) == []


def test_a_records_config_reproduces_the_record(
    tiny_run: Any, trained: Callable[..., record.Record], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """`train <record>/config.yaml` into another folder produces identical metrics, counts and history.

    A file that is given twice is trained once, and a second call trains nothing.
    """
    first = trained(tiny_run({"data.partition": "dirichlet"}, graph="star", dynamics="released", seed=4))
    command = ["train", *[str(first.folder / "config.yaml")] * 2, "--results", str(tmp_path / "again")]
    assert cli.main(command) == 0
    assert capsys.readouterr().out.splitlines()[-1].startswith("1 of ")
    second = record.load(integrity.folder_of(tmp_path / "again", first.run))
    for key in ("metrics", "counts", "config_hash", "run_id"):
        assert first.summary[key] == second.summary[key]
    assert (first.history["value"].to_numpy() == second.history["value"].to_numpy()).all()
    assert cli.main(command) == 0
    assert capsys.readouterr().out.startswith("0 of ")


def test_how_a_file_of_a_run_is_executed_is_an_option() -> None:
    """`--runtime` applies to config files as it does to runs of the plan, and overrides what the file says."""
    parsed = cli.parser().parse_args(["train", str(ROOT / "workflow/sweeps/run.yaml"), "--runtime", "threads=2"])
    assert [run.runtime.threads for run in cli.select_runs(parsed)[0]] == [2]


def test_data_describes_what_it_found(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The name, source, checksum and sizes of a data set are printed and written to a file."""
    out = tmp_path / "deep" / "digits.json"
    assert cli.main(["data", "digits", "--out", str(out)]) == 0
    described = json.loads(capsys.readouterr().out)
    assert described == json.loads(out.read_text())
    assert (described["train"], described["test"], described["classes"]) == (1437, 360, 10)
    assert len(described["checksum"]) == 64


def test_as_a_program(start_command: Callable) -> None:
    """`python -m unlocked` exits with 2 and a one-line error, or with 0 and valid JSON."""
    bad = start_command("plan", "--scale", "huge")
    good = start_command("plan", "--paper", "acid", "--json")
    assert len(bad.communicate(timeout=60)[1].strip().splitlines()) == 1
    described = json.loads(good.communicate(timeout=60)[0])
    assert 10 < described["total"]["runs"] <= len(described["runs"])  # the total has no items on request
    assert {run["paper"] for run in described["runs"]} == {"acid"}
    assert (bad.returncode, good.returncode) == (2, 0)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(89, "1 minute and 29 seconds"), (1210, "20 minutes"), (200_000, "2 days and 8 hours")],
)
def test_human_time(seconds: float, text: str) -> None:
    assert human_time(seconds) == text


def test_the_page_of_settings_is_current() -> None:
    """`docs/settings.md` matches the code. After a change of settings, `unlocked settings --write` updates it."""
    assert settings_docs.PAGE.read_text() == settings_docs.render_page()


def test_every_setting_is_documented() -> None:
    """The page lists every kind of run and all its settings, with type, default, range and meaning."""
    page = settings_docs.render_page()
    for kind in (kind for paper in PAPERS.values() for kind in paper.kinds):
        assert f"`{kind.__name__}`" in page
        for name, spec in [*settings_docs.list_free_settings(kind), *list_fields(type(kind().runtime))]:
            assert f"| `{name}` |" in page
            assert spec.rule.says, name
    assert "| `rate` | `1.0` | number >0 |" in page
    assert '| `device` | `"cpu"` | `cpu\\|cuda' in page


@pytest.mark.parametrize(("words", "right"), [("--runs x --change", "--set"), ("run.yaml --set", "--change")])
def test_changes_that_would_have_no_effect_are_refused(words, right, capsys):
    assert refusal(["train", *words.split(), "optim.lr=0.007"], capsys).endswith(right)


@pytest.mark.parametrize(
    "line",
    [
        "runs --against a.csv --small",
        "data digits digits --out a.json",
        "bench gossip --width 2",
    ],
)
def test_the_last_option_would_have_no_effect(line, capsys):
    option = line.rpartition("--")[2].replace("=", " ").split()[0]
    assert f"--{option} = " in refusal(line.split(), capsys)


@pytest.mark.parametrize(
    "line",
    [
        "train run.yaml --runs x",
        "runs --restore --against a.csv",
        "runs --against a.csv --out b.csv",
        "report --wandb --out page.html",
        "train run.yaml --deadline soon",
    ],
)
def test_a_line_that_cannot_be_meant_is_answered_by_one(line, capsys):
    with pytest.raises(SystemExit, match="2"):
        cli.main(line.split())
    (said,) = capsys.readouterr().err.splitlines()
    assert line.split()[-2] in said


@pytest.mark.parametrize("name", ["mine.csv", "mine.zip", "mine", "lr0.1"])
def test_all_runs_travel_under_any_name(name, tiny_run, trained, results, tmp_path, capsys):
    """Neither the sender's plan nor the receiver's has this run."""
    sent = trained(tiny_run(seed=77))
    path = str(tmp_path / name)
    assert cli.main(["runs", "--results", str(results), "--out", path]) == 0
    if name == "mine":  # renamed on its way
        path = str(Path(f"{path}.zip").rename(tmp_path / "attachment.bin"))
    assert cli.main(["runs", "--results", str(tmp_path / "other"), "--restore", path]) == 0
    assert "1 run of" in capsys.readouterr().out
    assert record.load(tmp_path / "other/quick/acid" / sent.run_id).history.equals(sent.history)

"""Tests the table of runs, to which a repeated run is compared bit by bit."""

import math
import shutil
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest

from fakes import fake_record
from unlocked import cli
from unlocked.errors import DataError
from unlocked.planning.plan import Plan
from unlocked.report import runs_table
from unlocked.report.runs_table import read_runs
from unlocked.report.sources import Sources
from unlocked.store import archive, integrity, record
from unlocked.training import runner

FEW = ["seeds=[0]", "acid.training.workers=4", "acid.training.optim.epochs=2"]


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> Sources:
    """Return sources with two trained runs of one figure."""
    results = tmp_path_factory.mktemp("first")
    plan = Plan("quick", FEW, {"wandb": "disabled"}, ["acid_figure_1"])
    runner.train(list(plan.runs.values())[:2], results)
    return Sources(plan, results, results)


@pytest.fixture(scope="module")
def path(sources: Sources) -> Path:
    return runs_table.write(sources, sources.results / "quick" / "runs.csv")


def test_a_row_per_finished_run(sources: Sources, path: Path) -> None:
    """Runs that are not trained are left out, and values are those of the records."""
    table = pd.read_csv(path)
    assert list(table["run"]) == list(sources.plan.runs)[:2]
    for row in table.itertuples():
        one = record.load(integrity.folder_of(sources.results, sources.plan.runs[row.run]))
        assert row.test_accuracy == pytest.approx(one.summary["metrics"]["test_accuracy"], rel=1e-12)
        assert row.gradients == one.summary["counts"]["gradients"]
        assert row.items == "acid_figure_1"


def test_the_same_run_again_is_the_same(
    sources: Sources, path: Path, tmp_path: Path, capsys: pytest.CaptureFixture
) -> None:
    """A run that is trained again in another folder is reported as bit-identical."""
    name = next(iter(sources.plan.runs))
    common = ["--scale", "quick", "--set", *FEW, "--results", str(tmp_path)]
    cli.main(["train", "--runs", name, *common, "--runtime", "wandb=disabled"])
    capsys.readouterr()
    cli.main(["runs", "--against", str(path), *common])
    there, here, *lines = capsys.readouterr().out.splitlines()
    assert there.removeprefix("there") == here.removeprefix("here")
    assert "torch 2." in here
    assert lines[::2] == [f"{name}: same", "1 run compared: 1 same, 0 agrees, 0 differs, 0 undecided"]


def test_shipped_runs_are_restored(sources: Sources, path: Path, tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    """`unlocked runs --restore` reads them from the file beside the table, and they need no training."""
    there = ["--scale", "quick", "--set", *FEW, "--results", str(tmp_path), "--figures", str(sources.figures)]
    for count in ("2 runs", "0 runs"):
        assert cli.main(["runs", "--restore", *there]) == 0
        assert capsys.readouterr().out == f"{count} of {path.with_suffix('.zip')} restored in {tmp_path}\n"
    assert runner.train([sources.plan.runs[name] for name in pd.read_csv(path)["run"]], tmp_path) == []
    assert cli.main(["runs", "--restore", *there[:-1], str(tmp_path)]) != 0
    assert "the runs of the scale quick have to be trained" in capsys.readouterr().err


def test_runs_travel_between_disks(sources: Sources, tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    """`unlocked runs --restore` also reads a file that `unlocked runs --out` has written elsewhere."""
    common = ["runs", "--scale", "quick", "--set", *FEW]
    assert cli.main([*common, "--results", str(sources.results), "--out", str(tmp_path / "mine.csv")]) == 0
    capsys.readouterr()
    there = [*common, "--results", str(tmp_path / "there"), "--restore"]
    assert cli.main([*there, str(tmp_path / "mine.zip")]) == 0
    assert capsys.readouterr().out == f"2 runs of {tmp_path / 'mine.zip'} restored in {tmp_path / 'there'}\n"
    assert cli.main([*there, str(tmp_path / "other.zip")]) != 0
    assert "other.zip: is not there" in capsys.readouterr().err


def test_the_table_grows_from_disk_to_disk(sources: Sources, path: Path, tmp_path: Path) -> None:
    """One run is recorded here and two are in the scale's table. Writing the table again keeps all three.

    They are in the plan's order, with their histories. A table in another place gets only the runs recorded here.
    """
    own = tmp_path / "figures" / "quick" / "runs.csv"
    names = list(sources.plan.runs)
    own.parent.mkdir(parents=True)
    for there in (path, path.with_suffix(".zip")):
        shutil.copy(there, own.parent)
    fake_record(sources.plan.runs[names[2]], tmp_path, ["train_loss"])
    here = Sources(sources.plan, tmp_path, tmp_path / "figures")
    runs_table.write(here, own)
    assert list(pd.read_csv(own)["run"]) == names[:3]
    pd.testing.assert_frame_equal(read_runs(own).iloc[:2], read_runs(path), check_dtype=False)
    packed = [line["summary"]["run_id"] for line, _ in archive.read(own.with_suffix(".zip"))]
    assert packed == names[:3]
    assert list(pd.read_csv(runs_table.write(here, tmp_path / "here.csv"))["run"]) == names[2:3]


def test_a_call_with_other_seeds_takes_nothing_out(tmp_path: Path) -> None:
    """The scale's table keeps the runs that other calls have added."""
    both = Plan("quick", ["acid.training.workers=4"], {"wandb": "disabled"}, ["acid_figure_1"])
    names = list(both.runs)
    for name in (names[0], names[-1]):
        fake_record(both.runs[name], tmp_path, ["train_loss"])
    path = tmp_path / "quick" / "runs.csv"
    assert both.runs[names[0]].seed == both.runs[names[-1]].seed == 0
    whole = Plan("quick", (), {"wandb": "disabled"})
    assert {names[0], names[-1]} <= {*whole.runs}
    runs_table.write(Sources(whole, tmp_path, tmp_path), path)
    other = Plan("quick", ["seeds=[1]"], {"wandb": "disabled"}, ["acid_figure_1"])
    fake_record(next(iter(other.runs.values())), tmp_path, ["train_loss"])
    runs_table.write(Sources(other, tmp_path, tmp_path), path)
    assert len(pd.read_csv(path)) == 3
    assert len([*archive.read(path.with_suffix(".zip"))]) == 3


def test_a_table_that_a_spreadsheet_saved_is_the_same_table(path: Path, tmp_path: Path) -> None:
    """Semicolons and decimal commas are read correctly, and digests that look like numbers stay strings."""
    digests = {"history": "123456789012345e", "config": "0012345678901234"}
    table = pd.read_csv(path).iloc[:1].assign(**digests)
    table.to_csv(tmp_path / "plain.csv", index=False)
    table.to_csv(tmp_path / "saved.csv", index=False, sep=";", decimal=",", encoding="utf-8-sig")
    plain, saved = (read_runs(tmp_path / name) for name in ("plain.csv", "saved.csv"))
    pd.testing.assert_frame_equal(plain, saved)
    assert list(plain["config"]) == ["0012345678901234"]
    assert plain["test_accuracy"].dtype == float


def test_other_numbers_are_shown(sources: Sources, path: Path) -> None:
    """The digest includes every value except measured times. A run with another history is reported as different."""
    history = sources.frames.history.drop(columns="run")
    assert runs_table.digest_history(history.assign(wall_time=0.0)) == runs_table.digest_history(history)
    changed = history.copy()
    changed.loc[len(changed) // 2, "value"] += 1e-15
    assert runs_table.digest_history(changed) != runs_table.digest_history(history)
    table = pd.read_csv(path)
    text = runs_table.compare(table.assign(history=["0" * 16, *table["history"][1:]], test_accuracy=0.5), path)
    assert f"{table['run'][0]}: differs, though the machine" in text
    assert f"test_accuracy {table['test_accuracy'][0]:.6g} -> 0.5" in text
    assert text.endswith("2 runs compared: 1 same, 0 agrees, 1 differs, 0 undecided")


@pytest.mark.parametrize(
    ("shift", "seeds", "said"),
    [
        (0.004, 5, "agrees, by the spread of 5 seeds"),
        (0.4, 5, "differs, by the spread of 5 seeds"),
        (0.004, 2, "undecided, with the spread of only 2 seeds"),
    ],
)
def test_elsewhere_the_spread_over_seeds_decides(
    path: Path, tmp_path: Path, shift: float, seeds: int, said: str
) -> None:
    """On another or an unknown generation of processors, a run agrees if its values could be those of one more seed.

    Two seeds are too few to estimate the spread.
    """
    first = pd.read_csv(path).iloc[:1]
    kept = pd.concat(
        [
            first.assign(run=f"{first['run'][0]}{k}" * (k > 0) or first["run"][0], test_accuracy=0.7 + k / 100)
            for k in range(seeds)
        ]
    )
    kept.to_csv(tmp_path / "runs.csv", index=False)
    for generation, named in (("another", "another"), (None, "of unknown generation")):
        here = first.assign(generation=generation, history="0" * 16, test_accuracy=0.7 + shift)
        text = runs_table.compare(here, tmp_path / "runs.csv")
        assert f"{first['run'][0]}: {said}: test_accuracy 0.7 -> {0.7 + shift}" in text
        assert text.splitlines()[1].startswith(f"here: {first['processor'][0]} ({named}), threads 1, python")


def test_a_run_without_final_values_is_undecided(path: Path, tmp_path: Path) -> None:
    """Some runs of earlier releases have neither accuracy nor loss. Nothing shows that they agree."""
    first = pd.read_csv(path).iloc[:1].assign(**dict.fromkeys(runs_table.FINAL_VALUES))
    pd.concat(first.assign(run=f"s{k}") for k in range(5)).to_csv(tmp_path / "runs.csv", index=False)
    text = runs_table.compare(first.assign(run="s0", generation="another", history="0" * 16), tmp_path / "runs.csv")
    assert "s0: undecided, as its history is not the same and the table has no final values of it" in text


def test_two_runs_that_diverged_agree(path: Path, tmp_path: Path) -> None:
    """Their last values say nothing, so they are not compared."""
    first = pd.read_csv(path).iloc[:1].assign(status="diverged")
    first.to_csv(tmp_path / "runs.csv", index=False)
    here = first.assign(generation="another", history="0" * 16, train_loss=math.nan)
    assert f"{first['run'][0]}: agrees, as both diverged\n" in runs_table.compare(here, tmp_path / "runs.csv")


def with_seeds(path, accuracies, **columns):
    """Return a table of one group with these accuracies, and its runs as trained again on another processor."""
    there = pd.read_csv(path).iloc[[0] * len(accuracies)].reset_index(drop=True)
    there = there.assign(run=[f"s{k}" for k in there.index], test_accuracy=accuracies, **columns)
    return there, there.assign(generation="another", history="0" * 16)


@pytest.mark.parametrize(("then", "now"), [("completed", "diverged"), ("diverged", "completed")])
def test_a_run_that_diverged_once_differs(path, tmp_path, then, now):
    there, here = with_seeds(path, [0.70, 0.71, 0.72, 0.73], status=[then, *["completed"] * 3])
    there.to_csv(tmp_path / "runs.csv", index=False)
    text = runs_table.compare(here.iloc[:1].assign(status=now), tmp_path / "runs.csv")
    assert f"s0: differs, as it {then} there and {now} here" in text


def test_a_diverged_seed_does_not_widen_the_spread(path, tmp_path):
    there, here = with_seeds(path, [0.70, 0.71, 0.72, 0.73, 0.1], status=[*["completed"] * 4, "diverged"])
    there.to_csv(tmp_path / "runs.csv", index=False)
    text = runs_table.compare(here.iloc[:1].assign(test_accuracy=0.4), tmp_path / "runs.csv")
    assert "s0: differs, by the spread of 4 seeds" in text


def test_a_shared_shift_is_shown_although_every_run_agrees(path, tmp_path):
    """Diverged and bit-identical runs do not count. The interval is 1 ± 4.303 × 0.2 / √3."""
    there, here = with_seeds(path, [0.70, 0.71, 0.72, 0.73, 0.1], status=[*["completed"] * 4, "diverged"])
    there.to_csv(tmp_path / "runs.csv", index=False)
    here["test_accuracy"] += [-0.008, -0.012, -0.010, 0, 0.3]
    here.loc[3, "history"] = there.loc[3, "history"]
    assert runs_table.compare(here, tmp_path / "runs.csv").splitlines()[-3:] == [
        "  here minus there: mean -1.00, 95 % interval [-1.50, -0.50]",
        "  without sign: median 1.00, largest 1.20 (s1)",
        "5 runs compared: 1 same, 4 agrees, 0 differs, 0 undecided",
    ]


def test_a_table_of_0_1_0_knows_the_records_of_0_1_0(sources: Sources, path: Path, tmp_path: Path) -> None:
    """A run had another id then, by which its folder is still named."""
    here = pd.read_csv(path).iloc[:1]
    here.assign(run="former-id").to_csv(tmp_path / "runs.csv", index=False)
    one = replace(sources.records[0], folder=Path("results/quick/acid/former-id"))
    assert "1 run compared: 1 same" in runs_table.compare(here, tmp_path / "runs.csv", [one])


def test_runs_that_differ_in_the_seed_are_a_group() -> None:
    """Groups follow from the settings, not from the names of the runs."""
    plan = Plan("quick", ["seeds=[0,1]", *FEW[1:]], only=["acid_figure_1"])
    groups = pd.Series({name: runs_table.hash_without_seed(run) for name, run in plan.runs.items()})
    assert set(groups.value_counts()) == {2}


def test_nothing_to_compare_is_one_line(sources: Sources, path: Path, tmp_path: Path) -> None:
    """An error is raised if there are no runs here, if the table does not exist, and if the file is something else."""
    with pytest.raises(DataError, match="none of the"):
        runs_table.compare_results(Sources(sources.plan, tmp_path, tmp_path), path)
    (tmp_path / "other.csv").write_text("run,paper\nx,acid\n")
    for name in ("missing", "other"):
        with pytest.raises(DataError, match=rf"{name}\.csv: no table of runs"):
            runs_table.compare_results(sources, tmp_path / f"{name}.csv")

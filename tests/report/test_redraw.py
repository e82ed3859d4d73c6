"""Tests that figures and tables of a shipped scale can be drawn again without training."""

import json
import re
import shutil
from pathlib import Path

import pandas as pd
import pytest

from fakes import fake_sources
from scales import read_plan
from unlocked import revision
from unlocked.errors import DataError
from unlocked.items import output
from unlocked.planning import shipped_files
from unlocked.planning.plan import Plan
from unlocked.report import build as builds
from unlocked.report import redraw, runs_table
from unlocked.report.sources import FIGURES
from unlocked.store.archive import pack, read
from unlocked.store.catalogue import was_shipped
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup

WITHOUT_HISTORIES = ("acid_learning_rate", "acid_strength", "acid_engines", "claims_verdicts")


@pytest.fixture(scope="module")
def plan() -> Plan:
    return Plan("reduced", (), {"reuse": "shipped"})


@pytest.mark.parametrize("name", WITHOUT_HISTORIES)
def test_numbers_stay(name: str, plan: Plan, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """All files of an item are written, with exactly the numbers that were shipped and with today's caption."""
    item = plan.item(name)
    files = {path.suffix[1:]: path for path in redraw.build(item, plan, tmp_path / "results", tmp_path / "figures")}
    assert set(files) == set(item.suffixes)
    known = FIGURES / files["csv"].relative_to(tmp_path / "figures")
    assert files["csv"].read_bytes() == known.read_bytes()
    assert not capsys.readouterr().err
    assert json.loads(files["json"].read_text())["caption"].startswith(plan.caption(item))


def test_caption_names_only_the_settings_that_were_run(tmp_path: Path) -> None:
    plan = Plan("photographs", ["forward_gradient.data_sets.imagenet32.optim.epochs=7"], {"reuse": "shipped"})
    item = plan.item("forward_gradient_table_3")
    assert "Tiny ImageNet (32×32), ResNet-18 at width 1/8, 10 and 7 epochs;" in plan.caption(item)
    (about,) = (path for path in redraw.build(item, plan, tmp_path, tmp_path) if path.suffix == ".json")
    assert "ours is CIFAR-10, ResNet-18 at width 1/8, 10 epochs;" in json.loads(about.read_text())["caption"]


def test_shipped_histories_give_the_shipped_numbers(
    plan: Plan, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The manual lists the items whose histories are all shipped. Computed from them, their CSV files do not change."""
    monkeypatch.setattr(output, "_write_pictures", lambda *_: {})  # rendering takes long and changes no number
    known = {line["summary"]["run_id"] for line, _ in read(FIGURES / "reduced" / "runs.zip")}
    complete = {name for name, item in plan.items.items() if item.runs and known.issuperset(item.runs)}
    manual = (FIGURES.parent / "docs" / "tracking.md").read_text()
    rows = re.findall(r"(?m)^\| `(\w+_)…` \|(.*)", manual)
    assert {prefix + name for prefix, names in rows for name in re.findall(r"`(\w+)`", names)} == complete
    for name in sorted(complete):
        (made,) = (path for path in redraw.build(plan.item(name), plan, tmp_path, tmp_path) if path.suffix == ".csv")
        assert made.read_bytes() == (FIGURES / made.relative_to(tmp_path)).read_bytes(), name


def test_from_histories_that_were_shipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One file with the histories of all runs is enough to compute the same numbers as from the records."""
    made = fake_sources(tmp_path / "there")
    runs_table.write(made, made.table_of_runs)
    item = made.plan.item("acid_figure_1")
    first = builds.build(item, made.plan, made.results, tmp_path / "first")
    monkeypatch.setattr(redraw, "FIGURES", made.figures)
    again = redraw.build(item, made.plan, tmp_path / "no results", tmp_path / "again")
    numbers = [path.read_bytes() for paths in (first, again) for path in paths if path.suffix == ".csv"]
    assert len(numbers) == 2
    assert numbers[0] == numbers[1]


def test_claims_need_the_histories_of_all_runs_that_are_known(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If only some histories were shipped, the shipped verdicts are kept."""
    made = fake_sources(tmp_path / "there")
    runs_table.write(made, made.table_of_runs)
    pack(made.records[:1], made.table_of_runs.with_suffix(".zip"))
    monkeypatch.setattr(redraw, "FIGURES", made.figures)
    paths = redraw.build(made.plan.item("claims_verdicts"), made.plan, tmp_path / "results", tmp_path)
    (numbers,) = (path for path in paths if path.suffix == ".csv")
    assert numbers.read_bytes() == (made.figures / numbers.relative_to(tmp_path)).read_bytes()


def test_a_claim_is_judged_once_its_runs_are_shipped(plan, tmp_path, monkeypatch):
    """B12 has all its histories and is judged again. B14 has none and keeps its rows."""
    folder = tmp_path / "shipped" / "reduced"
    shutil.copytree(FIGURES / "reduced", folder, copy_function=lambda source, link: Path(link).symlink_to(source))
    path = folder / "claims" / "verdicts.csv"
    wanted = output.read_numbers(path)
    assert "not run" not in {*wanted.query("id == 'B12'")["verdict"]}
    wanted.loc[wanted["id"] == "B14", "verdict"] = "not run"
    before = wanted.copy()
    before.loc[before["id"] == "B12", ["verdict", "claim_verdict", "effect"]] = "not run", "not run", float("nan")
    path.unlink()
    before.to_csv(path, index=False)
    monkeypatch.setattr(redraw, "FIGURES", folder.parent)
    redraw.build(plan.item("claims_verdicts"), plan, tmp_path / "results", tmp_path)
    pd.testing.assert_frame_equal(output.read_numbers(tmp_path / "reduced" / "claims" / "verdicts.csv"), wanted)


@pytest.mark.parametrize("scale", ["photographs", "reduced"])
def test_a_shipped_scale_trains_only_shipped_runs(scale):
    assert {*read_plan(scale).default_runs} <= {*pd.read_csv(FIGURES / scale / "runs.csv", usecols=["run"])["run"]}


@pytest.mark.parametrize("scale", ["photographs", "reduced"])
def test_a_shipped_scale_is_drawn_without_training(scale, monkeypatch):
    """Unless it is wanted again, or the code that trains was edited."""
    setup = read_setup({"scale": scale})
    choice = choose_work(setup)
    shipped = {name for name, item in setup.plan.default_items.items() if was_shipped(item, scale)}
    unshipped = setup.plan.default_items.keys() - shipped  # figures of `reduced` whose runs lack their histories
    assert choice.runs.keys() <= {name for item in unshipped for name in setup.plan.item(item).runs}
    assert scale == "reduced" or not choice.runs
    assert {*choice.items} == {*setup.plan.default_items}
    assert shipped <= {*choose_work(read_setup({"scale": scale, "reuse": "shipped"})).items}
    again = choose_work(read_setup({"scale": scale, "again": True})).runs
    assert again.keys() == {name for item in setup.plan.default_items.values() for name in item.runs}
    monkeypatch.setattr(revision, "find_edits", lambda: {"gossip/momentum.py": "0"})
    edited = {name for name in again if setup.plan.runs[name].paper == "acid"}
    assert choose_work(setup).runs.keys() == edited | choice.runs.keys()


def test_runs_without_histories_are_trained_for_a_changed_figure():
    setup = read_setup({"scale": "reduced", "set": "seeds=[0]"})
    packed = set().union(
        *map(shipped_files.read_packed_ids, shipped_files.list_packs(FIGURES / "reduced" / "runs.csv"))
    )
    needed = {name for item in setup.plan.default_items.values() if not item.cells for name in item.runs}
    assert choose_work(setup).runs.keys() >= needed - packed != set()


@pytest.mark.parametrize("change", ["acid.strength_workers=[16]", "acid.items.strength.seeds=1"])
def test_other_settings_do_not_get_the_shipped_numbers(tmp_path: Path, change: str) -> None:
    """If settings differ from those of the shipped numbers, an error is raised, because the caption would be wrong."""
    plan = Plan("reduced", [change], {"reuse": "shipped"}, ["acid_strength"])
    with pytest.raises(DataError, match="runs that its numbers are from: undo them, or train without reuse=shipped"):
        redraw.build(plan.item("acid_strength"), plan, tmp_path, tmp_path)


def test_what_was_not_shipped(tmp_path: Path) -> None:
    plan = Plan("gpu", (), {"reuse": "shipped"})
    item = plan.item("acid_figure_1")
    with pytest.raises(DataError, match="acid_figure_1 was not shipped; without reuse=shipped its runs are trained"):
        redraw.build(item, plan, tmp_path, tmp_path)

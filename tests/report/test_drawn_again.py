"""Tests that figures and tables of a shipped scale can be drawn again without training."""

import io
from pathlib import Path

import pandas as pd
import pytest

from fakes import fake_sources
from scales import read_plan
from unlocked import revision
from unlocked.errors import DataError
from unlocked.planning.plan import Plan
from unlocked.report import build as builds
from unlocked.report import runs_table
from unlocked.report.sources import FIGURES, Sources
from unlocked.store.catalogue import was_shipped
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup


def test_from_histories_that_were_shipped(tmp_path: Path) -> None:
    """One file with the histories of all runs is enough to compute the same numbers as from the records."""
    made = fake_sources(tmp_path / "there")
    runs_table.write(made, made.catalogue.table)
    item = made.plan.item("acid_figure_1")
    first = builds.build(item, made.plan, made.results, tmp_path / "first")
    again = builds.build(item, made.plan, tmp_path / "no results", made.figures)
    numbers = [path.read_bytes() for paths in (first, again) for path in paths if path.suffix == ".csv"]
    assert len(numbers) == 2
    assert numbers[0] == numbers[1]


@pytest.mark.parametrize("scale", ["photographs"])
def test_a_shipped_scale_trains_only_shipped_runs(scale):
    assert {*read_plan(scale).default_runs} <= {*pd.read_csv(FIGURES / scale / "runs.csv", usecols=["run"])["run"]}


@pytest.mark.parametrize("scale", ["photographs"])
def test_a_shipped_scale_is_drawn_without_training(scale, monkeypatch):
    """Unless it is wanted again, or the code that trains was edited."""
    setup = read_setup({"scale": scale})
    choice = choose_work(setup)
    shipped = {name for name, item in setup.plan.default_items.items() if was_shipped(item, scale)}
    assert not choice.runs
    assert {*choice.items} == {*setup.plan.default_items}
    assert shipped <= {*choose_work(read_setup({"scale": scale, "reuse": "shipped"})).items}
    again = choose_work(read_setup({"scale": scale, "again": True})).runs
    assert again.keys() == {name for item in setup.plan.default_items.values() for name in item.runs}
    monkeypatch.setattr(revision, "find_edits", lambda: {"papers/acid/common.py": "0"})
    edited = {name for name in again if setup.plan.runs[name].paper == "acid"}
    assert choose_work(setup).runs.keys() == edited | choice.runs.keys()


def test_verdicts_describe_only_the_runs_that_they_compare(tmp_path):
    sources = Sources(read_plan("photographs"), tmp_path / "results", FIGURES)
    item = sources.plan.item("claims_verdicts")
    compared = {name for claim in sources.plan.claims.values() for cell in claim.cells for name in cell.possible}
    assert {*builds.gather_context(item, sources).frames.runs.index} == compared.intersection(item.runs)


def test_shipped_histories_give_the_shipped_numbers(tmp_path):
    sources = Sources(read_plan("photographs"), tmp_path / "results", FIGURES)
    for item in (item for item in sources.plan.default_items.values() if item.runs):
        numbers = builds.draw_item(item, builds.gather_context(item, sources)).numbers
        made = pd.read_csv(io.StringIO(numbers.to_csv(index=False, float_format="%.6g")))
        wanted = pd.read_csv(item.stem(FIGURES, "photographs").with_suffix(".csv"))
        pd.testing.assert_frame_equal(made, wanted, rtol=1e-4, obj=item.name)


def test_what_was_not_shipped(tmp_path):
    plan = Plan("paper", (), {"reuse": "shipped"}, ["acid_figure_1"])
    with pytest.raises(DataError, match="no record"):
        builds.build(plan.item("acid_figure_1"), plan, tmp_path, tmp_path)

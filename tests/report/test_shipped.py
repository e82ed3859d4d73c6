"""Tests what reports show if nothing was trained: the shipped results, with durations, data and seeds."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest

from fakes import fake_sources
from scales import read_plan
from unlocked import cli
from unlocked.errors import DataError
from unlocked.planning.config import ROOT
from unlocked.planning.shipped_files import list_packs
from unlocked.report import gallery, runs_table
from unlocked.report.runs_table import read_runs
from unlocked.report.sources import Sources, describe_item
from unlocked.store.archive import read_lines
from unlocked.store.integrity import folder_of

FIGURES = ROOT / "paper_figures"
ONLY_SHIPPED = Path("paper_figures")  # in the folder of the tests, without the scales that a user has built


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> Sources:
    """Return the sources of the scale photographs as shipped, without records."""
    return Sources(read_plan("photographs"), tmp_path_factory.mktemp("nothing"), ONLY_SHIPPED)


def test_the_claims_as_shipped(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """Without records, `unlocked claims` judges the shipped runs."""
    assert cli.main(["claims", "--scale", "photographs", "--results", str(tmp_path), "--json"]) == 0
    printed = capsys.readouterr()
    known = pd.read_csv(FIGURES / "photographs" / "claims" / "verdicts.csv")
    assert [row["verdict"] for row in json.loads(printed.out)] == known["verdict"].tolist()


@pytest.mark.parametrize("scale", ["photographs", "paper"])
def test_every_shipped_run_has_its_history(scale: str, tmp_path: Path) -> None:
    """A history that was rounded differently would give curves that do not match the tables and verdicts."""
    own = Sources(read_plan(scale), tmp_path, ONLY_SHIPPED)
    listed = read_runs(own.catalogue.table)["history"].filter(own.plan.runs)
    assert {name: runs_table.digest_history(one.history) for name, one in own.mirrored.items()} == listed.to_dict()


@pytest.mark.parametrize("folder", ["photographs", "partial/paper"])
def test_no_shipped_archive_is_replaced_whole_by_later_ones(folder):
    """Such an archive only takes room in every clone and wheel: delete it."""
    later = set()
    for pack in reversed(list_packs(FIGURES / folder / "runs.csv")):
        ids = dict(read_lines(pack)).keys()
        assert ids - later, pack
        later |= ids


def test_a_users_table_of_the_papers_scale_is_apart_from_the_shipped_one(tmp_path):
    """It takes over the shipped rows, and is read from then on."""
    fresh = Sources(read_plan("paper"), tmp_path / "results", tmp_path / "figures")
    shipped = fresh.catalogue.table
    assert shipped == FIGURES / "partial" / "paper" / "runs.csv"
    assert {*fresh.frames.runs["origin"]} == {"shipped with this version"}
    runs_table.restore(fresh)
    shutil.rmtree(folder_of(fresh.results, fresh.records[0].run))
    written = runs_table.write(replace(fresh), fresh.figures / "paper" / "runs.csv")
    assert replace(fresh).catalogue.table == written
    assert read_runs(written)["history"].to_dict() == read_runs(shipped)["history"].to_dict()


def test_an_item_in_partial_is_shown_until_the_user_builds_it(tmp_path):
    made = fake_sources(tmp_path)
    item = made.plan.item("acid_figure_1")
    usual, partial = made.figures / "quick" / "acid", made.figures / "partial" / "quick" / "acid"
    partial.parent.mkdir(parents=True)
    usual.rename(partial)
    assert describe_item(item, made)["picture"]["path"] == partial / "figure_1.png"
    assert gallery.link_item(item, made, "..") == "../partial/quick/acid/figure_1"
    shutil.copytree(partial, usual)
    assert describe_item(item, made)["picture"]["path"] == usual / "figure_1.png"
    assert gallery.link_item(item, made, "..") == "../quick/acid/figure_1"


def test_a_gallery_links_to_a_figure_at_the_papers_size(tmp_path):
    made = fake_sources(tmp_path)
    link = "(../partial/paper/acid/figure_1.png)"
    before = gallery.render_gallery(made, "..")
    assert "(not run)|`acid_ring_of_64`" in before
    assert link not in before
    picture = made.figures / "partial" / "paper" / "acid" / "figure_1.png"
    picture.parent.mkdir(parents=True)
    picture.touch()
    assert link in gallery.render_gallery(made, "..")


def test_a_shipped_table_is_not_emptied(sources: Sources) -> None:
    with pytest.raises(DataError, match="stays as it is"):
        runs_table.write(sources, FIGURES / "photographs" / "runs.csv")

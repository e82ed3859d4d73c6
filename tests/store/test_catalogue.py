"""Tests which copy of a run counts: a record, a line of a pack, or a row of a table without a pack."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from comparison import of_other_code
from fakes import SMALL, fake_record
from unlocked.analysis import claims
from unlocked.errors import DataError
from unlocked.planning.plan import Plan
from unlocked.report import build, cells, runs_table
from unlocked.report.pending import MissingRuns
from unlocked.report.sources import Sources
from unlocked.store import archive
from unlocked.store.catalogue import START_UP_SECONDS, Catalogue
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import Setup, WorkflowSettings

TABLE, FIGURE = "acid_table_4", "acid_figure_4"


@pytest.fixture(scope="module")
def plan():
    return Plan("quick", SMALL, {"wandb": "disabled"}, [TABLE, FIGURE, "claims_verdicts"])


@pytest.fixture
def name(plan):
    return plan.item(FIGURE).runs[0]


@pytest.fixture
def sources(plan, name, results, tmp_path):
    """Sources of one run that is recorded, and packed with its table."""
    fake_record(plan.runs[name], results, ["test_accuracy", "train_loss"])
    sources = Sources(plan, results, tmp_path / "figures")
    runs_table.write(sources, sources.catalogue.table)
    return replace(sources)


def list_waiting(sources, item):
    return choose_work(Setup(WorkflowSettings(), sources.plan, sources.figures, sources.catalogue), [item]).runs


def test_a_record_counts_before_a_pack_and_that_before_a_row(sources, name):
    for kind, remove in (("record", shutil.rmtree), ("pack", Path.unlink), ("row", Path.unlink)):
        catalogue = replace(sources).catalogue
        entry = catalogue.look_up(name)
        assert (entry.state, entry.kind) == ("finished", kind)
        assert catalogue.load(name).summary["metrics"] == {"test_accuracy": 0.5, "train_loss": 0.5}
        remove(entry.place)
    assert replace(sources).catalogue.load(name) is None


def test_reports_say_that_a_run_is_only_packed(sources, name):
    assert sources.frames.runs["origin"].to_dict() == {name: ""}
    assert "again" not in sources.command(FIGURE, [name])
    shutil.rmtree(sources.results)
    packed = replace(sources)
    assert packed.frames.runs["origin"].to_dict() == {name: "built here earlier"}
    assert packed.time_runs([name]) == sources.time_runs([name]) == (30, False)
    assert packed.command(FIGURE, [name]).endswith("again=true")


def test_a_packed_run_is_shown_for_a_stale_record_until_that_is_trained_again(sources, name):
    of_other_code(sources.catalogue.folder(name))
    assert replace(sources).catalogue.look_up(name).kind == "pack"
    assert name in list_waiting(replace(sources), TABLE)


def test_the_table_is_not_read_for_a_packed_run(sources, name):
    shutil.rmtree(sources.results)
    sources.catalogue.table.write_text(sources.catalogue.table.read_text().replace(",0.5,", ",no number,"))
    assert replace(sources).rows[name]["test_accuracy"] == 0.5


def test_a_deleted_table_is_made_again_from_the_pack(sources, plan, name):
    shutil.rmtree(sources.results)
    sources.catalogue.table.unlink()
    other = plan.item(TABLE).runs[0]
    fake_record(plan.runs[other], sources.results, ["test_accuracy"])
    table = runs_table.write(replace(sources), sources.catalogue.table)
    assert {*runs_table.read_runs(table).index} == {name, other}


def test_a_later_pack_replaces_an_earlier_one(sources, name):
    (first,) = sources.records
    later = replace(first, summary=first.summary | {"status": "diverged"})
    archive.pack([later], sources.catalogue.table.with_name("runs-002.zip"))
    shutil.rmtree(sources.results)
    assert replace(sources).catalogue.load(name).diverged


def test_a_damaged_pack_is_named(sources):
    sources.catalogue.packs[0].write_bytes(b"no zip file")
    with pytest.raises(DataError, match=r"runs\.zip: cannot be read"):
        replace(sources)


@pytest.mark.parametrize("is_beside_a_pack", [False, True])
def test_a_row_without_a_pack_fills_tables_and_is_trained_again_for_curves(sources, plan, name, is_beside_a_pack):
    shutil.rmtree(sources.results)
    sources.catalogue.packs[0].unlink()
    other = plan.item(TABLE).runs[0]
    fake_record(plan.runs[other], sources.results, ["test_accuracy"])
    stored = sources.catalogue.table.read_bytes()
    for _ in range(2):
        runs_table.write(replace(sources), sources.catalogue.table)  # the table now has a pack, without that run
    (kept,) = sources.catalogue.table.parent.glob("runs-*")
    assert kept.read_bytes() == stored
    if is_beside_a_pack:  # as earlier releases left such rows
        kept.replace(sources.catalogue.table)
    sources = replace(sources)
    assert [row["ours"] for row in cells.list_cells(sources, TABLE) if row["runs"]] == [50, 50]
    assert [*sources.mirrored] == [other]
    assert name not in list_waiting(sources, TABLE)
    assert name in list_waiting(sources, FIGURE)
    with pytest.raises(MissingRuns):
        build.gather_context(plan.item(FIGURE), sources)
    trained = {key: claim for key, claim in plan.claims.items() if key.startswith("A") and claim.config.main}
    assert len(claims.tabulate_verdicts(trained, sources.frames))


def test_the_time_of_a_packed_run_enters_estimates_unless_a_gpu_took_it(sources, plan, name, tmp_path):
    (first,) = sources.records
    shutil.rmtree(sources.results)
    assert replace(sources).catalogue.estimate_seconds(name) == pytest.approx(30 + START_UP_SECONDS)
    on_gpu = first.summary | {"provenance": first.summary["provenance"] | {"legs": [{"device": "A100"}]}}
    archive.pack([replace(first, summary=on_gpu)], sources.catalogue.packs[0])
    assert replace(sources).catalogue.estimate_seconds(name) == Catalogue(plan, tmp_path).estimate_seconds(name)

"""Tests packing the records of many runs into one file, and restoring them from it."""

import zipfile
from dataclasses import replace

import pytest
from test_record import history, summary

from comparison import assert_same_record
from unlocked._utils import paths
from unlocked.errors import DataError
from unlocked.store import archive, integrity, record, travel


@pytest.fixture
def packed(tiny_run, results):
    """Two runs keyed by id, their records, and the file into which the records are packed."""
    runs = [tiny_run(seed=seed) for seed in (0, 1)]
    for run in runs:
        record.write(integrity.folder_of(results, run), run, history(), summary(run))
    records = [record.load(integrity.folder_of(results, run)) for run in runs]
    return {run.id: run for run in runs}, records, archive.pack(records, results / "runs.zip")


def test_records_are_the_same_on_a_new_disk(packed, tmp_path):
    runs, records, path = packed
    assert travel.restore_runs(path, tmp_path) == dict.fromkeys(runs, travel.RESTORED)
    for one in records:
        again = record.load(integrity.folder_of(tmp_path, runs[one.folder.name]))
        assert_same_record(again, one)
        assert again.run.identity() == one.run.identity()
        assert again.summary["provenance"] == one.summary["provenance"]
        assert integrity.matches_run(again.folder, again.run)


def test_the_same_records_give_the_same_bytes(packed, tmp_path):
    _, records, path = packed
    assert archive.pack(records, tmp_path / "again.zip").read_bytes() == path.read_bytes()


def test_what_was_read_before_does_not_change_what_is_read(packed):
    """Neither a caller's changes to its result nor an earlier content of the file show in a later result."""
    runs, records, path = packed
    line, read = next(archive.read(path))
    line["summary"].clear()
    read.loc[:, "value"] = -1.0
    line, read = next(archive.read(path))
    assert line["summary"]["run_id"] == records[0].run_id
    assert read["value"].iloc[0] == records[0].history["value"].iloc[0] == 1.0
    archive.pack(records[1:], path)
    assert [line["summary"]["run_id"] for line, _ in archive.read(path)] == [*runs][1:]


@pytest.mark.parametrize("is_edited", [False, True], ids=["on packing", "on restoring"])
def test_the_folder_and_account_of_the_author_are_not_passed_on(is_edited, packed, tmp_path, monkeypatch):
    _, (one, _), _ = packed
    passed_on = replace(one.run.runtime, threads=3, wandb="offline")
    own = replace(passed_on, data_root="/scratch/images", verify_data=False, wandb="online", wandb_entity="lab")
    with monkeypatch.context() as patch:
        if is_edited:
            patch.setattr(archive, "drop_personal", dict)
        path = archive.pack([replace(one, run=replace(one.run, runtime=own))], tmp_path / "own.zip")
    assert ("/scratch" in str(next(archive.read(path))[0])) == is_edited
    travel.restore_runs(path, tmp_path)
    assert record.load(integrity.folder_of(tmp_path, one.run)).run.runtime == passed_on


@pytest.mark.parametrize("name", ["photographs/runs.zip", "partial/paper/runs.zip"])
def test_shipped_runs_read_their_data_from_the_default_folder(name):
    assert {line["settings"]["runtime"]["data_root"] for line, _ in archive.read(paths.FIGURES / name)} == {"data"}


def test_a_file_that_cannot_be_read_is_named(packed, tmp_path):
    _, _, path = packed
    (tmp_path / "runs.zip").write_bytes(path.read_bytes()[:-100])
    with pytest.raises(DataError, match=r"runs.zip: cannot be read"):
        travel.restore_runs(tmp_path / "runs.zip", tmp_path)
    with zipfile.ZipFile(tmp_path / "later.zip", "w") as later:
        later.writestr(archive.SETTINGS, '{"format": 99}')
    with pytest.raises(DataError, match="format 99, of a later version"):
        travel.restore_runs(tmp_path / "later.zip", tmp_path)


def test_no_record_makes_an_empty_file(tmp_path):
    path = archive.pack([], tmp_path / "runs.zip")
    assert [*archive.read(path)] == []

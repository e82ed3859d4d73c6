"""Tests that packs hold all the work on disk, and that writing and restoring them destroy none."""

import shutil
import zipfile
from dataclasses import replace

import pytest
from test_pauses import make_run, read_files, train

from comparison import assert_same_record
from unlocked import cli, revision
from unlocked.errors import DataError
from unlocked.planning.plan import Plan
from unlocked.report import runs_table
from unlocked.report.runs_table import read_runs
from unlocked.report.sources import Sources, plan_nothing
from unlocked.store import archive, checkpoints, integrity, record, travel
from unlocked.store.catalogue import Catalogue
from unlocked.store.folders import list_folders
from unlocked.store.integrity import WEIGHTS
from unlocked.store.locks import try_lock
from unlocked.training import runner


@pytest.fixture(scope="module")
def plan():
    return Plan("quick", only=[])


@pytest.fixture
def pack(plan, tmp_path):
    """Return a function that packs a folder of results, by default into `mine.zip`."""

    def write(results, name="mine.zip", **options):
        runs_table.write(Sources(plan, results, tmp_path / "figures"), tmp_path / name, **options)
        return tmp_path / name

    return write


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    return record.load(train(tmp_path_factory.mktemp("finished")))


@pytest.fixture
def folder(finished, results):
    """The folder of a finished run in `results`."""
    shutil.copytree(finished.folder.parents[2], results)
    return integrity.folder_of(results, finished.run)


def list_states(path):
    return [(one.summary["provenance"]["code"], one.unfinished) for one in archive.read_as_trained(path, path.parent)]


def test_all_scales_are_packed_unless_one_is_named(results, tmp_path):
    runs = [replace(make_run(until=1), scale=scale) for scale in ("paper", "my sweep")]
    runner.train(runs, results)

    def write(name, *words):
        code = cli.main(["runs", "--results", str(results), "--out", str(tmp_path / name), *words])
        return code, (tmp_path / name).exists() and {*travel.restore_runs(tmp_path / name, tmp_path / f"{name}.out")}

    assert write("all.zip") == (0, {run.id for run in runs})
    assert len([*tmp_path.glob("all.zip.out/*/*/*/checkpoint-*.pt")]) == 2
    assert write("one.zip", "--scale", "my sweep") == (0, {runs[1].id})
    assert write("none.zip", "--scale", "quick") == (2, False)
    assert [*Sources(plan_nothing("my sweep", {}), results, tmp_path).mirrored] == [runs[1].id]


def test_a_pack_keeps_the_further_state_and_other_runs(pack, tmp_path, finished):
    train(tmp_path / "first", until=2)
    pack(tmp_path / "first")
    other = train(tmp_path / "second", "allreduce")
    train(tmp_path / "second", until=1)
    path = pack(tmp_path / "second", small=True)
    assert [state for _, state in list_states(path)] == ["epoch 2 of 4", ""]
    assert {*read_runs(path.with_suffix(".csv")).index} == {finished.run_id, other.name}
    travel.restore_runs(path, tmp_path / "third")
    ended = record.load(train(tmp_path / "third"))
    assert ended.summary["provenance"]["legs"][1]["steps"] == [8, 16]
    assert_same_record(ended, finished)
    assert [state for _, state in list_states(pack(tmp_path / "third"))] == ["", ""]


def test_a_pack_keeps_weights_that_are_gone_here(pack, folder, results):
    before = pack(results).read_bytes()
    (folder / WEIGHTS).unlink()
    assert pack(results).read_bytes() == before


@pytest.mark.parametrize(("there", "out"), [("a.zip", "a.zip"), ("a.csv", "a.zip"), ("a.zip", "a.csv"), ("a.pdf",) * 2])
@pytest.mark.usefixtures("folder")
def test_no_other_file_is_overwritten(there, out, pack, results, tmp_path):
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / there).write_text("my,notes\n")
    with pytest.raises(DataError, match="--out"):
        pack(results, f"out/{out}")
    assert read_files(tmp_path / "out") == {tmp_path / "out" / there: b"my,notes\n"}


@pytest.mark.usefixtures("folder")
def test_of_two_calls_at_once_the_slower_overwrites_nothing(pack, results, tmp_path, monkeypatch):
    other = train(tmp_path / "other", "allreduce")
    theirs = pack(tmp_path / "other", "theirs.zip")
    monkeypatch.setattr(travel.integrity, "flush", lambda _: shutil.copy(theirs, tmp_path / "mine.zip"))
    with pytest.raises(DataError, match="again"):
        pack(results)
    assert [one.run_id for one in archive.read_as_trained(tmp_path / "mine.zip", results)] == [other.name]


@pytest.mark.parametrize(("module", "name"), [(archive, "pack"), (record, "load_unfinished")])
def test_a_checkpoint_that_goes_while_it_is_packed_fails_the_pack(module, name, pack, results, tmp_path, monkeypatch):
    working = record.partial_folder(train(results, until=1))
    usual = getattr(module, name)
    monkeypatch.setattr(module, name, lambda *words: (usual(*words), checkpoints.discard_checkpoints(working))[0])
    with pytest.raises(DataError, match="again"):
        pack(results)
    assert not (tmp_path / "mine.zip").exists()


def test_work_of_other_code_travels_too(pack, folder, results, tmp_path, monkeypatch, finished):
    with monkeypatch.context() as patch:
        for changes, until in (([{}], 2), ([{}, {}], 1)):
            patch.setattr(revision, "CHANGES", changes)
            train(results, until=until)
    path = pack(results)
    assert [state for _, state in list_states(path)] == ["epoch 1 of 4", "epoch 2 of 4", ""]
    assert read_runs(path.with_suffix(".csv"))["status"].tolist() == ["completed"]
    travel.restore_runs(path, tmp_path / "there")
    there = integrity.folder_of(tmp_path / "there", finished.run)
    assert_same_record(record.load(there), finished)
    assert [(saved.gradients, len(saved.read_rows())) for saved in checkpoints.list_saved(there)] == [
        (saved.gradients, len(saved.read_rows())) for saved in checkpoints.list_saved(folder)
    ]


@pytest.mark.usefixtures("folder")
def test_a_second_training_travels_in_place_of_the_record_that_it_replaces(pack, results):
    runner.train([make_run(until=1)], results, again=True)
    assert [state for _, state in list_states(pack(results))] == ["epoch 1 of 4"]


@pytest.mark.parametrize("file", [WEIGHTS, "history.parquet"])
def test_damage_fails_the_command_after_the_rest_is_packed(file, pack, folder, results, tmp_path):
    other = train(results, "allreduce")
    (folder / file).write_bytes(b"cut")
    with pytest.raises(DataError, match=folder.name):
        pack(results)
    travel.restore_runs(tmp_path / "mine.zip", tmp_path / "there")
    assert [path.parent.name for path in (tmp_path / "there").rglob(WEIGHTS)] == [other.name]


def test_the_checkpoint_before_a_damaged_one_is_packed(pack, results):
    train(results, until=1)
    newest, older = checkpoints.list_saved(train(results, until=2))
    newest.path.write_bytes(b"x" + newest.path.read_bytes()[1:])
    assert [state for _, state in list_states(pack(results))] == ["epoch 1 of 4"]
    older.path.write_bytes(b"")
    with pytest.raises(DataError, match="nothing was packed"):
        pack(results, "other.zip")


@pytest.mark.parametrize(
    "kill",
    [lambda folder: (folder / "summary.json").unlink(), lambda folder: folder.rename(record.partial_folder(folder))],
)
def test_a_run_whose_job_was_killed_at_its_end_is_packed(kill, pack, folder, results):
    kill(folder)
    with zipfile.ZipFile(pack(results)) as packed:
        assert f"{folder.name}/{WEIGHTS}" in packed.namelist()


@pytest.mark.parametrize("file", [WEIGHTS, "history.parquet", "config.yaml", "summary.json"])
def test_restoring_repairs_a_record(file, pack, folder, results, finished):
    path = pack(results)
    (folder / file).write_bytes(b"cut")
    travel.restore_runs(path, results)
    assert_same_record(record.load(folder), finished)
    assert (folder / WEIGHTS).read_bytes() == (finished.folder / WEIGHTS).read_bytes()
    assert list_folders(results) == [folder]


def test_restoring_repairs_a_checkpoint(pack, results):
    (saved,) = checkpoints.list_saved(folder := train(results, until=1))
    path = pack(results)
    saved.path.write_bytes(b"x" + saved.path.read_bytes()[1:])
    travel.restore_runs(path, results)
    assert [*filter(checkpoints.is_intact, checkpoints.list_checkpoints(folder))] == [saved.path]


@pytest.mark.parametrize("order", [("half.zip", "full.zip"), ("full.zip", "half.zip")])
def test_the_more_precise_weights_stay(order, pack, finished, results):
    for name in order:
        travel.restore_runs(pack(finished.folder.parents[2], name, small=name == "half.zip"), results)
    there = record.load(integrity.folder_of(results, finished.run))
    assert there.summary["files"][WEIGHTS] == integrity.hash_file(there.folder / WEIGHTS)
    assert there.summary["files"][WEIGHTS] == finished.summary["files"][WEIGHTS]


def test_a_record_of_todays_code_replaces_a_stale_one_and_not_the_reverse(pack, folder, results, tmp_path, monkeypatch):
    old = pack(results, "old.zip")
    monkeypatch.setattr(revision, "CHANGES", [{}])
    new = record.load(train(tmp_path / "new"))
    durations = record.load(folder).summary["durations"]  # so that the code alone tells the two apart
    record.write_summary(new.folder, new.summary | {"durations": durations})
    for path in (pack(tmp_path / "new"), old):
        travel.restore_runs(path, results)
        assert integrity.is_valid(folder, make_run())


def test_a_run_that_is_being_trained_is_not_restored_and_the_command_fails(pack, finished, plan, results):
    folder = integrity.folder_of(results, finished.run)
    with try_lock(folder), pytest.raises(DataError, match="being trained"):
        runs_table.restore(Sources(plan, results, results), pack(finished.folder.parents[2]))
    assert not folder.exists()


def test_a_comparison_names_every_run(pack, folder, plan, results, tmp_path, monkeypatch):
    table = pack(results).with_suffix(".csv")
    paused = train(results, "batch_norm", until=0.5)
    runner.train([other := replace(make_run("allreduce"), scale="mine")], results)
    monkeypatch.setattr(revision, "CHANGES", [{}])
    text = runs_table.compare_results(Sources(plan, results, tmp_path), table, all_scales=True)
    lines = dict(line.split(": ", 1) for line in text.splitlines())
    assert lines[folder.name].startswith("same")
    assert "other code" in lines[folder.name]
    assert all(lines[name].startswith("not compared") for name in (paused.name, other.id))


def test_after_an_edit_no_old_number_is_shown_and_all_is_packed(pack, results, tmp_path, monkeypatch):
    def look(**runtime):
        few = ["seeds=[0]", "acid.training.workers=4", "acid.training.optim.epochs=1"]
        return Sources(Plan("quick", few, {"wandb": "disabled", **runtime}, ["acid_table_4"]), results, tmp_path)

    def list_shown(sources):
        return [*sources.gather([*sources.plan.runs])[0].runs.index, *sources.frames.runs.index]

    run = next(iter(look().plan.runs.values()))
    runner.train([run], results)
    runs_table.write(look(), look().catalogue.table)
    assert list_shown(look()) == [run.id] * 2
    monkeypatch.setattr(revision, "find_edits", lambda: {"optim.py": "edited"})
    edited = look()
    assert list_shown(edited) == []
    assert not edited.catalogue.list_drawable(edited.plan.item("acid_table_4"))
    assert Catalogue(edited.plan, tmp_path / "deleted", tmp_path).look_up(run.id).state == "stale"
    assert list_shown(look(reuse="same_config")) == [run.id] * 2
    runs_table.write(edited, edited.catalogue.table)
    assert len(list_states(pack(results))) == len(list_states(edited.catalogue.table.with_suffix(".zip"))) == 1

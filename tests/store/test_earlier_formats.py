"""Tests that files written by earlier releases can be read and used. `tests/stored` has examples of them."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from unlocked import record as public
from unlocked.errors import DataError, RemovedSettingError
from unlocked.planning import config, migrations
from unlocked.planning.plan import Plan
from unlocked.report import runs_table, sources
from unlocked.settings import flatten, nest
from unlocked.store import archive, integrity, record
from unlocked.store.migrations import FINAL_VALUES, read_stored_summary, summarise_unpacked_rows
from unlocked.training import runner

STORED = Path(__file__).parents[1] / "stored"
FOLDERS = sorted(path.parent for path in STORED.rglob("summary.json"))


@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: f"{folder.parts[-5]}-{folder.name}")
def test_records_open(folder: Path) -> None:
    """A stored record is read with settings, history and summary; it is found by the run's current id, and is valid."""
    one = public.load(folder)
    assert len(one.history) > 5
    assert {"train_loss", "consensus_distance_auxiliary", "parameters/blocks"} & {
        *one.history["metric"]
    } or one.diverged
    assert one.run_id == one.run.id
    home = integrity.folder_of(folder.parents[2], one.run)
    assert record.load(home).summary == one.summary
    assert integrity.matches_run(home, one.run)


def test_nothing_is_trained_again(tmp_path: Path) -> None:
    """Results of 0.1.0 are used as they are: no run is trained and no file is changed."""
    results = shutil.copytree(STORED / "0.1.0" / "results", tmp_path / "results")
    before = {path: path.read_bytes() for path in results.rglob("*") if path.is_file()}
    runs = [record.load(path).run for path in FOLDERS if "0.1.0" in path.parts]
    assert runner.train([run for run in runs if run.trainer], results) == []
    assert {path: path.read_bytes() for path in results.rglob("*") if path.is_file()} == before
    table = public.load_all(results)
    assert {*table["run_id"]} == {run.id for run in runs}


def test_a_run_with_any_value_that_0_1_0_accepted_opens(tmp_path: Path) -> None:
    """In 0.1.0 a scale could have any name, some workers could be fast, and milestones could be at the end."""
    [source] = (STORED / "0.1.0").rglob("baseline-*/config.yaml")
    folder = shutil.copytree(source.parent, tmp_path / source.parent.name)
    changed = {"scale": "My-runs 2", "clock.slow_factor": 0.5, "clock.slow_workers": 1, "optim.milestones": [0.5, 1.0]}
    values = flatten(config.read_yaml(source)) | changed
    (folder / "config.yaml").write_text(yaml.safe_dump(nest(values)))
    run = record.load(folder).run
    assert (run.scale, run.clock.slow_factor, run.optim.milestones) == ("My-runs 2", 0.5, (0.5, 1.0))


def test_metrics_have_todays_names() -> None:
    rows = public.load_all(STORED / "0.1.0" / "results").set_index("run_id")
    name = next(name for name in rows.index if name.startswith("acid-ring-n4"))
    one = record.load(rows["folder"][name])
    assert rows["metrics.test_accuracy"][name] == one.summary["metrics"]["test_accuracy"]
    assert rows["provenance.code"][name] == one.summary["provenance"]["code"]
    metric = "consensus_distance_auxiliary"
    assert one.summary["metrics"][metric] == rows[metric][name] == one.series(metric)["value"].iloc[-1]


def test_a_run_that_is_gone_opens(tmp_path: Path) -> None:
    """A record of a run that this version can no longer train is read with its original settings."""
    [source] = (STORED / "0.1.0").rglob("baseline-*/config.yaml")
    folder = shutil.copytree(source.parent, tmp_path / source.parent.name)
    (folder / "config.yaml").write_text(source.read_text().replace("law: exponential", "law: trace"))
    one = record.load(folder)
    assert (one.run_id, one.row()["clock.law"]) == (folder.name, "trace")


@pytest.mark.parametrize("name", ["quadratic-acid-ring-n4-r1-s0-44e40499", "estimator_error-b8-w0.125-s0-4fa21340"])
def test_a_run_of_a_removed_kind_opens_and_is_not_trained(name):
    [folder] = STORED.rglob(name)
    one = public.load(folder)
    assert (one.run_id, one.row()["study"]) == (name, name.partition("-")[0])
    assert one.summary["metrics"].keys() <= {*one.history["metric"]}
    with pytest.raises(RemovedSettingError, match="study"):
        config.run_from_file(folder / "config.yaml")


def test_a_checkpoint_without_a_format_goes_on(tmp_path):
    results = shutil.copytree(STORED / "844e00d" / "results", tmp_path / "results")
    [settings] = results.glob("*/*/acid-*/config.yaml")
    run = config.run_from_file(settings, ["seed=1", "model.width=0.125"])
    assert runner.train([run], results) == [run.id]
    assert record.load(integrity.folder_of(results, run)).summary["provenance"]["resumed"] == 1


def test_a_checkpoint_of_0_1_0_is_named_and_kept(tiny_run, trained, results, capfd):
    run = tiny_run()
    [stored] = (STORED / "0.1.0").rglob("*.partial")
    folder = shutil.copytree(stored, integrity.folder_of(results, run).with_name(f"{run.slug()}-s0-ae0ad1e7.partial"))
    assert trained(run).summary["provenance"]["resumed"] == 0
    assert str(folder / "checkpoint.pt") in capfd.readouterr().err
    assert (folder / "checkpoint.pt").is_file()


def test_a_run_of_no_scale_goes_on(tmp_path: Path) -> None:
    """The checkpoint of f06cba4 names no settings, and is of a graph that no scale has."""
    results = shutil.copytree(STORED / "f06cba4" / "results", tmp_path / "results")
    [settings] = (STORED / "844e00d").glob("results/*/*/acid-*/config.yaml")
    changes = ["seed=1", "graph=torus", "workers=9", "model.width=0.125", "optim.epochs=2"]
    run = config.run_from_file(settings, changes, ["reuse=same_config"])
    assert runner.train([run], results) == [run.id]
    assert record.load(integrity.folder_of(results, run)).summary["provenance"]["resumed"] == 1


def test_what_a_later_version_wrote_is_refused(tmp_path: Path) -> None:
    """A record of a later version gives a one-line error; it is not treated as damaged, which would repeat the run."""
    folder = shutil.copytree(FOLDERS[-1], tmp_path / FOLDERS[-1].name)
    run = record.load(folder).run
    summary = read_stored_summary(folder)
    (folder / "summary.json").write_text(record.json.dumps(summary | {"format": migrations.RECORD_FORMAT + 1}))
    for use in (lambda: record.load(folder), lambda: integrity.matches_run(folder, run)):
        with pytest.raises(DataError, match=r"has format 5, and this version reads 1 to 4: update unlocked$"):
            use()


def test_tables_open() -> None:
    """Runs that were stored without a group are given one."""
    for release in ("0.1.0", "844e00d"):
        runs = runs_table.read_runs(STORED / release / "figures" / "reduced" / "runs.csv")
        assert list(runs) == list(runs_table.COLUMNS)
        assert runs["group"].notna().all()


@pytest.mark.parametrize("release", ["0.1.0", "844e00d"])
def test_a_table_without_a_pack_gives_summaries(release):
    table = STORED / release / "figures" / "reduced" / "runs.csv"
    first, *others = (rows := runs_table.read_runs(table)).index
    summaries = {summary["run_id"]: summary for summary in summarise_unpacked_rows(table, packed={first})}
    assert [*summaries] == others
    for name, summary in summaries.items():
        assert summary["metrics"] == pytest.approx(rows.loc[name, FINAL_VALUES].dropna().to_dict())
        assert summary["durations"]["wall_seconds"] == rows.at[name, "seconds"]


def test_a_pack_and_a_checkpoint_of_format_3_travel(tmp_path):
    """The checkpoint names no settings, so the plan has to know its run."""
    here = shutil.copytree(STORED / "db8059d" / "results", tmp_path / "here")
    (finished,) = map(public.load, public.load_all(here)["folder"])
    run = replace(finished.run, seed=1)
    plan = Plan("quick", only=[])
    plan.possible_runs[run.id] = run
    before, after = (sources.Sources(plan, results, tmp_path) for results in (here, tmp_path / "there"))
    assert before.catalogue.unfinished == {run.id: "epoch 1 of 2"}
    assert runs_table.restore(after, STORED / "db8059d" / "runs.zip").startswith("1 run of")
    runs_table.restore(after, runs_table.write(before, tmp_path / "mine.zip"))
    assert runner.train([finished.run, run], after.results) == [run.id]
    legs = public.load(integrity.folder_of(after.results, run)).summary["provenance"]["legs"]
    assert [(leg["steps"], leg["threads"]) for leg in legs] == [([0, 4], None), ([4, 8], 1)]


def test_a_small_pack_with_a_whole_checkpoint_goes_on(tmp_path):
    pack = STORED / "5abfdab" / "small.zip"
    assert "1 unfinished" in runs_table.restore(sources.Sources(Plan("quick", only=[]), tmp_path, tmp_path), pack)
    (begun,) = archive.read_as_trained(pack, tmp_path)
    runner.train([replace(begun.run, runtime=replace(begun.run.runtime, reuse="same_config"))], tmp_path)
    ended = public.load(begun.folder)
    assert [leg["from_small_state"] for leg in ended.summary["provenance"]["legs"]] == [False, True]
    assert ended.series("test_accuracy")["step"].tolist() == [0, 4, 8]


@pytest.mark.parametrize("paper", ["acid", "forward_gradient"])
def test_runs_with_fingerprints_count_and_go_on(paper, tmp_path):
    results = shutil.copytree(STORED / "2627fdae" / "results", tmp_path / "results")
    [settings] = (results / "quick" / paper).glob("*/config.yaml")
    done, paused = (config.run_from_file(settings, [f"seed={seed}"]) for seed in (0, 1))
    assert runner.train([done, paused], results) == [paused.id]
    assert record.load(integrity.folder_of(results, paused)).summary["provenance"]["resumed"] == 1
    assert runner.train([done, paused], results) == []


def test_a_fingerprint_that_was_stale_stays_so():
    [folder] = (STORED / "2627fdae" / "results" / "quick" / "acid").glob("*/config.yaml")
    stored = record.load(folder.parent)
    pieces = stored.summary["provenance"]["pieces"]
    edited = {"code": "c2-0123456789abcdef", "pieces": pieces | {min(pieces): "0123456789abcdef"}}
    assert not integrity.has_same_code(edited, stored.run)
    assert not integrity.has_same_code({"code": "bb7f2fe990956056"}, stored.run)
    assert integrity.has_same_code({"code": "833a729d0c4db39f"}, stored.run)
    assert not integrity.has_same_code({"code": "833a729d0c4db39f"}, replace(stored.run, graph="path"))

"""Tests what a W&B project contains after shipped results were uploaded: every run, and no empty panel."""

import dataclasses
import json
import math
import re
import shutil
from contextlib import nullcontext

import pytest
from wandb_workspaces.reports.v2.internal import Spec
from wandb_workspaces.workspaces.internal import WorkspaceViewspec

from fakes import SMALL, fake_record, fake_sources, wandb_here
from scales import read_plan
from unlocked.errors import DataError
from unlocked.planning import config
from unlocked.planning.plan import Plan
from unlocked.report import runs_table
from unlocked.report.sources import FIGURES, Sources, read_runs
from unlocked.store import archive
from unlocked.tracking import logger, reports, summary_run, sync


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return fake_sources(tmp_path_factory.mktemp("project"))


@pytest.fixture
def three(made, tmp_path):
    """Sources of three runs: one shipped with its history, one trained again with another result, one only listed."""
    own = Sources(made.plan, tmp_path / "results", shutil.copytree(made.figures, tmp_path / "figures"))
    runs_table.table(made).head(3).to_csv(own.table_of_runs, index=False)
    archive.pack(made.records[:1], own.shipped_runs)
    again = [
        dataclasses.replace(one, history=one.history.assign(value=0.75), summary=one.summary | {"metrics": {}})
        for one in made.records
    ]
    archive.pack(again[:2], own.figures / "retrained" / "quick.zip")
    return own


def passes(run, condition):
    key = condition["key"]
    op = condition["op"]
    value = condition["value"]
    if key["name"] == "tags":
        return (value[0] in run["tags"]) == {"IN": True, "NIN": False}[op]
    if (key["name"], op) == ("displayName", "IN"):
        return run["displayName"] in value
    assert (key["section"], op) == ("summary", "!=")
    return run["summary"].get(key["name"]) != value


def selected(server, runset):
    """Return the runs on the server that pass the filters of a set of runs."""
    return [run for run in server.runs.values() if all(passes(run, own) for own in runset["filters"]["filters"])]


def grids(server):
    """Yield the set of runs and the panels of every grid in the saved reports and views, after validating these."""
    for saved in server.saved.values():
        spec = json.loads(saved["spec"])
        if saved["type"] == "project-view":
            WorkspaceViewspec.model_validate(spec)
            yield spec["section"]["runSets"][0], spec["section"]["panelBankConfig"]["sections"][0]["panels"]
        else:
            Spec.model_validate(spec)
            for grid in (block["metadata"] for block in spec["blocks"] if block["type"] == "panel-grid"):
                yield grid["runSets"][0], grid["panelBankSectionConfig"]["panels"]


def points(config, run):
    """Return how many values of a run a panel shows."""
    (key,) = config.get("metrics") or config["mediaKeys"]
    if "xAxis" in config:
        return sum(key in row and config["xAxis"] in row for row in run["history"])
    return key in run["summary"]


def uploaded(sources, monkeypatch, home):
    """Upload to a fake server, check that every panel has data and no diverged run, and return the runs by name."""
    with wandb_here(monkeypatch, home) as server:
        sync.create_missing_runs(sources)
        reports.upload(sources)
    drawn = [(own, selected(server, own), panel["config"]) for own, panels in grids(server) for panel in panels]
    assert len(drawn) > 10
    assert not [(own["name"], config) for own, there, config in drawn if not any(points(config, run) for run in there)]
    assert "diverged" not in {run["summary"].get("status") for _, there, _ in drawn for run in there}
    del server.runs[f"summary-{sources.plan.scale.name}"]
    found = {run["displayName"]: run for run in server.runs.values()}
    assert len(found) == len(server.runs)
    return found


def test_runs_without_shipped_histories_are_marked_and_diverged_ones_in_no_mean(three, made, monkeypatch, tmp_path):
    lost = dataclasses.replace(made.records[3], summary=made.records[3].summary | {"status": "diverged"})
    runs_table.table(made).head(4).to_csv(three.table_of_runs, index=False)
    archive.pack([made.records[0], lost], three.shipped_runs)
    there = uploaded(three, monkeypatch, tmp_path)
    assert there.pop(lost.run_id)["summary"]["status"] == "diverged"
    found = [there.pop(one.run_id) for one in made.records[:3]]
    assert not there
    assert [len(run["history"]) for run in found] == [2, 2, 0]
    assert [run["summary"]["test_accuracy"] for run in found] == [0.5, 0.75, 0.5]
    marks = [[tag for tag in run["tags"] if tag.startswith("history:")] for run in found]
    assert marks == [[], ["history:retrained"], ["history:none"]]
    assert "Tables and verdicts use the first training" in found[1]["notes"]
    assert json.loads(found[2]["config"])["workers"]["value"] == 4
    report = reports.write(three)[0].read_text()
    assert "1 of 3 runs (tag history:retrained)" in report
    assert "1 of 3 runs (tag history:none)" in report
    assert "Not shown: 1 run that diverged" in report


@pytest.mark.parametrize(("losses", "rows", "waiting"), [(1, 2, 0), (2, 0, 1)])
def test_a_run_that_is_marked_as_sent_but_did_not_arrive(three, monkeypatch, tmp_path, capsys, losses, rows, waiting):
    """It is sent again. If it is lost again, it waits for the next upload."""
    name = three.finished[0].run_id
    ends = []
    with wandb_here(monkeypatch, tmp_path) as server:
        receive = server.stream

        def lose(run, sent):
            if run.startswith(name) and sum(ends) < losses:
                ends.append(bool(sent.get("complete")))
            else:
                receive(run, sent)

        server.stream = lose
        sync.create_missing_runs(three)
        sync.upload(three, {"entity": "team", "project": "unlocked"})
        with pytest.raises(DataError, match="the upload lacks 1 run") if waiting else nullcontext():
            sync.require_arrival(three)
    assert [len(run["history"]) for run in server.runs.values() if run["displayName"] == name] == [rows]
    assert len(sync.list_pending(three.mirrored.values())) == waiting
    assert capsys.readouterr().err.count("W&B has not confirmed 1 of") == losses


def test_a_second_project_gets_all_runs(three, monkeypatch, tmp_path):
    monkeypatch.setattr(summary_run, "send", lambda *_: None)
    with wandb_here(monkeypatch, tmp_path) as server:
        for folder in sync.create_missing_runs(three).values():
            next(folder.glob("*.wandb")).with_suffix(".wandb.synced").touch()
        reports.upload(three)
    assert [run["exit"] for run in server.runs.values()] == [0] * 3


def test_a_project_gets_what_went_elsewhere_but_not_what_it_deleted(three, monkeypatch, tmp_path):
    with wandb_here(monkeypatch, tmp_path):
        online, elsewhere, deleted = sync.create_missing_runs(three).values()
        for folder, project in ((online, "first"), (elsewhere, "first"), (deleted, "second")):
            next(folder.glob("*.wandb")).with_suffix(".wandb.synced").touch()
            logger.note_project(folder, "team", project)
        wanted = {sync._id_of(online), sync._id_of(elsewhere)}
        online.rename(online.with_name(online.name.removeprefix("offline-")))
        monkeypatch.setattr(sync, "list_arrived", lambda *_: {"a-colleagues-run"})
        sync.forget_other_projects(three, {"entity": "team", "project": "second"})
    assert {*map(sync._id_of, sync.list_pending(three.mirrored.values()))} == wanted


def test_retrained_runs_count_in_no_result(three):
    assert (len(three.finished), len(three.retrained)) == (1, 1)
    assert [*three.runs.runs["test_accuracy"]] == [0.5] * 3


def test_only_runs_with_curves_are_browsed(three):
    assert len([*sync.browse(three).iterdir()]) == 2


def test_a_later_record_gets_its_own_wandb_run(three, made):
    before = sync.create_missing_runs(three)
    for one in made.records[1:3]:
        fake_record(one.run, three.results, ["train_loss"])
    later = dataclasses.replace(three)
    after = sync.create_missing_runs(later)
    assert [before[one.run_id] == after[one.run_id] for one in made.records[:3]] == [True, False, False]
    assert {*sync.list_pending(later.mirrored.values())} == {*after.values()}


def test_an_incomplete_wandb_run_is_never_found(three, monkeypatch):
    """Otherwise a killed command would leave a run that is uploaded without its curves."""
    (one,) = three.finished
    seen = []
    by_step = logger.by_step
    monkeypatch.setattr(logger, "by_step", lambda rows: seen.append(sync.list_run_folders(one)) or by_step(rows))
    folder = sync.replay(one, three)
    assert (seen, sync.list_run_folders(one)) == ([[]], [folder])
    assert (folder.parent / "latest-run").resolve() == folder


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("scale", ["reduced", "photographs", "paper"])
def test_a_whole_shipped_scale(scale, monkeypatch, tmp_path):
    """The server gets every run of the shipped table, with all steps of its history and its final accuracy."""
    sources = Sources(read_plan(scale), tmp_path / "results", FIGURES)
    there = uploaded(sources, monkeypatch, tmp_path)
    table = read_runs(sources.table_of_runs)
    assert {*there} == {*table.index}
    for name, one in sources.mirrored.items():
        assert [row["_step"] for row in there[name]["history"]] == sorted({*one.history["step"]})
        assert there[name]["exit"] == 0
        if name not in sources.retrained and math.isfinite(accuracy := table.at[name, "test_accuracy"]):
            assert there[name]["summary"]["test_accuracy"] == pytest.approx(accuracy)


TO = {"entity": "team", "project": "unlocked"}


@pytest.mark.parametrize("status", [409, pytest.param(410, marks=pytest.mark.long)])
def test_deleted_runs_come_back_with_new_ids(three, monkeypatch, tmp_path, capsys, status):
    """W&B's client takes 410 for an answer, but tries again after 409 for many minutes."""
    monkeypatch.setattr(sync, "PATIENCE", 1 if status == 409 else 600)
    with wandb_here(monkeypatch, tmp_path) as server:
        server.conflict = status
        made = sync.create_missing_runs(three)
        server.deleted = {next(made[one.run_id].glob("*.wandb")).stem.removeprefix("run-") for one in three.finished}
        sync.upload(three, TO)
    assert {run["displayName"]: run["exit"] for run in server.runs.values()} == dict.fromkeys(made, 0)
    assert "sending 1 run with new ids" in capsys.readouterr().err
    assert not sync.list_pending(three.mirrored.values())
    assert [len(sync.list_run_folders(one)) for one in three.mirrored.values()] == [1] * 3
    assert sum(folder.exists() for folder in made.values()) == 2


@pytest.mark.long
def test_a_project_whose_runs_were_all_deleted(three, monkeypatch, tmp_path):
    """The next upload fills it again, and the one after that changes nothing."""
    with wandb_here(monkeypatch, tmp_path) as server:
        sync.create_missing_runs(three)
        addresses = reports.upload(three)
        server.delete_runs()
        assert reports.upload(three) == addresses
        second = {*server.runs}
        server.deleted.clear()  # W&B frees the ids after some time
        reports.upload(three)
    assert {*server.runs} == second
    assert len(second) == 4
    assert server.runs["summary2-quick"]["summary"]["verdict/A1"] == "supported"


@pytest.mark.long
def test_waiting_runs_of_earlier_versions_get_ids_that_fit(three, monkeypatch, tmp_path):
    with monkeypatch.context() as earlier:
        earlier.setattr(logger, "fit_name", lambda name, *_, **__: name + "0" * 30 * bool(re.search("-s0-", name)))
        sync.create_missing_runs(three)
    with wandb_here(monkeypatch, tmp_path) as server:
        sync.upload(three, TO)
    assert {run["displayName"]: run["exit"] for run in server.runs.values()} == dict.fromkeys(three.mirrored, 0)
    assert [*three.results.rglob("replaced/*/*.wandb")]


@pytest.mark.long
def test_a_scale_with_a_long_name(monkeypatch, tmp_path):
    """It is too long for ids and tags, but views and reports still find its runs."""
    name = "long_" * 12
    configs = shutil.copytree(config.CONFIGS, tmp_path / "configs")
    shutil.copy(configs / "scales" / "quick.yaml", configs / "scales" / f"{name}.yaml")
    monkeypatch.setattr(config, "CONFIGS", configs)
    sources = Sources(Plan(name, SMALL, {"wandb": "disabled"}), tmp_path / "results", tmp_path / "figures")
    fake_record(sources.plan.runs[sources.plan.item("acid_figure_1").runs[0]], sources.results, ["train_loss"])
    with wandb_here(monkeypatch, tmp_path) as server:
        sync.create_missing_runs(sources)
        reports.upload(sources)
    assert [run["exit"] for run in server.runs.values()] == [0, 0]
    assert all(selected(server, runs) for runs, _ in grids(server))


@pytest.mark.parametrize(
    ("url", "pages", "address"),
    [
        ("https://a.b/team/unlocked?nw=x", "https://a.b/wandb", "https://a.b/wandb/team/unlocked?nw=x"),
        ("https://a.b/wandb/team/unlocked?nw=x", "https://a.b/wandb/", "https://a.b/wandb/team/unlocked?nw=x"),
        ("https://a.b/team/unlocked/reports/A²--x==", "https://a.b", "https://a.b/team/unlocked/reports/A%C2%B2--x=="),
    ],
)
def test_addresses_keep_the_path_of_the_pages(url, pages, address):
    assert reports._address(url, TO, pages) == address

"""Tests what a W&B project contains after shipped results were uploaded: every run, and no empty panel."""

import dataclasses
import json
import math
import shutil

import pytest
from wandb_workspaces.reports.v2 import Report
from wandb_workspaces.reports.v2.internal import Spec
from wandb_workspaces.workspaces.internal import WorkspaceViewspec

from fakes import SMALL, fake_record, fake_sources, wandb_here
from scales import read_plan
from unlocked import cli, revision
from unlocked.errors import DataError
from unlocked.planning import config
from unlocked.planning.plan import Plan
from unlocked.report.runs_table import read_runs
from unlocked.report.sources import FIGURES, Sources
from unlocked.store import archive
from unlocked.tracking import logger, reports, sync

TO = {"entity": "team", "project": "unlocked"}


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return fake_sources(tmp_path_factory.mktemp("project"))


@pytest.fixture
def three(made, tmp_path):
    """Sources of three packed runs."""
    return pack(made, made.records[:3], tmp_path)


def pack(made, records, folder):
    figures = shutil.copytree(made.figures, folder / "figures")
    archive.pack(records, figures / "quick" / "runs.zip")
    return Sources(made.plan, folder / "results", figures)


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
        reports.upload(sources)
    drawn = [(own, selected(server, own), panel["config"]) for own, panels in grids(server) for panel in panels]
    assert len(drawn) > 10
    assert not [(own["name"], config) for own, there, config in drawn if not any(points(config, run) for run in there)]
    assert "diverged" not in {run["summary"].get("status") for _, there, _ in drawn for run in there}
    del server.runs[f"summary-{sources.plan.scale.name}"]
    found = {run["displayName"]: run for run in server.runs.values()}
    assert len(found) == len(server.runs)
    return found


def test_diverged_runs_are_in_no_mean(made, monkeypatch, tmp_path):
    lost = dataclasses.replace(made.records[3], summary=made.records[3].summary | {"status": "diverged"})
    two = pack(made, [made.records[0], lost], tmp_path)
    there = uploaded(two, monkeypatch, tmp_path)
    assert there.pop(lost.run_id)["summary"]["status"] == "diverged"
    (run,) = there.values()
    assert (len(run["history"]), run["summary"]["test_accuracy"]) == (2, 0.5)
    assert json.loads(run["config"])["workers"]["value"] == 4
    assert "Not shown: 1 run that diverged" in reports.write(two)[0].read_text()


def test_a_run_that_did_not_arrive_fails_the_upload_and_goes_with_the_next(three, monkeypatch, tmp_path, capsys):
    name = three.records[0].run_id
    with wandb_here(monkeypatch, tmp_path) as server:
        receive = server.stream
        server.stream = lambda run, sent: server.runs[run]["displayName"] == name or receive(run, sent)
        with pytest.raises(DataError, match="lacks 1 run"):
            sync.upload(three, TO)
        server.stream = receive
        assert f"1 run, 2 reports\n  run {name}\n" in reports.describe_upload(three, TO)
        sync.upload(three, TO)
        assert not sync.list_pending(three, sync.fetch_runs(three, TO))
    assert [len(run["history"]) for run in server.runs.values() if run["displayName"] == name] == [2]
    assert "unlocked: 1 run" in capsys.readouterr().out


def test_a_project_gets_what_it_lacks_but_not_what_it_deleted(three, monkeypatch, tmp_path):
    """One run is there under the id that earlier releases gave it, and one is deleted."""
    earlier, deleted, lacking = three.mirrored.values()
    with wandb_here(monkeypatch, tmp_path) as server:
        sync.replay(earlier, three, id=sync.name_state(earlier), dir=tmp_path, mode="online", **TO)
        server.deleted = {sync.choose_id(deleted, ())}
        sync.upload(three, TO)
        assert len(sync.list_pending(three, sync.fetch_runs(three, TO | {"project": "second"}))) == 3
    assert [(run["displayName"], run["exit"]) for run in server.runs.values()] == [
        (earlier.run_id, 0),
        (lacking.run_id, 0),
    ]


@pytest.mark.parametrize("scale", ["quick", "without_a_file"])
def test_a_run_on_disk_is_uploaded_whatever_the_plan(tiny_run, monkeypatch, tmp_path, scale):
    run = dataclasses.replace(tiny_run(seed=77), scale=scale)
    fake_record(run, tmp_path / "results", ["train_loss"])
    where = ["--results", str(tmp_path / "results"), "--figures", str(tmp_path / "figures")]
    with wandb_here(monkeypatch, tmp_path) as server:
        assert cli.main(["report", "--wandb", "--upload", "--scale", scale, *where]) == 0
    assert [len(own["history"]) for own in server.runs.values() if own["displayName"] == run.id] == [2]


def test_a_server_that_takes_nothing(three, monkeypatch, tmp_path):
    """The upload ends with W&B's own reason."""
    with wandb_here(monkeypatch, tmp_path) as server:
        reply = server.reply
        refusal = 403, {"errors": [{"message": "permission denied"}]}
        server.reply = lambda path, content: refusal if b"upsertBucket" in content else reply(path, content)
        with pytest.raises(DataError, match="permission denied"):
            sync.upload(three, TO)


def test_browsing_follows_the_records(three, made):
    """Only the runs that have changed are written again. Links of earlier releases go."""
    before = {*sync.browse(three).iterdir()}
    (min(before).parent / "run-20260101_000000-linked").symlink_to(min(before))
    for one in made.records[1:3]:
        fake_record(one.run, three.results, ["train_loss"])
    after = {*sync.browse(dataclasses.replace(three)).iterdir()}
    assert len(after) == 3
    [kept] = before & after
    assert three.records[0].run_id.encode() in next(kept.glob("*.wandb")).read_bytes()


def test_an_incomplete_wandb_run_is_never_browsed(three, monkeypatch):
    monkeypatch.setattr(sync, "PARALLEL_RUNS", 1)
    seen = []
    by_step = logger.group_by_step
    folder = three.results / "quick" / "browse"
    monkeypatch.setattr(
        logger, "group_by_step", lambda rows: seen.append(len([*folder.glob("run-*")])) or by_step(rows)
    )
    sync.browse(three)
    assert seen == [0, 1, 2]


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("scale", ["photographs", "paper"])
def test_a_whole_shipped_scale(scale, monkeypatch, tmp_path):
    """The server gets every planned run of the shipped table, with all steps of its history and its final accuracy."""
    monkeypatch.setattr(revision, "find_edits", dict)  # also in a checkout with edits
    sources = Sources(read_plan(scale), tmp_path / "results", FIGURES)
    there = uploaded(sources, monkeypatch, tmp_path)
    table = read_runs(sources.catalogue.table)
    assert {*there} == {*table.index} & {*sources.plan.runs}
    for name, one in sources.mirrored.items():
        assert [row["_step"] for row in there[name]["history"]] == sorted({*one.history["step"]})
        assert there[name]["exit"] == 0
        if math.isfinite(accuracy := table.at[name, "test_accuracy"]):
            assert there[name]["summary"]["test_accuracy"] == pytest.approx(accuracy)


@pytest.mark.parametrize("status", [409, pytest.param(410, marks=pytest.mark.long)])
def test_deleted_runs_come_back_to_an_empty_project_with_new_ids(three, monkeypatch, tmp_path, status):
    with wandb_here(monkeypatch, tmp_path) as server:
        server.conflict = status
        server.deleted = {sync.choose_id(three.records[0], ())}
        sync.upload(three, TO)
        assert not sync.list_pending(three, sync.fetch_runs(three, TO))
    assert {run["displayName"]: run["exit"] for run in server.runs.values()} == dict.fromkeys(three.mirrored, 0)


@pytest.mark.long
def test_a_project_whose_runs_were_all_deleted(three, monkeypatch, tmp_path):
    """The next upload fills it again, and the one after that changes nothing."""
    with wandb_here(monkeypatch, tmp_path) as server:
        addresses = reports.upload(three)
        server.delete_runs()
        assert reports.upload(three) == addresses
        second = {*server.runs}
        server.deleted.clear()  # W&B frees the ids after some time
        reports.upload(three)
    assert {*server.runs} == second
    assert len(second) == 4
    assert server.runs["summary2-quick"]["summary"]["verdict/B1"] == "reproduced"


@pytest.mark.long
def test_a_scale_with_a_long_name(monkeypatch, tmp_path):
    """It is too long for ids and tags, but views and reports still find its runs."""
    own = shutil.copy(config.CONFIGS / "scales" / "quick" / "acid.csv", tmp_path / f"{'long_' * 12}.csv")
    sources = Sources(Plan(str(own), SMALL, {"wandb": "disabled"}), tmp_path / "results", tmp_path / "figures")
    fake_record(sources.plan.runs[sources.plan.item("acid_figure_1").runs[0]], sources.results, ["train_loss"])
    with wandb_here(monkeypatch, tmp_path) as server:
        reports.upload(sources)
    assert [run["exit"] for run in server.runs.values()] == [0, 0]
    assert all(selected(server, runs) for runs, _ in grids(server))


def test_addresses_keep_the_path_of_the_pages(three, monkeypatch, tmp_path):
    monkeypatch.setenv("WANDB_APP_URL", "http://127.0.0.1/pages")  # only printed
    with wandb_here(monkeypatch, tmp_path) as server:
        server.projects.append("unlocked")
        view = reports.save_view(reports.make_overview_view(three, TO))
        report = reports.save_report(Report(**TO, title="A²CiD²"), TO)
    assert view.startswith("http://127.0.0.1/pages/team/unlocked?nw=")
    assert report.startswith("http://127.0.0.1/pages/team/unlocked/reports/A%C2%B2CiD")

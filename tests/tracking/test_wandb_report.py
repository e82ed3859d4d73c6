"""Tests the W&B reports, their upload to a fake server, and offline runs, which W&B's own viewer must read."""

import dataclasses
import importlib
import json
import os
import pty
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import termios
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
import wandb_workspaces.reports.v2 as library

from fakes import SMALL, fake_sources, wandb_here
from unlocked import cli
from unlocked.errors import DataError, SettingError
from unlocked.papers import PAPERS
from unlocked.planning.plan import Item, Plan
from unlocked.planning.schema import PANELS
from unlocked.report.evidence import gather_evidence, list_scales
from unlocked.report.sources import Sources, describe_item
from unlocked.store import archive
from unlocked.store.integrity import folder_of
from unlocked.tracking import logger, reports, summary_run

Spec = dict[str, Any]
LEET = Path(sys.executable).with_name("wandb")


@pytest.fixture(autouse=True)
def no_key(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make sure that no test finds an API key, or a server if it looks for one."""
    monkeypatch.delenv("WANDB_API_KEY", raising=False)
    logger.is_reachable.cache_clear()
    with socket.socket() as taken:  # a port without a server
        taken.bind(("127.0.0.1", 0))
        monkeypatch.setenv("WANDB_BASE_URL", f"http://127.0.0.1:{taken.getsockname()[1]}")
        yield


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> Sources:
    return fake_sources(tmp_path_factory.mktemp("wandb_report"))


@pytest.fixture(scope="module")
def specs(sources: Sources) -> dict[str, Spec]:
    """Write the definitions of the reports, and return them keyed by paper."""
    paths = reports.write(sources)
    assert [path.name for path in paths] == [f"wandb_report_{paper}.json" for paper in PAPERS]
    return {paper: json.loads(path.read_text()) for paper, path in zip(PAPERS, paths, strict=True)}


def blocks(spec: Spec, kind: str) -> list[Spec]:
    return [block for block in spec["spec"]["blocks"] if block["type"] == kind]


def curves(spec: Spec) -> list[Spec]:
    """Return the grids of panels that show training runs."""
    return [grid for grid in blocks(spec, "panel-grid") if grid["metadata"]["runSets"][0]["name"] != "summary"]


def words(block: Spec) -> str:
    """Return the text of a heading or paragraph."""
    return "".join(child.get("text", "") for child in block["children"])


def with_curves(sources: Sources, paper: str) -> list[Item]:
    """Return the items that use at least one run that is recorded here."""
    recorded = {one.run_id for one in sources.records}
    return [item for item in sources.items(paper) if recorded.intersection(item.runs)]


@pytest.mark.parametrize("paper", PAPERS)
def test_one_section_per_item(sources: Sources, specs: dict[str, Spec], paper: str) -> None:
    """Each section has the picture, the caption, the command, and panels if runs of the item are recorded."""
    sections: dict[str, list[Spec]] = {}
    for block in specs[paper]["spec"]["blocks"]:
        if block["type"] == "heading":
            sections[words(block)] = own = []
        elif sections:
            own.append(block)
    titles = [item.title for item in sources.items(paper)]
    assert list(sections) == ["Claims", "Tables and figures", *titles, "Claims in detail"]
    assert [block["type"] for block in sections["Claims"]][:2] == ["markdown-block", "panel-grid"]
    for item in sources.items(paper):
        own = sections[item.title]
        pictures = describe_item(item, sources)["picture"] is not None
        followed = item in with_curves(sources, paper)
        assert [block["type"] for block in own].count("panel-grid") == pictures + followed
        assert sources.plan.caption(item) in " ".join(words(block) for block in own if block["type"] == "paragraph")
        assert f"reproduce.py {item.name} " in json.dumps(own)


@pytest.mark.parametrize("paper", PAPERS)
def test_panels_show_the_runs_with_the_items_tag(sources: Sources, specs: dict[str, Spec], paper: str) -> None:
    """Panels select runs by two tags, the item's name and the scale. No grid is empty."""
    grids = curves(specs[paper])
    followed = with_curves(sources, paper)
    assert len(grids) == len(followed) > 2
    for item, grid in zip(followed, grids, strict=True):
        (runs,) = grid["metadata"]["runSets"]
        *filters, first, second = runs["filters"]["filters"]
        for status, value in ((first, "unfinished"), (second, "diverged")):
            assert (status["key"]["name"], status["op"], status["value"]) == ("status", "!=", value)
        assert [f["key"] for f in filters] == [{"section": "run", "name": "tags"}] * 2
        assert [(f["op"], f["value"]) for f in filters] == [("IN", [f"item:{item.name}"]), ("IN", ["scale:quick"])]
        assert filters[1]["connector"] == "AND"
        drawn = grid["metadata"]["panelBankSectionConfig"]["panels"]
        metrics = [metric for panel in drawn for metric in panel["config"]["metrics"]]
        assert metrics == [metric for own in item.config.panels.values() for metric in own]
        assert metrics


def with_panels(sources: Sources, panels: dict[str, list[str]], *more: str) -> list[Any]:
    """Return the W&B panels of an item all of whose runs are recorded; `more` adds names of runs that are not."""
    item = sources.plan.item("acid_figure_1")
    config = dataclasses.replace(item.config, panels=panels)
    return reports.make_panels(
        dataclasses.replace(item, config=config, runs=(*item.runs, *more), left_out=0), sources, 1
    )


def test_panels_by_kind(sources: Sources) -> None:
    """Curves are drawn over epochs or virtual time, final values as bars. Panels do not overlap."""
    panels = with_panels(sources, {kind: ["test_accuracy"] for kind in PANELS})
    over_epochs, over_time, over_log_time, final = panels
    assert (over_epochs.x, over_time.x, over_log_time.x) == ("epoch", "virtual_time", "virtual_time")
    assert [panel.log_x for panel in panels[:3]] == [False, False, True]
    assert isinstance(final, library.BarPlot)
    assert len({(panel.layout.x, panel.layout.y) for panel in panels}) == 4
    assert all(panel.layout.x + panel.layout.w <= 24 for panel in panels)


def test_curves_are_means_over_seeds(sources: Sources, specs: dict[str, Spec]) -> None:
    """Runs that differ only in the seed are drawn as their mean and range.

    All groups are shown, on logarithmic axes.
    """
    item = sources.plan.item("acid_figure_1")
    groups, count = reports.find_varied_settings(item, sources)
    assert (set(groups) & {"method", "rate"}, "seed" in groups, count) == (
        {"method", "rate"},
        False,
        len(item.runs) // 2,
    )
    grid = curves(specs["acid"])[0]
    (runs,) = grid["metadata"]["runSets"]
    keys = [key["name"] for key in runs["grouping"]]
    assert {"method.value", "rate.value"} <= set(keys)
    assert len(keys) == len(groups)
    for panel in grid["metadata"]["panelBankSectionConfig"]["panels"]:
        own = panel["config"]
        assert (own["groupAgg"], own["groupArea"], own["limit"], own["yLogScale"]) == ("mean", "minmax", count, True)


def test_a_metric_that_no_run_logs(sources: Sources) -> None:
    """An error names the item, but only if all its runs are recorded, because a missing run could log the metric."""
    with pytest.raises(SettingError, match=r"figure_1\.panels.*no run of the item logs"):
        with_panels(sources, {"over_epochs": ["nothing"]})
    (panel,) = with_panels(sources, {"over_epochs": ["nothing", "train_loss"]}, "another")
    assert (panel.title, panel.layout.x) == ("train loss", 0)  # the other one would be empty


@pytest.mark.parametrize("paper", PAPERS)
def test_no_destination_is_baked_in(specs: dict[str, Spec], paper: str) -> None:
    """The definition works for every entity and project, and is valid in W&B's own schema."""
    from wandb_workspaces.reports.v2 import internal

    spec = specs[paper]
    assert (spec["project"], spec["id"]) == ({"name": "", "entityName": ""}, "")
    for grid in blocks(spec, "panel-grid"):
        assert all("project" not in runs for runs in grid["metadata"]["runSets"])
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        internal.ReportViewspec.model_validate(spec)
    assert len(spec["displayName"]) <= 128


def test_tables_and_verdicts(specs: dict[str, Spec]) -> None:
    """Tables and verdicts are in Markdown, and each report has only the claims of its paper."""
    ours, theirs = (
        [" ".join(block["content"].split()) for block in blocks(specs[paper], "markdown-block")] for paper in PAPERS
    )
    assert "|**A7** " in ours[0]
    assert "**B1**" not in ours[0]
    assert "|A7|" in ours[-1]
    assert any("| two & more | – | 3.5 |" in text for text in ours)
    assert "|**B1** " in theirs[0]


def test_figures_are_pictures_of_the_summary_run(specs: dict[str, Spec]) -> None:
    """Reports show built figures as images of the summary run, even those without runs.

    The overview comes first.
    """
    grids = [grid for grid in blocks(specs["acid"], "panel-grid") if grid not in curves(specs["acid"])]
    keys = [grid["metadata"]["panelBankSectionConfig"]["panels"][0]["config"]["mediaKeys"] for grid in grids]
    assert keys == [["overview"], ["acid_figure_1"]]
    values = [own["value"] for own in grids[0]["metadata"]["runSets"][0]["filters"]["filters"]]
    assert values == [["summary"], ["scale:quick"]]


@pytest.fixture
def few(sources: Sources, tmp_path: Path) -> Sources:
    """Return sources with one recorded run, one shipped run, and one recorded run whose offline W&B run is damaged."""
    first = sources.records[0]
    shipped_one = sources.records[1]
    last = sources.records[-1]
    own = Sources(sources.plan, tmp_path / "results", tmp_path / "figures")
    shutil.copytree(sources.figures, own.figures)
    archive.pack([shipped_one], own.catalogue.table.with_suffix(".zip"))
    for one in (first, last):
        folder = folder_of(own.results, one.run)
        shutil.copytree(one.folder, folder, ignore=shutil.ignore_patterns("wandb"))
    bad = folder / "wandb" / f"offline-run-20260101_000000-{one.run.id}"
    bad.mkdir(parents=True)
    (bad / f"run-{one.run.id}.wandb").write_bytes(b"x" * 1500)
    return Sources(own.plan, own.results, own.figures)


def test_upload(
    few: Sources, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """W&B's own clients upload everything to a fake server.

    Runs have their whole history, whether from a record or as shipped. The summary run uses the data sets and produces
    the results. A second call uploads no run again and replaces the view and the reports.
    """
    monkeypatch.setenv("WANDB_APP_URL", "http://127.0.0.1/wandb")
    with wandb_here(monkeypatch, tmp_path) as server:
        addresses = reports.upload(few)
        assert all(address.startswith("http://127.0.0.1/wandb/team/unlocked") for address in addresses)
        said = capsys.readouterr()
        assert "uploading to team/unlocked: 3 runs" in said.out
        summed = server.runs.pop("summary-quick")
        assert summed["summary"]["verdict/B1"] == "reproduced"
        names = {one.run_id for one in few.records}
        assert {own["displayName"] for own in server.runs.values()} == names
        assert len(names) == len(server.runs) == 3
        assert {(len(own["history"]), own["exit"]) for own in server.runs.values()} == {(2, 0)}
        used = {own["type"]: own for own in server.artifacts.values()}
        assert used["dataset"]["used_by"] == [used["results"]["run"]] == ["summary-quick"]
        assert {"acid/figure_1.pdf", "runs.zip"} <= set(used["results"]["files"])
        kinds = [(own["type"], own["displayName"]) for own in server.saved.values()]
        titles = [("runs", f"{paper.short}, reproduced at the quick scale") for paper in PAPERS.values()]
        shown = ("Runs, quick scale", "A²CiD², quick scale: A²CiD² compared with doubling the communication rate")
        assert sorted(kinds) == sorted([*(("project-view", name) for name in shown), *titles])
        monkeypatch.setattr(summary_run, "send", lambda *_: None)
        assert reports.upload(few) == addresses
        assert "uploading to team/unlocked: 0 runs" in capsys.readouterr().out
        assert [(own["type"], own["displayName"]) for own in server.saved.values()] == kinds
        server.entity = None
        with pytest.raises(DataError, match="no default entity: name one, --runtime wandb_entity"):
            reports.upload(few)


def test_the_first_screen(sources: Sources) -> None:
    """The project's saved view is valid in W&B's own schema.

    It has five panels, with the mean and range of runs that differ only in the seed.
    """
    from wandb_workspaces.workspaces import internal

    spec = reports.make_overview_view(sources)._to_model().spec.model_dump_json(by_alias=True, exclude_none=True)
    own = internal.WorkspaceViewspec.model_validate_json(spec).section
    (section,) = (section for section in own.panel_bank_config.sections if section.panels)
    drawn = [panel.config for panel in section.panels]
    assert {"consensus_distance", "test_accuracy"} <= {metric for panel in drawn for metric in panel.metrics}
    assert [(panel.group_agg, panel.group_area) for panel in drawn] == [("mean", "minmax")] * 5
    assert [key.name for key in own.run_sets[0].grouping] == ["group"]


def test_the_summary_of_a_scale(sources: Sources, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server gets a picture or table per built item, the files as an artifact, and the verdicts."""
    own = Sources(sources.plan, tmp_path, shutil.copytree(sources.figures, tmp_path / "figures"))
    shutil.move(own.figures / "quick" / "acid", own.figures / "partial" / "quick" / "acid")  # both folders count
    evidence = gather_evidence(list_scales(own))
    with wandb_here(monkeypatch, tmp_path) as server:
        summary_run.send(own, evidence, {"entity": "team", "project": "unlocked"})
    (run,) = server.runs.values()
    (history,) = run["history"]
    assert history["acid_figure_1"]["_type"] == history["overview"]["_type"] == "image-file"
    assert history["acid_table_4"]["_type"] == history["runs"]["_type"] == "table-file"
    (results,) = [artifact for artifact in server.artifacts.values() if artifact["type"] == "results"]
    assert results["name"] == "results-quick"
    assert {"acid/figure_1.pdf", "acid/table_4.tex"} <= {*results["files"]}
    verdicts = {f"verdict/{name}": finding.verdict for name, finding in evidence.findings.items()}
    assert verdicts["verdict/A2"] == "inconclusive"  # not that of the scale
    assert verdicts.items() <= run["summary"].items()


def test_the_table_of_all_runs(sources: Sources) -> None:
    """Numbers are not converted to text, and settings that all runs share are left out."""
    table = summary_run.tabulate_runs(sources)
    listed = pd.DataFrame(table.data, columns=table.columns).set_index("run")
    assert [*listed.index] == [*sources.frames.runs.index]
    runs = [sources.plan.runs[name].identity() for name in listed.index]
    assert [*listed["rate"].dropna()] == [run["rate"] for run in runs if "rate" in run]
    assert "data.name" not in listed
    assert listed["test_accuracy"].equals(sources.frames.column("test_accuracy"))


CURVE = "[\u2801-\u28ff]"  # braille characters, of which the viewer's curves consist


def on_a_terminal(folder: Path, home: Path) -> str:
    """Start W&B's viewer on a terminal; returns its output up to the first curve, or to a minute without output."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (50, 170))
    own = os.environ | {"HOME": str(home), "TERM": "xterm-256color", "WANDB_ERROR_REPORTING": "false"}
    viewer = subprocess.Popen(
        [LEET, "leet", folder], stdin=theirs, stdout=theirs, stderr=theirs, env=own, start_new_session=True
    )
    seen = b""
    while not re.search(CURVE, seen.decode(errors="ignore")) and select.select([ours], [], [], 60)[0]:
        seen += os.read(ours, 2**16)
    os.killpg(viewer.pid, signal.SIGKILL)
    viewer.wait()
    return seen.decode(errors="ignore")


def test_browse(
    few: Sources, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """`unlocked browse` creates a folder with a W&B run of every run, also if its own is damaged.

    W&B's viewer can open the folder and draws curves.
    """
    monkeypatch.setattr(cli, "read_plan", lambda *_: few.plan)
    assert cli.main(["browse", "--results", str(tmp_path / "none"), "--figures", str(tmp_path / "none")]) == 2
    assert "there are no runs" in capsys.readouterr().err
    for _ in range(2):
        assert cli.main(["browse", "--results", str(few.results), "--figures", str(few.figures)]) == 0
    folders = sorted((few.results / "quick" / "browse").iterdir())
    assert len(folders) == 3
    assert f"wandb leet {folders[0].parent}" in capsys.readouterr().out
    found = [re.fullmatch(r"run-\d{8}_\d{6}-(.+)", folder.name) for folder in folders]
    files = [folder / f"run-{name[1]}.wandb" for folder, name in zip(folders, found, strict=True) if name]
    assert all(file.is_file() for file in files)
    assert len(files) == 3
    assert not any(path.is_symlink() for path in folders)  # some drives have none
    assert re.search(CURVE, on_a_terminal(folders[0].parent, tmp_path))


def test_no_history_at_all(sources: Sources, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The reports have figures, tables and verdicts but no panels for curves, and one line says so."""
    paths = reports.write(Sources(sources.plan, tmp_path, sources.figures))
    assert capsys.readouterr().err.count("there are no runs with their histories") == 1
    text = paths[0].read_text()
    assert "acid_figure_1" in text
    assert "item:acid_figure_1" not in text


def test_destination_from_the_settings(sources: Sources) -> None:
    plan = Plan("quick", SMALL, {"wandb_entity": "lab", "wandb_project": "papers"}, only=["acid_figure_3"])
    own = Sources(plan, sources.results, sources.figures)
    assert reports.find_destination(own) == {"entity": "lab", "project": "papers"}


@pytest.fixture
def command(sources: Sources, monkeypatch: pytest.MonkeyPatch) -> Callable[..., int]:
    """Return a function that calls `unlocked report --wandb` on the fake results, without reading the plan again."""
    monkeypatch.setattr(cli, "read_plan", lambda *_: sources.plan)
    where = ["--results", str(sources.results), "--figures", str(sources.figures)]
    return lambda *words: cli.main(["report", "--wandb", *where, *words])


def test_without_a_key(sources: Sources, command: Callable[..., int], capsys: pytest.CaptureFixture[str]) -> None:
    """The definitions are written, one line says that nothing is uploaded, and the command succeeds."""
    assert command("--upload") == 0
    paths = [sources.results / "quick" / f"wandb_report_{paper}.json" for paper in PAPERS]
    said = capsys.readouterr()
    assert said.out.splitlines() == list(map(str, paths))
    assert said.err.count("unlocked: ") == 1
    assert "upload them later" in said.err


def test_dry_run(sources: Sources, command: Callable[..., int], capsys: pytest.CaptureFixture[str]) -> None:
    """`--dry-run` prints the destination, the runs and the reports, and writes nothing."""
    for path in (sources.results / "quick").glob("wandb_report_*"):
        path.unlink()
    assert command("--dry-run") == 0
    lines = capsys.readouterr().out.splitlines()
    assert f"/unlocked: {len(sources.records)} runs, 2 reports" in lines[0]
    assert sorted(lines[1:-2]) == sorted(f"  run {one.run_id}" for one in sources.records)
    assert not list((sources.results / "quick").glob("wandb_report_*"))


def test_package_missing(
    command: Callable[..., int], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without the package `wandb-workspaces`, one line says what to install."""
    monkeypatch.setitem(sys.modules, "wandb_workspaces.reports.v2", None)
    importlib.reload(reports)  # which makes its imports lazy again
    assert command() == 2
    assert "wandb_workspaces is not installed" in capsys.readouterr().err.splitlines()[-1]

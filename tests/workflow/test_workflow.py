"""Tests the workflow as users run it: building, rebuilding after edits, invalid settings; and installation files."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pandas as pd
import pytest
import yaml

import flow
from unlocked import cli
from unlocked.errors import SettingError
from unlocked.planning import config
from unlocked.store import record
from unlocked.workflow.setup import read_setup

TINY = "seeds=[0] acid.training.workers=4 acid.training.optim.epochs=1 acid.training.evaluation.points=2"
TINY_CLAIMS = TINY + (
    " forward_gradient.training.model.width=0.03125 forward_gradient.training.data.train_limit=64"
    " forward_gradient.training.data.test_limit=40 forward_gradient.training.optim.batch_size=32"
    " forward_gradient.training.optim.epochs=1 forward_gradient.training.evaluation.points=2"
    " forward_gradient.training.evaluation.recalibration_batches=1 forward_gradient.training.measure.batch_size=16"
)
USUAL = ("wandb=disabled", "wandb_project=a{b}")  # Snakemake must not read these braces as a wildcard
AVERAGING = "(x, difference, -constants.alpha)", "(x, difference, -constants.alpha / 2)"  # old and new code
TARGETS = ("acid_figure_1", "acid_figure_6", "acid_table_4")
Done = subprocess.CompletedProcess[str]
Snakemake = Callable[..., Done]


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of all files that the workflow needs, which tests can edit."""
    folder = tmp_path_factory.mktemp("project")
    for name in ("src", "workflow", "configs", "profiles"):
        shutil.copytree(config.ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name in ("Snakefile", "environment.yml"):
        shutil.copy(config.ROOT / name, folder / name)
    return folder


@pytest.fixture(scope="module")
def snakemake(project: Path) -> Snakemake:
    """Return a function that runs the copied workflow and returns the finished process.

    The process must succeed, or fail if `fails` is set. `changes` are overrides of the scale.
    """

    def run(*words: str, fails: bool = False, changes: str = TINY, settings: tuple[str, ...] = USUAL) -> Done:
        line = flow.snakemake(*words, settings=(f"set={changes}", *settings), root=project)
        own = flow.environment(project)
        done = subprocess.run(line, cwd=project, env=own, capture_output=True, text=True, timeout=600)
        assert bool(done.returncode) == fails, done.stderr
        return done

    return run


@pytest.fixture(scope="module")
def built(project: Path, snakemake: Snakemake) -> Path:
    """The copy, after the figures and the table in `TARGETS` were built."""
    snakemake(*TARGETS)
    return project


def waiting(done: Done) -> set[str]:
    """Return the names of the rules that a dry run would execute."""
    table = done.stdout.partition("Job stats:")[2] or done.stderr.partition("Job stats:")[2]
    return set(re.findall(r"^(\w+)\s+\d+$", table.partition("\n\n")[0], re.MULTILINE)) - {"total"}


@contextmanager
def edited(path: Path, old: str, new: str) -> Iterator[None]:
    """Replace some text in a file, and restore the file at the end."""
    before = path.read_text()
    assert before.count(old) == 1
    path.write_text(before.replace(old, new))
    try:
        yield
    finally:
        path.write_text(before)


def test_targets_are_built(built: Path) -> None:
    figures = built / "paper_figures" / "quick" / "acid"
    assert {p.name for p in figures.iterdir()} >= {"figure_1.pdf", "figure_1.csv", "figure_6.svg", "table_4.tex"}
    assert "n = 4" in (figures / "table_4.md").read_text()
    rows = record.load_all(built / "results" / "quick")
    assert set(rows["status"]) == {"completed"}
    assert set(rows["method"]) == {"acid", "baseline", "allreduce"}


MODULE = """
module papers:
    snakefile: "{0}/Snakefile"
    config: {{"set": "{1}", "results": "{0}/results", "wandb": "disabled"}}

use rule {2}

rule summary:
    input: rules.{3}acid_table_1.output, rules.{3}acid_figure_1.output
    output: "summary.txt"
    shell: "ls {{input}} > {{output}}"

rule {3}check:
    input: "summary.txt"
"""


@pytest.mark.parametrize(
    ("rules", "prefix"), [("* from papers as papers_*", "papers_"), ("acid_table_1, acid_figure_1 from papers", "")]
)
def test_it_is_a_module_of_another_workflow(rules: str, prefix: str, built: Path, tmp_path: Path) -> None:
    """Another workflow can use this one as a module, or some of its rules, with existing records."""
    (tmp_path / "Snakefile").write_text(MODULE.format(built, TINY, rules, prefix))
    done = flow.finish([sys.executable, "-m", "snakemake", "--cores", "1", "-n", "summary"], tmp_path)
    assert done.returncode == 0, done.stderr
    assert waiting(done) == {"summary", f"{prefix}acid_table_1", f"{prefix}acid_figure_1"}


def test_editing_a_figure_redraws_and_trains_nothing(built: Path, snakemake: Snakemake) -> None:
    with edited(built / "src/unlocked/items/style.py", "import numpy", "# edited\nimport numpy"):
        assert waiting(snakemake(*TARGETS, "-n")) == {*TARGETS}


def test_the_manuals_rule_reads_records(built):
    (rule,) = re.findall(r"(?s)```snakemake\n(.*?)```", (config.ROOT / "docs" / "design.md").read_text())
    assert len(rule.splitlines()) <= 10
    (built / "mine.smk").write_text(rule)
    line = [sys.executable, "-m", "snakemake", "-c1", "-s", "mine.smk", "costs.csv", "--config", f"set={TINY}", *USUAL]
    done = flow.finish(line, built, env=flow.environment(built))
    assert done.returncode == 0, done.stderr
    assert len(pd.read_csv(built / "costs.csv")) == len(read_setup({"set": TINY}).plan.item("acid_table_4").runs)


def test_lint(snakemake):
    snakemake("--lint")


def test_one_file_uses_the_internals_of_snakemake():
    files = [config.ROOT / "Snakefile", *(config.ROOT / "workflow" / "rules").glob("*.smk")]
    users = [path.name for path in files if re.search(r"(?<![\w./])workflow\.\w", path.read_text())]
    assert users == ["internals.smk"]


@pytest.mark.long
def test_a_failing_item_says_its_name_and_takes_no_other_with_it(built: Path, snakemake: Snakemake) -> None:
    with edited(built / "src/unlocked/papers/acid/items/figures.py", "def figure_2(", "def figure_2(more, "):
        said = snakemake("acid_figure_2", "acid_table_1", fails=True).stderr
    assert "\nunlocked: acid_figure_2 was not drawn: TypeError" in said
    assert (built / "paper_figures/quick/acid/table_1.md").is_file()
    assert not list((built / "paper_figures/quick/acid").glob("figure_2.*"))


def test_an_edited_update_would_retrain_the_gossip_runs(built: Path, snakemake: Snakemake) -> None:
    """After an edit of `momentum.py` a dry run lists runs of figure 1 for training, and changes no file."""
    before = {path: path.stat().st_mtime_ns for path in (built / "results").rglob("*")}
    with edited(built / "src/unlocked/gossip/momentum.py", *AVERAGING):
        assert waiting(snakemake("acid_figure_1", "-n")) == {"advance", "acid_figure_1"}
    assert {path: path.stat().st_mtime_ns for path in (built / "results").rglob("*")} == before


def test_a_lost_record_is_trained_again(built: Path, snakemake: Snakemake) -> None:
    """Runs whose records were deleted or altered are trained again, and no others. Then nothing is left to do."""
    runs = built / "results/quick/acid"
    harmed = [next(path for path in runs.glob(like) if path.is_dir()) for like in ("acid-ring-*", "baseline-ring-*")]
    others = {p: p.stat().st_mtime for p in runs.glob("*/summary.json") if p.parent not in harmed}
    shutil.rmtree(harmed[0])
    (harmed[1] / "history.parquet").write_bytes(b"")
    snakemake(*TARGETS)
    assert [record.load(folder).summary["status"] for folder in harmed] == ["completed"] * 2
    assert {p: p.stat().st_mtime for p in others} == others
    assert "Nothing to be done" in (done := snakemake(*TARGETS)).stderr + done.stdout


@pytest.fixture
def run_file(built: Path) -> str:
    """The path by which Snakemake knows a run of figure 1: the summary of its record."""
    return str(next((built / "results/quick/acid").glob("acid-ring-*/summary.json")).relative_to(built))


@pytest.mark.long
def test_a_run_is_a_file_as_any_other(built: Path, snakemake: Snakemake, run_file: str) -> None:
    """The summary of a run can be given as a target and forced; an unknown run gives an error that names it."""
    before = (built / run_file).read_bytes()
    snakemake(run_file, "--forcerun", run_file)
    assert (built / run_file).read_bytes() != before
    assert json.loads((built / run_file).read_bytes())["metrics"] == json.loads(before)["metrics"]
    said = snakemake(run_file.replace("acid-ring", "acid-rong"), "-n", fails=True).stderr
    assert "unlocked: run = 'acid-rong" in said


@pytest.mark.long
def test_a_run_can_be_listed_and_kept(built: Path, snakemake: Snakemake, run_file: str) -> None:
    assert waiting(snakemake(run_file, "-n")) == set()
    assert f"{run_file}\t" in snakemake("acid_figure_1", "--summary").stdout
    with edited(built / "src/unlocked/gossip/momentum.py", *AVERAGING):
        assert waiting(snakemake("acid_figure_1", "-n", settings=(*USUAL, "reuse=same_config"))) == {"acid_figure_1"}


def test_restored_records_are_taken_as_they_are(built: Path, snakemake: Snakemake, tmp_path: Path) -> None:
    """Snakemake has no metadata on them, their files are old, and another run needs their data. One is forced."""
    shutil.copytree(built / "results" / "quick", tmp_path / "quick")
    for path in tmp_path.rglob("*.*"):
        os.utime(path, (0, 0))
    missing, forced, _, *_ = tmp_path.glob("quick/acid/*ring*/summary.json")
    shutil.rmtree(missing.parent)
    done = snakemake("--dry-run", *TARGETS, "--forcerun", str(forced), settings=(*USUAL, f"results={tmp_path}"))
    assert "data" in waiting(done)
    assert set(re.findall(r"run=(\S+)", done.stdout)) == {missing.parent.name, forced.parent.name}


@pytest.mark.long
def test_a_published_value_redraws_its_table(built: Path, snakemake: Snakemake) -> None:
    """A corrected published value causes only its table to be made again."""
    with edited(built / "configs" / "acid" / "cells.csv", "accuracy,93.08,", "accuracy,93.09,"):
        assert waiting(snakemake("acid_figure_6", "acid_table_4", "-n")) == {"acid_table_4"}


def test_the_report_is_one_file(built: Path, snakemake: Snakemake) -> None:
    """Snakemake's report is a single HTML file with the built figures and tables, and loads nothing from the web."""
    snakemake("acid_figure_6", "acid_table_4", "--report", "report.html")
    text = (built / "report.html").read_text()
    assert "the complete graph, the exponential graph and the ring" in text.lower()
    assert not re.findall(r'<(?:script|link|img)[^>]+(?:src|href)="https?://', text)


def test_a_shipped_scale_is_drawn_again(project: Path, snakemake: Snakemake) -> None:
    """With `reuse=shipped` a figure is drawn from the shipped runs, without training; its data stay the same."""
    shipped = config.ROOT / "paper_figures" / "photographs"
    own = project / "paper_figures" / "photographs"
    (own / "acid").mkdir(parents=True)
    for path in (*shipped.glob("runs*"), *(shipped / "acid").glob("figure_1.*")):
        shutil.copy(path, own / path.relative_to(shipped))
    (own / "acid" / "figure_1.pdf").write_text("an old one")
    snakemake("acid_figure_1", changes="", settings=("scale=photographs", "reuse=shipped"))
    assert (own / "acid" / "figure_1.pdf").read_bytes().startswith(b"%PDF")
    assert (own / "acid" / "figure_1.csv").read_bytes() == (shipped / "acid" / "figure_1.csv").read_bytes()
    assert not list((project / "results" / "photographs").rglob("summary.json"))


@pytest.mark.long
def test_claims_are_judged(project: Path, snakemake: Snakemake) -> None:
    """The workflow trains the runs and gives a verdict on every claim; a second call has nothing to do.

    After an edit of a threshold, the table of verdicts and the figure of effects are made again, without training.
    """
    own = {"changes": TINY_CLAIMS, "settings": ("wandb=disabled", "results=judged", "figures=judged_figures")}
    snakemake("claims", **own)
    found = pd.read_csv(project / "judged_figures" / "quick" / "claims" / "verdicts.csv")
    assert set(found["id"]) == set(config.read_yaml(config.CONFIGS / "claims.yaml"))
    assert found["pairs"].sum() > 100
    assert (project / "judged_figures" / "quick" / "claims" / "effects.pdf").read_bytes().startswith(b"%PDF")
    assert "Nothing to be done" in (again := snakemake("claims", **own)).stderr + again.stdout
    with edited(project / "configs" / "claims.yaml", "below: 1.03", "below: 1.02"):
        assert waiting(snakemake("claims", "-n", **own)) == {"claims", "claims_effects", "claims_verdicts"}


def test_bad_settings_are_one_line(snakemake: Snakemake) -> None:
    """An invalid setting ends the workflow before it starts, and one line says what is wrong."""
    done = snakemake("-n", settings=("scale=huge",), fails=True)
    lines = [line for line in done.stderr.splitlines() if not line.startswith("Using ")]
    assert len(lines) == 1
    assert lines[0].startswith("unlocked: scale = 'huge'")


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"scael": "quick"}, ["scael", "scale"]),
        ({"device": 3}, ["runtime.device = '3'", "cuda"]),
        ({"threads": 0}, ["runtime.threads = 0"]),
        ({"channels_last": "maybe"}, ["runtime.channels_last = 'maybe'"]),
        ({"wandb_upload": "maybe"}, ["wandb_upload = 'maybe'", "true or false"]),
        ({"results": ["a"]}, ["results = ['a']", "text"]),
        ({"set": 3}, ["set = 3", "list of texts"]),
        ({"scale": "huge"}, ["scale = 'huge'", "quick"]),
        ({"results": "a{b}"}, ["results = 'a{b}'"]),
        ({"figures": "{b"}, ["figures = '{b'"]),
    ],
)
def test_settings_that_cannot_work_are_refused(values: dict[str, object], words: list[str]) -> None:
    """The one-line error has the setting, its value and what is allowed."""
    with pytest.raises(SettingError) as caught:
        read_setup(values)
    assert "\n" not in str(caught.value)
    assert all(word in str(caught.value) for word in words), str(caught.value)


def test_options_round_trip() -> None:
    """The options that the workflow gives to its jobs lead to the same plan in the job.

    Snakemake passes `true` on as text, which is converted.
    """
    values = {
        "set": "seeds=[3] acid.training.optim.milestones=[0.4,0.8]",
        "threads": 2,
        "channels_last": "true",
        "wandb_upload": "true",
    }
    setup = read_setup(values)
    assert setup.settings.wandb_upload is True
    again = cli.read_plan(cli.parser().parse_args(["train", *shlex.split(setup.format_options())]))
    assert list(again.runs) == list(setup.plan.runs)
    assert {run.runtime.threads for run in again.runs.values()} == {2}
    assert {getattr(run.runtime, "channels_last", None) for run in again.runs.values()} == {None, True}


def test_versions_are_pinned() -> None:
    """All packages have exact versions, the same for conda and pip."""
    lines = (config.ROOT / "requirements.lock").read_text().splitlines()
    lock = [line for line in lines if line and not line.startswith("#")]
    assert all(re.match(r"[\w.-]+==[\w.]+( ;.*)?$", line) for line in lock)
    conda = yaml.safe_load((config.ROOT / "environment.yml").read_text())["dependencies"]
    assert [sorted(part["pip"]) for part in conda if isinstance(part, dict)] == [sorted(lock)]


def test_an_item_that_is_drawn_has_its_runs_go_on(tmp_path):
    """Each call finds the figure's files and the flags of the call before."""

    def call(*words, setting):
        settings = (*USUAL, f"set={TINY.replace('epochs=1', 'epochs=3')}", setting)
        return flow.finish(flow.snakemake("acid_figure_1", *words, settings=settings), tmp_path)

    assert call(setting="until=1").returncode == 0
    refused = call("--rerun-triggers", "mtime", setting="hours=1")
    assert refused.returncode
    assert refused.stderr.splitlines()[-1].startswith("unlocked: --rerun-triggers = 'mtime'")
    assert call(setting="hours=1").returncode == 0
    assert [*record.load_all(tmp_path / "results")["status"]] == ["completed"] * 3


@pytest.mark.long
def test_two_calls_pause_the_same_runs(tmp_path):
    line = flow.workflow("acid_figure_1", settings=("until=20",))
    with ThreadPoolExecutor() as pool:
        calls = [*pool.map(flow.finish, [line] * 2, [tmp_path] * 2)]
    assert [call.returncode for call in calls] == [0, 0], calls
    assert len([*tmp_path.glob("results/quick/acid/*.partial")]) == 3

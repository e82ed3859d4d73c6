"""Tests the names of workflow targets: finding them without importing packages, and the error for unknown ones."""

from __future__ import annotations

import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from unlocked import cli
from unlocked.papers import PAPERS
from unlocked.planning.config import ROOT
from unlocked.planning.plan import CLAIMS, Plan
from unlocked.workflow import targets

OPTIONS = {action.__name__: options for action, options in cli.COMMANDS.items()}


def test_all_names_are_known() -> None:
    """The known names are the plan's figures and tables, their groups, and the rules that users call."""
    known = targets.list_targets(ROOT)
    items = list(Plan("quick").items)
    assert {
        *items,
        *PAPERS,
        CLAIMS,
        "all",
        "papers",
        "check",
        "gallery",
        "report",
        "wandb_report",
        "snakemake_report",
        "pilot",
    } == set(known)
    assert len(known) == len(set(known))


@pytest.mark.parametrize(
    ("line", "nearest"),
    [
        ("acid_figur_5", "acid_figure_5"),
        ("figure_5", "acid_figure_5"),
        ("acid reprot", "report"),
        ("--cores 2 acid_figure_55", "acid_figure_5"),
        ("-n forward_gradient_widht --config scale=paper", "forward_gradient_width"),
        ("-n acid --config scale=paper -q forward_gradient_widht", None),
        ("claim", "claims"),
    ],
)
def test_a_wrong_name_is_one_line(line: str, nearest: str | None) -> None:
    """An unknown target gives a one-line error with the three most similar names.

    A word after an option is not checked, because it may be the option's value.
    """
    said = targets.explain_unknown(line.split(), ROOT)
    if nearest is None:
        assert said is None
        return
    assert said is not None
    assert "\n" not in said
    named = said.partition("did you mean ")[2].partition("?")[0].split(", ")
    assert nearest in named
    assert len(named) == 3


@pytest.mark.parametrize(
    "line",
    [
        "",
        "all",
        "acid_figure_5 claims report",
        "--cores 2 acid",
        "results/quick/report.html",
        "--profile acid_cluster",
        "-n",
        "train --config results=acid_results",
        "acid --config scale=reduced set=seeds=[0]",
    ],
)
def test_right_names_are_left_alone(line: str) -> None:
    assert targets.explain_unknown(line.split(), ROOT) is None


@pytest.mark.parametrize(
    ("line", "given"),
    [
        ("acid_figure_1", "acid_figure_1 --cores all"),
        ("--config scale=reduced acid_figure_1", "acid_figure_1 --cores all --config scale=reduced"),
        ("acid -C a=b c=d claims -n --jobs 3", "acid claims -n --jobs 3 --config a=b c=d"),
        (
            "--config set=seeds=[0] --profile profiles/default",
            "--profile profiles/default --cores all --config set=seeds=[0]",
        ),
        ("acid --profile=profiles/slurm", "acid --profile profiles/slurm"),  # nodes may have more cores than this
        ("acid --executor slurm", "acid --executor slurm"),
    ],
)
def test_a_target_behind_settings_is_no_setting(line: str, given: str) -> None:
    assert targets.snakemake_arguments(line.split()) == given.split()


@pytest.mark.parametrize(
    "line",
    [
        "report --scale reduced",
        "runs --against=x",
        "doctor",
        "plan --json",
        "train my.yaml",
        "report --wandb --dry-run",
    ],
)
def test_commands_of_the_program(line: str) -> None:
    """`python3 reproduce.py` passes these commands on to the `unlocked` program."""
    assert targets.is_command(line.split(), OPTIONS)


@pytest.mark.parametrize(
    "line",
    ["", "-n", "report", "claims --config scale=reduced", "runs", "report --dry-run", "acid_figure_1", "acid report"],
)
def test_what_the_workflow_builds(line: str) -> None:
    assert not targets.is_command(line.split(), OPTIONS)


@pytest.mark.parametrize(("word", "code"), [("--help", 0), ("-h", 0), ("acid_figur_5", 1)])
def test_reproduce_answers_before_it_installs(word: str, code: int) -> None:
    """Help and the error for an unknown target need no packages, and no environment is created for them."""
    line = [sys.executable, "-I", "-S", str(ROOT / "reproduce.py"), word]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60)
    assert done.returncode == code, done.stderr
    assert "making .venv" not in done.stdout
    if code:
        assert len(done.stderr.splitlines()) == 1
        assert "acid_figure_5" in done.stderr
    else:
        assert "reproduce.py acid_figure_5" in done.stdout
        assert "forward_gradient_width" in done.stdout


def test_an_old_environment_makes_its_successor(tmp_path: Path) -> None:
    """`.venv/bin/python reproduce.py` can replace the environment it runs in, as it must when the lock file changes."""
    shutil.copy(ROOT / "reproduce.py", tmp_path)
    (tmp_path / "requirements.lock").touch()
    (tmp_path / "pyproject.toml").touch()
    venv.create(tmp_path / ".venv", with_pip=False)
    python = tmp_path / ".venv" / "bin" / "python"
    done = subprocess.run([python, tmp_path / "reproduce.py", "test"], capture_output=True, text=True, timeout=300)
    assert "-e .' failed" in done.stderr  # there is no package here
    assert python.exists()
    assert (python.parent / "pip").exists()


def test_a_list_that_is_given_twice_is_refused():
    assert targets.explain_unknown(["--config", "set=a=1", "set=b=2"], ROOT).endswith('set="a=1 b=2"')


@pytest.mark.parametrize("line", ["-c1", "-nc1", "-j=1", "--cor 1", "--cores=1", "-eslurm", "--prof profiles/slurm"])
def test_no_spelling_of_cores_is_overridden(line):
    assert "all" not in targets.snakemake_arguments(line.split())


@pytest.mark.parametrize("first", ["--config=scale=gpu", "-Cscale=gpu", "-nC scale=gpu"])
def test_no_spelling_of_settings_is_lost(first):
    words = [*first.split(), "--config", "threads=2"]
    assert targets.snakemake_arguments(words)[-3:] == ["--config", "scale=gpu", "threads=2"]
    assert "only the last --config" in targets.explain_repeated_config(words)

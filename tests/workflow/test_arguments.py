"""Tests how `reproduce.py` and `unlocked reproduce` pass their arguments on."""

import shutil
import subprocess
import sys
import venv

import pytest

from scales import read_plan
from unlocked import cli
from unlocked.errors import SettingError
from unlocked.planning.config import ROOT
from unlocked.workflow.reproduce import complete_arguments, list_targets


def parse(line):
    from snakemake.cli import parse_args

    return parse_args(complete_arguments(line.replace("profiles/", f"{ROOT}/profiles/").split()))[1]


def test_all_items_are_targets():
    assert {*list_targets()} > {*read_plan("quick").items}


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("acid_figur_5", "acid_figure_5"),
        ("acid reprot", "report"),
        ("--cores 2 figure_5", "acid_figure_5"),
        ("--config scale=paper claim", "claims"),
        ("--config set=a=1 set=b=2", "set"),
    ],
)
def test_a_wrong_word_is_one_line(line, told):
    with pytest.raises(SettingError, match=told):
        parse(line)


@pytest.mark.parametrize("first", ["--config=scale=paper", "-Cscale=paper", "--config scale=paper"])
def test_no_setting_and_no_target_is_lost(first):
    parsed = parse(f"results/quick/report.html {first} -n --config threads=2 acid")
    assert parsed.config == ["scale=paper", "threads=2"]
    assert {*parsed.targets} == {"acid", "results/quick/report.html"}


@pytest.mark.parametrize("line", ["-c1", "-nc1", "-j 1", "--cores=1", "-e slurm", "--profile profiles/slurm"])
def test_all_cores_are_only_the_default_on_this_machine(line):
    assert parse(line).cores in (1, None)
    assert parse("acid").cores >= 1


@pytest.mark.parametrize(
    "line", ["report --scale photographs", "runs --against=x", "doctor", "report --wandb --dry-run"]
)
def test_commands_of_the_program(line):
    assert cli.insert_reproduce(line.split()) == line.split()


@pytest.mark.parametrize(
    "line", ["", "-n", "report", "claims --config scale=photographs", "report --dry-run", "acid report"]
)
def test_what_the_workflow_builds(line):
    assert cli.insert_reproduce(line.split()) == ["reproduce", *line.split()]


def test_help_needs_no_environment():
    line = [sys.executable, "-I", "-S", str(ROOT / "reproduce.py"), "--help"]
    said = subprocess.check_output(line, text=True, timeout=60)
    assert "reproduce.py acid_figure_5" in said
    assert "making .venv" not in said


@pytest.mark.parametrize("line", ["", "check", "doctor", "report --scale photographs", "test"])
def test_a_python_without_packages_gets_as_far_as_the_installation(line):
    stop = "import sys, reproduce; reproduce.make_environment = lambda *_: sys.exit('installs'); reproduce.main()"
    words = [sys.executable, "-E", "-S", "-c", stop, *line.split()]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.stderr.strip() == "installs"


def test_an_old_environment_makes_its_successor(tmp_path):
    """`.venv/bin/python reproduce.py` can replace the environment it runs in, but only one that it has made."""
    shutil.copy(ROOT / "reproduce.py", tmp_path)
    (tmp_path / "requirements.lock").touch()
    (tmp_path / "pyproject.toml").touch()
    venv.create(tmp_path / ".venv", with_pip=False)
    python = tmp_path / ".venv" / "bin" / "python"
    (mine := tmp_path / ".venv" / "mine.txt").touch()
    command = [python, tmp_path / "reproduce.py", "test"]
    assert subprocess.run(command, capture_output=True, timeout=300).returncode
    assert mine.exists()
    (tmp_path / ".venv" / "made-from").write_text("of an earlier lock file")
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert "-e .' failed" in done.stderr  # there is no package here
    assert python.exists()
    assert (python.parent / "pip").exists()

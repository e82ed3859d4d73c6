"""Tests the profiles: what they set reaches Snakemake, and what the Slurm profile offers reaches the scheduler."""

import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from unlocked.planning.config import ROOT

PROFILE = (ROOT / "profiles" / "slurm" / "config.yaml").read_text()
OFFERED = re.findall(r"(?m)^ +# (\w+: .+)$", PROFILE)


def asked_of_slurm(folder: Path, profile: str) -> str:
    """Return the command with which Snakemake submits a job to Slurm, given the text of a profile."""
    from snakemake.cli import parse_args
    from snakemake_executor_plugin_slurm import submit_string, validation

    (folder / "config.yaml").write_text(profile)
    _, arguments = parse_args(["--profile", str(folder)])
    assert (arguments.executor, arguments.cores) == ("slurm", None)
    known: dict[str, Any] = {"wildcards": None, "input": [], "attempt": 1, "rulename": "train", "async_run": None}
    given = {name: one.evaluate(**known, threads=1).value for name, one in arguments.default_resources.items()}
    job = SimpleNamespace(resources=Resources(given), threads=1)
    validation.validate_slurm_extra(job)
    own = dict.fromkeys(("run_uuid", "slurm_logfile", "comment_str", "workdir"), "x")
    own |= {name: f"--{name} {given.get(f'slurm_{name}')}" for name in ("account", "partition")}
    return submit_string.get_submit_command(job, own)


class Resources(dict[str, Any]):
    """A stand-in for Snakemake's resources: a dictionary whose values can be read as attributes."""

    __getattr__ = dict.get


@pytest.mark.parametrize("line", OFFERED)
def test_settings_can_be_uncommented_one_by_one(line: str, tmp_path: Path) -> None:
    pytest.importorskip("snakemake_executor_plugin_slurm")
    value = line.partition(": ")[2]
    assert value not in asked_of_slurm(tmp_path, PROFILE)
    assert value in asked_of_slurm(tmp_path, PROFILE.replace(f"# {line}", line))


def test_some_are_offered() -> None:
    assert {line.partition(":")[0] for line in OFFERED} >= {"slurm_partition", "slurm_account", "constraint"}


def test_jobs_in_a_conda_environment_find_this_package() -> None:
    """With `--sdm conda` Snakemake would hide `PYTHONPATH` from them; the default profile prevents it."""
    from snakemake.cli import parse_args

    _, arguments = parse_args(["--profile", str(ROOT / "profiles" / "default"), "--sdm", "conda"])
    assert arguments.conda_not_block_search_path_envvars

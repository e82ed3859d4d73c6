"""Tests `unlocked doctor`: its findings about a machine, and its advice."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from unlocked import cli
from unlocked.workflow import doctor


def test_the_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    """The command exits with 0; it prints the findings, with advice on problems."""
    monkeypatch.chdir(tmp_path)
    assert cli.main(["doctor"]) == 0
    lines = capsys.readouterr().out.splitlines()
    findings = {line[2:34].strip(): line for line in lines}
    assert {"python", "torch", "snakemake", "wandb", "cores", "memory", "gpu", "slurm", "disk"} <= findings.keys()
    assert findings["data digits"].startswith("  ")
    assert findings["data imagenet32"].startswith("! ")
    assert "image-net.org" in findings["data imagenet32"]


def test_versions_against_the_lock() -> None:
    """A package that is missing or differs from the lock file comes with advice."""
    assert str(doctor.check_version("torch", None)).startswith("  ")
    assert "the lock has 0.0.1" in doctor.check_version("torch", "0.0.1").advice
    assert "pip install no-such-package==1.0" in doctor.check_version("no-such-package", "1.0").advice


def test_folders_that_cannot_be_written_are_a_problem(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "cannot be written" not in doctor.check_storage(tmp_path).advice
    monkeypatch.setattr(doctor.os, "access", lambda *arguments: False)
    assert "cannot be written" in doctor.check_storage(tmp_path / "a" / "b").advice


def test_what_is_unusual_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """There is one line for each unusual condition that holds on this machine, and none for the others."""
    monkeypatch.setattr(doctor, "SHARED", tmp_path)
    monkeypatch.setattr(doctor.shutil, "disk_usage", lambda _: SimpleNamespace(total=64e6))
    monkeypatch.setattr(doctor.paths, "SOURCE", tmp_path)
    monkeypatch.setattr(doctor.provenance, "run_git", lambda *_: None)
    monkeypatch.setattr(doctor.os, "getuid", lambda: -1)
    monkeypatch.setattr(doctor.os, "access", lambda *_: False)
    monkeypatch.setenv("HOME", str(tmp_path / doctor.paths.HOME))
    monkeypatch.setenv("RANK", "1")
    monkeypatch.setenv("WORLD_SIZE", "4")
    found = {one.topic: str(one) for one in doctor.check_surroundings()}
    assert [*found] == ["home", "shared memory", "checkout", "owner", "commit", "ranks"]
    assert all(line.startswith("! ") for line in found.values())
    assert "64 MB" in found["shared memory"]
    monkeypatch.undo()
    monkeypatch.setattr(doctor, "SHARED", tmp_path / "none")
    monkeypatch.setattr(doctor.paths, "SOURCE", None)
    assert "ranks" not in {one.topic for one in doctor.check_surroundings()}


@pytest.mark.parametrize(("answer", "words"), [("main up", "main: see"), ("", "does not answer"), (None, "not found")])
def test_slurm(answer: str | None, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Slurm is reported as available, as installed but not responding, or as not found."""
    for name in ("sbatch", "sinfo") if answer is not None else ():
        (tmp_path / name).write_text(f"#!/bin/sh\necho {answer}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin" if answer is not None else str(tmp_path))
    assert words in str(doctor.check_slurm())

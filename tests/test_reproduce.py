"""Tests `reproduce.py` on machines for which the lock has no wheels, and in a clone that was moved or copied."""

import ast
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import venv
from importlib import import_module

import pytest

from unlocked.planning.config import ROOT


@pytest.fixture
def reproduce(monkeypatch):
    monkeypatch.syspath_prepend(str(ROOT))
    return import_module("reproduce")


@pytest.mark.parametrize(
    ("system", "machine", "version", "python", "told"),
    [
        ("Linux", "x86_64", "2.28", (3, 15), None),
        ("Linux", "aarch64", "2.41", (3, 15), None),
        ("Linux", "x86_64", "", (3, 15), None),
        ("Darwin", "arm64", "14", (3, 15), None),
        ("Darwin", "arm64", "26.1", (3, 15), None),
        ("Darwin", "x86_64", "15.2", (3, 15), "has no wheel for Intel Macs: on Apple silicon use a Python for arm64"),
        ("Darwin", "arm64", "13.6.1", (3, 15), "has no wheel for macOS before 14"),
        ("Linux", "x86_64", "2.17", (3, 15), "has no wheel for glibc before 2.28"),
        ("Linux", "ppc64le", "2.34", (3, 15), "has no wheel for Linux on ppc64le"),
        ("Linux", "x86_64", "2.36", (3, 14), "3.14: call `python3.15 reproduce.py`"),
        ("Linux", "x86_64", "2.36", (3, 16), "3.16: call `python3.15 reproduce.py`"),
    ],
)
def test_machines_without_a_wheel_get_one_line(reproduce, monkeypatch, system, machine, version, python, told):
    with monkeypatch.context() as patch:
        patch.setattr("platform.system", lambda: system)
        patch.setattr("platform.machine", lambda: machine)
        patch.setattr("platform.mac_ver", lambda: (version, (), machine))
        patch.setattr("platform.libc_ver", lambda: ("glibc" if version else "", version))
        patch.setattr("sysconfig.get_config_var", lambda _: None)
        patch.setattr("sys.version_info", (*python, 0))
        if told is None:
            reproduce.require_machine()
        else:
            with pytest.raises(SystemExit, match=f"^reproduce.py: .*{told}"):
                reproduce.require_machine()


def test_old_pythons_get_as_far_as_that_line():
    ast.parse((ROOT / "reproduce.py").read_text(), feature_version=(3, 8))


def test_the_limits_are_those_of_the_locked_torch():
    """With another torch, look at the names of its wheels, then update reproduce.py and docs/install.md."""
    assert re.search(r"(?m)^torch==2\.16\.", (ROOT / "requirements.lock").read_text())


def output(*line, folder):
    own = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(line, cwd=folder, env=own, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip() + done.stderr.strip()


def make_environment(clone):
    return output(sys.executable, "-c", "import reproduce; reproduce.make_environment()", folder=clone)


@pytest.fixture
def clone(tmp_path):
    """A clone whose environment is up to date. It has the link to the package and a script, as pip writes them."""
    folder = tmp_path / "before"
    (folder / "src").mkdir(parents=True)
    (folder / "src" / "here.py").write_text("print(__file__)")
    for name in ("reproduce.py", "requirements.lock", "pyproject.toml"):
        shutil.copy(ROOT / name, folder)
    venv.create(folder / ".venv", symlinks=True)
    packages = folder / sysconfig.get_path("purelib", "venv", {"base": ".venv"})
    (packages / "__editable__.unlocked-0.2.0.pth").write_text(f"{folder / 'src'}\n")
    (script := folder / ".venv" / "bin" / "unlocked").write_text(f"#!{folder}/.venv/bin/python\nimport here\n")
    script.chmod(0o755)
    output(sys.executable, "-c", "import reproduce as r; r.STAMP.write_text(r.wanted())", folder=folder)
    return folder


def assert_works_by_itself(clone):
    assert output(clone / ".venv" / "bin" / "unlocked", folder=clone) == str(clone / "src" / "here.py")
    found = output("bash", "-c", "source .venv/bin/activate && command -v unlocked", folder=clone)
    assert found == str(clone / ".venv" / "bin" / "unlocked")


def test_a_moved_clone_keeps_its_environment(clone):
    assert make_environment(clone) == ""
    for name in ("my papers", "after"):
        clone = clone.rename(clone.with_name(name))
        assert make_environment(clone).startswith("adapting .venv")
        assert_works_by_itself(clone)
    assert make_environment(clone) == ""


def test_a_copy_uses_its_own_code(clone):
    copy = shutil.copytree(clone, clone.with_name("copy"), symlinks=True)
    make_environment(copy)
    assert_works_by_itself(copy)
    assert_works_by_itself(clone)


def test_a_shared_environment_stays_as_it_is(clone):
    other = shutil.copytree(clone, clone.with_name("other"), ignore=shutil.ignore_patterns(".venv"))
    (other / ".venv").symlink_to(clone / ".venv")
    assert make_environment(other) == ""
    assert_works_by_itself(clone)


def test_two_processes_unpack_every_package_once(reproduce, monkeypatch, tmp_path):
    """Their failure ends nothing, because the installation that follows reports it."""
    pip = "import os, sys; print(*sys.argv[4:], sep='\\n', file=open(f'{sys.argv[1]}/{os.getpid()}', 'w')); sys.exit(1)"
    monkeypatch.setattr(reproduce, "INSTALL", (sys.executable, "-c", pip, str(tmp_path)))
    reproduce._unpack_in_parallel()
    first, second = (path.read_text().splitlines() for path in tmp_path.iterdir())
    assert sorted(first + second) == sorted(re.findall(r"(?m)^\w.*", (ROOT / "requirements.lock").read_text()))


def test_test_tools_are_installed_only_for_tests(reproduce, monkeypatch, tmp_path):
    calls = []
    for name, value in {
        "VENV": tmp_path,
        "STAMP": tmp_path / "stamp",
        "_UNTESTED": tmp_path / "lacks",
        "PYTHON": tmp_path,
    }.items():
        monkeypatch.setattr(reproduce, name, value)
    for name in ("_create_venv", "_unpack_in_parallel", "pip"):
        monkeypatch.setattr(reproduce, name, lambda *words: calls.append(" ".join(map(str, words))))
    for tests in (False, False, True, True):
        reproduce.make_environment(tests)
    first = (tmp_path / "requirements.txt").read_text()
    (added,) = calls[4:]
    assert [name in first for name in ("torch==", "safetensors==", "pytest==", "lightning==")] == [
        True,
        True,
        False,
        False,
    ]
    assert [name in added for name in ("torch==", "pytest==", "lightning==")] == [False, True, True]


@pytest.mark.parametrize(
    ("cards", "told"),
    [
        ("Tesla T4, 550.54.15, 7.5", "needs driver 580, and the Tesla T4 has 550.54.15"),
        ("Tesla P100, 580.82.07, 6.0", "the Tesla P100 has 6.0"),
        ("Tesla P100, 580.82.07, 6.0\nNVIDIA A100, 580.82.07, 8.0", "installs"),
        ("No devices were found", "installs"),
    ],
)
def test_a_gpu_that_the_lock_cannot_serve_is_named_before_the_installation(
    reproduce, monkeypatch, tmp_path, cards, told
):
    (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\necho '{cards}'\n")
    (tmp_path / "nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(reproduce, "STAMP", tmp_path / "none")
    monkeypatch.setattr(reproduce, "VENV", tmp_path / ".venv")
    monkeypatch.setattr(reproduce, "_OLDEST_GPU", (7, 5))
    monkeypatch.setattr(reproduce, "_create_venv", lambda: sys.exit("installs"))
    with pytest.raises(SystemExit, match=told):
        reproduce.make_environment(needs_gpu=True)

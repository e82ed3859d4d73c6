"""Tests `reproduce.py` on machines for which the lock has no wheels, and in a clone that was moved or copied."""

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
        ("Linux", "x86_64", "2.28", (3, 11), None),
        ("Linux", "aarch64", "2.41", (3, 14), None),
        ("Linux", "x86_64", "", (3, 12), None),
        ("Darwin", "arm64", "14", (3, 13), None),
        ("Darwin", "arm64", "26.1", (3, 13), None),
        ("Darwin", "x86_64", "15.2", (3, 12), "Intel Macs: on Apple silicon use a Python for arm64"),
        ("Darwin", "arm64", "13.6.1", (3, 12), "macOS before 14"),
        ("Linux", "x86_64", "2.17", (3, 12), "glibc before 2.28"),
        ("Linux", "ppc64le", "2.34", (3, 12), "Linux on ppc64le"),
        ("Linux", "x86_64", "2.36", (3, 15), "3.15: use CPython 3.11 to 3.14"),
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
            with pytest.raises(SystemExit, match=f"^reproduce.py: .* has no wheel for .*{told}"):
                reproduce.require_machine()


def test_the_limits_are_those_of_the_locked_torch():
    """With another torch, look at the names of its wheels, then update reproduce.py and docs/install.md."""
    assert re.search(r"(?m)^torch==2\.14\.", (ROOT / "requirements.lock").read_text())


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
    assert sorted(first + second) == sorted((ROOT / "requirements.lock").read_text().splitlines())

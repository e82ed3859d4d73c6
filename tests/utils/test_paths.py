"""Tests where files are read and written, and the errors for missing packages and unsupported systems."""

import subprocess
import sys
from pathlib import Path

import pytest

import flow
from unlocked._utils import paths
from unlocked.store.provenance import run_git


def test_an_installed_package_is_not_written_to(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands write changed files to the current folder, where they take precedence over the installed ones."""
    carried = tmp_path / "site" / "configs" / "scales" / "mine.csv"
    monkeypatch.setattr(paths, "WHEEL_COPY", tmp_path / "site")
    monkeypatch.chdir(tmp_path)
    assert paths.current_path(carried) == carried
    own = paths.writable_path(carried)
    assert own == Path("configs/scales/mine.csv")
    own.parent.mkdir(parents=True)
    own.touch()
    assert paths.current_path(carried) == own


def test_a_checkout_has_its_own_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Files come from the checkout with the running code, else from the one around the current folder.

    Without either, the copies in the installed package are used.
    """
    assert paths.find_root() == paths.ROOT == paths.SOURCE
    monkeypatch.setattr(paths, "PACKAGE", tmp_path / "lib" / "python3" / "unlocked")
    monkeypatch.chdir(tmp_path)
    assert paths.find_root() == paths.WHEEL_COPY
    monkeypatch.chdir(paths.ROOT / "docs")
    assert paths.find_root() == paths.ROOT


@pytest.mark.parametrize(
    ("module", "told"), [("fcntl", "WSL"), ("omegaconf", "omegaconf is not installed here: python3 reproduce.py makes")]
)
def test_snakemake_says_what_is_missing(module: str, told: str, tmp_path: Path) -> None:
    """Snakemake fails with one line on Windows, or in an environment that lacks a required package."""
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.modules[{module!r}] = None")  # it may be built in
    environment = flow.environment(PYTHONPATH=str(tmp_path))
    line = [sys.executable, "-m", "snakemake", "--cores", "1", "--snakefile", paths.ROOT / "Snakefile", "-n"]
    done = subprocess.run(line, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode
    assert told in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr


def test_the_commit_is_that_of_the_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The commit is read from the code's own repository, even if that belongs to another user.

    An archive that was unpacked inside another repository has no commit.
    """

    def commit(folder: Path) -> str:
        line = ["git", "-c", "user.name=a", "-c", "user.email=a@b", "commit", "--quiet", "--allow-empty", "-m", "a"]
        subprocess.run(["git", "init", "--quiet"], cwd=folder, check=True)
        subprocess.run(line, cwd=folder, check=True)
        return subprocess.run(["git", "rev-parse", "HEAD"], cwd=folder, capture_output=True, text=True).stdout

    code = tmp_path / "archive" / "src" / "unlocked"
    code.mkdir(parents=True)
    monkeypatch.setattr(paths, "PACKAGE", code)
    commit(tmp_path)
    assert run_git("rev-parse", "HEAD") is None
    own = commit(tmp_path / "archive")
    monkeypatch.setenv("GIT_TEST_ASSUME_DIFFERENT_OWNER", "1")
    assert run_git("rev-parse", "HEAD") == own.encode()


@pytest.mark.parametrize(
    ("mode", "changed"), [(0o700, set()), (0o500, {"XDG_CACHE_HOME", "XDG_DATA_HOME"}), (0, {"HOME"})]
)
def test_who_has_no_home_gets_one(
    mode: int, changed: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A missing home folder is replaced; a read-only one is kept, as it may hold keys, and only caches go elsewhere."""
    home = tmp_path / "home"
    environment = {"HOME": str(tmp_path / "home")}
    if mode:
        home.mkdir()
    monkeypatch.setattr("os.environ", environment)
    monkeypatch.setattr("os.access", lambda path, _: path == str(home) and mode == 0o700)
    monkeypatch.chdir(tmp_path)
    paths.find_home()
    own = {name for name, value in environment.items() if value == str(tmp_path / ".snakemake" / "home")}
    assert own == changed
    assert environment["USER"]


def test_a_folder_that_cannot_be_written_is_named_before_snakemake_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With `--directory`, Snakemake works elsewhere and the current folder does not matter."""
    monkeypatch.chdir(tmp_path)
    assert paths.unwritable_message(["acid"]) is None
    monkeypatch.setattr("os.access", lambda *_: False)
    assert f"{tmp_path} cannot be written: call `" in str(paths.unwritable_message(["acid"]))
    assert paths.unwritable_message(["acid", "--directory", "elsewhere"]) is None
    assert paths.unwritable_message(["acid", "--directory=elsewhere"]) is None


def test_any_locale_will_do(tmp_path: Path) -> None:
    """Non-ASCII characters in settings and titles are printed correctly, whatever the locale."""
    own = flow.environment(LC_ALL="C", PYTHONCOERCECLOCALE="0")
    line = [sys.executable, "-m", "unlocked", "settings"]
    done = subprocess.run(line, cwd=tmp_path, env=own, capture_output=True, timeout=300)
    assert "A²CiD²" in done.stdout.decode("utf-8"), done.stderr


def test_windows_is_told_before_anything_is_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(paths.ROOT))
    import reproduce

    monkeypatch.setattr("os.name", "nt")
    with pytest.raises(SystemExit, match="WSL"):
        reproduce.require_machine()

"""Finds the files that are not Python code: settings, rules, schemas, templates and the shipped results.

A checkout uses its own files. An installed wheel contains a copy that is never modified: if a command changes a file,
for example a shipped table, it writes the new version to the current folder, and that one is used from
then on.

Uses only the standard library, because `reproduce.py` and the Snakefile import it before the environment exists.
"""

import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
lazy from importlib import metadata

PACKAGE = Path(__file__).resolve().parents[1]
HOME = Path(".snakemake") / "home"  # for users without a writable home
WHEEL_COPY = PACKAGE / "shipped"  # the wheel's copy, made by setup.py


def is_checkout(folder: Path) -> bool:
    """Return whether a folder is a clone of the repository, or a copy of one."""
    return (folder / "configs" / "scales").is_dir() and (folder / "src" / "unlocked").is_dir()


def find_root() -> Path:
    """Return the folder with the project's files.

    This is the checkout that contains this code, else the checkout that contains the current folder, else the wheel's
    copy.
    """
    return next(filter(is_checkout, (PACKAGE.parents[1], Path.cwd(), *Path.cwd().parents)), WHEEL_COPY)


ROOT = find_root()
FIGURES = ROOT / "paper_figures"  # shipped and newly built tables and figures
SOURCE = PACKAGE.parents[1] if is_checkout(PACKAGE.parents[1]) else None  # the checkout that contains this code
PROGRAM = "unlocked reproduce" if ROOT == WHEEL_COPY else "python3 reproduce.py"  # the command that builds figures


def writable_path(path: Path) -> Path:
    """Return where a command writes the file `path` of `ROOT`: to `path` in a checkout, else to the current folder."""
    return path.relative_to(WHEEL_COPY) if path.is_relative_to(WHEEL_COPY) else path


def current_path(path: Path) -> Path:
    """Return the version of `path` that a command has written (`writable_path`), or else `path` itself."""
    return writable_path(path) if writable_path(path).exists() else path


def find_home() -> None:
    """Redirect caches to the current folder if the user has no writable home, as in some containers.

    Applies to this process and its child processes. A home that exists but is read-only is still used for settings and
    keys.
    """
    home = os.path.expanduser("~")
    if not os.path.isdir(home):
        os.environ["HOME"] = str(Path.cwd() / HOME)
    elif not os.access(home, os.W_OK):
        for name in ("XDG_CACHE_HOME", "XDG_DATA_HOME"):
            os.environ.setdefault(name, str(Path.cwd() / HOME))
    os.environ.setdefault("USER", str(os.getuid()))  # the user id may have no name


def unwritable_message(words: Sequence[str]) -> str | None:
    """Return a message if Snakemake, called with these arguments, cannot write to the current folder, else None."""
    if os.access(".", os.W_OK) or any(word.startswith(("--directory", "-d")) for word in words):
        return None
    return f"{Path.cwd()} cannot be written: call `{sys.prefix}/bin/unlocked reproduce` in a folder of yours"


def installed_commit() -> str | None:
    """Return the commit from which pip installed this package, or None if it was not installed from a repository."""
    try:
        origin = metadata.distribution("unlocked").read_text("direct_url.json")
    except metadata.PackageNotFoundError:
        return None
    commit = json.loads(origin or "{}").get("vcs_info", {}).get("commit_id")
    return str(commit) if commit else None


def install_hint(error: BaseException) -> str | None:
    """Return a message that says how to install the package that an import did not find, or None for other errors."""
    name = (error.name or "" if isinstance(error, ModuleNotFoundError) else "").partition(".")[0]
    if name == "fcntl":
        return "needs Linux or macOS; on Windows it runs in WSL, which `wsl --install` sets up"
    if name in ("", "unlocked"):
        return None
    if ROOT == WHEEL_COPY:
        return f"{name} is not installed: pip install 'unlocked[workflow]'"
    return f"{name} is not installed here: python3 reproduce.py makes an environment, or pip install -e '.[workflow]'"

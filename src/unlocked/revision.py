"""Names the code behind a run's results, so that a record or checkpoint counts only while that code is the same.

The name, `provenance.code`, is a revision such as `r0`. Maintainers raise it for the runs whose results they change, by
an entry in `CHANGES`; all their other changes leave it alone, and so train nothing again. They also keep a checksum of
each file that trains. A file with another checksum was edited by the user, and if the run imports it, its content
joins the name: `r0-1a2b3c4d5e6f7a8b`. So do the files of the plugins that the run uses.
"""

import functools
import hashlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from unlocked._utils.imports import follow, list_imports
from unlocked._utils.paths import PACKAGE

# One entry for each change of results: settings or other attributes of the runs that it affects.
CHANGES: list[dict[str, Any]] = [
    {"may_have_slow_link": True, "in_turn": False},  # neighbours are taken in turn
    {"may_have_slow_link": True, "method": "acid"},  # the momentum follows the rate that the link allows
    {"is_limited_by_link": True},  # a rule's messages take the time of their own bytes
]
CHECKSUMS = PACKAGE / "training_files.sha256"
# Imports of these folders and files are not followed: they change no result.
_NOT_TRAINING = {"analysis", "items", "planning", "report", "store", "tracking", "workflow", "shipped", "cli.py"}
_RUNNER = "unlocked.training.runner"
_FOLDERS_OF_PAPER = {"acid": {"acid", "gossip"}, "forward_gradient": {"forward_gradient"}}


def digest(*texts: str) -> str:
    """Return 16 hex digits of the SHA-256 of some texts."""
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()[:16]


def hash_sources() -> dict[str, str]:
    """Return the SHA-256 of each Python file as it is on disk now, by its path in the package."""
    paths = {path.relative_to(PACKAGE).as_posix(): path for path in sorted(PACKAGE.rglob("*.py"))}
    visible = (name for name in paths if "/." not in f"/{name}")
    return {name: hashlib.sha256(paths[name].read_bytes()).hexdigest() for name in visible}


loaded_sources = functools.cache(hash_sources)  # as they were when this process first asked


def select_paper(sources: Mapping[str, str], paper: str) -> dict[str, str]:
    """Return the checksums of the files that this paper uses: its own and the shared ones."""
    others = {folder for key, folders in _FOLDERS_OF_PAPER.items() if key != paper for folder in folders}
    return {path: checksum for path, checksum in sources.items() if others.isdisjoint(path.split("/"))}


def select_training(sources: Mapping[str, str]) -> dict[str, str]:
    """Return the files that can change the results of a run."""
    return {path: checksum for path, checksum in sources.items() if _NOT_TRAINING.isdisjoint(path.split("/"))}


@functools.cache
def find_edits() -> dict[str, str]:
    """Return the files that train and differ from the maintainers', with their checksums; empty for a deleted one."""
    released = {path: checksum for checksum, path in map(str.split, CHECKSUMS.read_text().splitlines())}
    present = dict.fromkeys(released, "") | select_training(loaded_sources())
    return {path: checksum for path, checksum in sorted(present.items()) if checksum != released.get(path)}


@functools.cache
def list_imported(*modules: str) -> frozenset[str]:
    """Return the files that a training imports, given the modules of its kind and of its data set."""

    def list_needed(path: Path) -> list[Path]:
        imported = list_imports(path, [PACKAGE.parent])
        own = (file for file in imported if file.is_relative_to(PACKAGE))
        return [file for file in own if _NOT_TRAINING.isdisjoint(file.relative_to(PACKAGE).parts)]

    names = (name.split(".") for name in (*modules, _RUNNER))
    starts = [PACKAGE.joinpath(*parts).with_suffix(".py") for package, *parts in names if package == "unlocked"]
    files = follow(starts, list_needed)
    packages = {folder / "__init__.py" for path in files for folder in path.parents if folder.is_relative_to(PACKAGE)}
    return frozenset(path.relative_to(PACKAGE).as_posix() for path in files | packages)


def select_edits(*modules: str) -> dict[str, str]:
    """Return the edits of the files that a training imports, given these modules."""
    return {path: checksum for path, checksum in find_edits().items() if path in list_imported(*modules)}


def count_changes(run: object) -> int:
    """Return a run's revision: how many of the `CHANGES` affect it."""

    def read(name: str) -> Any:
        return functools.reduce(lambda owner, part: getattr(owner, part, None), name.split("."), run)

    return sum(all(read(name) == value for name, value in change.items()) for change in CHANGES)


def name_code(run: object, edits: Mapping[str, str], plugins: Sequence[str]) -> str:
    """Return the name of a run's code, given its edits and the digests of its plugins."""
    parts = [f"r{count_changes(run)}"]
    if edits:
        parts.append(digest(*edits, *edits.values()))
    return "-".join([*parts, *plugins])

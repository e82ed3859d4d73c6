"""Names the code behind a run's results, so that a record or checkpoint counts only while that code is the same.

The name, `provenance.code`, is a revision such as `r0`. Maintainers raise it for the runs whose results they change, by
an entry in `CHANGES`; all their other changes leave it alone, and so train nothing again. They also keep a checksum of
each file that trains. A file with another checksum was edited by the user, and its content joins the name:
`r0-1a2b3c4d5e6f7a8b`. So does the code of the plugins that the run uses.
"""

import functools
import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from unlocked._utils.paths import PACKAGE

# One entry for each change of results: the settings of the runs that it affects, e.g. {"guess": "ntk", "span": True}.
CHANGES: list[dict[str, Any]] = []
CHECKSUMS = PACKAGE / "training_files.sha256"
# Every file counts as one that trains, unless it is in one of these folders or is one of these files.
_NOT_TRAINING = {"analysis", "items", "planning", "report", "store", "tracking", "workflow", "shipped", "cli.py"}
_FOLDERS_OF_PAPER = {"acid": {"acid", "gossip"}, "forward_gradient": {"forward_gradient"}}


def digest(*texts: str) -> str:
    """Return 16 hex digits of the SHA-256 of some texts."""
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()[:16]


def hash_sources() -> dict[str, str]:
    """Return the SHA-256 of each Python file as it is on disk now, by its path in the package."""
    paths = sorted(PACKAGE.rglob("[!.]*.py"))
    return {path.relative_to(PACKAGE).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest() for path in paths}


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


def count_changes(paper: str, get_setting: Callable[[str], Any]) -> int:
    """Return a run's revision: how many of the `CHANGES` affect it."""
    return sum(
        all((paper if name == "paper" else get_setting(name)) == value for name, value in change.items())
        for change in CHANGES
    )


def name_code(paper: str, get_setting: Callable[[str], Any], plugins: Sequence[str]) -> str:
    """Return the name of a run's code, given its paper, its settings and the digests of its plugins."""
    parts = [f"r{count_changes(paper, get_setting)}"]
    if edits := select_paper(find_edits(), paper):
        parts.append(digest(*edits, *edits.values()))
    return "-".join([*parts, *plugins])

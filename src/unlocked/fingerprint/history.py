"""Checks whether a record that was made by an earlier version of the code is still valid.

A record stores the fingerprint and the commit of the code that made it. Today's fingerprint of the run can differ
although the code gives the same results:

- The first commits of 0.2.0 stored a digest of the whole text of all imported files, which changes with any comment.
- Code that is declared equivalent to earlier code (`same_results.json`) gets the earlier fingerprint. Records that were
  made before the declaration have the other one.

Therefore the pieces of code are compared one by one, see `fingerprint`. Those of the earlier version come from its
commit in git or, for the records that were shipped, from `older_code.json`, which also works without a repository:

    {"codes": ["fd6f...", "985a..."],
     "parts": {"unlocked.gossip.topology.GRAPHS.ring": {"79e8...": [0, 1]}}}

Here `codes` lists digests of the old kind. The numbers refer to them: the code with the digest fd6f... and that with
985a... both contained the ring with the digest 79e8...
"""

from __future__ import annotations

import atexit
import functools
import io
import json
import shutil
import tarfile
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from unlocked import fingerprint
from unlocked.fingerprint import Code
from unlocked.fingerprint.source_index import git

if TYPE_CHECKING:
    from unlocked.papers.run import Run

TABLE = Path(__file__).with_name("older_code.json")


def gives_same_results(provenance: Mapping[str, Any], run: Run) -> bool:
    """Return whether the code in a record's `provenance` gives the same results for `run` as today's code."""
    recorded = str(provenance["code"])
    if recorded == run.code:
        return True
    today = fingerprint.parts(*run.entries, **run.code_behind)
    known = table()
    if recorded in known["codes"] and today.keys() <= known["parts"].keys():
        return today.items() <= parts_then(known["codes"].index(recorded))
    # the digests are compared because the record may have been made with uncommitted changes
    then = code_at(provenance.get("commit") or "")
    return then is not None and digest_then(then, run) == recorded and parts_of(then, run) == today


@functools.cache
def parts_then(place: int) -> set[tuple[str, str]]:
    """Return (label, digest) of the pieces of code that the code at position `place` in the table contained."""
    known = ((label, part, places) for label, parts in table()["parts"].items() for part, places in parts.items())
    return {(label, fingerprint.earliest(part)) for label, part, places in known if place in places}


@functools.cache
def table() -> dict[str, Any]:
    """Return the content of `older_code.json`."""
    known: dict[str, Any] = json.loads(TABLE.read_text(encoding="utf-8"))
    return known


def digest_then(code: Code, run: Run) -> str:
    """Return the fingerprint that a record of `run` got from earlier code, with the equivalences declared then."""
    declared = code.source.folder / fingerprint.SAME.name
    if not declared.is_file():
        return text_digest(code, run.trainer)
    return fingerprint.combined(parts_of(code, run, json.loads(declared.read_text(encoding="utf-8"))))


def parts_of(code: Code, run: Run, known: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return what `fingerprint.parts` returns, but for the given code. `known`: see `fingerprint.earliest`."""
    behind = run.code_behind
    found = (code.parts(entry, behind["named"], behind["without"]) for entry in run.entries)
    return {label: fingerprint.earliest(part, known) for one in found for label, part in one.items()}


@functools.cache
def code_at(commit: str) -> Code | None:
    """Return the package's code at a commit, or None if there is no repository that has the commit."""
    if (packed := git("archive", commit or "no-commit", "src/unlocked")) is None:
        return None
    folder = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        archive.extractall(folder, filter="data")
    return Code(Path(folder) / "src" / "unlocked")


def text_digest(code: Code, trainer: str) -> str:
    """Return a trainer's digest of the old kind: of the whole text of its module and of all that it imports."""
    source = code.source
    names = source.closure([trainer.rpartition(".")[0]], stop=carried)
    return fingerprint.digest(*(f"{name}\n{source.module(name).text}" for name in names))


def carried(module: str) -> bool:
    """Return whether a module was left out of digests of the old kind."""
    settings = module.startswith("unlocked.papers.") and module.endswith(("settings", ".paper"))
    others = ("unlocked", "unlocked.errors", "unlocked.settings", "unlocked.fingerprint", "unlocked.papers.run")
    return settings or module in others or module.startswith("unlocked.artifact")

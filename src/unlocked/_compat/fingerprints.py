"""How earlier releases compared a record's code with today's: by reading its commit. Records now list their pieces."""

from __future__ import annotations

import atexit
import functools
import json
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from unlocked import fingerprint
from unlocked.fingerprint import Code, history
from unlocked.fingerprint._commit import unpack_commit
from unlocked.papers.run import Run

LATER = "844e00ddb9803029c64f60e1cb5cc7f8bd414dee"  # gives the results of 0.1.0, except for rounding
SAME_RESULTS = history.table()["release_0_1_0"]
ADDED = {*fingerprint.ENGINE, *fingerprint.LOADING} - {fingerprint.LOADER}


def replace_code_of_0_1_0(provenance: dict[str, Any]) -> dict[str, Any]:
    """Replace the code of release 0.1.0 in a record's provenance by the commit LATER, which gives the same results."""
    later = SAME_RESULTS.get(provenance["code"])
    return provenance | {"code": later, "commit": LATER} if later else provenance


def digest_then(code: Code, run: Run) -> str:
    """Return the fingerprint that a record of `run` got from earlier code, with the equivalences declared then."""
    declared = next(code.source.folder.rglob(fingerprint.SAME.name), None)
    if declared is None:
        return text_digest(code, run.trainer)
    return fingerprint.combined(parts_of(code, run, json.loads(declared.read_text(encoding="utf-8"))))


def parts_of(code: Code, run: Run, known: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return what `fingerprint.parts` returns, but for the given code. `known`: see `fingerprint.earliest`."""
    behind = run.code_behind
    found = (code.parts(entry, behind["named"], behind["without"]) for entry in run.entries if entry not in ADDED)
    return {label: fingerprint.earliest(part, known) for one in found for label, part in one.items()}


@functools.cache
def code_at(commit: str) -> Code | None:
    """Return the package's code at a commit, or None if there is no repository that has the commit."""
    folder = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    if not unpack_commit(commit or "no-commit", folder, "src/unlocked"):
        return None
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

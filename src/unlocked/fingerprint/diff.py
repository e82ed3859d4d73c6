"""Finds the runs that have to be trained again after a change of the code."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass

from unlocked import fingerprint
from unlocked._utils.units import human_time, plural
from unlocked.errors import SettingError
from unlocked.fingerprint import history
from unlocked.papers.run import Run


@dataclass(frozen=True)
class Stale:
    """Runs that would be trained again, and the pieces of code that changed.

    `changed` maps the new digest of each piece to its name and its old digest, which is None if the piece is new. A
    piece can have several digests, because they depend on the run.
    """

    runs: list[Run]
    changed: dict[str, tuple[str, str | None]]

    def lines(self, scale: str, total: int) -> list[str]:
        """Return lines that say what would be trained again, how long this would take, and which code changed.

        `total` is the number of runs of the scale.
        """
        if not self.runs:
            return [f"{scale}: nothing is trained again"]
        seconds = sum(run.estimate().seconds for run in self.runs)
        cost = f"{len(self.runs)} of {plural(total, 'run')}, about {human_time(seconds)} on one core"
        names = sorted({name for name, _ in self.changed.values()})
        return [f"{scale}: trained again: {cost}", *(f"  changed: {name}" for name in names)]


def find_stale(commit: str, runs: Mapping[str, Run]) -> Stale:
    """Find the runs whose code changed since a commit, and what changed."""
    then = history.code_at(commit)
    if then is None:
        raise SettingError("--stale", commit, "must be a commit of the repository that this code is in")
    stale: list[Run] = []
    changed: dict[str, tuple[str, str | None]] = {}
    for run in runs.values():
        if then.source.find(run.trainer.rpartition(".")[0]) is None:  # this kind of run did not exist yet
            continue
        now = fingerprint.parts(*run.entries, **run.code_behind)
        before = history.parts_of(then, run)
        if now != before:
            stale.append(run)
            changed |= {part: (name, before.get(name)) for name, part in now.items() if before.get(name) != part}
    return Stale(stale, changed)


def declare_same(stale: Stale) -> None:
    """Declare in `same_results.json` that the changed code produces bit-identical results."""
    new = {now: then for now, (_, then) in stale.changed.items() if then is not None}
    known = {**fingerprint.same_results(), **new}
    fingerprint.SAME.write_text(json.dumps(known, indent=1, sort_keys=True) + "\n", encoding="utf-8")

"""Finds the runs that have to be trained again because the checkout has changed since a commit.

The commit's own code is asked for its fingerprints, in another process. So the answer is what a record of that commit
would contain, however modules have moved or the fingerprint itself has changed since.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from unlocked import fingerprint
from unlocked._utils import paths
from unlocked._utils.units import human_time, plural
from unlocked.errors import SettingError
from unlocked.fingerprint import history
from unlocked.fingerprint._commit import unpack_commit
from unlocked.settings import plain

if TYPE_CHECKING:
    from unlocked.papers.run import Run

# Runs with the commit's code, so it uses the names that all versions have.
QUESTION = """
import json, sys
from unlocked import fingerprint
from unlocked.artifact.config import run_from
from unlocked.artifact.plan import Plan

asked = json.load(sys.stdin)
answer = {"runs": {}, "planned": [name for scale in asked["scales"] for name in Plan(scale, asked["overrides"]).runs]}
for settings in asked["runs"]:
    try:
        run = run_from(settings)
    except ValueError:
        continue
    pieces = getattr(run, "pieces", None)
    if pieces is None and hasattr(run, "entries"):
        pieces = fingerprint.parts(*run.entries, **run.code_behind)
    answer["runs"][run.id] = {"code": run.code, "pieces": pieces}
json.dump(answer, sys.stdout)
"""


@dataclass(frozen=True)
class Stale:
    """Runs that would be trained again, the pieces of code that changed, and the runs that the commit did not have.

    `changed` maps the new digest of each piece to its name and its old digest, which is None if the piece is new. A
    piece can have several digests, because they depend on the run. `moved` has the old names of pieces by their new
    ones, and `removed` the names of pieces that are gone by their digests.
    """

    runs: list[Run]
    changed: dict[str, tuple[str, str | None]]
    new: list[Run] = field(default_factory=list)
    moved: dict[str, str] = field(default_factory=dict)
    removed: dict[str, str] = field(default_factory=dict)

    def lines(self, scale: str, total: int) -> list[str]:
        """Return lines that say what would be trained, how long this would take, and which code changed.

        `total` is the number of runs of the scale.
        """

        def describe_cost(runs: Sequence[Run]) -> str:
            seconds = sum(run.estimate().seconds for run in runs)
            return f"{len(runs)} of {plural(total, 'run')}, about {human_time(seconds)} on one core"

        lines = [f"{scale}: new, or with other settings: {describe_cost(self.new)}"] if self.new else []
        if not self.runs:
            return [*lines, f"{scale}: nothing {'else ' * bool(self.new)}is trained again"]
        lines.append(f"{scale}: trained again: {describe_cost(self.runs)}")
        lines += sorted({f"  changed: {name}" for name, _ in self.changed.values()})
        lines += sorted(f"  moved: {name}, from {old}" for name, old in self.moved.items())
        return lines + sorted({f"  removed: {name}" for name in self.removed.values()})

    def add(self, run: Run, before: Mapping[str, str]) -> None:
        """Add a run that had the pieces `before`. One that has kept its last name counts as moved."""
        self.runs.append(run)
        gone = {label.rpartition(".")[2]: label for label in before.keys() - run.pieces.keys()}
        for label, part in run.pieces.items():
            old = label if label in before else gone.pop(label.rpartition(".")[2], label)
            if old != label:
                self.moved[label] = old
            if before.get(old) != part:
                self.changed[part] = label, before.get(old)
        self.removed.update({before[label]: label for label in gone.values()})


def find_stale(commit: str, runs: Mapping[str, Run], overrides: Sequence[str] | None = None) -> Stale:
    """Find the runs for which a record made at a commit would not be valid today, and what changed.

    If the runs are those of a scale, `overrides` are the changes to its settings. Runs that the scale did not have at
    the commit then count as new.
    """
    then = _ask_commit(commit, runs, overrides)
    planned = {*then["planned"]} if overrides is not None else then["runs"]
    stale = Stale([], {})
    for name, run in runs.items():
        made = then["runs"].get(name)
        if made is None or name not in planned:
            stale.new.append(run)
        if made is None or history.gives_same_results(made, run):
            continue
        if made["pieces"]:
            stale.add(run, fingerprint.to_earliest(made["pieces"]))
        else:
            stale.runs.append(run)
    return stale


def _keep_precision(run: Run) -> dict[str, str]:
    """Return the only runtime setting that is part of a run's id. The commit may not know the others."""
    return {"precision": low} if (low := run.identity().get("runtime.precision")) else {}


def _ask_commit(commit: str, runs: Mapping[str, Run], overrides: Sequence[str] | None) -> dict[str, Any]:
    """Return the answer to `QUESTION` that the code of a commit gives."""
    scales = sorted({run.scale for run in runs.values()}) if overrides is not None else []
    settings = [
        {"paper": run.paper, **plain(run, later=False), "runtime": _keep_precision(run)} for run in runs.values()
    ]
    with tempfile.TemporaryDirectory() as folder:
        if not unpack_commit(commit, folder, "src", "configs", "workflow"):
            raise SettingError("--stale", commit, "must be a commit of the repository that this code is in")
        unpack_commit(commit, folder, "paper_figures/*/runs.csv")  # if any: shipped scales plan these tables' runs
        for path in (Path("configs", kind, f"{scale}.yaml") for kind in ("scales", "pilot") for scale in scales):
            if (paths.ROOT / path).is_file() and not (folder / path).exists():  # a scale that is not committed
                shutil.copy(paths.ROOT / path, folder / path)
        done = subprocess.run(
            [sys.executable, "-c", QUESTION],
            input=json.dumps({"runs": settings, "scales": scales, "overrides": overrides}),
            cwd=folder,
            env=os.environ | {"PYTHONPATH": str(Path(folder, "src")), "XDG_CACHE_HOME": folder},
            capture_output=True,
            text=True,
        )
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise SettingError("--stale", commit, f"must be a commit whose code can list these runs ({reason})")
    answer: dict[str, Any] = json.loads(done.stdout)
    return answer


def declare_same(stale: Stale) -> None:
    """Declare in `same_results.json` that the changed code produces bit-identical results."""
    known = dict(fingerprint.same_results())
    changed = {now: then or "" for now, (_, then) in stale.changed.items()}
    for pair in (changed | stale.moved | dict.fromkeys(stale.removed, "")).items():
        now, then = (fingerprint.earliest(part, known) for part in pair)
        if now and now != then:
            known[now] = then
    fingerprint.SAME.write_text(json.dumps(known, indent=1, sort_keys=True) + "\n", encoding="utf-8")
    fingerprint.same_results.cache_clear()

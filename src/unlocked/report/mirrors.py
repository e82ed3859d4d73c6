"""Manages the W&B runs of a scale on this disk: creates missing ones, links them for browsing, and uploads them.

Some were written during training. The others are created from run records, or from runs that were shipped.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from unlocked.artifact import mirror
from unlocked.artifact.record import Record
from unlocked.console import say
from unlocked.errors import DataError
from unlocked.report.sources import Sources
from unlocked.units import plural

WANDB = [sys.executable, "-m", "wandb"]
PART = 200  # number of runs in one call of `wandb sync`, and between two lines of progress
AT_ONCE = 8  # runs created in parallel, since most of the time is spent waiting for W&B's own process


def folders(one: Record) -> list[Path]:
    """Return the folders of all W&B runs that belong to a run, the latest one last."""
    places = (one.folder, mirror.working(one.folder))
    found = [path.parent for place in places for path in place.glob("wandb/*run-*/*.wandb")]
    return sorted(found, key=lambda folder: folder.name.removeprefix("offline-"))


def make(sources: Sources, only_curves: bool = False) -> dict[str, Path]:
    """Return the latest W&B run of every run with results, and create an offline one where there is none.

    `only_curves` leaves out runs of which only the final values are known.
    """
    # Viewers open the newest run, so those of the first figure are created last.
    ordered = [sources.mirrored[name] for name in reversed(sources.plan.runs) if name in sources.mirrored]
    known = [one for one in ordered if not (only_curves and one.history.empty)]
    if missing := [one for one in known if not folders(one)]:
        say(f"creating {plural(len(missing), 'offline W&B run')} from the records")
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for done, _ in enumerate(pool.map(lambda one: replay(one, sources), missing), start=1):
            if done % PART == 0:
                say(f"{done} of {len(missing)} created")
    return {one.folder.name: folders(one)[-1] for one in known}


def mark(one: Record, sources: Sources) -> str:
    """Return the tag of a run that was shipped without its history, and an empty string for other runs."""
    return mirror.RETRAINED if one.run_id in sources.retrained else mirror.NO_HISTORY if one.history.empty else ""


def replay(one: Record, sources: Sources) -> Path:
    """Create the offline W&B run of one of the scale's runs, and return its folder."""
    return mirror.replay(one, sources.plan.items_of(one.run_id), mark(one, sources))


def browse(sources: Sources) -> Path:
    """Create a folder with links to the latest W&B run of every run, as `wandb leet` needs it; returns its path.

    The links are `<results>/<scale>/browse/run-<time>-<name>`. Raises `DataError` if there are no runs with histories.
    """
    folder = sources.results / sources.plan.scale.name / "browse"
    if not (last := make(sources, only_curves=True)):
        raise DataError(f"{folder.parent}: there are no runs with their histories; train some, or build an item")
    folder.mkdir(exist_ok=True)
    for link in folder.glob("run-*"):
        link.unlink()
    for target in last.values():
        (folder / target.name.removeprefix("offline-")).symlink_to(target.resolve(), target_is_directory=True)
    return folder


def waits(folder: Path) -> bool:
    """Check whether a W&B run is offline and has not been uploaded yet."""
    return folder.name.startswith("offline-") and not any(folder.glob("*.wandb.synced"))


def waiting(known: Iterable[Record]) -> dict[Path, Record]:
    """Return the folders of all offline W&B runs that have not been uploaded yet, with the runs' records."""
    return {folder: one for one in known for folder in folders(one) if waits(folder)}


def arrived(sources: Sources, to: dict[str, str]) -> set[str]:
    """Ask W&B's server for the ids of the scale's runs that it has received to their end."""
    import wandb

    tags = {"tags": {"$in": [f"scale:{sources.plan.scale.name}"]}}
    try:
        runs = wandb.Api().runs(f"{to['entity']}/{to['project']}", tags, per_page=PART)
        return {run.id for run in runs if run.state in ("finished", "failed")}
    except ValueError:  # the project does not exist yet
        return set()


def unmark(sent: Iterable[Path]) -> None:
    """Make offline runs wait for an upload again."""
    for marker in [path for folder in sent for path in folder.glob("*.wandb.synced")]:
        marker.unlink()


def forget_other_projects(sources: Sources, to: dict[str, str]) -> None:
    """Make all offline runs wait again if the project has none: W&B marks that a run was sent, but not where to."""
    if not arrived(sources, to):
        unmark(folder for one in sources.mirrored.values() for folder in folders(one))


def upload(sources: Sources, to: dict[str, str]) -> None:
    """Upload all offline runs, and once more those that did not arrive.

    The server is asked because `wandb sync` can mark a run as sent without having sent its values. Runs that are
    still missing wait for the next upload; this is no error, because the server may only be late.
    """
    for next_step in ("they are sent again", "if they stay empty there, run the command again"):
        sent = send(sources, to)
        there = arrived(sources, to) if sent else set()
        lost = [folder for folder in sent if next(folder.glob("*.wandb")).stem.removeprefix("run-") not in there]
        if not lost:
            return
        unmark(lost)
        say(f"W&B has not confirmed {len(lost)} of {plural(len(sent), 'run')}; {next_step}")


def send(sources: Sources, to: dict[str, str]) -> list[Path]:
    """Send all offline runs that wait, and return their folders.

    If W&B cannot read a run to its end, the run is created again from its record, and then uploaded.
    """
    own, damaged = waiting(sources.mirrored.values()), []
    for first in range(0, len(own), PART):
        damaged += sync(list(own)[first : first + PART], to)
        print(f"{min(first + PART, len(own))} of {plural(len(own), 'run')} uploaded", flush=True)
    for folder in damaged:
        say(f"{folder} is damaged; it is created again from the record")
    anew = [replay(own[folder], sources) for folder in damaged]
    if left := sync(anew, to):
        raise DataError(f"{left[0]}: W&B rejected it; run the command again, finished uploads are kept")
    for folder in damaged:
        shutil.rmtree(folder)
    return [*(folder for folder in own if folder not in damaged), *anew]


def sync(wanted: list[Path], to: dict[str, str]) -> list[Path]:
    """Upload offline runs with `wandb sync`; returns those that W&B cannot read.

    `wandb sync` exits with 0 even if it fails, and one damaged run can keep it from sending any. So it is called again
    until all other runs are marked as uploaded. Raises `DataError` if it rejects runs that are not damaged.
    """
    damaged: list[Path] = []
    while left := [folder for folder in wanted if waits(folder) and folder not in damaged]:
        errors = called(["sync", "--yes", "--project", to["project"], "--entity", to["entity"], *map(str, left)])
        if left := list(filter(waits, left)):
            named = [folder for folder in left if any(folder.name in line for line in errors)]
            if not (bad := named or [folder for folder in left[:1] if not whole(folder)]):
                why = errors[-1] if errors else "without a reason"
                raise DataError(f"W&B rejected {plural(len(left), 'run')} ({why}); the others are uploaded")
            damaged += bad
    return damaged


def called(words: Sequence[str]) -> list[str]:
    """Run a `wandb` command; returns the error messages in its output."""
    done = subprocess.run([*WANDB, *words], stderr=subprocess.PIPE, text=True)
    return [line.partition("ERROR")[2].strip() for line in done.stderr.splitlines() if "ERROR" in line]


def whole(folder: Path) -> bool:
    """Check whether W&B can read an offline run to its end."""
    done = subprocess.run([*WANDB, "leet", "inspect", "--summary", "--json", folder], capture_output=True, text=True)
    return done.returncode == 0 and "exit_code" in json.loads(done.stdout)

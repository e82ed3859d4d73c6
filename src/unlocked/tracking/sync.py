"""Manages the W&B runs of a scale on this disk: creates missing ones, links them for browsing, and uploads them.

Some were written during training. The others are created from run records, or from runs that were shipped.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import psutil

from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError
from unlocked.report.sources import Sources
from unlocked.store.record import Record
from unlocked.tracking import logger

WANDB = [sys.executable, "-m", "wandb"]
PART = 200  # number of runs in one call of `wandb sync`, and between two lines of progress
AT_ONCE = 8  # runs created in parallel, since most of the time is spent waiting for W&B's own process
PATIENCE = 10  # seconds without an uploaded run after which the reason is looked for
SUMMARY = "summary"  # how the ids of summary runs begin


class Deleted(DataError):
    """W&B refuses the offline runs in `folders`, because runs with their ids were deleted."""

    def __init__(self, folders: list[Path]) -> None:
        super().__init__(
            f"W&B refuses {plural(len(folders), 'run')} as deleted: restore them there, or use a new project"
        )
        self.folders = folders


def list_run_folders(one: Record) -> list[Path]:
    """Return the folders of all W&B runs that belong to a run, the latest one last."""
    places = (one.folder, logger.working_folder(one.folder))
    found = [path.parent for place in places for path in place.glob("wandb/*run-*/*.wandb")]
    return sorted(found, key=lambda folder: folder.name.removeprefix("offline-"))


def _id_of(folder: Path) -> str:
    """Return the id of the W&B run in a folder."""
    return next(folder.glob("*.wandb")).stem.removeprefix("run-")


def create_missing_runs(sources: Sources, only_curves: bool = False) -> dict[str, Path]:
    """Return the latest W&B run of every run with results, and create an offline one where there is none.

    `only_curves` leaves out runs of which only the final values are known.
    """
    # Viewers open the newest run, so those of the first figure are created last.
    ordered = [sources.mirrored[name] for name in reversed(sources.plan.runs) if name in sources.mirrored]
    known = [one for one in ordered if not (only_curves and one.history.empty)]
    if missing := [one for one in known if not list_run_folders(one)]:
        say(f"creating {plural(len(missing), 'offline W&B run')} from the records")
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for done, _ in enumerate(pool.map(lambda one: replay(one, sources), missing), start=1):
            if done % PART == 0:
                say(f"{done} of {len(missing)} created")
    return {one.folder.name: list_run_folders(one)[-1] for one in known}


def mark(one: Record, sources: Sources) -> str:
    """Return the tag of a run that was shipped without its history, and an empty string for other runs."""
    return logger.RETRAINED if one.run_id in sources.retrained else logger.NO_HISTORY if one.history.empty else ""


def replay(one: Record, sources: Sources) -> Path:
    """Create the offline W&B run of one of the scale's runs, and return its folder."""
    return logger.replay(one, sources.plan.items_of(one.run_id), mark(one, sources))


def _renew(folder: Path, one: Record, sources: Sources, *, new_id: bool) -> Path:
    """Replace an offline run whose id W&B refuses by one from the record. The old one is kept in `replaced/`."""
    (folder.parent / "replaced").mkdir(exist_ok=True)
    folder.rename(folder.parent / "replaced" / folder.name)
    return logger.replay(one, sources.plan.items_of(one.run_id), mark(one, sources), new_id=new_id)


def browse(sources: Sources) -> Path:
    """Create a folder with links to the latest W&B run of every run, as `wandb leet` needs it; returns its path.

    The links are `<results>/<scale>/browse/run-<time>-<name>`. Raises `DataError` if there are no runs with histories.
    """
    folder = sources.results / sources.plan.scale.name / "browse"
    if not (last := create_missing_runs(sources, only_curves=True)):
        raise DataError(f"{folder.parent}: there are no runs with their histories; train some, or build an item")
    folder.mkdir(exist_ok=True)
    for link in folder.glob("run-*"):
        link.unlink()
    for target in last.values():
        relative = os.path.relpath(target.resolve(), folder.resolve())  # so that the results can be moved
        (folder / target.name.removeprefix("offline-")).symlink_to(relative, target_is_directory=True)
    return folder


def is_pending(folder: Path) -> bool:
    """Check whether a W&B run is offline and has not been uploaded yet."""
    return folder.name.startswith("offline-") and not any(folder.glob("*.wandb.synced"))


def list_pending(known: Iterable[Record]) -> dict[Path, Record]:
    """Return the folders of all offline W&B runs that have not been uploaded yet, with the runs' records."""
    return {folder: one for one in known for folder in list_run_folders(one) if is_pending(folder)}


def fetch_states(sources: Sources, to: dict[str, str]) -> dict[str, str]:
    """Ask W&B's server for the ids of the scale's runs, each with its state, e.g. `finished`."""
    import wandb

    tags = {"tags": {"$in": [logger.fit_tag(f"scale:{sources.plan.scale.name}")]}}
    try:
        runs = wandb.Api().runs(f"{to['entity']}/{to['project']}", tags, per_page=PART)
        return {run.id: run.state for run in runs}
    except ValueError:  # the project does not exist yet
        return {}


def list_arrived(sources: Sources, to: dict[str, str]) -> set[str]:
    """Return the ids of the scale's runs that W&B's server has received to their end."""
    return {name for name, state in fetch_states(sources, to).items() if state in ("finished", "failed")}


def is_deleted(name: str, to: dict[str, str]) -> bool:
    """Return whether a project refuses an id because its run was deleted.

    W&B's other calls try again for many minutes in this case, without a message. The only way to ask is to open the run
    on the server, so call this only for a run that is about to be sent.
    """
    import wandb

    try:
        wandb.Api().create_run(run_id=name, project=to["project"], entity=to["entity"] or None)
    except Exception as error:  # other errors are left to the call that sends the run
        return bool(logger.DELETED.search(str(error)))
    return False


def unmark(sent: Iterable[Path]) -> None:
    """Make offline runs wait for an upload again."""
    for marker in [path for folder in sent for path in folder.glob("*.wandb.synced")]:
        marker.unlink()


def forget_other_projects(sources: Sources, to: dict[str, str]) -> None:
    """Make the runs wait again that went to other projects, also during their training.

    One that this project has received and no longer has was deleted there, and stays so unless all were.
    """
    there = list_arrived(sources, to)
    is_empty = all(name.startswith(SUMMARY) for name in there)
    for one in sources.mirrored.values():
        folders = list_run_folders(one)
        if not folders or any(_id_of(folder) in there for folder in folders):
            continue
        offline = [folder for folder in folders if folder.name.startswith("offline-")]
        projects = [name for folder in folders for name in logger.list_projects(folder)]
        was_here = f"{to['entity']}/{to['project']}" in projects if projects else bool(offline)  # earlier versions
        if is_empty or not was_here:
            unmark(offline or [replay(one, sources)])


def require_arrival(sources: Sources) -> None:
    """Raise `DataError` if an upload has left runs behind. Without a key, no upload was meant."""
    if logger.is_reachable():
        if left := list_pending(sources.mirrored.values()):
            raise DataError(f"the upload lacks {plural(len(left), 'run')}: run the command again, which sends the rest")
    elif logger.has_key():
        raise DataError("nothing was uploaded: run the command again when W&B can be reached and accepts the key")


def upload(sources: Sources, to: dict[str, str]) -> None:
    """Upload all offline runs, and once more those that did not arrive.

    The server is asked because `wandb sync` can mark a run as sent without having sent its values. Runs that are
    still missing wait for the next upload.
    """
    for next_step in ("they are sent again", "if they stay empty there, run the command again"):
        sent = send(sources, to)
        there = list_arrived(sources, to) if sent else set()
        lost = [folder for folder in sent if _id_of(folder) not in there]
        for folder in {*sent} - {*lost}:
            logger.note_project(folder, to["entity"], to["project"])
        if not lost:
            return
        unmark(lost)
        say(f"W&B has not confirmed {len(lost)} of {plural(len(sent), 'run')}; {next_step}")


def send(sources: Sources, to: dict[str, str]) -> list[Path]:
    """Send all offline runs that wait, and return their folders.

    If W&B cannot read a run to its end, or refuses its id, the run is created again from its record, and then uploaded.
    """
    for folder, one in list_pending(sources.mirrored.values()).items():
        if logger.fit_name(_id_of(folder)) != _id_of(folder):  # earlier versions wrote ids that are too long
            _renew(folder, one, sources, new_id=False)
    own = [*list_pending(sources.mirrored.values()).items()]
    sent: list[Path] = []
    damaged: dict[Path, Record] = {}
    for first in range(0, len(own), PART):
        good, bad = _send_part(dict(own[first : first + PART]), sources, to)
        sent += good
        damaged |= bad
        print(f"{min(first + PART, len(own))} of {plural(len(own), 'run')} uploaded", flush=True)
    for folder in damaged:
        say(f"{folder} is damaged; it is created again from the record")
    anew, left = _send_part({replay(one, sources): one for one in damaged.values()}, sources, to)
    if left:
        raise DataError(f"{next(iter(left))}: W&B rejected it; run the command again, finished uploads are kept")
    for folder in damaged:
        shutil.rmtree(folder)
    return sent + anew


def _send_part(own: dict[Path, Record], sources: Sources, to: dict[str, str]) -> tuple[list[Path], dict[Path, Record]]:
    """Send some offline runs, with new ids where theirs were deleted. Returns the sent ones and the damaged ones."""
    try:
        damaged = sync([*own], to)
    except Deleted as error:
        say(f"sending {plural(len(error.folders), 'run')} with new ids, because W&B refuses those of deleted runs")
        kept = {folder: one for folder, one in own.items() if folder not in error.folders}
        with ThreadPoolExecutor(AT_ONCE) as pool:
            new = [*pool.map(lambda folder: _renew(folder, own[folder], sources, new_id=True), error.folders)]
        own = kept | {renewed: own[folder] for renewed, folder in zip(new, error.folders, strict=True)}
        damaged = sync([*own], to)
    return [folder for folder in own if folder not in damaged], {folder: own[folder] for folder in damaged}


def sync(wanted: list[Path], to: dict[str, str]) -> list[Path]:
    """Upload offline runs with `wandb sync`; returns those that W&B cannot read.

    `wandb sync` exits with 0 even if it fails, and one damaged run can keep it from sending any. So it is called again
    until all other runs are marked as uploaded. Raises `Deleted` if runs with these ids were deleted, and `DataError`
    if it rejects other runs that are not damaged.
    """
    damaged: list[Path] = []
    while left := [folder for folder in wanted if is_pending(folder) and folder not in damaged]:
        words = ["sync", "--yes", "--project", to["project"], "--entity", to["entity"], *map(str, left)]
        errors = run_wandb_cli(words, _watch(left, to))
        if any(map(logger.DELETED.search, errors)):
            _refuse_deleted(left, to)
        if left := list(filter(is_pending, left)):
            named = [folder for folder in left if any(folder.name in line for line in errors)]
            if not (bad := named or [folder for folder in left[:1] if not is_readable(folder)]):
                why = errors[-1] if errors else "without a reason"
                raise DataError(f"W&B rejected {plural(len(left), 'run')} ({why}); the others are uploaded")
            damaged += bad
    return damaged


def _refuse_deleted(wanted: list[Path], to: dict[str, str]) -> None:
    """Raise `Deleted` if some of the runs that still wait were deleted in W&B."""
    if deleted := [folder for folder in filter(is_pending, wanted) if is_deleted(_id_of(folder), to)]:
        raise Deleted(deleted)


def _watch(wanted: list[Path], to: dict[str, str]) -> Callable[[], None]:
    """Return a function to be called during an upload, which looks for the reason when no more runs are sent."""
    counts = [len(wanted)]

    def look() -> None:
        counts.append(sum(map(is_pending, wanted)))
        if counts[-1] and counts.count(counts[-1]) == 2:  # once for each standstill
            _refuse_deleted(wanted, to)
            say(f"W&B is slow or does not answer; its client keeps trying to send {plural(counts[-1], 'run')}")

    return look


def run_wandb_cli(words: Sequence[str], look: Callable[[], None] = lambda: None) -> list[str]:
    """Run a `wandb` command; returns the error messages in its output.

    `look` is called every `PATIENCE` seconds. If it raises an error, the command is ended.
    """
    own = {name: value for name, value in os.environ.items() if name != "WANDB_SERVICE"}  # or ours would go on sending
    with subprocess.Popen([*WANDB, *words], stderr=subprocess.PIPE, text=True, env=own) as process:
        try:
            while (said := _stderr_of(process)) is None:
                look()
        finally:
            _end(process)
    return [line.partition("ERROR")[2].strip() for line in said.splitlines() if "ERROR" in line]


def _stderr_of(process: subprocess.Popen[str]) -> str | None:
    """Return the error output of a process if it ends within `PATIENCE` seconds, else None."""
    try:
        return process.communicate(timeout=PATIENCE)[1]
    except subprocess.TimeoutExpired:
        return None


def _end(process: subprocess.Popen[str]) -> None:
    """Kill a `wandb` command that still runs, and its background process."""
    if process.poll() is None:
        with suppress(psutil.NoSuchProcess):
            for child in psutil.Process(process.pid).children(recursive=True):
                child.kill()
        process.kill()


def is_readable(folder: Path) -> bool:
    """Check whether W&B can read an offline run to its end."""
    done = subprocess.run([*WANDB, "leet", "inspect", "--summary", "--json", folder], capture_output=True, text=True)
    return done.returncode == 0 and "exit_code" in json.loads(done.stdout)

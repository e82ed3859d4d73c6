"""Writes W&B runs from the records on this disk and the shipped ones: into a project, or into a folder for browsing.

Nothing here notes what was uploaded. The project is asked what it has, and gets the rest.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError, one_line
from unlocked.report.sources import Sources
from unlocked.store.integrity import hash_summary, unseal_summary
from unlocked.store.record import Record
from unlocked.tracking import logger

PART = 200  # runs in a page of W&B's list, and between two lines of progress
AT_ONCE = 8  # runs written in parallel, since most of the time is spent waiting for W&B
SUMMARY = "summary"  # how the ids of summary runs begin
# W&B would record the present machine and checkout, not those of the run, in 0.1 s each.
OVER = {"disable_git": True, "x_disable_meta": True, "x_disable_machine_info": True, "x_disable_stats": True}
RETRAINED = "history:retrained"  # tags of runs that were shipped without their histories
NO_HISTORY = "history:none"
NOTES = {
    RETRAINED: "Trained again for its curves, on another processor. Tables and verdicts use the first training.",
    NO_HISTORY: "Only settings and final values are known, from runs.csv.",
}


@dataclass(frozen=True)
class Remote:
    """What a project has of a run."""

    has_ended: bool  # whether its last upload was received to the end
    status: str | None
    step: int

    def covers(self, one: Record) -> bool:
        """Return whether it is this state of the run, or a later one."""
        if one.unfinished:
            return bool(self.step >= one.history["step"].max())
        return self.has_ended and self.status == one.summary["status"]


def mark(one: Record, sources: Sources) -> str:
    """Return the tag of a run that was shipped without its history, and an empty string for other runs."""
    if one.run_id in sources.retrained:
        return RETRAINED
    return NO_HISTORY if one.history.empty else ""


def replay(one: Record, sources: Sources, **more: Any) -> Path:
    """Write a record as a W&B run, and return the folder of W&B's files. `more` are arguments of `wandb.init`."""
    tags = logger.tags_of(one.run, sources.plan.items_of(one.run_id), one.summary["provenance"]["commit"])
    notes = f"This run {one.describe_restarts()}." if one.restarts else None
    if tag := mark(one, sources):
        tags.append(tag)
        notes = NOTES[tag]
    opened = logger.open_run(one.run, tags, OVER, notes=notes, **more)
    logger.log_rows(opened, one.history.to_dict("records"))
    logger.finish_run(opened, 0, {"status": one.summary["status"], **one.summary["metrics"]})
    return Path(opened.settings.sync_dir)


def name_state(one: Record) -> str:
    """Return a W&B id that changes with every state of a run."""
    return logger.fit_name(f"{one.run_id}-{hash_summary(unseal_summary(one.summary))[:8]}")


def write_all(write: Callable[[str], str | None], names: Collection[str]) -> list[str]:
    """Call `write` with each id, in parallel, and return its results other than None. The first error ends it."""
    results = []
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for result in pool.map(write, names):
            results.append(result)
            if len(results) % PART == 0:
                say(f"{len(results)} of {len(names)} W&B runs are written")
    return [result for result in results if result is not None]


def browse(sources: Sources) -> Path:
    """Bring `<results>/<scale>/browse` up to date and return it. It has a W&B run of every run, for `wandb leet`.

    Raises `DataError` if there are no runs with histories.
    """
    folder = sources.results / sources.plan.scale.name / "browse"
    # Viewers open the newest run, so those of the first figure are written last.
    wanted = {name_state(one): one for one in reversed(sources.mirrored.values()) if not one.history.empty}
    if not wanted:
        raise DataError(f"{folder.parent}: there are no runs with their histories; train some, or build an item")
    folder.mkdir(parents=True, exist_ok=True)
    for path in [*folder.glob("run-*")]:
        if path.is_symlink():
            path.unlink()
        elif wanted.pop(path.name.split("-", 2)[-1], None) is None:
            shutil.rmtree(path)

    def write(name: str) -> None:
        with tempfile.TemporaryDirectory(prefix=".", dir=folder) as draft:  # a kill must leave no incomplete run
            made = replay(wanted[name], sources, id=name, dir=draft, mode="offline")
            made.rename(folder / made.name.removeprefix("offline-"))

    write_all(write, wanted)
    return folder


def fetch_runs(sources: Sources, to: dict[str, str]) -> dict[str, Remote]:
    """Ask a project for the scale's runs, and return them by W&B's id."""
    import wandb

    tags = {"tags": {"$in": [logger.fit_tag(f"scale:{sources.plan.scale.name}")]}}
    try:
        runs = [*wandb.Api().runs(f"{to['entity']}/{to['project']}", tags, per_page=PART, lazy=False)]
    except ValueError:  # the project does not exist yet
        return {}
    found = {}
    for run in runs:
        summary = run.summary_metrics
        found[run.id] = Remote(run.state in ("finished", "failed"), summary.get("status"), summary.get("_step", -1))
    return found


def find_free_id(name: str, to: dict[str, str]) -> str:
    """Return the first of `logger.list_ids` that a project accepts."""
    for candidate in logger.list_ids(name):
        if not is_deleted(candidate, to):
            return candidate
    raise DataError(f"W&B refuses {logger.MOST_IDS} ids for {name} as deleted: use a new project")


def is_deleted(name: str, to: dict[str, str]) -> bool:
    """Return whether a project refuses an id because its run was deleted.

    W&B's other calls try again for minutes in this case, without a message. The only way to ask is to open the run on
    the server, so call this only for a run that is about to be sent.
    """
    import wandb

    try:
        wandb.Api().create_run(run_id=name, project=to["project"], entity=to["entity"] or None)
    except Exception as error:  # other errors are left to the call that sends the run
        return bool(logger.DELETED.search(str(error)))
    return False


def choose_id(one: Record, there: Collection[str]) -> str:
    """Return the id under which a project has a training, or else its usual one."""
    if one.history.empty:
        usual = name_state(one)
    else:
        written = logger.read_id(logger.working_folder(one.folder) if one.unfinished else one.folder)
        usual = written or logger.name_training(one.run, one.history["wall_time"].iloc[0])
    known = [*logger.list_ids(usual), name_state(one)]  # earlier releases sent shipped runs under the last
    return next((name for name in known if name in there), usual)


def list_pending(sources: Sources, there: dict[str, Remote]) -> dict[str, Record]:
    """Return the runs that a project lacks, or of which it has an earlier state, by W&B's id."""
    begun = [one for one in sources.mirrored.values() if not one.unfinished or one.history["step"].any()]
    named = {choose_id(one, there): one for one in begun}
    return {name: one for name, one in named.items() if name not in there or not there[name].covers(one)}


def upload(sources: Sources, to: dict[str, str]) -> None:
    """Bring a project's runs up to date. Raise `DataError` if some do not arrive.

    Runs that were deleted there stay so, unless it has no other trainings of the scale.
    """
    there = fetch_runs(sources, to)
    pending = list_pending(sources, there)
    is_empty = all(name.startswith(SUMMARY) for name in there)
    again = "run the command again, which sends the rest"
    print(f"uploading to {to['entity']}/{to['project']}: {plural(len(pending), 'run')}", flush=True)

    def send(name: str) -> str | None:
        one = pending[name]
        if is_empty:
            name = find_free_id(name, to)
        elif name not in there and is_deleted(name, to):
            return None
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as draft:
            try:
                replay(one, sources, id=name, dir=draft, mode="online", resume="allow" if name in there else None, **to)
            except Exception as error:
                raise DataError(f"W&B has not taken {one.run_id} ({one_line(error)}): {again}") from None
        return name

    sent = write_all(send, pending)
    if deleted := len(pending) - len(sent):
        say(f"not sent again: {plural(deleted, 'run')} deleted in W&B")
    there = fetch_runs(sources, to) if sent else there
    if lost := [name for name in sent if name not in there or not there[name].has_ended]:
        raise DataError(f"the upload lacks {plural(len(lost), 'run')}: {again}")

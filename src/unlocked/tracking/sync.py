"""Writes W&B runs from the records on this disk and the shipped ones: into a project, or into a folder for browsing.

Nothing here notes what was uploaded. The project is asked what it has, and gets the rest.
"""

import shutil
import tempfile
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

lazy import wandb

from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError, format_one_line
from unlocked.planning.captions import describe_run
from unlocked.report.sources import Sources
from unlocked.store.integrity import hash_summary, unseal_summary
from unlocked.store.record import Record
from unlocked.tracking import logger

PAGE_SIZE = 200  # runs in a page of W&B's list, and between two lines of progress
PARALLEL_RUNS = 8  # runs written in parallel, since most of the time is spent waiting for W&B
SUMMARY = "summary"  # how the ids of summary runs begin
# W&B would record the present machine and checkout, not those of the run, in 0.1 s each.
REPLAY_SETTINGS = {"disable_git": True, "x_disable_meta": True, "x_disable_machine_info": True, "x_disable_stats": True}


@dataclass(frozen=True)
class RemoteRun:
    """What a project has of a run."""

    has_ended: bool  # whether its last upload was received to the end
    status: str | None
    step: int

    def covers(self, record: Record) -> bool:
        """Return whether W&B already has this state of the run, or a later one."""
        if record.unfinished:
            return bool(self.step >= record.history["step"].max())
        return self.has_ended and self.status == record.summary["status"]


def replay(record: Record, sources: Sources, **options: Any) -> Path:
    """Write a record as a W&B run, and return the folder of W&B's files. `options` are arguments of `wandb.init`."""
    tags = logger.list_tags(record.run, sources.plan.items_of(record.run_id), record.summary["provenance"]["commit"])
    copies = record.summary["provenance"]["data"].get("copies", "")
    notes = [describe_run(record.run, copies), record.conditions and f"It was trained {record.conditions}."]
    notes += [f"It {record.describe_restarts()}."] * bool(record.restarts)
    opened = logger.open_run(record.run, tags, REPLAY_SETTINGS, notes=" ".join(filter(None, notes)), **options)
    logger.log_rows(opened, record.history.to_dict("records"))
    logger.finish_run(opened, 0, {"status": record.summary["status"], **record.summary["metrics"]})
    return Path(opened.settings.sync_dir)


def name_state(record: Record) -> str:
    """Return a W&B id that changes with every state of a run."""
    return logger.sanitise_name(f"{record.run_id}-{hash_summary(unseal_summary(record.summary))[:8]}")


def write_all(write: Callable[[str], str | None], names: Collection[str]) -> list[str]:
    """Call `write` with each id, in parallel, and return its results other than None. The first error ends it."""
    results = []
    with ThreadPoolExecutor(PARALLEL_RUNS) as pool:
        for result in pool.map(write, names):
            results.append(result)
            if len(results) % PAGE_SIZE == 0:
                say(f"{len(results)} of {len(names)} W&B runs are written")
    return [result for result in results if result is not None]


def browse(sources: Sources) -> Path:
    """Bring `<results>/<scale>/browse` up to date and return it. It has a W&B run of every run, for `wandb leet`.

    Raises `DataError` if there are no runs with histories.
    """
    folder = sources.results / sources.plan.scale.name / "browse"
    # Viewers open the newest run, so those of the first figure are written last.
    to_write = {
        name_state(record): record for record in reversed(sources.mirrored.values()) if not record.history.empty
    }
    if not to_write:
        raise DataError(f"{folder.parent}: there are no runs with their histories; train some, or build an item")
    folder.mkdir(parents=True, exist_ok=True)
    for path in [*folder.glob("run-*")]:
        if path.is_symlink():
            path.unlink()
        elif to_write.pop(path.name.split("-", 2)[-1], None) is None:
            shutil.rmtree(path)

    def write(name: str) -> None:
        with tempfile.TemporaryDirectory(prefix=".", dir=folder) as draft:  # a kill must leave no incomplete run
            written = replay(to_write[name], sources, id=name, dir=draft, mode="offline")
            written.rename(folder / written.name.removeprefix("offline-"))

    write_all(write, to_write)
    return folder


def fetch_runs(sources: Sources, to: dict[str, str]) -> dict[str, RemoteRun]:
    """Ask a project for the scale's runs, and return them by W&B's id."""
    tags = {"tags": {"$in": [logger.shorten_tag(f"scale:{sources.plan.scale.name}")]}}
    try:
        runs = [*wandb.Api().runs(f"{to['entity']}/{to['project']}", tags, per_page=PAGE_SIZE, lazy=False)]
    except ValueError:  # the project does not exist yet
        return {}
    remotes = {}
    for run in runs:
        summary = run.summary_metrics
        has_ended = run.state in ("finished", "failed")
        remotes[run.id] = RemoteRun(has_ended, summary.get("status"), summary.get("_step", -1))
    return remotes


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
    try:
        wandb.Api().create_run(run_id=name, project=to["project"], entity=to["entity"] or None)
    except Exception as error:  # other errors are left to the call that sends the run
        return bool(logger.DELETED_RUN_ERROR.search(str(error)))
    return False


def choose_id(record: Record, remote_runs: Collection[str]) -> str:
    """Return the id under which a project has a training, or else its usual one."""
    written = logger.read_id(logger.working_folder(record.folder) if record.unfinished else record.folder)
    usual = written or logger.name_training(record.run, record.history["wall_time"].iloc[0])
    candidates = [*logger.list_ids(usual), name_state(record)]  # earlier releases sent shipped runs under the last
    return next((name for name in candidates if name in remote_runs), usual)


def list_pending(sources: Sources, remote_runs: dict[str, RemoteRun]) -> dict[str, Record]:
    """Return the runs that a project lacks, or of which it has an earlier state, by W&B's id."""
    begun = [record for record in sources.mirrored.values() if not record.unfinished or record.history["step"].any()]
    named = {choose_id(record, remote_runs): record for record in begun}
    return {
        name: record
        for name, record in named.items()
        if name not in remote_runs or not remote_runs[name].covers(record)
    }


def upload(sources: Sources, to: dict[str, str]) -> None:
    """Bring a project's runs up to date. Raise `DataError` if some do not arrive.

    Runs that were deleted there stay so, unless it has no other trainings of the scale.
    """
    remote_runs = fetch_runs(sources, to)
    pending = list_pending(sources, remote_runs)
    is_empty = all(name.startswith(SUMMARY) for name in remote_runs)
    again = "run the command again, which sends the rest"
    print(f"uploading to {to['entity']}/{to['project']}: {plural(len(pending), 'run')}", flush=True)

    def send(name: str) -> str | None:
        record = pending[name]
        if is_empty:
            name = find_free_id(name, to)
        elif name not in remote_runs and is_deleted(name, to):
            return None
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as draft:
            try:
                resume = "allow" if name in remote_runs else None
                replay(record, sources, id=name, dir=draft, mode="online", resume=resume, **to)
            except Exception as error:
                raise DataError(f"W&B has not taken {record.run_id} ({format_one_line(error)}): {again}") from None
        return name

    sent = write_all(send, pending)
    if deleted := len(pending) - len(sent):
        say(f"not sent again: {plural(deleted, 'run')} deleted in W&B")
    remote_runs = fetch_runs(sources, to) if sent else remote_runs
    if lost := [name for name in sent if name not in remote_runs or not remote_runs[name].has_ended]:
        raise DataError(f"the upload lacks {plural(len(lost), 'run')}: {again}")

"""Copies the history of each run to Weights & Biases (W&B), offline by default.

The record is the source, and W&B its mirror. A training has one W&B id wherever it continues, and each part of it
sends the whole history, of which W&B takes the steps that it lacks. During training, W&B stores its files next to those
of the run, in `<run_id>.wandb/`. They move into the record when both are complete. If anything fails in W&B, one line
says so and the run continues without it.
"""

import functools
import hashlib
import math
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

lazy import wandb
lazy from wandb.sdk.lib.wbauth.wbnetrc import read_netrc_auth

from unlocked._utils.console import say
from unlocked.errors import DataError, choose, format_one_line
from unlocked.papers.run import Run, Runtime
from unlocked.planning.captions import describe_run
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.store.provenance import describe_process
lazy from unlocked.store.record import Record

THREAD = ThreadPoolExecutor(max_workers=1, thread_name_prefix="wandb")  # makes all calls to W&B
SECONDS_TO_UPLOAD = 120  # time limit at the end of a run
SECONDS_TO_ANSWER = 10  # for the server, before a run is kept offline
UPLOAD_COMMAND = "unlocked report --wandb --upload"
# Settings of W&B. Listing the installed packages would take 0.2 s per run.
BASE_SETTINGS = {"x_save_requirements": False, "console": "off", "silent": True}
TAGGED_SETTINGS = ("method", "target", "guess")  # settings that become tags
MODES = {"": Runtime.wandb, "run": "online", "shared": "online", "dryrun": "offline"}  # for other values of WANDB_MODE
TRUE_WORDS = ("true", "1", "yes", "on")
LONGEST_ID = 64  # characters in W&B's ids and tags
LONGEST_NAME = 128  # in its names of groups and artifacts
RESERVED_IN_IDS = r"[:;,#?/'\\%]|\s+$"  # not allowed in ids
DELETED_RUN_ERROR = re.compile("created and deleted|Duplicate entry")  # of new and of old servers
MOST_IDS = 100  # that are tried for a run whose predecessors were deleted


class Mirror:
    """Sends a history to W&B as it grows.

    All runs of a process share one background thread for this, so that trainings do not wait for W&B.
    """

    def __init__(self, run: Run, folder: Path, items: Iterable[str]) -> None:
        self.run = run
        self.folder = folder
        self.items = items
        self.sent = 0
        self._wandb: Any = None
        self._is_enabled = run.runtime.wandb != "disabled"

    def send(self, rows: Sequence[Mapping[str, Any]], continued: bool = False) -> None:
        """Send the rows that were added to a history since the last call.

        `continued` says that the training resumed from a checkpoint. The first call then sends all earlier rows again,
        because W&B may have lost some.
        """
        if not self.sent:
            self._submit(self._start, rows[0]["wall_time"], continued)
        self._submit(self._log, rows[self.sent :])
        self.sent = len(rows)

    def close(self, exit_code: int, final: Mapping[str, Any]) -> None:
        """Set the final values of the W&B run and end it. Blocks until W&B has written everything."""
        if self.sent and (last := self._submit(self._finish, exit_code, final)) is not None:
            last.result()

    def _submit(self, call: Callable[..., None], *arguments: Any) -> Future[None] | None:
        return THREAD.submit(self._call_guarded, call, *arguments) if self._is_enabled else None

    def _call_guarded(self, call: Callable[..., None], *arguments: Any) -> None:
        """Call a function that uses W&B. If it fails, print one line and stop using W&B for this run."""
        try:
            if self._is_enabled:
                call(*arguments)
        except Exception as error:
            say(f"{self.folder.name} is not mirrored to W&B ({format_one_line(error)}); its record is complete")
            self._is_enabled = False

    def _start(self, first_seconds: float, continued: bool) -> None:
        self._is_enabled = (mode := choose_mode(self.run.runtime)) != "disabled"
        if self._is_enabled:
            self._wandb = start_wandb(self.run, self.folder, self.items, mode, first_seconds, continued)

    def _log(self, rows: Sequence[Mapping[str, Any]]) -> None:
        log_rows(self._wandb, rows)

    def _finish(self, exit_code: int, final: Mapping[str, Any]) -> None:
        try:
            finish_run(self._wandb, exit_code, final)
        except TimeoutError:
            command = f"{UPLOAD_COMMAND} --scale {self.run.scale}"
            say(f"{self.folder.name}: the upload to W&B is incomplete; continue it: {command}")
        if final["status"] != UNFINISHED:
            shutil.move(working_folder(self.folder) / "wandb", self.folder / "wandb")
            working_folder(self.folder).rmdir()


def send_to_sweep(finished: Record) -> None:
    """Give a sweep's point the history of a run that was trained before. The record keeps its own W&B run."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        (folder := Path(scratch, finished.run_id)).mkdir()
        mirror = Mirror(finished.run, folder, ())
        if len(finished.history):
            mirror.send(finished.history.to_dict("records"))
        mirror.close(0, {"status": finished.summary["status"], **finished.summary["metrics"]})


def log_rows(wandb_run: Any, rows: Iterable[Mapping[str, Any]]) -> None:
    for step, values in group_by_step(rows).items():
        wandb_run.log(values, step=step)


def has_key() -> bool:
    """Return whether the environment or `wandb login` has given a key for the server, without asking it."""
    return bool(os.environ.get("WANDB_API_KEY") or read_netrc_auth(host=wandb.setup().settings.base_url))


def finish_run(wandb_run: Any, exit_code: int, final: Mapping[str, Any]) -> None:
    """End a W&B run. Raise `TimeoutError` if its upload takes too long.

    A run is unfinished from its start, so that an older copy which pauses cannot take the end from a finished one.
    """
    if final["status"] != UNFINISHED:
        wandb_run.summary.update(dict(final))
    wandb_run.finish(exit_code=exit_code)


def working_folder(folder: Path) -> Path:
    """Return the folder where W&B stores the files of a run during training."""
    return folder.with_name(f"{folder.name}.wandb")


def choose_mode(runtime: Runtime) -> str:
    """Return `online`, `offline` or `disabled`.

    This is the run's setting or, if that has its default value, what W&B's environment variables say.
    """
    if runtime.wandb != Runtime.wandb:
        return runtime.wandb
    if os.environ.get("WANDB_DISABLED", "").lower() in TRUE_WORDS:
        return "disabled"
    requested = os.environ.get("WANDB_MODE", "").lower()
    return MODES.get(requested) or choose("WANDB_MODE", requested, ("online", "offline", "disabled", "dryrun"))


def find_destination(project: str | None, entity: str | None) -> dict[str, str | None]:
    """Return the W&B entity and project for runs. Without a setting, W&B's environment variables apply."""
    if project in (None, Runtime.wandb_project):
        project = os.environ.get("WANDB_PROJECT") or Runtime.wandb_project
    return {"entity": entity or os.environ.get("WANDB_ENTITY"), "project": project}


def sanitise_name(name: str, longest: int = LONGEST_ID, forbidden: str = RESERVED_IN_IDS) -> str:
    """Return a name as W&B accepts it, by default as an id. A name that it accepts already is not changed.

    Others lose what matches `forbidden` and their end, and get a hash of the whole name, so that they stay distinct.
    """
    allowed = re.sub(forbidden, "", name)
    if allowed == name and len(name) <= longest:
        return name
    return f"{allowed[: longest - 9]}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def shorten_tag(tag: str) -> str:
    """Return a tag as W&B accepts it. Names of scales and items can make it too long."""
    return sanitise_name(tag, forbidden="")


def start_wandb(run: Run, folder: Path, items: Iterable[str], mode: str, first_seconds: float, continued: bool) -> Any:
    """Open the W&B run of a training, in place of the files of its earlier parts."""
    place = working_folder(folder)
    name = name_training(run, first_seconds)
    if "WANDB_SWEEP_ID" in os.environ:
        name = os.environ["WANDB_RUN_ID"]  # set by the agent of a W&B sweep
    elif continued:
        name = read_id(place) or name
    is_online = mode == "online" and is_reachable()
    options = {"mode": "online" if is_online else "offline", "resume": "allow" if is_online and continued else None}
    options["notes"] = describe_run(run)
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True, exist_ok=True)
    tags = list_tags(run, items, describe_process()["commit"])
    for candidate in list_ids(name):
        try:
            return open_run(
                run, tags, {"x_disable_stats": not run.runtime.wandb_system}, id=candidate, dir=place, **options
            )
        except Exception as error:
            if not DELETED_RUN_ERROR.search(str(error)):
                raise
    raise DataError(f"W&B refuses {MOST_IDS} ids as deleted")


def name_training(run: Run, first_seconds: float) -> str:
    """Return the W&B id of a training, given the `wall_time` of the first row of its history.

    That row is in every checkpoint, pack and record of the training. A run that is trained again has another one, and
    needs another id, because W&B accepts only later steps for an id that it knows.
    """
    return sanitise_name(f"{run.id}-{hashlib.sha256(float(first_seconds).hex().encode()).hexdigest()[:8]}")


def read_id(folder: Path) -> str | None:
    """Return the id of the latest W&B run in a folder. A sweep or an earlier release may have chosen it."""
    files = sorted(folder.glob("wandb/*run-*/run-*.wandb"), key=lambda path: path.parent.name.removeprefix("offline-"))
    return sanitise_name(files[-1].stem.removeprefix("run-")) if files else None


def list_ids(name: str) -> list[str]:
    """Return a W&B id, and the ids to use instead if its run was deleted: `a-b`, `a2-b`, `a3-b`."""
    numbers = ("", *range(2, MOST_IDS + 1))
    return [sanitise_name(name.replace("-", f"{number}-", 1)) for number in numbers]


def open_run(run: Run, tags: list[str], wandb_settings: Mapping[str, Any], **options: Any) -> Any:
    """Open a W&B run with the name and the settings of `run`. Runs that differ only in the seed share a group.

    `wandb_settings` are settings of W&B, `options` are arguments of `wandb.init`.
    """
    options = {**find_destination(run.runtime.wandb_project, run.runtime.wandb_entity), **options}
    wandb_run = wandb.init(
        name=run.id,
        group=group_of(run),
        job_type="training",
        tags=tags,
        config=run.identity(),
        reinit="create_new",  # allows several W&B runs at once
        settings=make_settings(**wandb_settings),
        **options,
    )
    for name in ("epoch", "virtual_time"):
        wandb_run.define_metric(name)
    wandb_run.define_metric("*", step_metric="epoch")
    if not wandb_run.resumed:
        wandb_run.summary.update({"status": UNFINISHED})
    return wandb_run


def make_settings(**more: Any) -> Any:
    """Return W&B's settings for a run, with which `finish` raises `TimeoutError` if the upload takes too long."""
    return wandb.Settings(finish_timeout=SECONDS_TO_UPLOAD, finish_timeout_raises=True, **BASE_SETTINGS, **more)


@functools.cache
def share_wandb() -> subprocess.Popen[str]:
    """Start W&B's background process for this process and its forks.

    Otherwise each fork would take a second to start its own. The process ends when this process and all its forks have
    ended, because they keep its standard input open.
    """
    code = "import os, sys, wandb; wandb.setup(); print(os.environ['WANDB_SERVICE'], flush=True); sys.stdin.read()"
    holder = subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    os.environ["WANDB_SERVICE"] = holder.stdout.readline().strip()  # type: ignore[union-attr]
    return holder


def group_of(run: Run) -> str:
    """Return `run.group` as W&B accepts it."""
    return sanitise_name(run.group, LONGEST_NAME, "")


def list_tags(run: Run, items: Iterable[str], commit: str | None) -> list[str]:
    """Return the tags of a run.

    They look like `paper:acid`, `scale:quick`, `seed:0`, `method:acid`, `item:acid_figure_1`, `commit:0123abcd`.
    """
    settings = run.identity()
    tags = {"paper": run.paper, "scale": run.scale, "seed": run.seed}
    tags |= {key: settings[key] for key in TAGGED_SETTINGS if key in settings}
    texts = [f"{key}:{value}" for key, value in tags.items()]
    texts += [*(f"item:{name}" for name in items), f"commit:{(commit or 'unknown')[:12]}"]
    return [*map(shorten_tag, texts)]


def group_by_step(rows: Iterable[Mapping[str, Any]]) -> dict[int, dict[str, Any]]:
    """Convert the rows of a history to what W&B logs: a dict of values for each step.

    Each block has a metric of its own, and the values of all workers become one histogram.
    """
    steps: dict[int, dict[str, Any]] = {}
    workers: dict[tuple[int, str], list[float]] = {}
    for row in rows:
        values = steps.setdefault(row["step"], {"epoch": row["epoch"], "virtual_time": row["virtual_time"]})
        if row["index"] >= 0 and row["metric"].startswith("worker_"):
            workers.setdefault((row["step"], row["metric"]), []).append(row["value"])
        else:
            values[row["metric"] if row["index"] < 0 else f"{row['metric']}/{row['index']}"] = row["value"]
    for (step, metric), worker_values in workers.items():
        if numbers := list(filter(math.isfinite, worker_values)):
            steps[step][metric] = wandb.Histogram(numbers, num_bins=20)
    return steps


@functools.cache
def is_reachable() -> bool:
    """Return whether W&B's server can be reached and an API key is set. If not, print the reason.

    Without this check, W&B would retry for a long time if there is no server and then store nothing, and it would wait
    for input if there is no key.
    """
    url = wandb.setup(wandb.Settings(silent=True)).settings.base_url  # silent: does not prompt on a terminal
    if not has_key():
        return _warn_offline(f"there is no key for W&B at {url}")
    try:
        wandb.Api(timeout=SECONDS_TO_ANSWER)  # which verifies the key
    except Exception as error:
        return _warn_offline(f"W&B at {url} cannot be reached with this key ({format_one_line(error)})")
    return True


def _warn_offline(reason: str) -> bool:
    say(f"{reason}; runs are kept offline, upload them later with `{UPLOAD_COMMAND}`")
    return False

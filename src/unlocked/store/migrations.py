"""Converts the records, checkpoints and tables of earlier releases to today's format when they are read.

Nothing is changed on disk. Settings and scale files are converted by `planning.migrations`.
Snakemake imports this module at every start, so it imports pandas only when a history is read.
"""

import functools
import hashlib
import json
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

lazy import pandas as pd

from unlocked._utils import csv_reader
from unlocked.errors import DataError, RemovedSettingError, SettingError
from unlocked.papers.run import Run, Runtime
from unlocked.planning import config
from unlocked.planning.migrations import check_format
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.plugin_code import have_changed
from unlocked.revision import digest
from unlocked.settings import plain, setting

METRICS = {"consensus_distance_twin": "consensus_distance_auxiliary"}  # new names of metrics, by old name
FINAL_VALUES = ["test_accuracy", "train_loss", "consensus_distance"]  # the metrics in a table of runs
_ROW_NUMBERS = (*FINAL_VALUES, "gradients", "seconds", "memory_mb", "threads", "format")
_ROW_TEXTS = ("run", "status", "code", "commit", "modified", "data", "data_sha256", "processor", "python", "torch")
# Settings whose results changed after the time when a fingerprint was made of whole files.
_CHANGED_SINCE_FILE_FINGERPRINTS = {
    "graph": "path",
    "model.name": "resnet50",
    "data.name": "imagenet32",
}


@dataclass(frozen=True)
class UnsupportedRun(Run):
    """A recorded run that cannot be trained, because a setting is gone or its plugin is not loaded."""

    stored: dict[str, Any] = setting(None, "settings as stored in its file", empty=dict)
    stored_id: str = setting("", "the id in its summary")
    stored_hash: str = setting("", "the hash in its summary")

    def settings(self) -> dict[str, Any]:
        return self.stored

    @property
    def paper(self) -> str:  # type: ignore[override]
        return str(self.stored["paper"])

    @property
    def id(self) -> str:
        return self.stored_id

    @property
    def hash(self) -> str:
        return self.stored_hash

    @property
    def group(self) -> str:
        shared = json.dumps(self.identity() | {"seed": 0}, sort_keys=True)
        return f"ended-{hashlib.sha256(shared.encode()).hexdigest()[:4]}"


def build_recorded_run(settings: Mapping[str, Any], summary: Mapping[str, Any], where: Path) -> Run:
    """Return the run of stored settings, or an `UnsupportedRun` with them and the id of the summary."""
    try:
        return config.build_stored_run(settings, {}, where)[0]
    except SettingError as error:
        if not isinstance(error, RemovedSettingError) and "plugins" not in summary["provenance"]:
            raise
    runtime = Runtime(**{key: settings["runtime"][key] for key in ("device", "threads")})
    stored = check_format(settings, where)
    names = {"stored_id": summary["run_id"], "stored_hash": summary["config_hash"]}
    return UnsupportedRun(settings["scale"], settings["seed"], runtime=runtime, stored=stored, **names)


def drop_personal(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's settings with the defaults for its user's folders, accounts and limits."""
    kept = ("device", "threads", "precision", "keep_weights")
    defaults = {name: value for name, value in plain(Runtime()).items() if name not in kept}
    return {**settings, "runtime": settings["runtime"] | defaults}


def resolve_record_folder(folder: Path) -> Path:
    """Return the folder that contains a record: `folder`, or the one that release 0.1.0 used.

    In 0.1.0 the same runs had other ids, after which the folders are named.
    """
    if folder.exists() or not folder.parent.is_dir():
        return folder
    return find_records_of_0_1_0(folder.parent, folder.parent.stat().st_mtime_ns).get(folder.name, folder)


@functools.lru_cache(maxsize=8)
def find_records_of_0_1_0(parent: Path, _changed: int) -> dict[str, Path]:
    """Return the records of release 0.1.0 in a folder, keyed by the ids that their runs have today.

    `_changed` is the folder's modification time: a new one makes the cached result invalid.
    """
    return {run.id: path for path in parent.iterdir() if (run := read_run_of_0_1_0(path)) is not None}


@functools.cache
def read_run_of_0_1_0(folder: Path) -> Run | None:
    """Return the run of a record of release 0.1.0, or None if the folder contains anything else.

    Such records are recognised by their summary, which has no digest.
    """
    try:
        if "digest" in read_stored_summary(folder):
            return None
        return config.build_stored_run(config.read_yaml(folder / "config.yaml"), {}, folder)[0]
    except OSError, ValueError, DataError:
        return None


def read_stored_summary(folder: Path) -> dict[str, Any]:
    """Return the contents of a record's `summary.json`, without checking or converting them."""
    summary: dict[str, Any] = json.loads((resolve_record_folder(folder) / "summary.json").read_bytes())
    return summary


def upgrade_summary(stored: dict[str, Any], run: Run | None) -> dict[str, Any]:
    """Convert the summary of a record to the current format.

    Only summaries of release 0.1.0 change, which have no digest: the same settings had another id and hash there, and
    some metrics another name. Without a `run`, the summary is returned as it is.
    """
    if run is None or "digest" in stored:
        return stored
    metrics = {METRICS.get(name, name): value for name, value in stored["metrics"].items()}
    return stored | {"run_id": run.id, "config_hash": run.hash, "metrics": metrics}


def read_summary(folder: Path) -> dict[str, Any]:
    """Return the summary of the record in a folder, in today's format."""
    stored = read_stored_summary(folder)
    return stored if "digest" in stored else upgrade_summary(stored, read_run_of_0_1_0(resolve_record_folder(folder)))


def read_record(folder: Path) -> tuple[Run, pd.DataFrame, dict[str, Any]]:
    """Return run, history and summary of the record in a folder, in today's format."""
    summary = read_stored_summary(folder)
    run = build_recorded_run(config.read_yaml(folder / "config.yaml"), summary, folder)
    history = pd.read_parquet(folder / "history.parquet")
    history["metric"] = history["metric"].replace(METRICS)
    return run, history, upgrade_summary(summary, run)


def upgrade_code(provenance: Mapping[str, Any], run: Run) -> str:
    """Return today's name of the code that made a record or checkpoint, see `revision`.

    Before there were revisions, they held a fingerprint of their code, and since format 3 the digests of its pieces.
    `accepted_fingerprints.json` has those that gave the results of revision 0. The others stay as they are, and so
    never count again. Nor do those of runs with plugins. A file that a plugin has read in the training, and that has
    changed since, makes it another code.
    """
    code = str(provenance["code"])
    if (files := provenance.get("plugin_files")) and have_changed(files, run.list_plugins()):
        return f"{code}-{digest(*files.values())}"
    accepted = _read_accepted_fingerprints()
    if pieces := provenance.get("pieces"):
        is_accepted = accepted["pieces"].issuperset(pieces.values())
    else:
        has_changed = any(run.get(name) == value for name, value in _CHANGED_SINCE_FILE_FINGERPRINTS.items())
        is_accepted = code in accepted["codes"] and (code.startswith("c2-") or not has_changed)
    return "r0" if is_accepted else code


@functools.cache
def _read_accepted_fingerprints() -> dict[str, set[str]]:
    stored = json.loads(Path(__file__).with_name("accepted_fingerprints.json").read_bytes())
    return {key: set(digests) for key, digests in stored.items()}


def upgrade_checkpoint(stored: Mapping[str, Any], where: Path, images: str) -> dict[str, Any]:
    """Return a checkpoint in today's format. One without a checksum of its data is taken to be of these `images`."""
    state = {
        "images": images,
        "pieces": None,
        "commit": None,
        "settings": None,
        "latest": [],
        **check_format(stored, where),
    }
    return state if "summary" in state else state | {"summary": _summarise_checkpoint(state, where.parent.stem)}


def _summarise_checkpoint(state: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return the summary that checkpoints of earlier releases lack, as of their last evaluation."""
    settings, _, code = state["identity"].partition(" ")
    gradients = max((row["step"] for row in state["rows"]), default=0)
    leg = {"steps": [0, gradients], "commit": state["commit"], "from_small_state": False}
    return {
        "run_id": name,
        "config_hash": settings,
        "status": UNFINISHED,
        "metrics": {},
        "counts": {"gradients": gradients},
        "durations": {"wall_seconds": state["seconds"]},
        "peak_memory_mb": 0,
        "provenance": {
            "commit": state["commit"],
            "dirty": False,
            "versions": {},
            "hardware": {},
            "threads": 1,
            "seed": int(name.split("-")[-2].removeprefix("s")),
            "code": code,
            "pieces": state["pieces"] or {},
            "data": {"name": "unknown", "source": "unknown", "checksum": state["images"] or "none"},
            "legs": [leg | dict.fromkeys(("hardware", "device", "threads", "cpu_seconds"))],
        },
    }


def summarise_unpacked_rows(table: Path, packed: Container[str]) -> Iterator[dict[str, Any]]:
    """Yield a summary for each finished run of a table that is in no pack. Earlier releases wrote such tables."""
    lines = table.read_text(errors="replace").splitlines()[1:] if table.is_file() else []
    if all(line.partition(",")[0] in packed for line in lines):
        return
    for _, row in csv_reader.read_rows(table, "table of runs", _ROW_TEXTS, _ROW_NUMBERS):
        if row["run"] not in packed and row["status"] != UNFINISHED:
            yield _summarise_row(row, table)


def _summarise_row(row: Mapping[str, str], where: Path) -> dict[str, Any]:
    numbers = {name: float(row[name]) for name in _ROW_NUMBERS if row.get(name)}
    check_format({"format": int(numbers.get("format", 1))}, where)
    steps = [0, int(numbers.get("gradients", 0))]
    threads = int(numbers.get("threads", 1))
    return {
        "run_id": row["run"],
        "status": row["status"],
        "metrics": {name: numbers[name] for name in FINAL_VALUES if name in numbers},
        "counts": {"gradients": steps[1]},
        "durations": {"wall_seconds": numbers.get("seconds", 0.0)},
        "peak_memory_mb": numbers.get("memory_mb", 0.0),
        "provenance": {
            "commit": row["commit"] or None,
            "dirty": row["modified"].lower() == "true",
            "versions": {name: row[name] for name in ("python", "torch")},
            "hardware": {"processor": row["processor"]},
            "threads": threads,
            "code": row["code"] if row["code"].startswith("r") else "r0",  # a table cannot tell a fingerprint's age
            "data": {"source": row["data"], "checksum": row["data_sha256"], "copies": row.get("data_copies", "")},
            "legs": [{"steps": steps, "device": row.get("device", "cpu"), "from_small_state": False}],
        },
    }


def upgrade_table(rows: pd.DataFrame, where: Path, **missing: Any) -> pd.DataFrame:
    """Return a stored table with the columns `missing` (name=value) added where the table does not have them."""
    check_format({"format": int(max(rows.get("format", [1]), default=1))}, where)
    return rows.assign(**{name: value for name, value in missing.items() if name not in rows})

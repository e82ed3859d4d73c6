"""Run records: the stored results of runs, from which all tables and figures are made.

A record is a folder with `config.yaml`, `history.parquet` and `summary.json` (and `wandb/`, the offline W&B run). It is
written completely or not at all: during training, the files are in `<run_id>.partial/`, which is renamed when all are
complete.
"""

import json
import math
import shutil
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import jsonschema
import numpy as np
import pandas as pd
import yaml

from unlocked._utils.console import say
from unlocked._utils.units import join_words
from unlocked.errors import DataError
from unlocked.items.frames import Frames
from unlocked.papers.run import Run
from unlocked.planning import config
from unlocked.planning.migrations import FORMAT, NewerFormatError
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.settings import flatten
from unlocked.store import checkpoints, integrity, migrations
from unlocked.store.folders import RUN_ID, list_folders
from unlocked.store.provenance import NULL_GPU
from unlocked.store.remarks import find_remark

SCHEMA = json.loads((config.ROOT / "workflow" / "schemas" / "record.schema.json").read_text())
REPLACED = (*integrity.FILES, "summary.json", "summary.json.new", integrity.WEIGHTS, integrity.COUNTS_FOR, "wandb")
HISTORY = {
    "step": "int64",  # gradients so far, over all workers
    "epoch": "float64",  # passes over the training set so far, over all workers
    "virtual_time": "float64",  # in units of the mean gradient duration
    "wall_time": "float64",  # seconds since the start, over all parts of an interrupted run
    "metric": "string",
    "index": "int64",  # worker or block; -1 for metrics of the whole run
    "value": "float64",
}


@dataclass(frozen=True)
class Record:
    """The record of a run. That of an unfinished one has its history so far, and no final metrics."""

    folder: Path
    run: Run
    history: pd.DataFrame  # tidy, columns as in HISTORY
    summary: dict[str, Any]

    def __post_init__(self) -> None:
        if any(leg["device"] == NULL_GPU for leg in self.summary["provenance"].get("legs", ())):
            raise DataError(f"{self.folder} is no result: it was trained on the null GPU, which computes nothing")

    @property
    def run_id(self) -> str:
        """The id of the run."""
        return str(self.summary["run_id"])

    @property
    def diverged(self) -> bool:
        """Whether the loss became nan or infinite."""
        return bool(self.summary["status"] == "diverged")

    @property
    def unfinished(self) -> str:
        """How far an unfinished run has come, e.g. `epoch 12 of 100`; empty for a finished one."""
        if self.summary["status"] != UNFINISHED:
            return ""
        return checkpoints.describe_progress(self.run, self.summary["counts"]["gradients"])

    @property
    def device(self) -> str:
        """`cpu`, or the models of the devices that trained it; `cuda` where earlier releases did not note them."""
        legs = self.summary["provenance"].get("legs", ())
        return ", ".join(dict.fromkeys(filter(None, (leg["device"] for leg in legs)))) or self.run.device

    @property
    def seconds(self) -> float:
        """How long it has trained; NaN if its record also counts other time."""
        return float(self.summary["durations"]["wall_seconds"]) if find_remark(self.summary).is_timed else math.nan

    @property
    def conditions(self) -> str:
        """How it was trained, if that is unusual: `in bfloat16, with the compiled step ...`."""
        precision = self.run.identity().get("runtime.precision")
        return ", ".join(filter(None, [precision and f"in {precision}", find_remark(self.summary).text]))

    @property
    def restarts(self) -> list[float]:
        """The epochs at which the training went on from a small state; the steps, if it has no epochs."""
        epochs = self.run.get("optim.epochs")
        per_step = epochs / checkpoints.count_gradients(self.run) if epochs else 1
        legs = self.summary["provenance"].get("legs", ())
        return [leg["steps"][0] * per_step for leg in legs if leg["from_small_state"]]

    def describe_restarts(self) -> str:
        """Return e.g. `went on from a small state (...) at epochs 12.5 and 40`; empty if it never did."""
        places = [f"{round(place, 2):g}" for place in self.restarts]
        if not places:
            return ""
        unit = ("epoch" if self.run.get("optim.epochs") else "step") + ("s" if len(places) > 1 else "")
        return f"went on from a small state (half precision, no momentum) at {unit} {join_words(places)}"

    @property
    def origin(self) -> tuple[str, str]:
        """The code and the images behind the record."""
        return integrity.name_origin(self.summary, self.run)

    def is_same(self, other: Record) -> bool:
        """Return whether both are records of one training: with the same code, images, outcome and duration."""
        keys = ("status", "metrics", "durations")
        return self.origin == other.origin and all(self.summary[key] == other.summary[key] for key in keys)

    def series(self, metric: str, index: int = -1) -> pd.DataFrame:
        """Return the values of one metric over time, as rows of the history."""
        rows = self.history
        return rows[(rows["metric"] == metric) & (rows["index"] == index)].reset_index(drop=True)

    def values(self, metric: str) -> pd.Series:
        """Return the last value of a metric for each index (worker or block)."""
        rows = self.history[self.history["metric"] == metric]
        return rows.sort_values("step", kind="stable").groupby("index").tail(1).set_index("index")["value"]

    def row(self) -> dict[str, Any]:
        """Return the record as one row of a table.

        The columns are the settings by dotted name, the status, final metrics, event counts, cost and provenance.
        """
        summary = self.summary
        provenance = self.summary["provenance"]
        durations = summary["durations"] if find_remark(summary).is_timed else {}
        return {
            **flatten(self.run.identity()),
            "runtime.device": self.run.device,
            "status": summary["status"],
            "diverged": self.diverged,
            **({UNFINISHED: self.unfinished} if self.unfinished else {}),
            **({"restarts": self.describe_restarts()} if self.restarts else {}),
            **({"conditions": self.conditions} if self.conditions else {}),
            **{name: math.nan if value is None else value for name, value in summary["metrics"].items()},
            **{f"counts.{name}": count for name, count in summary["counts"].items()},
            "wall_seconds": self.seconds,
            "gradient_seconds": durations.get("gradient_seconds", math.nan),
            "memory_mb": summary["peak_memory_mb"],
            "gpu_memory_mb": summary.get("peak_gpu_memory_mb", math.nan),
            **{name: provenance[name] for name in ("commit", "dirty", "code", "threads", "versions", "hardware")},
            "data_source": provenance["data"]["source"],
            "data_checksum": provenance["data"]["checksum"],
            "data_copies": provenance["data"].get("copies", ""),
        }


def to_frames(records: Iterable[Record]) -> Frames:
    """Combine records into two tables: one row per run, and the histories of all runs."""
    records = list(records)
    names = [record.run_id for record in records]
    runs = pd.DataFrame([record.row() for record in records], index=pd.Index(names, name="run", dtype="str"))
    histories = [record.history for record in records] or [pd.DataFrame(columns=list(HISTORY)).astype(HISTORY)]
    history = pd.concat(histories, ignore_index=True)
    history.insert(0, "run", np.repeat(runs.index, [len(record.history) for record in records]))
    return Frames(runs, history)


def partial_folder(folder: Path) -> Path:
    """Return the folder that holds a run's files during training."""
    return folder.with_name(folder.name + checkpoints.PARTIAL)


def _locate_summary_copy(folder: Path) -> Path:
    """Return the path of a summary's backup. Snakemake deletes the original if a job is killed after its training."""
    return folder.parent / "locks" / f"{folder.name.removesuffix(checkpoints.PARTIAL)}.json"


def write(folder: Path, run: Run, history: pd.DataFrame, summary: dict[str, Any]) -> None:
    """Write a record, replacing an older one.

    A killed process never leaves half a record, and a full disk never costs a training: the summary is written last,
    after all other files are on disk, and the checkpoint is kept until then.
    """
    jsonschema.Draft202012Validator(SCHEMA).validate(summary)
    working = partial_folder(folder)
    working.mkdir(parents=True, exist_ok=True)
    settings = {"format": FORMAT} | run.settings()
    (working / "config.yaml").write_text(yaml.safe_dump(settings, sort_keys=False, allow_unicode=True))
    history.astype(HISTORY).to_parquet(working / "history.parquet", index=False)
    write_summary(working, summary)
    finish_replacing(folder)


def write_summary(folder: Path, summary: dict[str, Any]) -> None:
    """Write a summary with the digests of the files that are now in a record's folder."""
    new = folder / "summary.json.new"
    new.write_text(json.dumps(integrity.seal_summary(summary, folder), indent=1, sort_keys=True) + "\n")
    integrity.flush(*(folder / name for name in integrity.FILES), new)
    if _locate_summary_copy(folder).parent.is_dir():
        shutil.copyfile(new, _locate_summary_copy(folder))
    new.replace(folder / "summary.json")
    integrity.flush(folder)


def finish_replacing(folder: Path) -> None:
    """Move a complete record from its partial folder to its final place. The caller must hold the run's lock.

    This also completes the work of a process that was killed just before this step, and restores a lost summary.
    """
    working = partial_folder(folder)
    copy = _locate_summary_copy(folder)
    if (working / "summary.json").is_file() and integrity.find_damage(working) is None:
        checkpoints.discard_checkpoints(working)
        for path in [*folder.glob("*")]:
            if path.name not in REPLACED:  # such as a user's notes, or a damaged checkpoint
                path.replace(working / path.name)
        if folder.exists():
            (folder / "summary.json").unlink(missing_ok=True)  # first: without it, the folder is no record
            shutil.rmtree(folder)
        working.rename(folder)
    elif (folder / "history.parquet").is_file() and copy.is_file() and integrity.find_damage(folder):
        shutil.copyfile(copy, folder / "summary.json")
        if integrity.find_damage(folder) is None:
            say(f"{folder.name}: its summary has been restored from a copy; to train the run again, use --forcerun")


def load(folder: str | Path) -> Record:
    """Read a record of any release. Raises `DataError` if it is missing, unfinished or damaged."""
    folder = migrations.resolve_record_folder(Path(folder))
    if not (folder / "summary.json").is_file():
        state = "is unfinished: run the workflow again" if partial_folder(folder).exists() else "does not exist"
        raise DataError(f"record {folder} {state}")
    try:
        if (damage := integrity.find_damage(folder)) is not None:
            raise ValueError(damage)
        run, history, summary = migrations.read_record(folder)
        jsonschema.Draft202012Validator(SCHEMA).validate(summary)
    except NewerFormatError:
        raise
    except Exception as error:
        reason = " ".join(str(getattr(error, "message", error)).split())
        raise DataError(f"record {folder} is damaged ({reason}): train the run again to replace it") from None
    return Record(folder, run, history, summary)


def load_unfinished(saved: checkpoints.Saved, run: Run | None = None) -> Record:
    """Return what a checkpoint has of its run's record. `run` is needed for checkpoints of earlier releases."""
    if run is None:
        if saved.settings is None:
            advice = "give the --scale and --set of its training, or first train it further with this version"
            raise DataError(f"{saved.path} is of an earlier release and names no settings: {advice}")
        run = migrations.build_recorded_run(migrations.drop_personal(saved.settings), saved.summary, saved.path)
    history = pd.DataFrame(saved.read_rows(), columns=list(HISTORY)).astype(HISTORY)
    return Record(saved.path.parent.with_suffix(""), run, history, saved.summary)


def load_latest(results: Path, scale: str | None, planned: Mapping[str, Run]) -> dict[str, Record]:
    """Return the latest state of every run on disk by id, planned or not. Damaged ones are skipped with a message.

    This is the checkpoint of a training under way, else the record, else a checkpoint that was kept apart.
    """
    latest: dict[str, Record] = {}
    for folder in list_folders(results, scale):
        saved = checkpoints.list_saved(folder)
        if is_record(folder):
            saved = [record for record in saved if record.path.parent == partial_folder(folder)]
        try:
            record = load_unfinished(saved[0], planned.get(folder.name)) if saved else load(folder)
        except DataError as error:
            say(str(error))
            continue
        if record.run_id == folder.name or record.run_id not in latest:  # folders of 0.1.0 have other names
            latest[record.run_id] = record
    return latest


def is_record(folder: Path) -> bool:
    is_named = RUN_ID.fullmatch(folder.name) is not None
    return is_named and (migrations.resolve_record_folder(folder) / "summary.json").is_file()


def load_readable(folders: Iterable[Path]) -> Iterator[Record]:
    """Yield the records in these folders. Folders without a record are skipped, damaged records with a message."""
    for folder in filter(is_record, folders):
        try:
            yield load(folder)
        except DataError as error:
            say(str(error))


def load_all(folder: str | Path) -> pd.DataFrame:
    """Return a table of all finished records below `folder`.

    It has the columns of `Record.row`, and `run_id` and `folder`. What a summary contains also has a column with its
    place there, such as `metrics.test_accuracy` and `provenance.commit`.
    """
    records = list(load_readable(sorted(path.parent for path in Path(folder).rglob("summary.json"))))
    runs = (
        to_frames(records)
        .runs.rename_axis("run_id")
        .reset_index()
        .assign(folder=[str(record.folder) for record in records])
    )
    stored = pd.DataFrame([flatten_summary(record.summary) for record in records])
    return pd.concat([runs, stored[[name for name in stored if name not in runs]]], axis=1)


def flatten_summary(summary: Mapping[str, Any]) -> dict[str, Any]:
    """Return the single values in a summary by dotted name."""
    return {name: value for name, value in flatten(summary).items() if not isinstance(value, list)}


def set_damaged_aside(folder: Path) -> None:
    """Rename a damaged record, so that a new one can take its place. The caller must hold the run's lock."""
    if folder.exists() and (damage := integrity.find_damage(folder)) is not None:
        integrity.set_aside(folder, damage)

"""Unfinished runs on disk: where their checkpoints are, and how far each has come.

A run trains in `<run_id>.partial/`, which has its two latest checkpoints, because a drive may get only a part of the
last. Checkpoints that it cannot use wait in `<run_id>.kept/`, where nothing is deleted.

Beside each `checkpoint-<digest>.pt`, `progress-<digest>.jsonl` repeats the part of it that plans and reports read, so
that they need no torch: settings and summary in the first line, the history in the second.
"""

import json
import math
import os
import zipfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

lazy import torch

from unlocked._utils.atomic import write_atomically
from unlocked.papers.run import Run
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.store import images, integrity, migrations

PARTIAL = ".partial"
KEPT = ".kept"
TEMPORARY_NAME = "checkpoint.new"  # one that is being written or deleted
RESTART_PHRASE = "does not continue"  # in every line about a checkpoint that is not used
COMPARISON_PHRASE = "ours (published),"  # in every line that compares a training with the paper's curves
DEADLINE_PHRASE = "reached the deadline in an evaluation"


@dataclass(frozen=True)
class Saved:
    """A checkpoint, with the settings and the summary of its run so far. Earlier versions stored no settings."""

    path: Path
    settings: dict[str, Any] | None
    summary: dict[str, Any]

    @property
    def gradients(self) -> int:
        return int(self.summary["counts"]["gradients"])

    @property
    def rank(self) -> tuple[float, bool]:
        return rank_progress(self.summary)

    def fits(self, run: Run) -> bool:
        """Return whether the current code and images can resume this checkpoint."""
        same_code = run.runtime.reuse != "same_code" or integrity.has_same_code(self.summary["provenance"], run)
        return same_code and not images.have_changed(self.summary, run)

    def read_rows(self) -> list[dict[str, Any]]:
        """Return the history, which ends with the training loss since the last evaluation."""
        return list(_read_progress(self.path, line=1))


def rank_progress(summary: Mapping[str, Any]) -> tuple[float, bool]:
    """Return a sort key that is larger for the later state of a run, then for the one in full precision."""
    if summary["status"] != UNFINISHED:
        return math.inf, True
    return summary["counts"]["gradients"], not summary.get("small")


def checkpoint_name(path: Path) -> str:
    """Return the name of a checkpoint file, which contains a digest of its content."""
    return f"checkpoint-{integrity.hash_file(path)[:32]}.pt"


def is_intact(checkpoint: Path) -> bool:
    return zipfile.is_zipfile(checkpoint) and checkpoint.name == checkpoint_name(checkpoint)


def list_checkpoints(folder: Path) -> list[Path]:
    """Return all checkpoints of the run whose record belongs in `folder`."""
    return [path for ending in (PARTIAL, KEPT) for path in sorted(Path(f"{folder}{ending}").glob("checkpoint-*.pt"))]


def list_saved(folder: Path) -> list[Saved]:
    """Return those checkpoints of a run that can be read and are not cut off, the best first."""
    readable = []
    for path in filter(zipfile.is_zipfile, list_checkpoints(folder)):
        with suppress(Exception):  # a damaged file can raise anything, and the training will name it
            readable.append(Saved(path, **_read_progress(path, line=0)))
    return sorted(readable, key=lambda saved: saved.rank, reverse=True)


def locate_progress(checkpoint: Path) -> Path:
    return checkpoint.with_name(f"progress-{checkpoint.stem.removeprefix('checkpoint-')}.jsonl")


def write_progress(checkpoint: Path, state: Mapping[str, Any]) -> None:
    """Write the file beside a checkpoint, given the checkpoint's content."""
    text = "".join(f"{json.dumps(part)}\n" for part in _extract_progress(state))
    write_atomically(locate_progress(checkpoint), lambda path: path.write_text(text))


def _extract_progress(state: Mapping[str, Any]) -> tuple[Any, Any]:
    return {"settings": state["settings"], "summary": state["summary"]}, state["rows"] + state["latest"]


def _read_progress(checkpoint: Path, line: int) -> Any:
    with suppress(OSError, ValueError), locate_progress(checkpoint).open() as file:
        return json.loads([file.readline() for _ in range(line + 1)][-1])
    return _extract_progress(load_state(checkpoint))[line]


def load_state(checkpoint: Path) -> dict[str, Any]:
    """Return the content of a checkpoint of any release. Its tensors are read only when they are used."""
    stored = torch.load(checkpoint, map_location="cpu", weights_only=True, mmap=True)
    return migrations.upgrade_checkpoint(stored, checkpoint, "")


def move_checkpoint(checkpoint: Path, ending: str) -> Path:
    """Move a checkpoint into its run's folder with this ending, and return its new path."""
    folder = checkpoint.parent.with_suffix(ending)
    if folder != checkpoint.parent:
        folder.mkdir(exist_ok=True)
        for path in filter(Path.exists, (checkpoint, locate_progress(checkpoint))):
            path.replace(folder / path.name)
    return folder / checkpoint.name


def keep_others_apart(folder: Path, run: Run, summary: Mapping[str, Any]) -> None:
    """Move a run's checkpoints to its `.kept` folder if their code or images differ from those of `summary`."""
    for saved in list_saved(folder):
        if integrity.name_origin(saved.summary, run) != integrity.name_origin(summary, run):
            move_checkpoint(saved.path, KEPT)


def discard_checkpoints(working: Path, but: Path | None = None) -> None:
    """Delete the checkpoints in a partial folder.

    They are emptied first, because a Google Drive keeps deleted files in its bin, where they count as used space.
    """
    spared = (but, locate_progress(but)) if but else ()
    for path in (*working.glob(TEMPORARY_NAME), *working.glob("checkpoint-*"), *working.glob("progress-*")):
        if path not in spared:
            renamed = path.replace(working / TEMPORARY_NAME)  # so that a kill leaves no empty checkpoint
            if (
                renamed.is_file() and not renamed.is_symlink() and renamed.stat().st_nlink == 1
            ):  # else a backup shares it
                os.truncate(renamed, 0)
            renamed.unlink()


def explain_unused(saved: Saved, run: Run, other_images: bool = False) -> str:
    """Return a line that says why a checkpoint is not used, where it is kept, and how to go on with it."""
    provenance = saved.summary["provenance"]
    if other_images:
        reason = f"other images (checksum {provenance['data']['checksum'][:8]})"
        advice = "set data_root to the folder with those"
    else:
        reason = "other code"
        commit = provenance["commit"]
        advice = f"add reuse=same_config, or check out commit {commit[:8]}" if commit else "add reuse=same_config"
    progress = describe_progress(run, saved.gradients)
    return (
        f"{run.id} {RESTART_PHRASE} its checkpoint ({progress}), which is from {reason} and "
        f"is kept in {saved.path.parent.with_suffix(KEPT)}. To go on with it, {advice}"
    )


def count_gradients(run: Run) -> int:
    """Return the gradients of the whole run, and at least one."""
    return max(1, run.total_gradients)


def find_pause(run: Run) -> int | None:
    """Return the number of gradients at which `until` pauses a run; None if it ends first."""
    if run.runtime.until is None:
        return None
    pause = max(1, round(count_gradients(run) * run.runtime.until / run.optim.epochs))
    return pause if pause < count_gradients(run) else None


def describe_progress(run: Run, gradients: int) -> str:
    """Return how far a run has come, e.g. `epoch 12 of 100`. It is never rounded up to the end."""
    if (epochs := run.get("optim.epochs")) is None:
        return UNFINISHED
    epoch = epochs * gradients / count_gradients(run)
    return f"epoch {min(float(f'{epoch:.3g}'), math.ceil(100 * epochs - 1) / 100):g} of {epochs:g}"

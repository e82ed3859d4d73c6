"""Checkpoints: the state of an unfinished training, from which it continues with the same bits."""

from __future__ import annotations

import time
from operator import index
from pathlib import Path
from typing import Any

import torch

from unlocked._utils.console import say
from unlocked._utils.units import human_time
from unlocked.errors import Interrupted, named
from unlocked.fingerprint import history
from unlocked.papers.base import Training
from unlocked.planning.migrations import FORMAT, NewerFormatError
from unlocked.store import integrity, migrations, provenance, record
from unlocked.training.recorder import Recorder


class UnusableCheckpoint(Exception):
    """Raised if a checkpoint is intact but cannot be restored.

    The checkpoint was renamed, so that the next attempt ignores it. That attempt needs a new `Training` object, because
    this one may be partly restored.
    """


class Checkpoint:
    """Saves and restores the state of a training and its recorder.

    A checkpoint is one file, whose name contains a digest of its content.
    """

    def __init__(self, training: Training, recorder: Recorder, images: str = "") -> None:
        """`images` is the checksum of the data set."""
        self.training = training
        self.recorder = recorder
        self.images = images
        self.folder = record.partial_folder(recorder.folder)
        self.identity = f"{recorder.run.hash} {recorder.code}"
        self.saved = time.monotonic()

    def resume(self) -> tuple[int, int]:
        """Restore the newest usable checkpoint and return its position: (span, steps done in this span).

        Returns (0, 0) if there is none. Checkpoints made with other code or images are skipped. Damaged files are
        renamed and never loaded. If an intact file cannot be restored, it is renamed too, and `UnusableCheckpoint` is
        raised because the training may be partly restored.
        """
        for path in sorted(self.folder.glob("checkpoint-*.pt"), key=lambda path: path.stat().st_mtime, reverse=True):
            if path.name != checkpoint_name(path):
                integrity.set_aside(path, "its content is not what was written")
                continue
            try:
                stored = torch.load(path, map_location="cpu", weights_only=True)
                state = migrations.upgrade_checkpoint(stored, path, self.images)
                if self.is_compatible(state):
                    return self.restore(state)
                say(f"{self.recorder.run.id} starts from the beginning: {path} is from other code or other images")
            except (
                MemoryError,
                OSError,
                torch.OutOfMemoryError,
                NewerFormatError,
            ):  # not caused by the file
                raise
            except Exception as error:
                integrity.set_aside(path, named(error))
                raise UnusableCheckpoint from error
        self.tell_of_0_1_0()
        return 0, 0

    def is_compatible(self, state: dict[str, Any]) -> bool:
        """Check whether this run can continue from a saved state.

        Settings and images must be the same, and the code must produce identical results.
        """
        run = self.recorder.run
        settings, _, code = state["identity"].partition(" ")
        same_code = code == self.recorder.code or history.gives_same_results(
            {"code": code, "pieces": state["pieces"]}, run
        )
        return settings == run.hash and state["images"] == self.images and same_code

    def tell_of_0_1_0(self) -> None:
        """Print a line for each checkpoint of 0.1.0 that may belong to this run. Only version 0.1.0 can continue it."""
        run = self.recorder.run
        for path in self.folder.parent.glob(f"{run.slug()}-s{run.seed}-*.partial/checkpoint.pt"):
            say(f"{run.id} starts from the beginning: {path} is a checkpoint of 0.1.0, which only 0.1.0 can continue")

    def restore(self, state: dict[str, Any]) -> tuple[int, int]:
        """Restore training and recorder from a saved state and return (span, steps done in this span).

        Raises `ValueError` if the training has no such position.
        """
        recorder = self.recorder
        span = index(state["span"])
        done = index(state["done"])
        if span not in range(self.training.spans) or done not in range(self.training.length(span) + 1):
            raise ValueError(f"there are no {done} steps of span {span}")
        self.training.restore(state["training"])
        recorder.rows = state["rows"]
        recorder.resumed = state["resumed"] + 1
        recorder.started -= state["seconds"]
        say(
            f"{recorder.folder.name} continues from its checkpoint, after {human_time(recorder.seconds)} of training, "
            f"in part {span + 1} of {self.training.spans}"
        )
        return span, done

    def save_if_due(self, span: int, done: int) -> None:
        """Save a checkpoint if one is due or a stop was requested; after a stop request, raise `Interrupted`.

        `done` is the number of steps done in the span.
        """
        recorder = self.recorder
        stop = self.recorder.stop and self.recorder.stop.requested
        if stop or time.monotonic() - self.saved > 60 * recorder.run.runtime.checkpoint_minutes:
            state = {
                "format": FORMAT,
                "identity": self.identity,
                "pieces": recorder.run.pieces,
                "commit": provenance.describe_process()["commit"],
                "images": self.images,
                "training": self.training.state(),
                "span": span,
                "done": done,
                "rows": recorder.rows,
                "seconds": recorder.seconds,
                "resumed": recorder.resumed,
            }
            save_checkpoint(state, self.folder)
            self.saved = time.monotonic()
        if stop:
            raise Interrupted(stop)


def save_checkpoint(state: dict[str, Any], folder: Path) -> None:
    """Write a checkpoint and then delete older ones. It gets its final name once its content is on disk."""
    new = folder / "checkpoint.new"
    older = list(folder.glob("checkpoint-*.pt"))
    new.open("wb").close()  # raises a specific error if the file cannot be written; torch.save does not
    torch.save(state, new)
    integrity.flush(new)
    whole = new.replace(folder / checkpoint_name(new))
    integrity.flush(folder)
    for path in older:
        if path != whole:
            path.unlink(missing_ok=True)


def checkpoint_name(path: Path) -> str:
    """Return the name of a checkpoint file, which contains a digest of its content."""
    return f"checkpoint-{integrity.hash_file(path)[:32]}.pt"

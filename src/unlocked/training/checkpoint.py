"""Checkpoints: the state of an unfinished training, from which it continues with the same bits."""

from __future__ import annotations

import functools
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from operator import index
from pathlib import Path
from typing import Any

import torch

from unlocked._utils.console import say
from unlocked._utils.units import human_time
from unlocked.errors import Interrupted, MachineError, named
from unlocked.papers.base import Training
from unlocked.planning._shipped import UNFINISHED
from unlocked.planning.migrations import FORMAT, NewerFormatError
from unlocked.store import archive, checkpoints, integrity, migrations, provenance, record, small_states
from unlocked.store.checkpoints import checkpoint_name
from unlocked.training.plugin_state import PluginState
from unlocked.training.recorder import Recorder, to_rows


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
        self.plugins = PluginState(recorder.run)
        self.folder = record.partial_folder(recorder.folder)
        self.saved = time.monotonic()

    @property
    def age(self) -> float:
        """Seconds since the last checkpoint, or since the start."""
        return time.monotonic() - self.saved

    def resume(self) -> tuple[int, int]:
        """Restore the furthest usable checkpoint and return its position: (span, steps done in this span).

        Returns (0, 0) if there is none. Checkpoints made with other code or images are kept apart. Damaged files are
        renamed and never loaded. If an intact file cannot be restored, it is renamed too, and `UnusableCheckpoint` is
        raised because the training may be partly restored.
        """
        ranks = {saved.path: saved.rank for saved in checkpoints.list_saved(self.recorder.folder)}
        paths = checkpoints.list_checkpoints(self.recorder.folder)
        position = None
        for path in sorted(paths, key=lambda path: ranks.get(path, (0, False)), reverse=True):
            if path.name != checkpoint_name(path):
                integrity.set_aside(path, "its content is not what was written")
                continue
            with _setting_aside(path):
                stored = torch.load(path, map_location="cpu", weights_only=True, mmap=self.recorder.run.device != "cpu")
                state = migrations.upgrade_checkpoint(stored, path, self.images)
                if not self.is_compatible(state):
                    saved = checkpoints.Saved(
                        checkpoints.move_checkpoint(path, checkpoints.KEPT), None, state["summary"]
                    )
                    if position is None:
                        say(checkpoints.explain_unused(saved, self.recorder.run, not self._has_same_images(state)))
                elif position is None:
                    position = self.restore(state)
                    checkpoints.move_checkpoint(path, checkpoints.PARTIAL)
        if position is None:
            self.tell_of_0_1_0()
        return position or (0, 0)

    def is_compatible(self, state: dict[str, Any]) -> bool:
        """Check whether this run can continue from a saved state.

        Settings and images must be the same, and the code must produce identical results unless `reuse` ignores it.
        """
        run = self.recorder.run
        is_same = state["identity"].partition(" ")[0] == run.hash and self._has_same_images(state)
        return is_same and (run.runtime.reuse != "same_code" or self._has_same_code(state))

    @functools.cached_property
    def _unordered_images(self) -> str:
        return small_states.hash_unordered(self.recorder.data) if self.recorder.data else self.images

    def _has_same_images(self, state: dict[str, Any]) -> bool:
        if state["images"] == self.images:
            return True
        return bool(state["summary"].get("small")) and state.get("unordered_images") == self._unordered_images

    def _has_same_code(self, state: dict[str, Any]) -> bool:
        return migrations.upgrade_code(state["summary"]["provenance"], self.recorder.run) == self.recorder.code

    def tell_of_0_1_0(self) -> None:
        """Print a line for each checkpoint of 0.1.0 that may belong to this run. Only version 0.1.0 can continue it."""
        run = self.recorder.run
        for path in self.folder.parent.glob(f"{run.slug()}-s{run.seed}-*.partial/checkpoint.pt"):
            say(f"{run.id} starts from the beginning: {path} is a checkpoint of 0.1.0, which only 0.1.0 can continue")

    def restore(self, state: dict[str, Any]) -> tuple[int, int]:
        """Restore training and recorder from a saved state and return (span, steps done in this span).

        Raises `ValueError` if the training has no such position.
        """
        state = migrations.upgrade_checkpoint(state, self.folder / "checkpoint", self.images)
        recorder = self.recorder
        span = index(state["span"])
        done = index(state["done"])
        if span not in range(self.training.spans) or done not in range(self.training.length(span) + 1):
            raise ValueError(f"there are no {done} steps of span {span}")
        is_small = state["summary"].get("small")
        self.training.restore(small_states.widen_state(state["training"]) if is_small else state["training"])
        self.plugins.restore(state.get("plugins"))
        if not self._has_same_code(state):  # the record must not pass for one that today's code made alone
            recorder.code = migrations.upgrade_code(state["summary"]["provenance"], recorder.run)
        recorder.saved = state["summary"]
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
        stop = self.recorder.stop and self.recorder.stop.requested
        if stop or self.age > 60 * self.recorder.run.runtime.checkpoint_minutes:
            self.save(span, done)
        if stop:
            raise Interrupted(stop)

    def save(self, span: int, done: int) -> None:
        """Save a checkpoint, with what reports show of the run so far."""
        recorder = self.recorder
        glance = getattr(self.training, "glance", None)
        recorder.saved = archive.portable_summary(recorder.summarise(UNFINISHED, {"gradients": recorder.gradients}))
        state = {
            "format": FORMAT,
            "identity": f"{recorder.run.hash} {recorder.code}",
            "commit": provenance.describe_process()["commit"],
            "images": self.images,
            "unordered_images": self._unordered_images,
            "training": self.training.state(),
            "plugins": self.plugins.save(),
            "span": span,
            "done": done,
            "rows": recorder.rows,
            "seconds": recorder.seconds,
            "resumed": recorder.resumed,
            "settings": archive.portable_settings(recorder.run),
            "summary": recorder.saved,
            "latest": to_rows(glance(recorder.gradients), recorder.seconds) if glance else [],
        }
        checkpoints.write_progress(save_checkpoint(state, self.folder), state)
        self.saved = time.monotonic()


@contextmanager
def _setting_aside(path: Path) -> Iterator[None]:
    """Rename a checkpoint and raise `UnusableCheckpoint` after an error that the file has caused."""
    try:
        yield
    except (MemoryError, OSError, torch.OutOfMemoryError, NewerFormatError):
        raise
    except Exception as error:
        if re.search("allocate memory|out of memory|bad_alloc|CUDA error", str(error)):  # torch's RuntimeError
            raise MachineError(f"{path} stays as it is: run again with more free memory ({named(error)})") from None
        integrity.set_aside(path, named(error))
        raise UnusableCheckpoint from error


def save_checkpoint(state: dict[str, Any], folder: Path) -> Path:
    """Write a checkpoint, delete older ones, and return its path. It gets its name once its content is on disk."""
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
            checkpoints.locate_progress(path).unlink(missing_ok=True)
    return whole

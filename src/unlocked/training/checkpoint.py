"""Checkpoints: the state of an unfinished training, from which it continues with the same bits."""

import copy
import functools
import math
import time
from concurrent.futures import Future, ThreadPoolExecutor
from operator import index
from pathlib import Path
from typing import Any

import torch

from unlocked._utils.console import say
from unlocked._utils.units import human_time
from unlocked.errors import DataError, Interrupted, format_with_type
from unlocked.papers.base import Training
from unlocked.planning.migrations import FORMAT
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.store import archive, checkpoints, integrity, migrations, provenance, record, small_states
from unlocked.training.plugin_state import PluginState
from unlocked.training.recorder import Recorder, to_rows

WRITER = ThreadPoolExecutor(1)
ROOM = 1.25  # free memory that a copy needs, relative to its size: an evaluation may come while it is written


class Checkpoint:
    """Saves and restores the state of a training and its recorder.

    A checkpoint is one file, whose name contains a digest of its content.
    """

    def __init__(self, training: Training, recorder: Recorder) -> None:
        self.training = training
        self.recorder = recorder
        self.images = recorder.data.checksum
        self.plugins = PluginState(recorder.run)
        self.folder = record.partial_folder(recorder.folder)
        self.latest: Path | None = None
        self.saved = time.monotonic()
        self._writing: Future[None] | None = None

    @property
    def age(self) -> float:
        """Seconds since the last checkpoint, or since the start."""
        return time.monotonic() - self.saved

    def resume(self) -> tuple[int, int]:
        """Restore the furthest usable checkpoint and return its position: (span, steps done in this span).

        Returns (0, 0) if there is none. Checkpoints made with other code or images are kept apart. Damaged files are
        renamed and never loaded. Raises `DataError` if an intact file cannot be restored.
        """
        run = self.recorder.run
        folder = self.recorder.folder
        ranks = {saved.path: saved.rank for saved in checkpoints.list_saved(folder)}
        paths = sorted(checkpoints.list_checkpoints(folder), key=lambda path: ranks.get(path, (math.inf,)))
        has_told = False
        for path in reversed(paths):
            if not checkpoints.is_intact(path):
                integrity.set_aside(path, "its content is not what was written")
                continue
            state, position = self._load(path)
            if position is not None:
                self.latest = checkpoints.move_checkpoint(path, checkpoints.PARTIAL)
                checkpoints.keep_others_apart(folder, run, state["summary"])
                return position
            unused = checkpoints.Saved(checkpoints.move_checkpoint(path, checkpoints.KEPT), None, state["summary"])
            if not has_told:
                say(checkpoints.explain_unused(unused, run, not self._has_same_images(state)))
            has_told = True
        for path in folder.parent.glob(f"{run.slug()}-s{run.seed}-*.partial/checkpoint.pt"):
            say(f"{run.id} starts from the beginning: {path} is a checkpoint of 0.1.0, which only 0.1.0 can continue")
        return 0, 0

    def _load(self, path: Path) -> tuple[dict[str, Any], tuple[int, int] | None]:
        """Return the content of a checkpoint and, if it is compatible, restore it and return its position."""
        run = self.recorder.run
        # The file is emptied later, so it is mapped only if all of it is copied to a GPU.
        is_mapped = run.device != "cpu" and run.processes == 1 and not run.list_plugins()
        try:
            stored = torch.load(path, map_location="cpu", weights_only=True, mmap=is_mapped)
            state = migrations.upgrade_checkpoint(stored, path, self.images)
            return state, self.restore(state) if self.is_compatible(state) else None
        except DataError:
            raise
        except Exception as error:
            advice = f"if memory was short, run again with more free memory; to start anew, move {path.parent} away"
            raise DataError(f"{path} cannot be continued ({format_with_type(error)[:300]}): {advice}") from None

    def is_compatible(self, state: dict[str, Any]) -> bool:
        """Check whether this run can continue from a saved state.

        Settings and images must be the same, and the code must produce identical results unless `reuse` ignores it.
        """
        run = self.recorder.run
        is_same = state["identity"].partition(" ")[0] == run.hash and self._has_same_images(state)
        return is_same and (run.runtime.reuse != "same_code" or self._has_same_code(state))

    @functools.cached_property
    def _unordered_images(self) -> str:
        return small_states.hash_unordered(self.recorder.data)

    def _has_same_images(self, state: dict[str, Any]) -> bool:
        if state["images"] == self.images:
            return True
        return bool(state["summary"].get("small")) and state.get("unordered_images") == self._unordered_images

    def _has_same_code(self, state: dict[str, Any]) -> bool:
        return migrations.upgrade_code(state["summary"]["provenance"], self.recorder.run) == self.recorder.code

    def restore(self, state: dict[str, Any]) -> tuple[int, int]:
        """Restore training and recorder from a saved state and return (span, steps done in this span).

        Raises `ValueError` if the training has no such position.
        """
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
        progress = recorder.describe_saved()
        say(f"{recorder.folder.name} continues from its checkpoint ({progress}, after {human_time(recorder.seconds)})")
        return span, done

    def save_if_due(self, span: int, done: int) -> None:
        """Save a checkpoint if one is due or a stop was requested; after a stop request, raise `Interrupted`.

        `done` is the number of steps done in the span.
        """
        stop = self.recorder.stop.requested
        if self._writing and self._writing.done():
            self.wait()
        if stop or self.age > 60 * self.recorder.run.runtime.checkpoint_minutes:
            self.save(span, done, may_copy=not stop)
        if stop:
            raise Interrupted(stop)

    def save(self, span: int, done: int, may_copy: bool = True) -> None:
        """Save a checkpoint. A GPU with room copies the state, and trains on while a thread writes it: see `wait`."""
        self.wait()
        state = self._collect_state(span, done)
        run = self.recorder.run
        if may_copy and self._has_room_for_copy:
            state |= {key: copy.deepcopy(state[key]) for key in ("training", "plugins")}
            stream = torch.cuda.Stream(run.device)
            stream.wait_stream(torch.cuda.current_stream(run.device))
            self._writing = WRITER.submit(self._write_on, stream, state)
        else:
            self._write(state)
        self.saved = time.monotonic()

    @functools.cached_property
    def _has_room_for_copy(self) -> bool:
        """Whether the state is on a GPU on which all tensors would fit a second time, also at the peak so far.

        It is asked only once, after some steps: later, the first copy is part of the peak.
        """
        run = self.recorder.run
        if run.device == "cpu" or run.processes > 1:
            return False
        released = torch.cuda.max_memory_reserved(run.device) - torch.cuda.memory_reserved(run.device)
        return bool(ROOM * torch.cuda.memory_allocated(run.device) < torch.cuda.mem_get_info(run.device)[0] - released)

    def wait(self) -> None:
        """Wait for the checkpoint that is being written, if there is one, and raise the error of its thread."""
        writing, self._writing = self._writing, None
        if writing:
            writing.result()

    def _collect_state(self, span: int, done: int) -> dict[str, Any]:
        """Return the content of a checkpoint, with what reports show of the run so far."""
        recorder = self.recorder
        glance = self.training.glance(recorder.gradients)
        recorder.saved = archive.portable_summary(recorder.summarise(UNFINISHED, {"gradients": recorder.gradients}))
        return {
            "format": FORMAT,
            "identity": f"{recorder.run.hash} {recorder.code}",
            "commit": provenance.describe_process()["commit"],
            "images": self.images,
            "unordered_images": self._unordered_images,
            "training": self.training.state(),
            "plugins": self.plugins.save(),
            "span": span,
            "done": done,
            "rows": [*recorder.rows],
            "seconds": recorder.seconds,
            "resumed": recorder.resumed,
            "settings": migrations.drop_personal(recorder.run.settings()),
            "summary": recorder.saved,
            "latest": to_rows(glance, recorder.seconds) if glance else [],
        }

    def _write_on(self, stream: torch.cuda.Stream, state: dict[str, Any]) -> None:
        with torch.cuda.stream(stream):
            self._write(state)
        state.clear()  # before `wait` returns, or the next copy could come beside this one

    def _write(self, state: dict[str, Any]) -> None:
        self.latest = save_checkpoint(state, self.folder, self.latest)
        checkpoints.write_progress(self.latest, state)


def save_checkpoint(state: dict[str, Any], folder: Path, previous: Path | None = None) -> Path:
    """Write a checkpoint in place of all but the `previous` one. It gets its name once its content is on disk."""
    checkpoints.discard_checkpoints(folder, but=previous)
    new = folder / checkpoints.TEMPORARY_NAME
    new.open("wb").close()  # raises a specific error if the file cannot be written; torch.save does not
    torch.save(state, new)
    integrity.flush(new)
    whole = new.replace(folder / checkpoints.checkpoint_name(new))
    integrity.flush(folder)
    return whole

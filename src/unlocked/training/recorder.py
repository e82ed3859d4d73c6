"""Records the measurements of a run, and catches the signals that stop it.

`Recorder.log` passes each measurement to the record, to W&B and to the terminal. `Stop` turns signals into a flag.
"""

import contextlib
import gc
import itertools
import math
import resource
import signal
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import FrameType
from typing import Any

import pandas as pd
import torch

from unlocked._utils.console import tell_workflow
from unlocked.analysis.curve_check import Commentary, is_published
from unlocked.compilation import FastPath
from unlocked.papers.base import Measurement
from unlocked.papers.run import Run
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.plugin_code import list_read_in_training
from unlocked.store import images, provenance, record
from unlocked.store.checkpoints import describe_progress, find_pause
from unlocked.tracking.logger import Mirror
lazy from unlocked.vision.data import Dataset

CLEAR_REFS = Path("/proc/self/clear_refs")  # Linux: writing 5 sets the peak to the present resident memory


class Stop:
    """Turns SIGTERM and SIGINT into a flag.

    A training checks it between steps, so that it can save a checkpoint before it stops.
    """

    requested: int | None = None
    deadline: float | None = None  # the `time.time()` at which trainings pause

    def __enter__(self) -> Stop:
        self._before = {
            number: signal.signal(number, self._handle_signal) for number in (signal.SIGTERM, signal.SIGINT)
        }
        return self

    def __exit__(self, *exception: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _handle_signal(self, number: int, frame: FrameType | None) -> None:
        if self.requested is not None and number == signal.SIGINT:  # a second Ctrl-C does not wait for the checkpoint
            raise KeyboardInterrupt
        self.requested = number


def to_rows(measured: Measurement, seconds: float) -> list[dict[str, Any]]:
    """Return the rows of the history for an evaluation that was made after so many seconds."""
    position = {name: getattr(measured, name) for name in ("step", "epoch", "virtual_time")} | {"wall_time": seconds}
    rows: list[dict[str, Any]] = []
    for metric, value in measured.metrics.items():
        values = [(-1, value)] if isinstance(value, (int, float)) else enumerate(value)
        rows += [position | {"metric": metric, "index": index, "value": float(number)} for index, number in values]
    return rows


def final_metrics(rows: Iterable[Mapping[str, Any]]) -> dict[str, float | None]:
    """Return the last value of every metric of the whole run; None if it is not finite."""
    last = {row["metric"]: row["value"] for row in rows if row["index"] < 0}
    return {name: value if math.isfinite(value) else None for name, value in last.items()}


def _compare_with_guessing(rows: Iterable[Mapping[str, Any]], run: Run, fewest: int) -> str:
    """Return a warning if the last `fewest` or more training losses are above that of random guessing."""
    guessing = math.log(run.data.description.classes)
    losses = [row for row in rows if row["metric"] == "train_loss" and row["step"]]
    above = [*itertools.takewhile(lambda row: row["value"] > guessing, reversed(losses))]
    if len(above) < fewest:
        return ""
    loss = f"the training loss ({above[0]['value']:.3g}) is above that of guessing ({guessing:.3g})"
    return f"{loss} since epoch {above[-1]['epoch']:.3g}"


class Recorder:
    """Collects the history of a run, copies it to W&B, and writes the record at the end."""

    def __init__(
        self, folder: Path, run: Run, data: Dataset, items: Iterable[str] = (), stop: Stop | None = None
    ) -> None:
        self.folder = folder
        self.run = run
        self.stop = stop or Stop()
        self.code = run.code
        self.data = data
        self.fast_path: FastPath | None = None
        self.saved: dict[str, Any] | None = None  # the summary in the latest checkpoint
        self.begin_leg(0)
        self.rows: list[dict[str, Any]] = []
        self.started = time.perf_counter()
        self.resumed = 0
        self._estimate = run.estimate()
        self.total = self._estimate.gradients
        self._last_gradient = find_pause(run) or self.total  # at which the run pauses or ends
        reset_peak_memory(run.device)
        record.partial_folder(folder).mkdir(parents=True, exist_ok=True)
        items = tuple(items)
        self._mirror = Mirror(run, folder, items)
        self._commentary = Commentary(run) if is_published(run, items) else None

    @property
    def seconds(self) -> float:
        """Seconds spent on this run, including the time before an interruption."""
        return time.perf_counter() - self.started

    def begin_leg(self, gradients: int) -> None:
        """Record that this process starts or resumes the run after this many gradients."""
        self.gradients = self._leg_start = gradients
        self._cpu_started = time.process_time()
        self._timed_seconds = 0.0
        self._timed_gradients = 0
        self._from_small = bool(self.saved and self.saved.get("small"))
        self._legs = self.saved["provenance"]["legs"] if self.saved else []
        for leg in self._legs[-1:]:  # a checkpoint of an earlier release knows only its last evaluation
            leg["steps"][1] = gradients

    def count_step(self, gradients: int, seconds: float) -> None:
        """Note a step that ends at so many gradients. The first of a leg is not timed: it compiles and allocates."""
        if self.gradients > self._leg_start:
            self._timed_seconds += seconds
            self._timed_gradients += gradients - self.gradients
        self.gradients = gradients

    def _list_durations(self) -> dict[str, float]:
        durations = (self.saved or {}).get("durations", {}) | {"wall_seconds": round(self.seconds, 3)}
        if self._timed_gradients:
            durations["gradient_seconds"] = self._timed_seconds / self._timed_gradients
        return dict(durations)

    def _describe_leg(self) -> dict[str, Any]:
        return {
            "steps": [self._leg_start, self.gradients],
            **provenance.describe_process(),
            "device": provenance.name_device(self.run.device),
            "step": str(self.fast_path or "plain"),
            "threads": self.run.runtime.threads,
            "cpu_seconds": round(time.process_time() - self._cpu_started, 3),
            "from_small_state": self._from_small,
        }

    def log(self, measured: Measurement) -> None:
        """Record an evaluation. Metrics of single workers or blocks are sequences in the order of their index."""
        self._add(measured, is_evaluated=True)
        if warning := _compare_with_guessing(self.rows, self.run, fewest=1 if measured.step >= self.total else 2):
            self._remark(f"does not learn: {warning}")

    def log_recent(self, measured: Measurement) -> None:
        """Record a measurement of the latest training batches."""
        self._add(measured, is_evaluated=False)

    def _add(self, measured: Measurement, is_evaluated: bool) -> None:
        rows = to_rows(measured, self.seconds)
        self.rows += rows
        self._mirror_rows()
        text = " ".join(f"{row['metric']}={row['value']:.4g}" for row in rows if row["index"] < 0)
        print(f"{self.folder.name} {measured.step}/{self.total} {text}", flush=True)
        self._tell_progress(measured)
        for line in self._commentary.list_lines(self.rows, is_evaluated) if self._commentary else ():
            self._remark(line)

    def _tell_progress(self, measured: Measurement) -> None:
        name = self.folder.name
        gradients = max(1, self._last_gradient - self._leg_start)
        seconds = self._estimate.seconds * gradients / max(1, self.total)
        tell_workflow(run=name, share=(measured.step - self._leg_start) / gradients, seconds=seconds)
        if (accuracy := measured.metrics.get("test_accuracy")) is not None:
            share = measured.step / max(1, self.total)
            tell_workflow(run=name, remark=f"has a test accuracy of {accuracy:.1%} after {share:.1%} of its steps")

    def _remark(self, text: str) -> None:
        print(f"{self.folder.name} {text}", flush=True)
        tell_workflow(run=self.folder.name, remark=text)

    def _mirror_rows(self) -> None:
        if self.rows:  # some runs measure nothing before their first step
            self._mirror.send(self.rows, self.resumed > 0)

    def summarise(self, status: str, counts: Mapping[str, Any]) -> dict[str, Any]:
        """Return the summary of the record. An unfinished run has no final metrics."""
        return {
            "run_id": self.run.id,
            "config_hash": self.run.hash,
            "status": status,
            "metrics": {} if status == UNFINISHED else final_metrics(self.rows),
            "counts": dict(counts),
            "durations": self._list_durations(),
            "peak_memory_mb": peak_memory_mb(self.run.device),
            **({"peak_gpu_memory_mb": peak} if (peak := peak_gpu_memory_mb(self.run.device)) else {}),
            "provenance": {
                **provenance.describe_process(),
                "threads": self.run.runtime.threads,
                "seed": self.run.seed,
                "code": self.code,
                "data": images.get_data_provenance(self.data),
                "resumed": self.resumed,
                "legs": [*self._legs, self._describe_leg()],
                **({"plugins": plugins} if (plugins := [*map(str, self.run.list_plugins())]) else {}),
                **({"plugin_files": files} if (files := self._list_plugin_files()) else {}),
            },
        }

    def _list_plugin_files(self) -> dict[str, str]:
        earlier = self.saved["provenance"].get("plugin_files", {}) if self.saved else {}
        return {**list_read_in_training(self.run.list_plugins()), **earlier}

    def describe_saved(self) -> str:
        """Return how far the latest checkpoint has come, e.g. `epoch 12 of 100`."""
        return describe_progress(self.run, self.saved["counts"]["gradients"] if self.saved else 0)

    def pause(self) -> None:
        """Say how far the latest checkpoint has come, and close the W&B run."""
        print(f"{self.folder.name} is paused: {self.describe_saved()}", flush=True)
        self.close(0, {"status": UNFINISHED})

    def finish(self, status: str, counts: Mapping[str, Any], reason: str = "") -> None:
        """Write the record and close the W&B run."""
        if not reason and (reason := _compare_with_guessing(self.rows, self.run, fewest=1)):
            tell_workflow(stuck=self.folder.name)
        summary: dict[str, Any] = self.summarise(status, counts) | ({"reason": reason} if reason else {})
        record.write(self.folder, self.run, pd.DataFrame(self.rows, columns=list(record.HISTORY)), summary)
        self._mirror_rows()  # needed if a resumed run diverges before its next evaluation
        self.close(0, {"status": status, **summary["metrics"]})

    def close(self, exit_code: int, final: Mapping[str, Any]) -> None:
        """Close the W&B run. An unfinished run continues from its checkpoint in a later call."""
        self._mirror.close(exit_code, final)


def reset_peak_memory(device: str) -> None:
    """Reset the measured peak memory, because a process can train several runs.

    The peak of resident memory can only be reset on Linux.
    """
    with contextlib.suppress(OSError):
        CLEAR_REFS.write_text("5")
    if device.startswith("cuda") and torch.cuda.is_initialized():  # else there is no peak, and torch raises an error
        gc.collect()  # the graphs of an earlier run hold their memory until then
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats(device)


def peak_memory_mb(device: str) -> float:
    """Return the peak resident memory of this process in MiB, plus the peak allocation on the GPU if one is used."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)
    return round(peak + peak_gpu_memory_mb(device), 1)


def peak_gpu_memory_mb(device: str) -> float:
    return round(torch.cuda.max_memory_allocated(device) / 2**20, 1) if device.startswith("cuda") else 0.0

"""Helpers that compare the results of two trainings or two workflow runs, ignoring times."""

import json
from pathlib import Path
from typing import Any

import pandas as pd
import pytest

from unlocked.errors import Interrupted
from unlocked.papers.run import Run
from unlocked.store import integrity, record
from unlocked.store.record import Record
from unlocked.training import runner
from unlocked.training.recorder import Stop


class StopAfter:
    """A stop flag, as set by signals in a real run, that requests a stop after it has been read `reads` times."""

    deadline = None

    def __init__(self, reads: int) -> None:
        self.left = reads

    @property
    def requested(self) -> int | None:
        self.left -= 1
        return 15 if self.left < 0 else None


def train_here(run: Run, results: Path, data: Any, stop: Any = None) -> Record:
    """Train a run on data that is already loaded, and return its record."""
    runner.train_one(run, results, data, (), stop or Stop())
    return record.load(integrity.folder_of(results, run))


def of_other_code(folder: Path) -> None:
    """Change a record so that it looks as if another version of the code had written it."""
    path = folder / "summary.json"
    summary = json.loads(path.read_text())
    summary["provenance"]["code"] = "older"
    path.write_text(json.dumps(integrity.seal_summary(summary, folder)))


def assert_survives_stops(run: Run, data: Any, folder: Path, stops: int = 2) -> None:
    """Check that a run that is stopped between evaluations and continued leaves the record of an uninterrupted run."""
    for _ in range(stops):
        with pytest.raises(Interrupted):
            train_here(run, folder / "stopped", data, StopAfter(1))
    continued, whole = (train_here(run, folder / place, data) for place in ("stopped", "whole"))
    assert continued.summary["provenance"]["resumed"] == stops
    assert not record.partial_folder(continued.folder).exists()
    assert_same_record(continued, whole)


def assert_same_record(ours: Record, theirs: Record) -> None:
    """Check that two records have bit-identical results. Only times, memory and provenance may differ."""
    for part in ("run_id", "status", "metrics", "counts", "config_hash"):
        assert ours.summary[part] == theirs.summary[part]
    histories = [one.history.drop(columns="wall_time") for one in (ours, theirs)]
    pd.testing.assert_frame_equal(*histories, check_exact=True)


def assert_same_records(found: Path, expected: Path) -> None:
    """Check that two folders contain records of the same runs with identical results."""
    ours, theirs = (list(map(record.load, record.load_all(folder)["folder"])) for folder in (found, expected))
    assert ours
    for one, other in zip(ours, theirs, strict=True):
        assert_same_record(one, other)


def assert_same_items(found: Path, expected: Path) -> None:
    """Check that the data files (CSV) of all figures and tables in two folders are identical."""
    ours, theirs = (
        {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*.csv")} for folder in (found, expected)
    )
    assert ours == theirs
    assert ours

"""Scores the trials of a study by the measure that its tuning serves."""

import math
from collections.abc import Iterable
from pathlib import Path

from unlocked.planning.study import Study
from unlocked.store import record


def read_scores(study: Study, folders: Iterable[Path]) -> dict[str, float]:
    """Return the scores of the trials that have these records."""
    runs = record.to_frames(record.load_readable(folders)).runs
    runs = runs[runs.index.isin(study.trials)]
    return {str(name): math.nan if run["diverged"] else 100 * run["test_accuracy"] for name, run in runs.iterrows()}

"""Scores the trials of a study by the measure that its tuning serves."""

import math
from collections.abc import Iterable
from pathlib import Path

from unlocked.items.frames import Frames
from unlocked.planning.study import Score, Study, StudyFile
from unlocked.planning.study_measures import TO_TARGET, is_rising
from unlocked.report.study_values import ACCURACY, add_costs, measure_runs
from unlocked.store import record


def score_runs(file: StudyFile, frames: Frames) -> dict[str, Score]:
    """Return the score of each run. The frames are from `add_costs`."""
    measure = file.tuned_measure
    results = measure_runs(frames, measure, file.target)
    merit = (results["value"] * (1 if is_rising(measure) else -1)).fillna(-math.inf).mask(results["missed"], 0.0)
    progress = measure_runs(frames, ACCURACY, {})["value"]
    for metric in file.target if measure.endswith(TO_TARGET) else ():
        rows = frames.rows(metric)
        best = (rows["value"] * (1 if is_rising(metric) else -1)).groupby(rows["run"]).max()
        progress = best.reindex(progress.index).fillna(progress)
    scores = map(Score, 1.0 - results["missed"], merit, progress, strict=True)
    return dict(zip(frames.runs.index, scores, strict=True)) | dict.fromkeys(frames.diverged, Score())


def read_scores(study: Study, folders: Iterable[Path]) -> dict[str, Score]:
    """Return the scores of the trials that have these records."""
    return score_runs(study.file, add_costs(record.to_frames(record.load_readable(folders))))

"""Compares runs of forward gradients with the published curves: during the training, and afterwards."""

import functools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pandas as pd

from unlocked.items.cell import TableCell
from unlocked.papers.forward_gradient import curve_distances, published_curves
from unlocked.papers.forward_gradient.curve_distances import AGREES, DIFFERS, NOT_JUDGED, TOLERANCE
from unlocked.papers.forward_gradient.plotted import FIGURES, has_papers_size
from unlocked.papers.run import Run
from unlocked.planning import shipped_files
from unlocked.planning.config import CONFIGS, read_yaml
from unlocked.planning.differences import list_differences
from unlocked.planning.schema import expand_grid
from unlocked.settings import flatten
from unlocked.store import archive
from unlocked.store.checkpoints import COMPARISON_PHRASE
from unlocked.store.record import Record, to_frames

PAPER = "forward_gradient"
POOLED = "resnet18_8"  # seeds of the other net were added because of a miss, and must not widen the tolerance


def is_published(run: Run, items: Iterable[str]) -> bool:
    """Return whether the paper plots a run's curves, given the items that read it."""
    settings = flatten(run.identity())
    is_plotted = any(name in FIGURES for name in items) and has_papers_size(settings)
    return is_plotted and not published_curves.select_published(settings).empty


@functools.cache
def load_shipped() -> list[Record]:
    """Return the shipped runs of the experiments whose curves the paper plots. No sheet has a say in that."""
    entries = read_yaml(CONFIGS / PAPER / "items.yaml")
    grids = (grid for name in FIGURES for grid in entries[name.removeprefix(f"{PAPER}_")]["experiments"])
    curves = [TableCell("", point, "accuracy", "") for grid in grids for point in expand_grid(grid)]

    def is_plotted(record: Record) -> bool:
        settings = flatten(record.run.identity())
        has_curves = is_published(record.run, FIGURES)
        return has_curves and any(not list_differences(PAPER, curve, settings) for curve in curves)

    packs = shipped_files.list_packs(shipped_files.PARTIAL / "paper" / shipped_files.TABLE)
    latest = {record.run_id: record for pack in packs for record in archive.read_as_trained(pack, Path())}
    return list(filter(is_plotted, latest.values()))


def list_first_epochs() -> list[Record]:
    """Return the shipped runs on which the check rests: those in float32, so that no seed counts twice."""
    return [record for record in load_shipped() if record.run["runtime.precision"] == "float32"]


@functools.cache
def measure_shipped_seeds() -> dict[tuple[str, int], float]:
    return curve_distances.measure_seeds(
        to_frames(record for record in list_first_epochs() if record.run["model.name"] == POOLED)
    )


def pair_points(history: pd.DataFrame, run: Run) -> pd.DataFrame:
    """Return the points of a history beside those that are published for a run."""
    return curve_distances.pair_points(history, flatten(run.identity()), measure_shipped_seeds())


def format_points(points: pd.DataFrame) -> str:
    """Return e.g. `training loss 2.109 (2.135); cosine, block 0: 0.0001 (0.0001), block 3: 0.0012 (0.0011)`."""
    parts = []
    for metric, rows in points.groupby("metric", sort=False):
        digits = 4 if metric == "cosine" else 3
        pairs = [
            (f", block {row.block}:" if row.block >= 0 else "") + f" {row.ours:.{digits}f} ({row.published:.{digits}f})"
            for row in rows.itertuples()
        ]
        parts.append(published_curves.QUANTITIES[metric] + "".join(pairs))
    return "; ".join(parts)


def state_verdict(distances: pd.DataFrame) -> str:
    """Return what a run's distances say, as the end of a sentence about the run."""
    verdict = curve_distances.judge_run(distances)
    if verdict == NOT_JUDGED:
        return "is not judged: it has reached no published point for which seeds are shipped"
    steps = f"in its first {distances.loc[distances['verdict'] != NOT_JUDGED, 'step'].max()} steps"
    if verdict == AGREES:
        return f"agrees with the published curves {steps}"
    missed = ", ".join(distances.loc[distances["verdict"] == DIFFERS, "metric"].map(published_curves.QUANTITIES))
    return f"differs from the published curves {steps}, by over {TOLERANCE} times the distance between seeds: {missed}"


@dataclass
class Commentary:
    """Lines for a training's log: on every published point of the first epoch, and then once an epoch."""

    run: Run
    told: int = 0  # the last step that has had its line

    def __post_init__(self) -> None:
        measure_shipped_seeds()  # a damaged file must not end a training that is under way

    def list_lines(self, rows: Sequence[Mapping[str, Any]], is_evaluated: bool) -> list[str]:
        step = rows[-1]["step"] if rows else 0
        if not step or not (is_evaluated or step < published_curves.EPOCH):
            return []
        points = pair_points(pd.DataFrame(rows), self.run)
        latest = points[points["step"] > self.told].drop_duplicates("curve", keep="last")
        lines = [f"{COMPARISON_PHRASE} step {step}: {format_points(part)}" for step, part in latest.groupby("step")]
        self.told = step
        distances = curve_distances.measure_distances(points)
        is_off = latest["seeds"].notna().any() and curve_distances.judge_run(distances) == DIFFERS
        if is_off or step == published_curves.EPOCH:
            lines.append(f"{COMPARISON_PHRASE} so far it {state_verdict(distances)}")
        return lines

"""Finds our ResNet-18 runs on CIFAR-10 for the cells that the papers print, for the manual's tables.

Runs are chosen by their settings and read from the table of runs. They have the scale's seeds, like the runs of every
table, even if a claim has more.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pandas as pd

from unlocked._utils.units import format_fraction, join_words
from unlocked.items._copies import find_other_copies
from unlocked.items.cell import TableCell, matches
from unlocked.items.comparison import NOT_RUN
from unlocked.items.table import NONE
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning.config import RunFactory
from unlocked.report.sources import Sources

ACID_METHODS: Mapping[str, Mapping[str, Any]] = {  # label: settings of the paper's cells
    "all-reduce": {"method": "allreduce"},
    "asynchronous baseline": {"method": "baseline", "graph": "ring"},
    "A²CiD²": {"method": "acid", "graph": "ring"},
}
WORKERS = (16, 64)  # the paper's largest ring without a gain, and its largest ring
_LOCAL = {"guess": "local", "auxiliary": "cnn", "span": None}
FORWARD_METHODS: Mapping[str, Mapping[str, Any]] = {
    "backpropagation": {"item": "table_3", "guess": "global"},
    "local learning": {"item": "table_4", "model.name": "resnet18_8", **_LOCAL},
    "local guess, weights": {"item": "table_3", "space": "weight", **_LOCAL},
    "local guess, activities": {"item": "table_3", "space": "activity", **_LOCAL},
}
_NOISE = {"item": "table_2", "guess": "random", "distribution": "gaussian"}
NOISE = {
    "random guess, weights": {"space": "weight", **_NOISE},
    "random guess, activities": {"space": "activity", **_NOISE},
}


@dataclass(frozen=True)
class Comparison:
    """A published cell and our finished runs of it."""

    cell: TableCell
    runs: tuple[Run, ...]  # one per seed
    accuracies: pd.Series  # final test accuracy in percent, of the runs that did not diverge
    our_note: str = ""  # how our runs depart from the paper's recipe
    their_note: str = ""  # how the published cell departs from ours

    @property
    def ours(self) -> str:
        """Mean and standard deviation, as the tables print them."""
        lost = len(self.runs) - len(self.accuracies)
        notes = [f"({note})" for note in (f"{lost} diverged" * bool(lost), self.our_note) if note]
        return " ".join(filter(None, [format_mean(self.accuracies), *notes])) if self.runs else NOT_RUN

    @property
    def published(self) -> str:
        """The paper's value, in italics; a dash if that is of another experiment than ours."""
        value = " ± ".join(filter(None, (self.cell.value, self.cell.deviation)))
        return NONE if self.their_note else f"*{value}*"


def format_mean(values: pd.Series) -> str:
    """Format mean and standard deviation. A single value has no deviation; without values the text is empty."""
    if values.empty:
        return ""
    return f"{values.mean():.1f}" + (f" ± {values.std():.1f}" if len(values) > 1 else "")


def compare_runs(sources: Sources, cell: TableCell, runs: Iterable[Run]) -> Comparison:
    """Return a cell with those of the runs that are finished, on one copy of their data."""
    known = sources.runs
    groups = {run: run.group for run in runs if run.id in known.runs.index}
    ids = [run.id for run in groups]
    others = find_other_copies(known.runs.loc[ids], pd.Series([*groups.values()], ids), sources.frames.runs.index)
    finished = tuple(run for run in groups if run.id not in others)
    rows = known.runs.reindex(index=[run.id for run in finished], columns=["test_accuracy", "diverged"])
    return Comparison(cell, finished, 100 * rows["test_accuracy"][~rows["diverged"].astype(bool)].astype(float))


def build_runs(sources: Sources, paper: str, experiment: Mapping[str, Any]) -> list[Run]:
    """Return the runs of one of the paper's experiments with the scale's own training settings, one per seed."""
    scale = sources.plan.scale
    run = RunFactory(PAPERS[paper], scale, {}).run(scale.papers[paper].translate(experiment) or {})
    return [replace(run, seed=seed) for seed in scale.seeds]


def _list_cells(sources: Sources, paper: str) -> list[TableCell]:
    cells = sources.plan.item(f"{paper}_agreement").cells
    return [cell for cell in cells if cell.metric == "accuracy" and cell.settings["data.name"] == "cifar10"]


def _find_cell(sources: Sources, paper: str, wanted: Mapping[str, Any]) -> TableCell:
    return next(cell for cell in _list_cells(sources, paper) if matches({**cell.settings, "item": cell.item}, wanted))


def _compare_cell(sources: Sources, cell: TableCell) -> Comparison:
    """Compare a cell with the runs of its table."""
    return compare_runs(sources, cell, (sources.plan.runs[name] for name in cell.runs))


def _find_ring_cells(sources: Sources, workers: int) -> dict[str, TableCell]:
    return {label: _find_cell(sources, "acid", {**own, "workers": workers}) for label, own in ACID_METHODS.items()}


def compare_acid(sources: Sources, workers: int) -> dict[str, Comparison]:
    """Return the methods on a ring of so many workers, by label, with the runs of the paper's table."""
    return {label: _compare_cell(sources, cell) for label, cell in _find_ring_cells(sources, workers).items()}


def compare_narrow_ring(sources: Sources) -> dict[str, Comparison]:
    """Return the methods of `acid_narrow_ring` by label. The paper has no doubled rate on this data set."""
    runs = [sources.plan.runs[name] for name in sources.plan.item("acid_narrow_ring").runs]
    found = {}
    for label, cell in _find_ring_cells(sources, max(WORKERS)).items():
        own = [run for run in runs if run.get("method") == cell.settings["method"]]
        doubled = [run for run in own if run.get("rate") == 2]
        found[label] = compare_runs(sources, cell, (run for run in own if run not in doubled))
        if doubled:
            found[f"{label}, 2 com/∇"] = replace(compare_runs(sources, cell, doubled), their_note="1 com/∇")
    return found


def compare_forward(sources: Sources) -> list[tuple[str, Comparison]]:
    """Return the main methods in 8 blocks with their labels.

    The paper prints noise with the global target only for 16 blocks. These come last. In 8 blocks, noise is listed
    at the paper's learning rate and at that of backpropagation.
    """
    paper = "forward_gradient"
    cells = {label: _find_cell(sources, paper, own) for label, own in FORWARD_METHODS.items()}
    rows = [(label, _compare_cell(sources, cell)) for label, cell in cells.items()]
    usual = build_runs(sources, paper, cells["backpropagation"].settings)[0].get("optim.lr")
    for label, own in NOISE.items():
        cell = _find_cell(sources, paper, own)
        experiment = {**cell.settings, "model.name": "resnet18_8"}
        for rate in dict.fromkeys([build_runs(sources, paper, experiment)[0].get("optim.lr"), usual]):
            found = compare_runs(sources, cell, build_runs(sources, paper, experiment | {"optim.lr": rate}))
            rows.append((label, replace(found, our_note=f"learning rate {rate:g}", their_note="16 blocks")))
    sixteen = {f"{label}, 16 blocks": _find_cell(sources, paper, own) for label, own in NOISE.items()}
    return rows + [(label, _compare_cell(sources, cell)) for label, cell in sixteen.items()]


def describe_setting(runs: Sequence[Run]) -> str:
    """Describe width and length of trainings, e.g. `1/8 of the width, 300 epochs of 6250 images`."""
    widths = [format_fraction(width) for width in sorted({run.get("model.width") for run in runs})]
    epochs = [f"{one:g}" for one in sorted({run.get("optim.epochs") for run in runs})]
    width = "full width" if widths == ["1"] else f"{join_words(widths)} of the width"
    limits = sorted({limit for run in runs if (limit := run.get("data.train_limit"))})
    images = f" of {join_words(map(str, limits))} images" if limits else ""
    return f"{width}, {join_words(epochs)} epochs{images}"

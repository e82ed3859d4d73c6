"""Compares A²CiD² with its baselines on the ring of 64, in every setup in which it was trained.

Nobody chooses the rows. A setup is the runs of one scale that differ from their published experiments in the same way.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from unlocked.analysis import claims
from unlocked.items.cell import TableCell, matches
from unlocked.items.frames import Frames
from unlocked.items.table import NONE, mean_deviation
from unlocked.papers.acid.items.methods import name_method
from unlocked.planning.differences import COPIES, complete_experiment, list_differences
from unlocked.report.labels import Label, label_runs
from unlocked.report.sources import Sources

FIGURE = "acid_ring_of_64"  # its curves are the methods that are compared
PARTS = (("A7", "accuracy"), ("A2", "train_loss"))  # those of the claims whose effects are shown

type Changes = frozenset[tuple[str, Any]]  # the settings in which a run is not the published experiment


@dataclass(frozen=True)
class RingSetup:
    """A row of the table."""

    label: Label  # of its runs of A²CiD²
    seeds: list[int]  # likewise
    accuracies: dict[str, str]  # by method
    parts: list[dict[str, Any]]  # from `claims.describe_part`

    @property
    def cells(self) -> dict[str, str]:
        """The accuracies and the effects as texts, by the header of their column."""
        effects = {"{statistic} ({id}: {claimed})".format_map(part): part["interval"] for part in self.parts}
        return self.accuracies | effects


def list_ring_setups(sources: Sources) -> Iterator[RingSetup]:
    """Yield a scale's setups with finished runs of A²CiD² and of another method, the nearest to the paper's first."""
    plan = sources.plan
    curves = plan.items[FIGURE].curves
    names = (sources.catalogue.choose_shown(name) for name, run in plan.runs.items() if run.get("workers") == 64)
    frames, _ = sources.gather([*dict.fromkeys(names)])
    rows = frames.runs.to_dict("index")
    changes = [_list_changes(curve, rows) for curve in curves]
    (place,) = (index for index, curve in enumerate(curves) if curve.settings["method"] == "acid")
    for setup in sorted(dict.fromkeys(changes[place].values()), key=len):
        filled = [_fill_curve(curve, by_run, setup) for curve, by_run in zip(curves, changes, strict=True)]
        if sum(bool(curve.runs) for curve in filled) > 1:
            runs = [plan.runs[name] for name in filled[place].runs]
            yield RingSetup(
                label_runs([(filled[place], run) for run in runs], sources),
                sorted(run.seed for run in runs),
                {_name_curve(curve): _format_accuracy(curve, frames) for curve in filled},
                [_judge_part(sources, claim, part, filled, frames) for claim, part in PARTS],
            )


def _list_changes(curve: TableCell, rows: Mapping[str, Mapping[str, Any]]) -> dict[str, Changes]:
    """Return the changes of each run that has a curve's data set, method, graph, workers and rate."""
    return {
        name: frozenset((one.setting, one.ours) for one in list_differences("acid", curve, row))
        for name, row in rows.items()
        if matches(row, curve.settings)
    }


def _fill_curve(curve: TableCell, by_run: Mapping[str, Changes], setup: Changes) -> TableCell:
    """Return a curve with the runs that have a setup's changes, as far as these have an effect on its method."""
    settings = {*complete_experiment("acid", curve), COPIES}
    # Without mixing, a gradient is taken at the same weights under `event` as under the published `stored`.
    idle = set() if curve.settings["method"] == "acid" else {("gradient_read", "event")}
    wanted = {change for change in setup if change[0] in settings} - idle
    runs = tuple(name for name, changes in by_run.items() if changes - idle == wanted)
    return replace(curve, runs=runs, possible=runs)


def _name_curve(curve: TableCell) -> str:
    return name_method(curve.settings["method"], curve.settings.get("rate"))


def _format_accuracy(curve: TableCell, frames: Frames) -> str:
    if not curve.runs:
        return NONE
    summary = frames.where(frames.runs.index.isin(curve.runs)).summary(["method"], "test_accuracy")
    return mean_deviation("test_accuracy")(summary.iloc[0])


def _judge_part(sources: Sources, key: str, name: str, curves: Sequence[TableCell], frames: Frames) -> dict[str, Any]:
    claim = sources.plan.claims[key]
    return claims.describe_part(claims.judge_part(claim, name, frames, claim.parts[name].find_pairs(curves)))

"""The catalogue of runs: what there is of each, where, and what the rest would cost. Needs no pandas or torch."""

from __future__ import annotations

import functools
import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from unlocked._utils import paths
from unlocked.errors import SettingError
from unlocked.papers.run import Run
from unlocked.planning import _shipped
from unlocked.planning.config import read_yaml
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.plugin_code import UNREADABLE
from unlocked.store import checkpoints, integrity, migrations, provenance

STARTING = 0.5  # estimated core seconds that a training's job takes besides the training


def was_shipped(item: Item, scale: str, figures: Path = paths.FIGURES) -> bool:
    """Return whether the files of an item were shipped. For scales that take days, only finished items were."""
    return _shipped.find_file(paths.writable_path(figures), item.stem(Path(), scale).with_suffix(".csv")).is_file()


def can_draw(item: Item, runs: Collection[str]) -> bool:
    """Return whether some runs are enough for an item: cells and claims need none, curves one, the rest all theirs."""
    if item.curves:
        return any(name in runs for name in item.possible_runs)
    return bool(item.cells) or item.paper == CLAIMS or all(name in runs for name in item.runs)


@dataclass(frozen=True)
class Entry:
    """What there is of a run. A stale one is damaged, or was made by code that gives other results."""

    state: Literal["missing", "unfinished", "finished", "stale"]
    place: Path | None = None  # its record, its checkpoint, or the table of runs with which it was packed
    gradients: int = 0  # of an unfinished run


class Catalogue:
    """The records and checkpoints in `results`, and the runs that were shipped or packed into `figures`."""

    def __init__(self, plan: Plan, results: Path, figures: Path = Path(os.devnull)) -> None:
        self.runs = plan.possible_runs
        self.results = results
        summaries = (results / plan.scale.name).glob("*/*/summary.json")
        self.recorded = {path.parent.name for path in summaries} & self.runs.keys()  # whether valid or not
        self.table = _shipped.find_table(figures, plan.scale)
        files = (results / plan.scale.name).glob("*/*/checkpoint-*.pt")
        self.begun = {path.parent.stem for path in files} & self.runs.keys()
        self.packed: dict[str, float] = {}  # finished runs, with their seconds
        self._listed: dict[str, Entry] = {}  # what the tables say
        for table in _shipped.list_tables(figures, plan.scale):
            self._read_table(table)
        self.list_saved = functools.cache(lambda name: checkpoints.list_saved(self.folder(name)))
        self.is_valid = functools.cache(lambda name: integrity.is_valid(self.folder(name), self.runs[name]))
        self._slowness = functools.cache(self._measure_slowness)

    def _read_table(self, table: Path) -> None:
        self.packed |= _shipped.read_seconds(table)
        self._listed |= dict.fromkeys(_shipped.read_seconds(table), Entry("finished", table))
        for name, gradients in _shipped.read_unfinished(table).items():
            if name not in self.packed and gradients >= self._listed.get(name, Entry("missing")).gradients:
                self._listed[name] = Entry("unfinished", table, gradients)

    def look_up(self, name: str) -> Entry:
        """Return the best that there is of a run. A record here comes before a packed one, even if it is stale."""
        if name in self.recorded and self.is_valid(name):
            return Entry("finished", self.folder(name))
        listed = (
            Entry("stale", self.folder(name)) if name in self.recorded else self._listed.get(name, Entry("missing"))
        )
        if listed.state == "finished" and self.runs[name].list_plugins():  # a user's code may have changed since
            listed = Entry("stale", listed.place)
        saved = self.find_checkpoint(name)
        if saved and listed.state != "finished" and saved.gradients >= listed.gradients:
            return Entry("unfinished", saved.path, saved.gradients)
        if listed.state == "missing" and name in self.begun:
            return Entry("stale", self.folder(name))
        return listed

    def is_superseded(self, name: str) -> bool:
        """Return whether a run's stored result must not be shown: it is trained anew, or its plugin was edited."""
        if name in self.unfinished:
            return True
        run = self.runs.get(name)
        if run is None or name not in self.recorded or not run.list_plugins():
            return False
        if UNREADABLE in run.code:  # never valid, and trained at every call
            return Path(f"{self.folder(name)}{checkpoints.PARTIAL}").exists()
        return not self.is_valid(name)

    def find_checkpoint(self, name: str) -> checkpoints.Saved | None:
        """Return the checkpoint from which a run would go on here."""
        saved = self.list_saved(name) if name in self.begun else ()
        return next((one for one in saved if one.fits(self.runs[name])), None)

    @functools.cached_property
    def unfinished(self) -> dict[str, str]:
        """How far each unfinished run has come, e.g. `epoch 12 of 100`."""
        names = sorted(self.begun | (self._listed.keys() - self.packed.keys()) & self.runs.keys())
        entries = ((name, entry) for name in names if (entry := self.look_up(name)).state == "unfinished")
        return {name: checkpoints.describe_progress(self.runs[name], entry.gradients) for name, entry in entries}

    @property
    def known(self) -> set[str]:
        """The runs of which there is anything to show."""
        return self.recorded.union(self.packed, self.unfinished)

    def find_stretch(self, name: str) -> tuple[float, float]:
        """Return the shares of a run that are done here, and that will be when it pauses or ends."""
        total = checkpoints.count_gradients(self.runs[name])
        done = saved.gradients if (saved := self.find_checkpoint(name)) else 0
        return min(done, total - 1) / total, (checkpoints.find_pause(self.runs[name]) or total) / total

    def folder(self, name: str) -> Path:
        """Return the folder of a run's record."""
        return integrity.folder_of(self.results, self.runs[name])

    def has_result(self, name: str) -> bool:
        """Return whether a run needs no training: its record is valid or, without one, it was shipped."""
        return self.look_up(name).state == "finished"

    def list_drawable(self, item: Item) -> set[str]:
        """Return the runs from which an item can be drawn. If it was not packed with them, they may lack histories."""
        return self.recorded.union(
            self.unfinished if item.config.over_time else (),
            self.packed if was_shipped(item, self.table.parent.name, self.table.parents[1]) else (),
        )

    def estimate_seconds(self, name: str) -> float:
        """Return the time for what is left of a run, corrected by how long finished runs took against estimates."""
        run = self.runs[name]
        slowness = self._slowness(run.paper, run.device, run.runtime.threads, bool(run.decoding_seconds(1)))
        first, last = self.find_stretch(name)
        return max(0.0, last - first) * run.estimate().seconds * slowness + STARTING

    def _measure_slowness(self, paper: str, device: str, threads: int, decodes: bool) -> float:
        """Return measured over estimated time of a paper's runs on this processor and device, else of shipped ones.

        The time to decode images depends on the size of this machine's copies. So runs that do it count only for
        each other, and shipped ones not at all.
        """
        alike = {
            name: run
            for name, run in self.runs.items()
            if (run.paper, run.device, bool(run.decoding_seconds(1))) == (paper, device, decodes)
        }
        timed = [pair for name in sorted(self.recorded & alike.keys()) for pair in self._time_here(name, threads)]
        if not timed and device == "cpu" and not decodes:
            timed = [(run, self.packed[name]) for name, run in alike.items() if self.packed.get(name)]
        estimated = sum(run.estimate().seconds for run, _ in timed)
        return sum(seconds for _, seconds in timed) / estimated if estimated else 1.0

    def _time_here(self, name: str, threads: int) -> Iterator[tuple[Run, float]]:
        """Yield a recorded run with its seconds, if it was completed under today's conditions."""
        run = self.runs[name]
        with suppress(OSError, ValueError, KeyError, TypeError, SettingError):  # damaged records are trained again
            summary = migrations.read_stored_summary(self.folder(name))
            made = summary["provenance"]
            device = read_yaml(self.folder(name) / "config.yaml")["runtime"]["device"].partition(":")[0]
            is_mixed = len({(leg["device"], leg["threads"]) for leg in made.get("legs", ())}) > 1
            is_here = device != "cpu" or made["hardware"]["processor"] == provenance.processor_name()
            if (
                is_here
                and not is_mixed
                and (summary["status"], device, made["threads"]) == ("completed", run.runtime.kind, threads)
            ):
                yield run, summary["durations"]["wall_seconds"]

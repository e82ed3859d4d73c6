"""The catalogue of runs: what there is of each, where, and what the rest would cost. Needs no pandas or torch."""

import functools
import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from unlocked._utils import csv_reader, paths
from unlocked.errors import SettingError
from unlocked.papers.run import Run
from unlocked.planning import shipped_files
from unlocked.planning.config import read_yaml
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.plugin_code import UNREADABLE
from unlocked.store import checkpoints, images, integrity, migrations, provenance
from unlocked.store.folders import CHECKPOINT, RECORD, list_folders
from unlocked.store.remarks import find_remark

START_UP_SECONDS = 0.5  # estimated core seconds that a training's job takes besides the training


def find_folder(results: Path, run_id: str) -> Path | None:
    return next((folder for folder in list_folders(results) if folder.name == run_id), None)


def was_shipped(item: Item, scale: str, figures: Path = paths.FIGURES) -> bool:
    """Return whether the files of an item were shipped. For scales that take days, only finished items were."""
    return shipped_files.find_file(paths.writable_path(figures), item.stem(Path(), scale).with_suffix(".csv")).is_file()


def can_draw(item: Item, runs: Collection[str]) -> bool:
    """Return whether `runs` suffice to draw an item. Cells and claims need none, curves one, other items all."""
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
        self.results = results
        self.table = shipped_files.find_table(figures, plan.scale)
        self.list_tables = functools.partial(shipped_files.list_tables, figures, plan.scale)
        rows = [
            (row, table)
            for table in self.list_tables()
            for _, row in csv_reader.read_rows(table, "table of runs", ("run", "seconds"), ("seconds", "gradients"))
        ]
        recorded, begun = (
            {path.name for path in list_folders(results, plan.scale.name, [file])} for file in (RECORD, CHECKPOINT)
        )
        variants = plan.find_variants([*recorded, *begun, *(row["run"] for row, _ in rows)])
        self.variants = {name: [run.id for run in runs] for name, runs in variants.items()}  # in lower precisions
        self.runs = plan.possible_runs | {run.id: run for runs in variants.values() for run in runs}
        self.recorded = recorded & self.runs.keys()  # or stale
        self.begun = begun & self.runs.keys()
        self.packed: dict[str, float] = {}  # finished runs that can be shown, with their seconds on a CPU or 0
        self._listed: dict[str, Entry] = {}  # what the tables say
        shipped = shipped_files.read_seconds(shipped_files.find_table(Path(os.devnull), plan.scale))
        for row, table in rows:
            self._add_row(row, table, row["run"] in shipped)
        self.list_saved = functools.cache(lambda name: checkpoints.list_saved(self.folder(name)))
        self.is_valid = functools.cache(lambda name: integrity.is_valid(self.folder(name), self.runs[name]))
        self._slowness = functools.cache(self._measure_slowness)

    def list_packs(self) -> list[Path]:
        """Return the packs that belong to the tables of runs. Later packs override earlier ones."""
        return [
            path
            for table in dict.fromkeys([*self.list_tables(), self.table])
            for path in shipped_files.list_packs(table)
        ]

    def _add_row(self, row: Mapping[str, str], table: Path, is_shipped: bool) -> None:
        """Register a run from a table of runs. Shipped runs count for any code, a user's only for the same code."""
        name = row["run"]
        run = self.runs.get(name)
        code = row["code"] if re.match(r"r\d", row.get("code", "")) else "r0"  # a table cannot tell a fingerprint's age
        is_stale = run is not None and run.runtime.reuse == "same_code" and code != run.code
        has_own_images = run is not None and images.are_own(run)  # only its record tells whether they have changed
        if has_own_images or (is_stale and not (is_shipped and "-" not in code)):
            self.packed.pop(name, None)
            self._listed[name] = Entry("stale", table)
        elif row.get("status") != shipped_files.UNFINISHED:
            self.packed[name] = float(row["seconds"] or 0) if row.get("device", "cpu") == "cpu" else 0.0
            self._listed[name] = Entry("finished", table)
        elif name not in self.packed:
            listed = Entry("unfinished", table, int(float(row["gradients"])))
            self._listed[name] = max(listed, self._listed.get(name, listed), key=lambda entry: entry.gradients)

    def look_up(self, name: str) -> Entry:
        """Return a run's state and place. A local record takes precedence over a packed one, even if it is stale."""
        if name in self.recorded and self.is_valid(name):
            return Entry("finished", self.folder(name))
        listed = (
            Entry("stale", self.folder(name)) if name in self.recorded else self._listed.get(name, Entry("missing"))
        )
        saved = self.find_checkpoint(name)
        if saved and listed.state != "finished" and saved.gradients >= listed.gradients:
            return Entry("unfinished", saved.path, saved.gradients)
        if listed.state == "missing" and name in self.begun:
            return Entry("stale", self.folder(name))
        return listed

    def list_precisions(self, name: str) -> list[str]:
        """Return a run, and those that there are of the same experiment and seed in other precisions."""
        families = ([first, *others] for first, others in self.variants.items())
        return next((family for family in families if name in family), [name])

    def choose_shown(self, name: str) -> str:
        """Return which of `list_precisions` cells show: a finished run before one that has begun, float32 first."""
        states = ["finished", "unfinished", "missing", "stale"]
        return min(self.list_precisions(name), key=lambda other: states.index(self.look_up(other).state))

    def shows_record(self, name: str) -> bool:
        """Return whether tables and figures use a run's record here. They use none that is stale."""
        if name in self.recorded and UNREADABLE in self.runs[name].code:  # never valid, and trained at every call
            return not Path(f"{self.folder(name)}{checkpoints.PARTIAL}").exists()
        return self.is_valid(name)

    def is_superseded(self, name: str) -> bool:
        """Return whether a run's packed result must not be shown: it is stale, or the run is being trained anew."""
        return name in self.unfinished or (name in self._listed and name not in self.packed)

    def find_checkpoint(self, name: str) -> checkpoints.Saved | None:
        """Return the checkpoint from which a run would go on here."""
        saved = self.list_saved(name) if name in self.begun else ()
        return next((checkpoint for checkpoint in saved if checkpoint.fits(self.runs[name])), None)

    @functools.cached_property
    def unfinished(self) -> dict[str, str]:
        """How far each unfinished run has come, e.g. `epoch 12 of 100`."""
        names = sorted(self.begun | (self._listed.keys() - self.packed.keys()) & self.runs.keys())
        entries = ((name, entry) for name in names if (entry := self.look_up(name)).state == "unfinished")
        return {name: checkpoints.describe_progress(self.runs[name], entry.gradients) for name, entry in entries}

    @property
    def known(self) -> set[str]:
        """The ids of the runs that are recorded, packed or unfinished."""
        return self.recorded.union(self.packed, self.unfinished)

    def find_remaining_range(self, name: str) -> tuple[float, float]:
        """Return the fraction of a run that is done, and the fraction at which it will pause or end."""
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
        """Return the runs with which an item can be drawn. Runs packed for other items may lack histories."""
        return set(filter(self.shows_record, self.recorded)).union(
            self.unfinished if item.config.over_time else (),
            self.packed if was_shipped(item, self.table.parent.name, self.table.parents[1]) else (),
        )

    def estimate_seconds(self, name: str) -> float:
        """Return the time for what is left of a run, corrected by how long finished runs took against estimates."""
        run = self.runs[name]
        slowness = self._slowness(run.paper, run.device, run.runtime.threads, bool(run.decoding_seconds(1)))
        first, last = self.find_remaining_range(name)
        return max(0.0, last - first) * run.estimate().seconds * slowness + START_UP_SECONDS

    def _measure_slowness(self, paper: str, device: str, threads: int, decodes: bool) -> float:
        """Return the ratio of measured to estimated time for a paper's runs on this machine, or else for shipped runs.

        The time to decode images depends on the size of this machine's copies. So runs that do it count only for
        each other, and shipped ones not at all.
        """
        similar = {
            name: run
            for name, run in self.runs.items()
            if (run.paper, run.device, bool(run.decoding_seconds(1))) == (paper, device, decodes)
        }
        timed = [
            pair for name in sorted(self.recorded & similar.keys()) for pair in self._read_local_timing(name, threads)
        ]
        if not timed and device == "cpu" and not decodes:
            timed = [(run, self.packed[name]) for name, run in similar.items() if self.packed.get(name)]
        estimated = sum(run.estimate().seconds for run, _ in timed)
        return sum(seconds for _, seconds in timed) / estimated if estimated else 1.0

    def _read_local_timing(self, name: str, threads: int) -> Iterator[tuple[Run, float]]:
        """Yield a recorded run with its seconds, if it was completed under today's conditions."""
        run = self.runs[name]
        with suppress(OSError, ValueError, KeyError, TypeError, SettingError):  # damaged records are trained again
            summary = migrations.read_stored_summary(self.folder(name))
            origin = summary["provenance"]
            device = read_yaml(self.folder(name) / "config.yaml")["runtime"]["device"].partition(":")[0]
            is_mixed = len({(leg["device"], leg["threads"]) for leg in origin.get("legs", ())}) > 1
            is_here = device != "cpu" or origin["hardware"]["processor"] == provenance.processor_name()
            if (
                is_here
                and find_remark(summary).is_timed
                and not is_mixed
                and (summary["status"], device, origin["threads"]) == ("completed", run.runtime.kind, threads)
            ):
                yield run, summary["durations"]["wall_seconds"]

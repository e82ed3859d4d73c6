"""The one index of records, checkpoints and packs: which copy of a run counts, and what the rest would cost.

Only loading a run needs pandas.
"""

import functools
import json
import os
import re
from collections.abc import Collection, Container, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, get_args

lazy import pandas as pd

from unlocked._utils import paths
from unlocked._utils.atomic import write_atomically
from unlocked.errors import SettingError
from unlocked.papers.run import Run
from unlocked.planning import shipped_files
from unlocked.planning.config import read_yaml
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.plugin_code import UNREADABLE
from unlocked.store import archive, checkpoints, images, integrity, migrations, provenance
from unlocked.store.folders import CHECKPOINT, RECORD, list_folders
from unlocked.store.remarks import find_remark
lazy from unlocked.store.record import HISTORY, Record, load_readable, load_unfinished

START_UP_SECONDS = 0.5  # estimated core seconds that a training's job takes besides the training
State = Literal["stale", "missing", "unfinished", "finished"]  # from the worst to the best
Kind = Literal["nothing", "row", "pack", "checkpoint", "record"]  # likewise; a row has final values, but no history
_EDITED_CODE = re.compile(r"r\d+-")


def find_folder(results: Path, run_id: str) -> Path | None:
    return next((folder for folder in list_folders(results) if folder.name == run_id), None)


def keep_unpacked_rows(table: Path, packed: Container[str]) -> None:
    """Copy a table that is to be written anew, if it has runs that are in no pack. Earlier releases wrote such."""
    if any(migrations.summarise_unpacked_rows(table, packed)):
        kept = table.with_stem(f"{table.stem}-unpacked-{integrity.hash_file(table)[:8]}")
        write_atomically(kept, table.copy)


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
    """A copy of a run. A stale one is damaged, or was made by code that gives other results."""

    state: State = "missing"
    kind: Kind = "nothing"
    place: Path = Path(os.devnull)  # a record's folder, a checkpoint, a pack, or the table that has the row
    summary: dict[str, Any] = field(default_factory=dict, repr=False)  # of all kinds but records
    device: str = ""  # `cpu` or a GPU; of packs and rows

    @property
    def gradients(self) -> int:
        """How far an unfinished run has come; 0 for others."""
        return self.summary["counts"]["gradients"] if self.state == UNFINISHED else 0


def rank_copy(entry: Entry) -> tuple[int, int, int]:
    """Return a sort key that is largest for the copy of a run that counts: the best state, progress and kind."""
    return get_args(State).index(entry.state), entry.gradients, get_args(Kind).index(entry.kind)


class Catalogue:
    """The records and checkpoints in `results`, and the runs that were shipped or packed into `figures`."""

    def __init__(self, plan: Plan, results: Path, figures: Path = Path(os.devnull)) -> None:
        self.results = results
        self.table = shipped_files.find_table(figures, plan.scale)
        tables = shipped_files.list_tables(figures, plan.scale)
        self.packs = [pack for table in tables for pack in shipped_files.list_packs(table)]
        shipped_packs = shipped_files.list_packs(shipped_files.find_table(Path(os.devnull), plan.scale))
        read_lines = functools.cache(lambda pack: dict(archive.read_lines(pack)))
        self.shipped = {name for pack in shipped_packs for name in read_lines(pack.absolute())}
        lines = {pack: read_lines(pack.absolute()) for pack in self.packs}
        in_packs = set[str]().union(*lines.values())
        rows = {
            summary["run_id"]: (path, summary)
            for table in tables
            for path in (*sorted(table.parent.glob(f"{table.stem}-unpacked-*.csv")), table)
            for summary in migrations.summarise_unpacked_rows(path, in_packs)
        }
        recorded, begun = (
            {path.name for path in list_folders(results, plan.scale.name, [file])} for file in (RECORD, CHECKPOINT)
        )
        variants = plan.find_variants([*recorded, *begun, *in_packs, *rows])
        self.variants = {name: [run.id for run in runs] for name, runs in variants.items()}  # in lower precisions
        self.runs = plan.possible_runs | {run.id: run for runs in variants.values() for run in runs}
        self.recorded = recorded & self.runs.keys()  # or stale
        self.begun = begun & self.runs.keys()
        self._unpacked = rows.keys() & self.runs.keys()
        self._packed_copies = self._index_packed(lines, rows)
        best = {name: max(copies, key=rank_copy) for name, copies in self._packed_copies.items()}
        self.packed = {name: entry for name, entry in best.items() if entry.state == "finished"}
        self.list_saved = functools.cache(lambda name: checkpoints.list_saved(self.folder(name)))
        self.is_valid = functools.cache(lambda name: integrity.is_valid(self.folder(name), self.runs[name]))
        self._slowness = functools.cache(self._measure_slowness)

    def _index_packed(
        self, lines: Mapping[Path, Mapping[str, str]], rows: Mapping[str, tuple[Path, dict[str, Any]]]
    ) -> dict[str, list[Entry]]:
        """Return the copies of the plan's runs outside the results. Those of later packs come first, and win ties."""
        copies = {name: [self._judge_packed("row", *rows[name])] for name in self._unpacked}
        for pack in reversed(self.packs):
            for name in lines[pack].keys() & self.runs.keys():
                line = json.loads(lines[pack][name])
                entry = self._judge_packed("pack", pack, line["summary"], line["settings"]["runtime"]["device"])
                copies.setdefault(name, []).append(entry)
        return copies

    def _judge_packed(self, kind: Kind, place: Path, summary: dict[str, Any], device: str = "cpu") -> Entry:
        """Return the entry of a copy outside the results. Shipped runs count for any code, a user's for the same."""
        run = self.runs[summary["run_id"]]
        origin = summary["provenance"]
        is_shipped = run.id in self.shipped and not _EDITED_CODE.match(origin["code"])
        counts = is_shipped or run.runtime.reuse != "same_code" or integrity.has_same_code(origin, run)
        state: State = "unfinished" if summary["status"] == UNFINISHED else "finished"
        if not counts or images.are_own(run):  # only a record tells whether own images have changed
            state = "stale"
        device = ", ".join(dict.fromkeys(filter(None, (leg["device"] for leg in origin.get("legs", ()))))) or device
        return Entry(state, kind, place, summary, device)

    def look_up(self, name: str) -> Entry:
        """Return the copy of a run that counts. While a stale record is being trained anew, no packed copy does."""
        copies = []
        if name in self.recorded:
            copies.append(Entry("finished" if self.shows_record(name) else "stale", "record", self.folder(name)))
        if saved := self.find_checkpoint(name):
            copies.append(Entry("unfinished", "checkpoint", saved.path, saved.summary))
        elif name in self.begun:
            copies.append(Entry("stale", "checkpoint", self.folder(name)))
        if not (saved and name in self.recorded):
            copies += self._packed_copies.get(name, ())
        return max(copies, key=rank_copy) if copies else Entry()

    def load(self, name: str) -> Record | None:
        """Return the copy of a run that counts, finished or not; None if it is missing or stale.

        A packed run has the folder that its record would have. An unfinished one has a folder for each state, so that
        its W&B run never passes for that of another.
        """
        run, folder = self.runs[name], self.folder(name)
        if self.shows_record(name):  # also one of release 0.1.0, whose folder has another name
            return next(load_readable([folder]), None)
        entry = self.look_up(name)
        if entry.state in ("missing", "stale"):
            return None
        if entry.kind == "checkpoint":
            return load_unfinished(checkpoints.Saved(entry.place, None, entry.summary), run)
        if entry.kind == "row":
            return Record(folder, run, pd.DataFrame(columns=list(HISTORY)).astype(HISTORY), entry.summary)
        if entry.state == UNFINISHED:
            folder = self.results / run.scale / UNFINISHED / f"{name}-{entry.gradients}"
        *_, (_, history) = archive.read(entry.place, {name})
        return Record(folder, run, history, entry.summary)

    def list_lacking_history(self, item: Item) -> set[str]:
        """Return the runs of which only a table's row is left, unless the item shows only final accuracies."""
        if item.cells and not item.curves and all(cell.metric == "accuracy" for cell in item.cells):
            return set()
        return {name for name in self._unpacked.intersection(item.possible_runs) if self.look_up(name).kind == "row"}

    def list_precisions(self, name: str) -> list[str]:
        """Return a run, and those that there are of the same experiment and seed in other precisions."""
        families = ([first, *others] for first, others in self.variants.items())
        return next((family for family in families if name in family), [name])

    def choose_shown(self, name: str) -> str:
        """Return which of `list_precisions` cells show: a finished run before one that has begun, float32 first."""
        return max(self.list_precisions(name), key=lambda other: get_args(State).index(self.look_up(other).state))

    def shows_record(self, name: str) -> bool:
        """Return whether tables and figures use a run's record here. They use none that is stale."""
        if name in self.recorded and UNREADABLE in self.runs[name].code:  # never valid, and trained at every call
            return not Path(f"{self.folder(name)}{checkpoints.PARTIAL}").exists()
        return self.is_valid(name)

    def find_checkpoint(self, name: str) -> checkpoints.Saved | None:
        """Return the checkpoint from which a run would go on here."""
        saved = self.list_saved(name) if name in self.begun else ()
        return next((checkpoint for checkpoint in saved if checkpoint.fits(self.runs[name])), None)

    @functools.cached_property
    def unfinished(self) -> dict[str, str]:
        """How far each unfinished run has come, e.g. `epoch 12 of 100`."""
        names = sorted(self.begun | (self._packed_copies.keys() - self.packed.keys()))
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
        return self.is_valid(name) if name in self.recorded else name in self.packed

    def list_drawable(self, item: Item) -> set[str]:
        """Return the runs with which an item can be drawn. Packed ones count only if the item was shipped."""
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
            packed = ((run, self.packed[name]) for name, run in similar.items() if name in self.packed)
            timed = [
                (run, seconds)
                for run, entry in packed
                if entry.device == "cpu" and (seconds := entry.summary["durations"]["wall_seconds"])
                if find_remark(entry.summary).is_timed
            ]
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
            is_alike = (summary["status"], device, origin["threads"]) == ("completed", run.runtime.kind, threads)
            if is_here and is_alike and not is_mixed and find_remark(summary).is_timed:
                yield run, summary["durations"]["wall_seconds"]

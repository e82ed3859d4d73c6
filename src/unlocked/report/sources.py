"""Finds what all reports are made from: a scale's plan, its runs, and the figures and tables that were built.

Figures and tables are described by their `<id>.json` files. The catalogue decides which copy of a run is read.
"""

import json
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property
from pathlib import Path
from typing import Any, NamedTuple

import pandas as pd

from unlocked._utils import paths
from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError, format_with_type
from unlocked.items.copies import find_other_copies, name_copies
from unlocked.items.frames import Frames
from unlocked.items.table import Table
from unlocked.planning import shipped_files
from unlocked.planning.plan import Item, Plan
from unlocked.settings import flatten
from unlocked.store.catalogue import Catalogue
from unlocked.store.integrity import hash_file
from unlocked.store.record import Record, load_latest, to_frames

SHIPPED = "shipped with this version"
EARLIER = "built here earlier"
FIGURES = paths.FIGURES
SUMS = FIGURES / "SHA256SUMS"  # checksums of the shipped tables, for `sha256sum -c`
_LOOKED_UP = ["test_accuracy", "diverged", "wall_seconds", "data_checksum"]


class Duration(NamedTuple):
    seconds: float
    is_estimate: bool


def find_origin(path: Path) -> str:
    """Return where a table of results comes from: `SHIPPED` if it is exactly as released, otherwise `EARLIER`."""
    checksums = SUMS.read_text() if SUMS.is_file() else ""
    return SHIPPED if path.is_file() and hash_file(path) in checksums else EARLIER


def plan_nothing(scale: str, runtime: Mapping[str, Any]) -> Plan:
    """Return an empty plan for a scale that only run files name."""
    plan = Plan("quick", runtime=runtime, only=[])
    plan.scale = replace(plan.scale, name=scale, source=scale, rows=())
    return plan


@dataclass(frozen=True)
class Sources:
    """The folders that reports read, and the plan, to which the cells that were trained beyond it are added."""

    plan: Plan
    results: Path
    figures: Path

    def __post_init__(self) -> None:
        catalogue = self.catalogue
        families = [*map(catalogue.list_precisions, catalogue.variants)]
        shown_for = {name: catalogue.choose_shown(name) for family in families for name in family}
        plan = (self.plan.origin or self.plan).preferring(shown_for, catalogue.runs)
        object.__setattr__(self, "plan", plan.including(catalogue.known))

    @cached_property
    def catalogue(self) -> Catalogue:
        return Catalogue(self.plan.origin or self.plan, self.results, self.figures)

    def found(self, path: str | Path) -> Path:
        """Return the path of a file in the folder of figures or, if none was built there, of the shipped one.

        A newer one among the results comes first: calls that train single cells leave the shipped files alone.
        """
        local = self.results / shipped_files.OWN
        is_beside_shipped = self.figures == local and shipped_files.is_shipped(FIGURES, self.plan.scale)
        usual = shipped_files.find_file(paths.writable_path(FIGURES) if is_beside_shipped else self.figures, path)
        is_newer = (local / path).is_file() and (
            not usual.exists() or (local / path).stat().st_mtime >= usual.stat().st_mtime
        )
        return local / path if is_newer else usual

    def _load_results(self, names: Collection[str]) -> list[Record]:
        """Return what counts of some runs, in their order, and say if stale records are left out."""
        catalogue = self.catalogue
        recorded = catalogue.recorded.intersection(names).difference(catalogue.unfinished)
        if stale := [name for name in recorded if not catalogue.shows_record(name)]:
            advice = "train again, or add reuse=same_config for those of other code"
            say(f"left out, as damaged or from other code or images: {plural(len(stale), 'record')}; {advice}")
        return list(filter(None, map(catalogue.load, names)))

    def load(self, names: Collection[str]) -> list[Record]:
        """Return those of the runs, in their order, that have a history: finished or not, here or packed."""
        return self._load_results([name for name in names if self.catalogue.look_up(name).kind != "row"])

    def gather(self, names: Sequence[str], with_unfinished: bool = False) -> tuple[Frames, pd.Series]:
        """Return the results of some runs, and the runs left out because they used another copy of the data."""
        unfinished = self.catalogue.unfinished
        records = self._load_results([name for name in names if with_unfinished or name not in unfinished])
        finished = [record for record in records if not record.unfinished]
        begun = [record for record in records if record.unfinished and record.history["step"].any()]
        frames = to_frames([*finished, *begun])
        if (mixed := name_copies(frames.runs)).empty:
            return frames, mixed
        groups = {name: name if name in unfinished else self.plan.possible_runs[name].group for name in mixed.index}
        own = {record.run_id for record in finished if record.folder.is_dir()}
        others = find_other_copies(frames.runs, pd.Series(groups), own)  # unfinished runs are in no mean
        return frames.where(~frames.runs.index.isin(others.index)), others

    @cached_property
    def records(self) -> list[Record]:
        """The plan's finished runs, here or packed."""
        return self._load_results([name for name in self.plan.runs if name not in self.catalogue.unfinished])

    @cached_property
    def frames(self) -> Frames:
        """The `records` as tables. The column `origin` says where packed ones come from, and is empty for others."""
        frames = to_frames(self.records)
        packed = {name: entry for name in frames.runs.index if (entry := self.catalogue.look_up(name)).device}
        origin_of = cache(lambda place: find_origin(place.with_name(shipped_files.TABLE)))
        origins = [origin_of(packed[name].place) if name in packed else "" for name in frames.runs.index]
        devices = [packed[one.run_id].device if one.run_id in packed else one.device for one in self.records]
        return frames.assign(origin=origins, **{"runtime.device": devices})

    @cached_property
    def mirrored(self) -> dict[str, Record]:
        """The runs that W&B shows, by id: the plan's with a history, and all in the results, also stale ones."""
        on_disk = load_latest(self.results, self.plan.scale.name, self.plan.possible_runs)
        rest = [name for name in self.plan.runs if name not in on_disk or name in self.catalogue.unfinished]
        records = on_disk | {record.run_id: record for record in self.load(rest)}
        return {name: records[name] for name in (*self.plan.runs, *records) if name in records}

    def settings_of(self, names: Iterable[str]) -> pd.DataFrame:
        """Return the settings of runs, as far as they are planned: a row per run, a column per dotted name."""
        by_run = {name: flatten(run.identity()) for name in names if (run := self.plan.possible_runs.get(name))}
        return pd.DataFrame.from_dict(by_run, orient="index")

    def items(self, paper: str) -> list[Item]:
        """Return the items of a paper, or those of `claims`, in the order of their settings file."""
        return [item for item in self.plan.items.values() if item.paper == paper]

    def table(self, name: str) -> pd.DataFrame:
        """Read the CSV file of an item; `name` is its path in the scale's folder."""
        return pd.read_csv(self.found(f"{self.plan.scale.name}/{name}"))

    def find_stem(self, item: Item) -> Path:
        """Return the path without suffix at which an item's files are, or would be."""
        return self.found(item.stem(Path(), self.plan.scale.name).with_suffix(".csv")).with_suffix("")

    def read_built(self, item: Item) -> dict[str, Any] | None:
        """Return an item's title, caption, facts, and its picture or table; None if it has not been built."""
        stem = self.find_stem(item)
        if not all(stem.with_suffix(f".{suffix}").is_file() for suffix in item.suffixes):
            return None
        return {"picture": None, "table": None} | _read_description(stem, item.config.kind)

    @cached_property
    def rows(self) -> dict[str, dict[str, Any]]:
        """The finished runs as plain values by id, which are quick to look up."""
        return self.frames.runs.filter(_LOOKED_UP).to_dict("index")

    @cached_property
    def image_copies(self) -> dict[str, str]:
        """The finished runs whose images were not the original ones, each with how they differ."""
        return dict(self.frames.column("data_copies").dropna().loc[lambda copies: copies != ""])

    def has_packed(self, names: Iterable[str]) -> bool:
        """Return whether any of the runs is finished but has no record here, so that only `again=true` trains it."""
        return any(name in self.rows and name not in self.catalogue.recorded for name in names)

    def time_runs(self, names: Collection[str]) -> Duration:
        """Return how long some runs take one after the other: as measured where they are finished, else estimated."""
        finished = {name: self.rows[name]["wall_seconds"] for name in names if name in self.rows}
        measured = {name: seconds for name, seconds in finished.items() if seconds > 0}
        estimated = [self.catalogue.estimate_seconds(name) for name in names if name not in measured]
        return Duration(sum(measured.values()) + sum(estimated), bool(estimated))

    def command(self, target: str, runs: Iterable[str] = (), program: str = "") -> str:
        """Return the command that builds a target with this scale's settings. It also trains shipped ones of `runs`."""
        plan = self.plan
        words = [*(program or paths.PROGRAM).split(), target, "--config", f"scale={plan.scale.source}"]
        if plan.overrides:
            words.append(f"set={' '.join(plan.overrides)}")
        if plugins := plan.runtime.get("plugins"):
            words.append(f"plugins={plugins}")
        if (device := plan.runtime.get("device", "cpu")) != "cpu":
            words.append(f"device={device}")
        if self.has_packed(runs):
            words.append("again=true")
        return shlex.join(words)


def describe_item(item: Item, sources: Sources) -> dict[str, Any]:
    """Return an item's texts and command, and its picture or table. Both are None if it has not been built."""
    built = sources.read_built(item)
    planned = {"title": item.title, "caption": sources.plan.caption(item), "picture": None, "table": None}
    return {"name": item.name, "command": sources.command(item.name), "built": bool(built), **(built or planned)}


def _read_description(stem: Path, kind: str) -> dict[str, Any]:
    """Read an item's JSON file. Pictures are PNG files, because an SVG needs fonts that readers may not have."""
    path = stem.with_suffix(".json")
    try:
        about = json.loads(path.read_text(encoding="utf-8"))
        shown = {key: about[key] for key in ("title", "caption", "facts")}
        if kind == "table":
            return shown | {"table": Table.from_json(about["table"]).narrow()}
        return shown | {"picture": {"path": stem.with_suffix(".png"), **about["picture"]}}
    except (ValueError, KeyError, TypeError) as error:
        raise DataError(
            f"{path}: cannot be read ({format_with_type(error)}); delete it and build the item again"
        ) from None

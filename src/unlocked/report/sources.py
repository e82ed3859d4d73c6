"""Finds what all reports are made from: a scale's plan, its run records, and the figures and tables that were built.

Figures and tables are described by their `<id>.json` files. Runs without a record are taken from the table of runs,
which was shipped or written earlier (`<figures>/<scale>/runs.csv`). If a run is in both, its record is used,
unless that is stale.
"""

import hashlib
import io
import json
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import pandas as pd

from unlocked._utils import csv_reader, paths
from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError, format_with_type
from unlocked.items.copies import find_other_copies, name_copies
from unlocked.items.frames import Frames
from unlocked.items.table import Table
from unlocked.papers.run import Run
from unlocked.planning import shipped_files
from unlocked.planning.plan import Item, Plan
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.settings import flatten
from unlocked.store import archive, migrations
from unlocked.store.catalogue import Catalogue
from unlocked.store.record import HISTORY, Record, load_latest, load_readable, load_unfinished, to_frames
from unlocked.vision.data import DATASETS

SHIPPED = "shipped with this version"
EARLIER = "built here earlier"
FIGURES = paths.FIGURES
SUMS = FIGURES / "SHA256SUMS"  # checksums of the shipped tables, for `sha256sum -c`
COLUMNS = (
    "paper",
    "status",
    "seed",
    "test_accuracy",
    "train_loss",
    "consensus_distance",
    "history",
    "gradients",
    "communications",
    "seconds",
    "memory_mb",
    "config",
    "code",
    "commit",
    "modified",
    "data",
    "data_sha256",
    "processor",
    "threads",
    "python",
    "torch",
    "items",
    "group",
    "data_copies",
    "generation",
    "format",
    "device",
)
NUMBERS = (
    "seed",
    "test_accuracy",
    "train_loss",
    "consensus_distance",
    "gradients",
    "communications",
    "seconds",
    "memory_mb",
    "threads",
    "format",
)
METRICS = ["test_accuracy", "train_loss", "consensus_distance"]  # the final values in a table of runs
LATER = ("group", "data_copies", "generation", "format", "device")  # columns that older tables lack
RENAMED = {
    "gradients": "counts.gradients",
    "communications": "counts.communications",
    "seconds": "wall_seconds",
    "modified": "dirty",
    "data": "data.name",
    "data_sha256": "data_checksum",
}  # names of these columns in `Frames`
_LOOKED_UP = ["test_accuracy", "diverged", "wall_seconds", "data_checksum", "data_copies"]


class Duration(NamedTuple):
    seconds: float
    is_estimate: bool


def read_runs(path: Path) -> pd.DataFrame:
    """Read a table of runs, indexed by run. Digests remain text, even if they look like numbers."""
    needed = ["run", *(name for name in COLUMNS if name not in LATER)]
    rows = [cells for _, cells in csv_reader.read_rows(path, "table of runs", needed, NUMBERS)]
    present = [name for name in ("run", *COLUMNS) if name in needed or (rows and name in rows[0])]
    kinds = {name: str for name in present if name not in (*NUMBERS, "modified")}
    text = pd.DataFrame(rows, columns=present).to_csv(index=False)
    table = pd.read_csv(io.StringIO(text), dtype=kinds).set_index("run")
    missing = {"data_copies": None, "generation": None, "group": table["config"], "format": 1, "device": "cpu"}
    return migrations.upgrade_table(table, path, **missing)[list(COLUMNS)]


def find_origin(path: Path) -> str:
    """Return where a table of results comes from: `SHIPPED` if it is exactly as released, otherwise `EARLIER`."""
    checksums = SUMS.read_text() if SUMS.is_file() else ""
    return SHIPPED if hashlib.sha256(path.read_bytes()).hexdigest() in checksums else EARLIER


def read_stored_runs(path: Path) -> pd.DataFrame:
    """Read a table of runs into the format of `Frames.runs`, with two more columns: `items` and `origin`.

    `items` lists the names of the figures and tables that use the run.
    """
    rows = read_runs(path).rename(columns=RENAMED)
    names = rows["data.name"].replace("none", None)
    return rows.assign(
        hardware=[{"processor": name} for name in rows["processor"]],
        versions=rows[["python", "torch"]].to_dict("records"),
        data_source=[DATASETS[name].title if name in DATASETS else "none" for name in names],
        diverged=rows["status"] == "diverged",
        items=rows["items"].fillna("").str.split(),
        origin=find_origin(path),
        **{"runtime.device": rows["device"], "data.name": names},
    )


def summarise_row(name: str, row: dict[str, Any]) -> dict[str, Any]:
    """Return the parts of a record's summary that a row of the table of runs has."""
    metrics = {key: row[key] for key in METRICS if pd.notna(row[key])}
    commit = row["commit"] if pd.notna(row["commit"]) else None
    return {"run_id": name, "status": row["status"], "metrics": metrics, "provenance": {"commit": commit}}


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

    @cached_property
    def records(self) -> list[Record]:  # finished runs that are not stale, in the order of the plan
        return self._load_recorded(self.plan.runs)

    def _load_recorded(self, names: Collection[str]) -> list[Record]:
        shown = [*filter(self.catalogue.shows_record, names)]
        if stale := self.catalogue.recorded.intersection(names).difference(shown, self.catalogue.unfinished):
            advice = "train again, or add reuse=same_config for those of other code"
            say(f"left out, as damaged or from other code or images: {plural(len(stale), 'record')}; {advice}")
        return list(load_readable(map(self.catalogue.folder, shown)))

    @cached_property
    def on_disk(self) -> dict[str, Record]:
        """The latest state of each of the scale's runs in the results, also of stale and unplanned ones."""
        return load_latest(self.results, self.plan.scale.name, self.plan.possible_runs, self.records)

    def _drop_superseded(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if not self.catalogue.is_superseded(name)]

    def load_unfinished(self, names: Iterable[str]) -> list[Record]:
        """Return those of the runs that are unfinished, with their histories so far.

        A packed one has a folder for each state, so that its W&B run never passes for that of another.
        """
        records = []
        for name in filter(self.catalogue.unfinished.__contains__, names):
            run = self.plan.possible_runs[name]
            entry = self.catalogue.look_up(name)
            if (saved := self.catalogue.find_checkpoint(name)) and saved.path == entry.place:
                records.append(load_unfinished(saved, run))
            elif packed := [record for record in self._read_packs({name: run}) if record.unfinished]:
                furthest = max(packed, key=lambda record: record.summary["counts"]["gradients"])
                records.append(
                    replace(furthest, folder=self.results / run.scale / UNFINISHED / f"{name}-{entry.gradients}")
                )
        return records

    def _read_packs(self, wanted: Mapping[str, Run]) -> list[Record]:
        return [
            record
            for path in self.catalogue.list_packs()
            for record in archive.read_records(path, self.results, wanted)
        ]

    def _load_packed(self, wanted: Mapping[str, Run]) -> dict[str, Record]:
        """Return those of the runs that were packed as finished ones."""
        wanted = {name: wanted[name] for name in self._drop_superseded(wanted)}
        return {record.run_id: record for record in self._read_packs(wanted) if not record.unfinished}

    @cached_property
    def frames(self) -> Frames:
        return to_frames(self.records)

    @cached_property
    def runs(self) -> Frames:
        """All runs with known results. Those that are only in the table of runs have no history."""
        recorded = self.frames.runs
        wanted = [self.plan.items_of(name) for name in recorded.index]
        recorded = recorded.assign(items=pd.Series(wanted, recorded.index, dtype=object), origin="")
        packed = self.shipped_table
        packed = packed[~packed.index.isin(recorded.index)]
        both = [frame for frame in (recorded, packed) if len(frame)]
        return Frames(pd.concat(both) if both else recorded, self.frames.history)

    @cached_property
    def shipped_table(self) -> pd.DataFrame:
        """The finished runs in the tables of runs, in the format of `read_stored_runs`."""
        if not (tables := self.catalogue.list_tables()):
            return pd.DataFrame()
        rows = pd.concat(map(read_stored_runs, tables))
        rows = rows[(rows["status"] != UNFINISHED) & rows.index.isin(self._drop_superseded(rows.index))]
        return rows[~rows.index.duplicated(keep="last")]

    def runs_of(self, item: Item) -> pd.DataFrame:
        """Return an item's finished runs. If the plan has none, return those that the table of runs lists for it."""
        runs = self.runs.runs
        planned = runs[runs.index.isin(item.runs)]
        return planned if len(planned) else runs[runs["items"].map(lambda names: item.name in names).astype(bool)]

    def load_records(self, names: Sequence[str]) -> list[Record]:
        """Return those of the runs, in their order, that are recorded here or were shipped with their histories."""
        by_id = {record.run_id: record for record in self._load_recorded(names)}
        missing = {name: self.plan.possible_runs[name] for name in names if name not in by_id}
        by_id |= self._load_packed(missing)
        return [by_id[name] for name in names if name in by_id]

    def gather(
        self, names: Sequence[str], only_histories: bool = True, with_unfinished: bool = False
    ) -> tuple[Frames, pd.Series]:
        """Return the results of some runs, and the runs left out because they used another copy of the data."""
        records = self.load_records(names)
        begun = [
            record for record in self.load_unfinished(names if with_unfinished else ()) if record.history["step"].any()
        ]
        frames = to_frames([*records, *begun])
        if not only_histories and (rest := [name for name in names if name not in frames.runs.index]):
            rows = self.with_settings(self.shipped_table.filter(rest, axis="index"))
            runs = pd.concat([part for part in (frames.runs, rows) if len(part)] or [frames.runs])
            frames = Frames(runs.filter(names, axis="index"), frames.history)
        if (mixed := name_copies(frames.runs)).empty:
            return frames, mixed
        groups = pd.Series({name: self.plan.possible_runs[name].group for name in mixed.index})
        groups.update(
            pd.Series({record.run_id: record.run_id for record in begun}, dtype=groups.dtype)
        )  # they are in no mean
        others = find_other_copies(frames.runs, groups, {record.run_id for record in records if record.folder.is_dir()})
        return frames.where(~frames.runs.index.isin(others.index)), others

    def with_settings(self, rows: pd.DataFrame) -> pd.DataFrame:
        """Return rows of the table of runs with the settings of their runs."""
        settings = self.settings_of(rows.index)
        return rows.join(settings[[name for name in settings if name not in rows]])

    def settings_of(self, names: Iterable[str]) -> pd.DataFrame:
        """Return the settings of runs, as far as they are planned: a row per run, a column per dotted name."""
        by_run = {name: flatten(run.identity()) for name in names if (run := self.plan.possible_runs.get(name))}
        return pd.DataFrame.from_dict(by_run, orient="index")

    def items(self, paper: str) -> list[Item]:
        """Return the items of a paper, or those of `claims`, in the order of their settings file."""
        return [item for item in self.plan.items.values() if item.paper == paper]

    @property
    def table_of_runs(self) -> Path:
        return shipped_files.find_table(self.figures, self.plan.scale)

    @property
    def shipped_runs(self) -> Path:
        """Path of the first of the packs beside the table of runs."""
        return self.table_of_runs.with_suffix(".zip")

    @cached_property
    def finished(self) -> list[Record]:
        """The plan's finished runs with their histories, from records here or else from shipped ones."""
        return [*self.records, *self._load_packed(self.planned_but(self.records)).values()]

    @cached_property
    def mirrored(self) -> dict[str, Record]:
        """All runs that W&B shows, by id: all in the results, packed ones, and the rest of the table of runs.

        The last have an empty history, and a summary with only status, final values and commit.
        """
        packed = self._load_packed(self.planned_but(self.on_disk.values()))
        unfinished = {record.run_id: record for record in self.load_unfinished(self.plan.runs)}
        with_history = self.on_disk | packed | unfinished
        rest = self.planned_but(with_history.values())
        empty = pd.DataFrame(columns=list(HISTORY))
        for name, row in self.shipped_table.filter(rest, axis="index").to_dict("index").items():
            with_history[name] = Record(self.catalogue.folder(name), rest[name], empty, summarise_row(name, row))
        return {name: with_history[name] for name in (*self.plan.runs, *with_history) if name in with_history}

    def planned_but(self, records: Iterable[Record]) -> dict[str, Run]:
        """Return the planned runs other than those of `records`, by id."""
        excluded = {record.run_id for record in records}
        return {name: run for name, run in self.plan.runs.items() if name not in excluded}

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
        return self.runs.runs.filter(_LOOKED_UP).to_dict("index")

    @cached_property
    def altered(self) -> set[str]:
        """The finished runs whose images were not the original ones."""
        return {name for name, row in self.rows.items() if isinstance(text := row.get("data_copies"), str) and text}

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

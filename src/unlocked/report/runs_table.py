"""The table of runs: one row per finished run of a scale, with its main results and a digest of its history.

The table is stored with the scale's figures, so that a run that is trained again can be compared with it. On a
processor of the same generation and with the same versions, results should be bit-identical. Elsewhere rounding differs
and training amplifies the differences, so the run is compared with the spread over the table's seeds.
"""

from __future__ import annotations

import dataclasses
import hashlib
import math
import zipfile
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from pathlib import Path

import pandas as pd
import scipy

from unlocked._utils.atomic import atomically
from unlocked._utils.units import plural
from unlocked.analysis.inference import FEWEST, summarise
from unlocked.errors import DataError
from unlocked.papers.run import Run
from unlocked.planning import migrations
from unlocked.planning.plan import Plan
from unlocked.report.sources import COLUMNS, METRICS, RENAMED, Sources, read_runs
from unlocked.store import archive, integrity
from unlocked.store.migrations import _build_recorded_run
from unlocked.store.record import Record, load_readable, to_frames

SHIPPED = Path()  # stands for the file that was shipped with the scale
MEASURED_TIME = ("seconds", "bytes")  # prefixes of metrics that measure the machine
MACHINE = ["processor", "generation", "threads", "python", "torch"]  # determine how results are rounded
ERROR = 0.05  # probability that a comparison reports a difference although there is none
DIGESTED = ["step", "epoch", "virtual_time", "metric", "index", "value"]


def digest(history: pd.DataFrame) -> str:
    """Return 16 hex digits of a history's SHA-256, which covers everything but measured times and memory."""
    kept = history.loc[~history["metric"].str.startswith(MEASURED_TIME), DIGESTED]
    return hashlib.sha256(kept.to_csv(index=False).encode()).hexdigest()[:16]


def group(run: Run) -> str:
    """Return 8 hex digits that are the same for all runs that differ only in the seed."""
    return dataclasses.replace(run, seed=0).hash[:8]


def table(sources: Sources) -> pd.DataFrame:
    """Return one row per finished run, in the order of the plan."""
    return _tabulate(sources.records, sources.plan)


def _name_files(path: Path) -> tuple[Path, Path]:
    """Return the table and the zip file that belong together, given the name of either."""
    if path.suffix.lower() == ".zip" or zipfile.is_zipfile(path):
        return path.with_suffix(".csv"), path
    is_table = path.suffix.lower() in (".csv", ".tsv", ".txt")
    return path, path.with_suffix(".zip") if is_table else Path(f"{path}.zip")


def _tabulate(records: list[Record], plan: Plan) -> pd.DataFrame:
    frames = to_frames(records)
    frames = frames.assign(
        history=pd.Series({name: digest(rows) for name, rows in frames.history.groupby("run")}, dtype=object),
        config=[one.run.hash[:16] for one in records],
        group=[group(one.run) for one in records],
        format=migrations.FORMAT,
        items=[" ".join(plan.items_of(name)) for name in frames.runs.index],
        **{name: frames.column("hardware").str.get(name) for name in ("processor", "generation")},
        **{name: frames.column("versions").str.get(name) for name in ("python", "torch")},
    )
    columns = {name: frames.column(RENAMED.get(name, name)) for name in COLUMNS}
    return pd.DataFrame(columns).fillna({"data": "none"}).rename_axis("run").reset_index()


def write(sources: Sources, path: Path) -> Path:
    """Write the table of runs, and a zip file with their records beside it.

    If `path` is the usual place of the scale's table, rows and records of the existing files are kept for planned runs
    that are not recorded here. This merges results that were computed on several disks. Elsewhere, all records of
    the scale are written, also those that the plan lacks.
    """
    path, packed_path = _name_files(path)
    usual = path == sources.figures / sources.plan.scale.name / "runs.csv"
    folders = {*(sources.results / sources.plan.scale.name).glob("*/*")} - {one.folder for one in sources.records}
    others = (one for one in load_readable([] if usual else sorted(folders)) if one.run.id == one.run_id)
    records = {one.run_id: one for one in (*sources.records, *others)}
    own = _tabulate([*records.values()], sources.plan)
    there = sources.table_of_runs if usual else path
    if own.empty and there.is_file():
        raise DataError(f"{there}: stays as it is, because no run of this scale is recorded in {sources.results}")
    whole = dataclasses.replace(sources, plan=Plan(sources.plan.scale.name)) if sources.plan.overrides else sources
    places = {name: place for place, name in enumerate({**whole.plan.runs, **sources.plan.runs, **records})}
    if usual and there.is_file():
        earlier = read_runs(there).reset_index()
        earlier = earlier[earlier["run"].isin(places) & ~earlier["run"].isin(own["run"])]
        readers = [whole.plan.items_of(name) or sources.plan.items_of(name) for name in earlier["run"]]
        earlier["items"] = [*map(" ".join, readers)]
        own = pd.concat([own, earlier]) if len(earlier) else own
        packed = _read_packed(sources.shipped_runs, sources.results, places)
        records = {one.run_id: one for one in (*packed, *whole.records)} | records
    archive.pack(sorted(records.values(), key=lambda one: places[one.run_id]), packed_path)
    own = own.sort_values("run", key=lambda names: names.map(places))
    return atomically(path, lambda whole: own.to_csv(whole, index=False, lineterminator="\n"))


def _read_packed(path: Path, results: Path, only: Container[str] | None = None) -> Iterator[Record]:
    """Yield the records in a file of `write`, with the device and threads of their training instead of the plan's."""
    for line, history in archive.read(path, only) if path.is_file() else ():
        run = _build_recorded_run(line["settings"], line["summary"], path)
        yield Record(integrity.folder_of(results, run), run, history, line["summary"])


def restore(sources: Sources, path: Path = SHIPPED) -> str:
    """Create missing records of the shipped runs, or of those in another file that `write` has made.

    Returns a message with their number.
    """
    names = [sources.shipped_runs] if path == SHIPPED else [_name_files(path)[1], path.with_suffix(".zip")]
    path = next(filter(Path.is_file, names), names[0])
    plan = sources.plan
    if not path.is_file():
        raise DataError(f"{path}: is not there, so the runs of the scale {plan.scale.name} have to be trained")
    packed = {one.run_id: one.run for one in _read_packed(path, sources.results)}
    made = archive.restore_records(path, sources.results, packed)
    others = sum(name not in plan.possible_runs for name in made)
    apart = f"; tables show {others} of them only with the --scale, --set and --runtime of their training" * bool(
        others
    )
    return f"{plural(len(made), 'run')} of {path} restored in {sources.results}{apart}"


def compare(runs: pd.DataFrame, path: Path, records: Iterable[Record] = ()) -> str:
    """Compare runs that were trained again with the table in `path`; returns a report with a line per run.

    `same` means bit-identical, `agrees` within the spread over seeds or diverged both times, and `differs` beyond the
    spread, diverged only once, or not identical although machine and versions are the same. `undecided` means that the
    table has too few completed seeds for a spread, or no final values of the run. Raises `DataError` if the table
    contains none of the runs.

    `records` are those of the runs. A record of release 0.1.0 is also found in a table of that release, where its run
    has another id.
    """
    known = read_runs(_name_files(path)[0]).rename(index={one.folder.name: one.run_id for one in records})
    now = runs[runs["run"].isin(known.index)].set_index("run")
    if now.empty:
        raise DataError(f"{path}: none of the runs here is in it; to train one: unlocked train --runs ID --results DIR")
    level = ERROR / (len(now) * len(METRICS))
    found = {name: compare_run(row, known, level) for name, row in now.iterrows()}
    lines = [describe_machines("there", known.loc[now.index]), describe_machines("here", now)]
    lines += [f"{name}: {word}{more}" for name, (word, more) in found.items()]
    lines += accuracy_changes(now, known.loc[now.index])
    counts = Counter(word for word, _ in found.values())
    each = ", ".join(f"{counts[word]} {word}" for word in ("same", "agrees", "differs", "undecided"))
    return "\n".join([*lines, f"{plural(len(now), 'run')} compared: {each}"])


def accuracy_changes(now: pd.DataFrame, then: pd.DataFrame) -> list[str]:
    """Summarise the change of test accuracy over runs that completed twice with different histories.

    The mean reveals a shift that all runs share, which tests of single runs miss. Fewer than three runs give no lines.
    """
    counted = (now["history"] != then["history"]) & (now["status"] == "completed") & (then["status"] == "completed")
    points = 100 * (now["test_accuracy"] - then["test_accuracy"])[counted].dropna()
    if len(points) < FEWEST:
        return []
    mean = summarise(points.tolist(), log=False)
    size = points.abs()
    interval = f", 95 % interval [{mean.low:+.2f}, {mean.high:+.2f}]" if mean.freedom else ""
    return [
        f"change of test accuracy in points, over {len(points)} runs that completed twice and are not the same:",
        f"  here minus there: mean {mean.value:+.2f}{interval}",
        f"  without sign: median {size.median():.2f}, largest {size.max():.2f} ({size.idxmax()})",
    ]


def describe_machines(where: str, runs: pd.DataFrame) -> str:
    """Describe the machines that trained some runs; several are joined by `and`.

    For example: `here: AMD EPYC (family 23 model 49 AVX2), threads 1, python 3.11.7, torch 2.14.1`.
    """
    kinds = runs[MACHINE].drop_duplicates().itertuples(index=False)
    return f"{where}: " + " and ".join(
        f"{k.processor} ({k.generation if pd.notna(k.generation) else 'of unknown generation'}), threads {k.threads}, "
        f"python {k.python}, torch {k.torch}"
        for k in kinds
    )


def compare_run(row: pd.Series, known: pd.DataFrame, level: float) -> tuple[str, str]:
    """Compare a run with the table; returns result and explanation. `level` is the significance level per metric."""
    then = known.loc[row.name]
    if row["history"] == then["history"]:
        return "same", ""
    shown = [key for key in METRICS if pd.notna(row[key]) or pd.notna(then[key])]
    changes = ", ".join(f"{key} {then[key]:.6g} -> {row[key]:.6g}" for key in shown)
    is_alike = all(str(row[key]) == str(then[key]) for key in (*MACHINE, "data_sha256"))
    if pd.notna(row["generation"]) and is_alike:
        return "differs", f", though the machine and the versions are alike: {changes}"
    if row["status"] == then["status"] == "diverged":
        return "agrees", ", as both diverged"
    if row["status"] != then["status"]:
        return "differs", f", as it {then['status']} there and {row['status']} here: {changes}"
    if not shown:
        return "undecided", ", as its history is not the same and the table has no final values of it"
    seeds = known[(known["group"] == then["group"]) & (known["status"] == "completed")]
    if len(seeds) < FEWEST:
        return "undecided", f", with the spread of only {plural(len(seeds), 'seed')}: {changes}"
    within = all(within_spread(row[key], seeds[key], level) for key in shown)
    return "agrees" if within else "differs", f", by the spread of {plural(len(seeds), 'seed')}: {changes}"


def within_spread(value: float, seeds: pd.Series, level: float) -> bool:
    """Check whether a value lies in the prediction interval for one more seed (Student's t).

    The result is False if fewer than three seeds have a value.
    """
    count = seeds.notna().sum()
    if count < FEWEST:
        return False
    reach = scipy.stats.t.isf(level / 2, count - 1) * seeds.std() * math.sqrt(1 + 1 / count)
    return bool(abs(value - seeds.mean()) <= reach)

"""The table of runs: one row per run of a scale, with its main results and a digest of its history.

The table is stored with the scale's figures, so that a run that is trained again can be compared with it. On a
processor of the same generation and with the same versions, results should be bit-identical. Elsewhere rounding differs
and training amplifies the differences, so the run is compared with the spread over the table's seeds.
"""

from __future__ import annotations

import dataclasses
import hashlib
import math
import zipfile
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path

import pandas as pd
import scipy

from unlocked._utils.atomic import atomically
from unlocked._utils.console import say
from unlocked._utils.units import human_bytes, plural
from unlocked.analysis.inference import FEWEST, summarise
from unlocked.errors import DataError, SettingError
from unlocked.papers.run import Run
from unlocked.planning import _shipped, migrations
from unlocked.planning._shipped import UNFINISHED
from unlocked.planning.plan import Plan
from unlocked.report.sources import COLUMNS, METRICS, RENAMED, Sources, read_runs
from unlocked.store import archive, checkpoints, travel
from unlocked.store.record import Record, load_readable, load_unfinished, to_frames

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
    """Return one row per finished run in the results, planned or not."""
    return _tabulate(_load_all(sources), sources.plan)


def _load_all(sources: Sources) -> list[Record]:
    """Return the scale's records: the planned ones in the order of the plan, then the others."""
    folders = {*(sources.results / sources.plan.scale.name).glob("*/*")} - {one.folder for one in sources.records}
    others = (one for one in load_readable(sorted(folders)) if one.run.id == one.run_id)
    return list({one.run_id: one for one in (*sources.records, *others)}.values())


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
        device=[one.device for one in records],
        items=[" ".join(plan.items_of(name)) for name in frames.runs.index],
        **{name: frames.column("hardware").str.get(name) for name in ("processor", "generation")},
        **{name: frames.column("versions").str.get(name) for name in ("python", "torch")},
    )
    frames = frames.assign(generation=frames.column("generation").where([*map(_is_repeatable, records)]))
    columns = {name: frames.column(RENAMED.get(name, name)) for name in COLUMNS}
    return pd.DataFrame(columns).fillna({"data": "none"}).rename_axis("run").reset_index()


def _is_repeatable(one: Record) -> bool:
    """Return whether a machine like the last one gives a run's bits: all its legs were alike and exact."""
    legs = one.summary["provenance"].get("legs", ())
    machines = {((leg["hardware"] or {}).get("generation"), leg["device"], leg["threads"]) for leg in legs}
    return len(machines) <= 1 and not one.restarts


def write(sources: Sources, path: Path, small: bool = False) -> Path:
    """Write the table of runs, and a zip file with their records beside it.

    If `path` is the usual place of the scale's table, rows and records of the existing files are kept for all runs
    that are not recorded here, and unfinished runs have only their histories. Elsewhere, all runs of the scale are
    written, also those that the plan lacks, with their checkpoints and weights; with `small`, in half precision and
    without the optimiser's momentum.
    """
    path, packed_path = _name_files(path)
    if path.resolve() != (sources.figures / sources.plan.scale.name / "runs.csv").resolve():
        rows = _pack_to_travel(sources, path, packed_path, small)
    elif small:
        raise SettingError("--small", True, "is for checkpoints and weights, which need a file of their own: add --out")
    else:
        rows = _extend_table(sources, path)
    return atomically(path, lambda whole: rows.to_csv(whole, index=False, lineterminator="\n"))


def _refuse_emptying(path: Path, sources: Sources) -> None:
    if path.is_file():
        raise DataError(f"{path}: stays as it is, because no run of this scale is recorded in {sources.results}")


def _pack_to_travel(sources: Sources, table: Path, path: Path, small: bool) -> pd.DataFrame:
    """Pack all runs of the scale that are in the results, and return their table."""
    scale = sources.results / sources.plan.scale.name
    finished = {one.run_id: one for one in _load_all(sources)}
    begun = []
    for folder in sorted({file.parent.with_suffix("") for file in scale.glob("*/*/checkpoint-*.pt")}):
        if folder.name in finished and folder.name not in sources.catalogue.unfinished:
            continue
        run = sources.plan.possible_runs.get(folder.name)
        saved = sources.catalogue.find_checkpoint(folder.name) or next(iter(checkpoints.list_saved(folder)), None)
        if saved and (run or saved.settings):
            begun.append((load_unfinished(saved, run), saved))
            finished.pop(folder.name, None)
        else:
            say(f"{folder.name} is not packed: its checkpoint is damaged, or needs the --set of its training")
    if not (finished or begun):
        _refuse_emptying(table if table.exists() else path, sources)
    travel.pack_runs(finished.values(), begun, path, small)
    if begun:
        size = human_bytes(path.stat().st_size)
        say(f"{path} ({size}) has {plural(len(begun), 'unfinished run')} and {len(finished)} finished")
    return _tabulate([*finished.values(), *(one for one, _ in begun)], sources.plan)


def _extend_table(sources: Sources, path: Path) -> pd.DataFrame:
    """Add the runs here to those that are packed with the scale's figures, and return the table of all."""
    if not (sources.records or sources.catalogue.begun):
        _refuse_emptying(sources.table_of_runs, sources)
    records = [*sources.records, *sources.load_unfinished(sources.plan.runs)]
    rows = _tabulate(records, sources.plan)
    whole = dataclasses.replace(sources, plan=Plan(sources.plan.scale.name)) if sources.plan.overrides else sources
    planned = {**whole.plan.runs, **sources.plan.runs}
    places = defaultdict(lambda: len(planned), {name: place for place, name in enumerate(planned)})  # others last
    if tables := _shipped.list_tables(sources.figures, sources.plan.scale):
        earlier = pd.concat(map(read_runs, tables)).sort_values(
            "status", key=lambda own: own != UNFINISHED, kind="stable"
        )
        earlier = earlier.reset_index().drop_duplicates("run", keep="last")
        earlier = earlier[~earlier["run"].isin(rows["run"])]
        readers = [whole.plan.items_of(name) or sources.plan.items_of(name) for name in earlier["run"]]
        earlier["items"] = [*map(" ".join, readers)]
        rows = pd.concat([rows, earlier]) if len(earlier) else rows
        records = [*whole.records, *records]
    packed = [one for pack in sources.packs for one in archive.read_as_trained(pack, sources.results)]
    before = {one.run_id: one for one in sorted(packed, key=lambda one: not one.unfinished)}
    after = sorted((before | {one.run_id: one for one in records}).values(), key=lambda one: places[one.run_id])
    packs = _shipped.list_packs(path)
    if len(packs) <= (0 if _shipped.is_shipped(sources.figures, sources.plan.scale) else 1):
        archive.pack(after, path.with_suffix(".zip"))
    elif new := [one for one in after if not _is_same(one, before.get(one.run_id))]:  # git would keep every version
        number = int(packs[-1].stem.partition("-")[2] or 1) + 1
        archive.pack(new, path.with_name(f"{path.stem}-{number:03}.zip"))
    return rows.sort_values("run", key=lambda names: names.map(places), kind="stable")


def _is_same(one: Record, other: Record | None) -> bool:
    return other is not None and all(
        one.summary[key] == other.summary[key] for key in ("status", "metrics", "durations")
    )


def restore(sources: Sources, path: Path = SHIPPED) -> str:
    """Create missing records of the shipped runs, or the runs in another file that `write` has made.

    Returns a message with their number.
    """
    names = [sources.shipped_runs] if path == SHIPPED else [_name_files(path)[1], path.with_suffix(".zip")]
    first = next(filter(Path.is_file, names), names[0])
    plan = sources.plan
    if not first.is_file():
        raise DataError(f"{first}: is not there, so the runs of the scale {plan.scale.name} have to be trained")
    outcomes: dict[str, str] = {}
    weights = filter(Path.is_file, [_shipped.WEIGHTS / f"{plan.scale.name}.zip"])
    for pack in reversed([*sources.packs, *weights] if path == SHIPPED else [first]):
        outcomes = travel.restore_runs(pack, sources.results) | outcomes
    made = [name for name, outcome in outcomes.items() if outcome in (travel.RESTORED, travel.CONTINUABLE)]
    parts = [f"{plural(len(made), 'run')} of {first} restored in {sources.results}"]
    parts += [
        f"{count} {words}" for words, count in Counter(outcomes.values()).items() if words not in ("", travel.RESTORED)
    ]
    if others := sum(name not in plan.possible_runs for name in made):
        parts.append(f"tables show {others} of them only with the --scale, --set and --runtime of their training")
    return "; ".join(parts)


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
    known = known[known["status"] != UNFINISHED]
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
    is_alike = is_alike and row.get("device", "cpu") == then.get("device", "cpu") == "cpu"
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

"""The table of runs: one row per run of a scale, with its main results and a digest of its history.

The table is made from the scale's packs, so that a run that is trained again can be compared with it. On a
processor of the same generation and with the same versions, results should be bit-identical. Elsewhere rounding differs
and training amplifies the differences, so the run is compared with the spread over the table's seeds.
"""

import dataclasses
import hashlib
import io
import math
import zipfile
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

import pandas as pd
import scipy

from unlocked._utils import csv_reader
from unlocked._utils.console import say
from unlocked._utils.units import human_bytes, plural
from unlocked.analysis.inference import FEWEST, summarise
from unlocked.errors import DataError, SettingError
from unlocked.items.output import write_text
from unlocked.papers.run import Run
from unlocked.planning import migrations, shipped_files
from unlocked.planning.plan import Plan
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.report.sources import Sources
from unlocked.store import archive, integrity, travel
from unlocked.store.catalogue import keep_unpacked_rows
from unlocked.store.checkpoints import rank_progress
from unlocked.store.folders import list_folders
from unlocked.store.migrations import FINAL_VALUES, UnsupportedRun, upgrade_table
from unlocked.store.record import Record, load, load_latest, to_frames

SHIPPED = Path()  # stands for the file that was shipped with the scale
MEASURED_TIME = ("seconds", "bytes")  # prefixes of metrics that measure the machine
MACHINE = ["processor", "generation", "threads", "python", "torch"]  # determine how results are rounded
ERROR = 0.05  # probability that a comparison reports a difference although there is none
DIGESTED = ["step", "epoch", "virtual_time", "metric", "index", "value"]
COLUMNS = (
    "paper",
    "status",
    "seed",
    *FINAL_VALUES,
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
    *FINAL_VALUES,
    "gradients",
    "communications",
    "seconds",
    "memory_mb",
    "threads",
    "format",
)
LATER = ("group", "data_copies", "generation", "format", "device")  # columns that older tables lack
RENAMED = {
    "gradients": "counts.gradients",
    "communications": "counts.communications",
    "seconds": "wall_seconds",
    "modified": "dirty",
    "data": "data.name",
    "data_sha256": "data_checksum",
}  # names of these columns in `Frames`


def read_runs(path: Path) -> pd.DataFrame:
    """Read a table of runs, indexed by run. Digests remain text, even if they look like numbers."""
    needed = ["run", *(name for name in COLUMNS if name not in LATER)]
    rows = [cells for _, cells in csv_reader.read_rows(path, "table of runs", needed, NUMBERS)]
    present = [name for name in ("run", *COLUMNS) if name in needed or (rows and name in rows[0])]
    kinds = {name: str for name in present if name not in (*NUMBERS, "modified")}
    text = pd.DataFrame(rows, columns=present).to_csv(index=False)
    table = pd.read_csv(io.StringIO(text), dtype=kinds).set_index("run")
    missing = {"data_copies": None, "generation": None, "group": table["config"], "format": 1, "device": "cpu"}
    return upgrade_table(table, path, **missing)[list(COLUMNS)]


def digest_history(history: pd.DataFrame) -> str:
    """Return 16 hex digits of a history's SHA-256, which covers everything but measured times and memory."""
    kept = history.loc[~history["metric"].str.startswith(MEASURED_TIME), DIGESTED]
    return hashlib.sha256(kept.to_csv(index=False).encode()).hexdigest()[:16]


def hash_without_seed(run: Run) -> str:
    """Return 8 hex digits that are the same for all runs that differ only in the seed."""
    return dataclasses.replace(run, seed=0).hash[:8]


def _name_files(path: Path) -> tuple[Path, Path]:
    """Return the table and the zip file that belong together, given the name of either."""
    if path.suffix.lower() == ".zip" or zipfile.is_zipfile(path):
        return path.with_suffix(".csv"), path
    is_table = path.suffix.lower() in (".csv", ".tsv", ".txt")
    return path, path.with_suffix(".zip") if is_table else Path(f"{path}.zip")


def _sort_records(records: Mapping[str, Record], plan: Plan) -> list[Record]:
    """Return the plan's runs in its order, then the others."""
    return [records[name] for name in dict.fromkeys([*plan.runs, *records]) if name in records]


def _tabulate(records: list[Record], plan: Plan) -> pd.DataFrame:
    frames = to_frames(records)
    frames = frames.assign(
        history=pd.Series({name: digest_history(rows) for name, rows in frames.history.groupby("run")}, dtype=object),
        config=[record.run.hash[:16] for record in records],
        group=[hash_without_seed(record.run) for record in records],
        format=migrations.FORMAT,
        device=[record.device for record in records],
        items=[" ".join(plan.items_of(name)) for name in frames.runs.index],
        **{name: frames.column("hardware").str.get(name) for name in ("processor", "generation")},
        **{name: frames.column("versions").str.get(name) for name in ("python", "torch")},
    )
    frames = frames.assign(generation=frames.column("generation").where([*map(_is_repeatable, records)]))
    columns = {name: frames.column(RENAMED.get(name, name)) for name in COLUMNS}
    return pd.DataFrame(columns).fillna({"data": "none"}).rename_axis("run").reset_index()


def _is_repeatable(record: Record) -> bool:
    """Return whether training again here should give the same bits: the run never changed machine or precision."""
    legs = record.summary["provenance"].get("legs", ())
    machines = {((leg["hardware"] or {}).get("generation"), leg["device"], leg["threads"]) for leg in legs}
    return len(machines) <= 1 and not record.restarts


def write(sources: Sources, path: Path, small: bool = False, all_scales: bool = False) -> Path:
    """Add the runs in the results to a table of runs and to the zip file beside it. Both may be new.

    At the usual place of the scale's table, the zip file has settings, summaries and histories. Elsewhere it also has
    checkpoints and weights; with `small`, in half precision and without the optimiser's momentum. Raises `DataError`
    if there is nothing to pack, and after packing the rest if some work is damaged.
    """
    table_path, packed_path = _name_files(path)
    if table_path.resolve() != (sources.figures / sources.plan.scale.name / shipped_files.TABLE).resolve():
        _pack_to_travel(sources, table_path, packed_path, small, all_scales)
    elif small or path != table_path:
        raise SettingError("--out", str(path), "is the scale's own, which holds no checkpoints: give another file")
    else:
        _extend_table(sources, table_path)
    return table_path


def _save_table(rows: pd.DataFrame, path: Path) -> None:
    write_text(path, rows.to_csv(index=False, lineterminator="\n"))


def _explain_no_runs(path: Path, results: Path, scale: str | None) -> DataError:
    others = sorted({folder.parts[-3] for folder in list_folders(results)})
    advice = f"its scales are {', '.join(others)}" if others else "is that the folder of --results?"
    what = f"no run of the scale {scale}" if scale else "no run"
    return DataError(f"{path}: stays as it is, because {results} has {what}; {advice}")


def _pack_to_travel(sources: Sources, table: Path, path: Path, small: bool, all_scales: bool) -> None:
    scale = None if all_scales else sources.plan.scale.name
    if not (folders := list_folders(sources.results, scale)):
        raise _explain_no_runs(path, sources.results, scale)
    try:
        earlier = read_runs(table) if table.exists() and table.stat().st_size else None
    except DataError:
        raise DataError(f"{table} is no table of runs; it stays as it is, so give --out another name") from None
    records, problems = travel.pack_runs(folders, sources.plan.possible_runs, path, small)
    rows = _tabulate(_sort_records({record.run_id: record for record in records}, sources.plan), sources.plan)
    if earlier is not None and len(unpacked := earlier.drop(index=rows["run"], errors="ignore")):
        rows = pd.concat([rows, unpacked.reset_index()])
    _save_table(rows, table)
    begun = sum(bool(record.unfinished) for record in records)
    say(f"{path} ({human_bytes(path.stat().st_size)}) has {plural(len(records), 'run')}, {begun} of them unfinished")
    if others := len(list_folders(sources.results)) - len(folders):
        say(f"not packed: {plural(others, 'run')} of other scales; to pack all, leave out --scale")
    if problems:
        raise DataError(f"{path} has all but this: {'; '.join(problems)}")


def _extend_table(sources: Sources, path: Path) -> None:
    """Add the local runs to the scale's packs, and tabulate these. A stale local run replaces no packed result."""
    plan = sources.plan
    catalogue = sources.catalogue
    has_table = any(map(Path.is_file, shipped_files.list_tables(sources.figures, plan.scale)))
    on_disk = load_latest(sources.results, plan.scale.name, plan.possible_runs)
    if not on_disk and (has_table or list_folders(sources.results)):
        raise _explain_no_runs(catalogue.table, sources.results, plan.scale.name)
    packs = shipped_files.list_packs(path)
    earlier_packs = dict.fromkeys([*catalogue.packs, *packs])
    packed = [record for pack in earlier_packs for record in archive.read_as_trained(pack, Path())]
    before = {record.run_id: record for record in sorted(packed, key=lambda record: rank_progress(record.summary))}
    here = {}
    for name, record in on_disk.items():
        is_as_far = rank_progress(record.summary) >= rank_progress(before.get(name, record).summary)
        if name in catalogue.runs and catalogue.shows_record(name):  # also while it is trained again
            here[name] = load(record.folder) if record.unfinished else record
        elif is_as_far and name not in catalogue.packed:
            here[name] = record
    ordered = _sort_records(before | here, plan)
    keep_unpacked_rows(path, before | here)
    if len(packs) <= (0 if shipped_files.is_shipped(sources.figures, plan.scale) else 1):
        archive.pack(ordered, path.with_suffix(".zip"))
    elif new := [
        record for record in ordered if record.run_id not in before or not record.is_same(before[record.run_id])
    ]:  # git would keep every version
        number = int(packs[-1].stem.partition("-")[2] or 1) + 1
        archive.pack(new, path.with_name(f"{path.stem}-{number:03}.zip"))
    _save_table(_tabulate(ordered, plan), path)


def restore(sources: Sources, path: Path = SHIPPED) -> str:
    """Restore the shipped runs, or those in another file that `write` has made; returns a message with their number.

    Raises `DataError` after restoring the others if a run is being trained here.
    """
    given = sources.catalogue.table if path == SHIPPED else path
    names = [_name_files(given)[1], given.with_suffix(".zip")]
    first = next(filter(Path.is_file, names), names[0])
    plan = sources.plan
    if not first.is_file():
        raise DataError(f"{first}: is not there, so the runs of the scale {plan.scale.name} have to be trained")
    outcomes: dict[str, str] = {}
    weights = filter(Path.is_file, [shipped_files.WEIGHTS / f"{plan.scale.name}.zip"])
    for pack in reversed([*sources.catalogue.packs, *weights] if path == SHIPPED else [first]):
        outcomes = travel.restore_runs(pack, sources.results) | outcomes
    restored = [name for name, outcome in outcomes.items() if outcome in (travel.RESTORED, travel.CONTINUABLE)]
    parts = [f"{plural(len(restored), 'run')} of {first} restored in {sources.results}"]
    parts += [
        f"{count} {words}" for words, count in Counter(outcomes.values()).items() if words not in ("", travel.RESTORED)
    ]
    variants = {run.id for runs in plan.find_variants(restored).values() for run in runs}
    if others := len({*restored} - plan.possible_runs.keys() - variants):
        parts.append(f"tables show {others} of them only with the --scale, --set and --runtime of their training")
    if travel.BUSY in outcomes.values():
        raise DataError(f"{'; '.join(parts)}: stop the training, and run the command again")
    return "; ".join(parts)


def compare_results(sources: Sources, path: Path, all_scales: bool = False) -> str:
    """Compare all runs in the results with a table, see `compare`."""
    scale = None if all_scales else sources.plan.scale.name
    records = _sort_records(load_latest(sources.results, scale, sources.plan.possible_runs), sources.plan)
    return compare(_tabulate(records, sources.plan), path, records)


def compare(runs: pd.DataFrame, path: Path, records: Iterable[Record] = ()) -> str:
    """Compare runs that were trained again with the table in `path`; returns a report with a line per run.

    `same` means bit-identical, `agrees` within the spread over seeds or diverged both times, and `differs` beyond the
    spread, diverged only once, or not identical although machine and versions are the same. `undecided` means that the
    table has too few completed seeds for a spread, or no final values of the run. The other runs get a line with
    the reason. Raises `DataError` if none can be compared.

    `records` are those of the runs. A record of release 0.1.0 is also found in a table of that release, where its run
    has another id.
    """
    stored = read_runs(_name_files(path)[0]).rename(index={record.folder.name: record.run_id for record in records})
    finished = stored[stored["status"] != UNFINISHED]
    reasons = {name: "unfinished there" if name in stored.index else "not in the table" for name in runs["run"]}
    reasons = {name: reason for name, reason in reasons.items() if name not in finished.index}
    reasons |= dict.fromkeys(runs.loc[runs["status"] == UNFINISHED, "run"], "unfinished here")
    retrained = runs[~runs["run"].isin(reasons)].set_index("run")
    if retrained.empty:
        raise DataError(
            f"{path}: none of the finished runs is in it; to train one: unlocked train --runs ID --results DIR"
        )
    level = ERROR / (len(retrained) * len(FINAL_VALUES))
    outcomes = {name: compare_run(row, finished, level) for name, row in retrained.iterrows()}
    lines = [describe_machines("there", stored.loc[retrained.index]), describe_machines("here", retrained)]
    notes = {
        record.run_id: " (its record here is from other code than today's)" for record in records if _is_stale(record)
    }
    lines += [f"{name}: {word}{more}{notes.get(name, '')}" for name, (word, more) in outcomes.items()]
    lines += [f"{name}: not compared, as it is {reason}" for name, reason in reasons.items()]
    if absent := len(stored.index.difference(runs["run"])):
        lines.append(f"not here: {plural(absent, 'run')} of the table")
    lines += describe_accuracy_changes(retrained, stored.loc[retrained.index])
    counts = Counter(word for word, _ in outcomes.values())
    each = ", ".join(f"{counts[word]} {word}" for word in ("same", "agrees", "differs", "undecided"))
    rest = f"; {len(reasons)} not compared" if reasons else ""
    return "\n".join([*lines, f"{plural(len(retrained), 'run')} compared: {each}{rest}"])


def _is_stale(record: Record) -> bool:
    return not isinstance(record.run, UnsupportedRun) and not integrity.has_same_code(
        record.summary["provenance"], record.run
    )


def describe_accuracy_changes(now: pd.DataFrame, then: pd.DataFrame) -> list[str]:
    """Summarise the change of test accuracy over runs that completed twice with different histories.

    The mean reveals a shift that all runs share, which tests of single runs miss. Fewer than three runs give no lines.
    """
    counted = (now["history"] != then["history"]) & (now["status"] == "completed") & (then["status"] == "completed")
    points = 100 * (now["test_accuracy"] - then["test_accuracy"])[counted].dropna()
    if len(points) < FEWEST:
        return []
    mean = summarise(points.tolist())
    size = points.abs()
    interval = f", 95 % interval [{mean.low:+.2f}, {mean.high:+.2f}]" if mean.low < mean.high else ""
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


def compare_run(row: pd.Series, stored: pd.DataFrame, level: float) -> tuple[str, str]:
    """Compare a run with the table; returns result and explanation. `level` is the significance level per metric."""
    before = stored.loc[row.name]
    if row["history"] == before["history"]:
        return "same", ""
    shown = [key for key in FINAL_VALUES if pd.notna(row[key]) or pd.notna(before[key])]
    changes = ", ".join(f"{key} {before[key]:.6g} -> {row[key]:.6g}" for key in shown)
    is_alike = all(str(row[key]) == str(before[key]) for key in (*MACHINE, "data_sha256"))
    is_alike = is_alike and row["device"] == before["device"] == "cpu"
    if pd.notna(row["generation"]) and is_alike:
        return "differs", f", though the machine and the versions are alike: {changes}"
    if row["status"] == before["status"] == "diverged":
        return "agrees", ", as both diverged"
    if row["status"] != before["status"]:
        return "differs", f", as it {before['status']} there and {row['status']} here: {changes}"
    if not shown:
        return "undecided", ", as its history is not the same and the table has no final values of it"
    seeds = stored[(stored["group"] == before["group"]) & (stored["status"] == "completed")]
    if len(seeds) < FEWEST:
        return "undecided", f", with the spread of only {plural(len(seeds), 'seed')}: {changes}"
    within = all(is_within_spread(row[key], seeds[key], level) for key in shown)
    return "agrees" if within else "differs", f", by the spread of {plural(len(seeds), 'seed')}: {changes}"


def is_within_spread(value: float, seeds: pd.Series, level: float) -> bool:
    """Check whether a value lies in the prediction interval for one more seed (Student's t).

    The result is False if fewer than three seeds have a value.
    """
    count = seeds.notna().sum()
    if count < FEWEST:
        return False
    reach = scipy.stats.t.isf(level / 2, count - 1) * seeds.std() * math.sqrt(1 + 1 / count)
    return bool(abs(value - seeds.mean()) <= reach)

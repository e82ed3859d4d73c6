"""Packs records into one small file, as they are shipped with a scale's figures.

The file `runs.zip`, next to `runs.csv`, contains `runs.jsonl` (settings and summary, one run per line) and
`histories.parquet` (the histories of all runs). This is enough to draw every figure again. Runs that are shipped later
are in `runs-002.zip` and so on, where they replace earlier versions of themselves. So does a later line of a file.
Snakemake imports this module at every start, so only histories need pandas.
"""

import functools
import io
import json
import re
import zipfile
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

lazy import pandas as pd

from unlocked._utils.atomic import write_atomically
from unlocked.errors import DataError, format_with_type
from unlocked.store import integrity
from unlocked.store.integrity import unseal_summary
from unlocked.store.migrations import build_recorded_run, drop_personal
from unlocked.vision.data import DATASETS
lazy from unlocked.store.record import HISTORY, Record

FORMAT = 2  # version of the file format, in the first line of `runs.jsonl`; since 2, runs can be unfinished
SETTINGS = "runs.jsonl"
HISTORIES = "histories.parquet"
_RUN_ID = re.compile(r'"run_id": "([^"]+)"')  # much faster than parsing the lines of runs that nobody asks for


def portable_summary(summary: dict[str, Any]) -> dict[str, Any]:
    """Return a record's summary without its seal, and with the data set's title in place of the folder it came from."""
    unsealed = unseal_summary(summary)
    data = unsealed["provenance"]["data"]
    if "/" not in data["source"]:
        return unsealed
    title = DATASETS[data["name"]].title if data["name"] in DATASETS else data["name"]
    source = ", ".join(filter(None, (title, data.get("copies"))))
    return unsealed | {"provenance": unsealed["provenance"] | {"data": data | {"source": source}}}


def compress_histories(table: pd.DataFrame) -> bytes:
    """Return histories as a Parquet file.

    Large pages without dictionaries make it a quarter smaller than the defaults do, because runs repeat values of other
    runs and each page is compressed separately.
    """
    pages = {"use_dictionary": False, "data_page_size": 2**24, "max_rows_per_page": 2**20}
    return bytes(table.to_parquet(index=False, compression="zstd", compression_level=19, **pages))


def list_keys(ids: Sequence[str]) -> list[str]:
    """Return the name by which each line finds its history and files: the id, with a number for earlier versions."""
    last = {name: place for place, name in enumerate(ids)}
    return [name if last[name] == place else f"{name}.{place}" for place, name in enumerate(ids)]


def pack(records: Sequence[Record], path: Path) -> Path:
    """Write records into one file, which names no folder of this machine, and return its path."""
    lines = [json.dumps({"format": FORMAT})]
    histories = []
    for record, key in zip(records, list_keys([record.run_id for record in records]), strict=True):
        line = {"settings": drop_personal(record.run.settings()), "summary": portable_summary(record.summary)}
        lines.append(json.dumps(line, sort_keys=True))
        histories.append(record.history.assign(run=key))
    table = pd.concat(histories) if histories else pd.DataFrame(columns=[*HISTORY, "run"])
    packed = compress_histories(table.astype({"run": "category", "metric": "category"}))

    def write(temporary: Path) -> None:
        with zipfile.ZipFile(temporary, "w") as archive:  # a format that every tool can unpack
            for name, content in ((SETTINGS, "\n".join(lines).encode()), (HISTORIES, packed)):
                without_time = zipfile.ZipInfo(name)  # so that the same records give identical bytes
                archive.writestr(without_time, content, zipfile.ZIP_DEFLATED, compresslevel=9)

    return write_atomically(path, write)


@contextmanager
def _open(path: Path) -> Iterator[zipfile.ZipFile]:
    """Open a pack. Raises `DataError` if it cannot be read."""
    try:
        with zipfile.ZipFile(path) as archive:
            yield archive
    except Exception as error:  # a damaged file can raise anything
        raise DataError(f"{path}: cannot be read ({format_with_type(error)})") from None


def read_lines(path: Path) -> list[tuple[str, str]]:
    """Return the id of each run in a pack, and the line of JSON with its `settings` and `summary`."""
    with _open(path) as archive:
        head, *lines = archive.read(SETTINGS).decode().splitlines()
        if (version := json.loads(head)["format"]) > FORMAT:
            raise ValueError(f"it has format {version}, of a later version; this one reads up to {FORMAT}")
        return [(next(_RUN_ID.finditer(line, line.index('"summary":')))[1], line) for line in lines]


@functools.lru_cache(maxsize=64)
def _unpack(path: Path, *_checksums: int) -> tuple[list[tuple[str, str, Any]], pd.DataFrame]:
    """Return each run's id, line of JSON and rows in the histories, and the histories of all runs.

    Cached, because every table and figure of a scale reads the same file.
    """
    lines = read_lines(path)
    with _open(path) as archive:
        table = pd.read_parquet(io.BytesIO(archive.read(HISTORIES)))
        indices = table.groupby("run", observed=True).indices
        keys = list_keys([name for name, _ in lines])
        runs = [(name, line, indices.get(key, [])) for (name, line), key in zip(lines, keys, strict=True)]
        return runs, table.drop(columns="run").astype(HISTORY)


def read(path: Path, only: Container[str] | None = None) -> Iterator[tuple[dict[str, Any], pd.DataFrame]]:
    """Yield the settings and summary of every run in a pack, or of those in `only`, with its history."""
    with _open(path) as archive:
        checksums = [entry.CRC for entry in archive.infolist()]
    runs, histories = _unpack(path.absolute(), *checksums)
    for name, line, rows in runs:
        if only is None or name in only:
            yield json.loads(line), histories.take(rows)


def read_as_trained(path: Path, results: Path, only: Container[str] | None = None) -> Iterator[Record]:
    """Yield the records in a file, with the device and threads of their training instead of the plan's."""
    for line, history in read(path, only):
        run = build_recorded_run(drop_personal(line["settings"]), line["summary"], path)
        yield Record(integrity.folder_of(results, run), run, history, unseal_summary(line["summary"]))

"""Tests that packed runs, and all other shipped files, name no folder of the machine that made them."""

import io
import re
import zipfile
from dataclasses import replace

import pandas as pd
import pytest

from unlocked._utils import paths
from unlocked.store import archive
from unlocked.store.record import Record

FOLDER = re.compile(rb"(?<![\w./>)~*-])/(?:home|root|Users|work|scratch|tmp|var|mnt|media|opt|srv|usr|data)/[\w.-]+")
SHIPPED = [
    "paper_figures/photographs",
    "paper_figures/partial",
    "paper_figures/weights",
    "benchmarks/results",
    "configs",
]


def list_contents(path):
    """Return the bytes of a file, or of the members of a zip file. Of histories, these are their texts."""
    if path.suffix != ".zip":
        return [path.read_bytes()]
    with zipfile.ZipFile(path) as packed:
        members = {name: packed.read(name) for name in packed.namelist()}
    texts = pd.read_parquet(io.BytesIO(members.pop(archive.HISTORIES))).select_dtypes(exclude="number")
    return [*members.values(), *(" ".join(texts[name].unique()).encode() for name in texts)]


@pytest.mark.parametrize("folder", [*SHIPPED, "docs"])
def test_shipped_files_name_no_folder(folder):
    files = [path for path in (paths.ROOT / folder).rglob("*") if path.is_file()]
    assert files
    found = {path.name: named[0] for path in files for text in list_contents(path) if (named := FOLDER.search(text))}
    assert not found


@pytest.mark.parametrize(
    ("name", "source", "copies", "packed"),
    [
        ("cifar10", "CIFAR-10, JPEG copies, in /home/ada/my data/cifar10", "JPEG copies", "CIFAR-10, JPEG copies"),
        ("fashion_mnist", "/usr/share/datasets/fashion-mnist", "", "Fashion-MNIST"),
        ("cifar100", "../ada/cifar-100-python", "", "CIFAR-100"),
        ("none", "drawn from the run's seed", "", "drawn from the run's seed"),
    ],
)
def test_packing_drops_the_folder_of_the_data(tiny_run, tmp_path, name, source, copies, packed):
    run = tiny_run()
    run = replace(run, runtime=replace(run.runtime, data_root="/home/ada"))
    data = {"name": name, "source": source, "copies": copies, "checksum": "c0ffee"}
    summary = {"run_id": run.id, "metrics": {"test_accuracy": 0.5}, "provenance": {"data": data}}
    history = pd.DataFrame([dict.fromkeys(archive.HISTORY, 0) | {"metric": "loss"}])
    path = archive.pack([Record(tmp_path, run, history, summary)], tmp_path / "runs.zip")
    ((line, _),) = archive.read(path)
    assert line["summary"] == summary | {"provenance": {"data": data | {"source": packed}}}
    assert not any(map(FOLDER.search, list_contents(path)))
    assert data["source"] == source

"""CIFAR-10 and CIFAR-100 (Krizhevsky 2009), from their "python versions"."""

from functools import partial
from pathlib import Path
from typing import Any

lazy from torchvision import datasets
lazy from torchvision.datasets.utils import check_integrity, extract_archive

from unlocked.errors import DataError
from unlocked.vision.data import hub, images
from unlocked.vision.data.files import fetch, read_pickled_batches
from unlocked.vision.data.registry import Read, data_set

FILES = {10: (*(f"data_batch_{i}" for i in range(1, 6)), "test_batch"), 100: ("train", "test")}
ABOUT: dict[str, Any] = {"size": 32, "train": 50_000, "test": 10_000, "padding": 4, "benchmark": True}


def find_batches(classes: int, root: Path) -> Path | None:
    """Return the folder with all batch files: torchvision's, or one in a folder named after the data set."""
    places = images.list_archive_folders(root, [f"cifar{classes}{ending}" for ending in ("batchespy", "python", "")])
    return next((place for place in places if all((place / name).is_file() for name in FILES[classes])), None)


def read_cifar(classes: int, key: str, root: Path, download: bool, verify: bool) -> Read:
    """Read the batch files, which have their labels under `key`. Without them or their archive, download a copy."""
    cifar = getattr(datasets, f"CIFAR{classes}")  # has the URL, file names and MD5 sums
    if download and not find_batches(classes, root) and check_integrity(root / cifar.filename, cifar.tgz_md5):
        extract_archive(root / cifar.filename)
    if (folder := find_batches(classes, root)) is None:
        missing = f"{cifar.__name__} is not (or not whole) in {root / cifar.base_folder}"
        from_hub = partial(hub.download_copy, f"cifar{classes}", root, verify)
        return fetch(download, missing, f"unpack {cifar.url} into {root}", from_hub)
    md5s = {folder / name: md5 for name, md5 in (*cifar.train_list, *cifar.test_list)}
    for path, md5 in md5s.items():
        if verify and not check_integrity(path, md5):
            raise DataError(f"{path} is missing or damaged: its MD5 must be {md5}; delete {folder} to fetch it anew")
    *train, test = md5s
    read = partial(read_pickled_batches, classes=classes, first=0, key=key)
    return read(train), read([test]), str(folder)


@data_set(
    title="CIFAR-10",
    classes=10,
    mean=(0.4914, 0.4822, 0.4465),
    std=(0.2470, 0.2435, 0.2616),
    folders=("cifar10",),
    names=("airplane|plane", "automobile|car", "bird", "cat", "deer", "dog", "frog", "horse", "ship", "truck"),
    archived=partial(find_batches, 10),
    **ABOUT,
)
def cifar10(root: Path, download: bool, verify: bool) -> Read:
    """Read CIFAR-10."""
    return read_cifar(10, "labels", root, download, verify)


@data_set(
    title="CIFAR-100",
    classes=100,
    mean=(0.5071, 0.4865, 0.4409),
    std=(0.2673, 0.2564, 0.2762),
    folders=("cifar100",),
    archived=partial(find_batches, 100),
    **ABOUT,
)
def cifar100(root: Path, download: bool, verify: bool) -> Read:
    """Read CIFAR-100 with its 100 fine labels, which number the classes alphabetically."""
    return read_cifar(100, "fine_labels", root, download, verify)

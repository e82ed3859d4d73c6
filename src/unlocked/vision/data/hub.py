"""Downloads data sets from the Hugging Face hub, and checks that they have the original's pixels and labels."""

import shutil
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
lazy import huggingface_hub
lazy from tqdm import tqdm

from unlocked._utils.atomic import write_atomically
from unlocked._utils.console import say
from unlocked.errors import DataError
from unlocked.vision.data import disk_cache, images, layouts
from unlocked.vision.data.registry import DATASETS, Part, Read

PARTS = ("train", "test")


class Repository(NamedTuple):
    """A data set on the hub. `summarise` gives `original` for the authors' training and test set, in any order."""

    name: str
    revision: str
    folder: str
    summarise: Callable[[Sequence[Part]], object]
    original: object


def sum_pixels(parts: Sequence[Part]) -> object:
    """Return the sum of each channel over the training images, and for each part the sizes that its classes have."""
    sums = parts[0][0].sum((0, 2, 3), dtype=np.int64).tolist()
    return sums, [{*np.bincount(labels).tolist()} for _, labels in parts]


REPOSITORIES = {
    "cifar10": Repository(
        "uoft-cs/cifar10",
        "0b2714987fa478483af9968de7c934580d0bb9a2",
        "plain_text",
        images.hash_unordered,
        "3a79c5804a6dd541415f1ad9d5d50c1c3a4fb5caefc8b92f3585ae4c922ec3c1",
    ),
    "cifar100": Repository(
        "uoft-cs/cifar100",
        "aadb3af77e9048adbea6b47c21a81e47dd092ae5",
        "cifar100",
        sum_pixels,
        ([6_620_373_279, 6_352_382_090, 5_756_623_363], [{500}, {100}]),  # from its widely quoted means of 16 digits
    ),
    "fashion_mnist": Repository(
        "zalando-datasets/fashion_mnist",
        "531be5e2ccc9dba0c201ad3ae567a4f3d16ecdd2",
        "fashion_mnist",
        images.hash_unordered,
        "8c508667d0575e49cce4bfe7b0b30ee22d36a5ae9232c1934a426e80504aedac",
    ),
}


def _fetch_checked(name: str, verify: bool, **options: Any) -> tuple[list[Path], list[Part]]:
    """Return a data set's files in the hub's cache, and their images. Raises `DataError` if they are damaged."""
    repository = REPOSITORIES[name]
    fetch = partial(huggingface_hub.hf_hub_download, repository.name, repo_type="dataset", revision=repository.revision)
    options["tqdm_class"] = tqdm  # the library's own bar would show only on a terminal, not through the workflow's pipe
    files = [Path(fetch(f"{repository.folder}/{part}-00000-of-00001.parquet", **options)) for part in PARTS]
    tables = [layouts.read_table([path]) for path in files]
    parts = [(images.decode(table, DATASETS[name].channels), table.classes) for table in tables]
    if verify and repository.summarise(parts) != repository.original:
        raise DataError(f"the pixels or labels in {files[0].parent} are not the original's")
    return files, parts


def download_copy(name: str, root: Path, verify: bool) -> Read:
    """Download a data set into the hub's cache, check it, and only then copy it to where `images.find` looks."""
    about = DATASETS[name]
    repository = REPOSITORIES[name]
    say(f"downloading {about.title} from the Hugging Face hub, {repository.name}")
    try:
        files, parts = _fetch_checked(name, verify)
    except huggingface_hub.errors.HfHubHTTPError:  # an expired login is refused, although the data set needs none
        files, parts = _fetch_checked(name, verify, token=False)
    except DataError:
        files, parts = _fetch_checked(name, verify, token=False, force_download=True)
    folder = root / name / f"hub-{repository.revision[:8]}"
    for part, path, (pixels, _) in zip(PARTS, files, parts, strict=True):
        copy = write_atomically(folder / path.name, partial(shutil.copyfile, path))
        disk_cache.load_array([str(copy)], folder, part, partial(np.asarray, pixels))
    train, test = (layouts.read_table([folder / path.name]) for path in files)
    return images.BenchmarkCopy(about, folder, train, test).read(verify)

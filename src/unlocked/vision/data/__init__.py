"""Image data sets, read from local files (downloaded if necessary) and served in reproducible batches.

`load` returns a `Dataset` with a training and a test split. Data sets are defined in the files of this folder (see
`registry`). Importing this package imports all of them, but not torch. Users' own images are read by `own`.

Security: CIFAR and ImageNet32 are distributed as pickle files, which could run code. They are therefore read by an
unpickler that can only build NumPy arrays and plain values. CIFAR's files must also have the MD5 sums that
torchvision lists.
"""

import contextlib
import dataclasses
import functools
import hashlib
import importlib
import math
import pkgutil
from pathlib import Path
from typing import Any

import numpy as np
lazy import torch

from unlocked import seeding
from unlocked.errors import DataError, SettingError, choose
from unlocked.vision.data import duplicates, images, own
from unlocked.vision.data.files import explain_unreachable
from unlocked.vision.data.registry import AUGMENTATIONS, DATASETS, Description, Part, choose_data_set
from unlocked.vision.data.viewer import Window, scale_by_area
lazy from unlocked.vision.data.splits import Dataset, Split, StreamedSplit

__all__ = ["AUGMENTATIONS", "DATASETS", "Dataset", "Description", "Split", "StreamedSplit", "load"]

SUBSET_SEED = 0  # of the random subsets selected by `train_limit`, `test_limit` and `validation`

for _module in pkgutil.iter_modules(__path__):
    if _module.name != "splits":  # it imports torch
        importlib.import_module(f"{__name__}.{_module.name}")
for _about in sorted(DATASETS.values(), key=lambda about: about.train * about.channels * about.size**2):
    DATASETS[_about.name] = DATASETS.pop(_about.name)  # sort by size, smallest first


def _find_copy(about: Description, root: Path) -> images.BenchmarkCopy | own.OwnImages | None:
    return images.find(about, root) if about.benchmark else own.find(about, root)


@functools.lru_cache(maxsize=64)
def describe_local_copy(name: str, root: str, legacy: bool = False) -> Description:
    """Return the description of a data set with the numbers of images and classes found below `root`.

    These can be lower than in the original, because copies may be incomplete. If no copy is found, or it cannot be
    read, they are those of the original.
    """
    about = dataclasses.replace(DATASETS[name], legacy=legacy)
    with contextlib.suppress(DataError), explain_unreachable():  # `load` will report the error
        if copy := _find_copy(about, Path(root).expanduser()):
            train, test = copy.counts
            digest = copy.digest if isinstance(copy, own.OwnImages) else ""
            return dataclasses.replace(about, classes=copy.classes, train=train, test=test, digest=digest)
    return about


@functools.lru_cache(maxsize=64)
def compute_legacy_checksum(name: str, root: str, **selection: Any) -> str | None:
    """Return the checksum that `load` gives with `legacy=True`, or None if the data set cannot be loaded."""
    with contextlib.suppress(DataError, SettingError):
        return load(name, root, download=False, verify=False, legacy=True, **selection).checksum
    return None


def forget_files() -> None:
    """Clear what is cached about the files on disk, which may change while this process lives."""
    describe_local_copy.cache_clear()
    compute_legacy_checksum.cache_clear()


def needs_fetching_by_hand(name: str, root: str) -> bool:
    """Return whether a data set is neither below `root` nor one that `load` downloads."""
    if name not in ("tiny_imagenet", "imagenet32", "imagenet"):
        return False
    about = DATASETS[name]
    folder = Path(root).expanduser()
    with contextlib.suppress(DataError), explain_unreachable():  # `load` will report the error
        return not (_find_copy(about, folder) or about.archived(folder))
    return False


@explain_unreachable()
def source(name: str, root: str | Path) -> str:
    """Return one line that says where a data set was found. Raises `DataError` if it is missing.

    Images of copies are not decoded for this, and archives are not unpacked.
    """
    about = DATASETS[name]
    root = Path(root).expanduser()
    if copy := _find_copy(about, root):
        return copy.source
    if about.packed and (archive := about.packed(root)):
        return str(archive)
    return load(name, root, download=False, verify=False).source


@explain_unreachable()
def load(
    name: str,
    root: str | Path = "data",
    *,
    device: str | torch.device = "cpu",
    size: int | None = None,
    train_limit: int | None = None,
    test_limit: int | None = None,
    validation: float | None = None,
    augmentation: str | None = None,
    threads: int = 2,
    download: bool = True,
    verify: bool = True,
    legacy: bool = False,
    splits_duplicates: bool = False,
) -> Dataset:
    """Read a data set, downloading it first if necessary and possible.

    Args:
        name: A key of `DATASETS`, or `folder:<name>` for the user's own images in the folder `<name>` of `root`.
        root: Folder of the data sets; downloads are stored there too.
        device: Device on which batches are served.
        size: Resize the images to size × size pixels by area interpolation. None uses the data set's usual size, or the
            size of the images if they are smaller. Of own images, the central square is used.
        train_limit: Number of training samples to use, None for all. The subset is random but always the same.
        test_limit: The same for test samples.
        validation: Share of the training samples, a fixed random subset, to hold out and serve as the test split.
        augmentation: Augmentation of seeded batches, "crop_flip" or "none". None uses the data set's default.
        threads: Number of threads that decode large images and own images. Results do not depend on it.
        download: Whether Fashion-MNIST, CIFAR and Imagenette may be downloaded if they are missing.
        verify: Whether the files must be complete and have the published checksums. Set this to False to use files that
            differ on purpose.
        legacy: See `Description`.
        splits_duplicates: See `Description`.

    Raises:
        SettingError: If an argument has an invalid value.
        DataError: If files are missing or damaged.
    """
    about = dataclasses.replace(choose_data_set("data", name), legacy=legacy, splits_duplicates=splits_duplicates)
    root = Path(root).expanduser()
    augmentation = choose("augmentation", augmentation or about.augmentation, AUGMENTATIONS)
    copy = _find_copy(about, root)
    digest = ""
    window = None
    if isinstance(copy, own.OwnImages):
        (train_part, test_part, source, *copies), shown = copy.read(verify, size, threads)
        about = own.measure_normalisation(about, train_part) if about.is_folder else about
        digest = "" if legacy else copy.digest
        window = copy.window
    else:
        train_part, test_part, source, *copies = copy.read(verify) if copy else about.read(root, download, verify)
        shown = np.full(len(train_part[1]), "")
    size = size or (min(about.size, train_part[0].shape[-1]) if about.in_memory else about.size)
    style = augmentation, size, threads, isinstance(copy, own.OwnImages), window
    shown, _ = _limit((shown, train_part[1]), "train_limit", train_limit)
    train_part = _limit(train_part, "train_limit", train_limit)
    if validation is not None:
        train_part, test_part = _hold_out(train_part, validation, duplicates.find_originals(shown.tolist()))
    train = _build_split(about, train_part, *style)
    test = _build_split(about, _limit(test_part, "test_limit", test_limit), *style)
    sha = hashlib.sha256()
    for array in (*train.contents(), *test.contents()):
        sha.update(f"{array.dtype.str}{array.shape}".encode())
        sha.update(np.ascontiguousarray(array).data)
    checksum = sha.hexdigest()
    differs = copies[0] if copies else ""
    classes = copy.classes if copy else about.classes
    names = tuple(copy.names if copy and copy.names else about.class_names[:classes])
    facts = classes, about.channels, size, source, checksum, differs, names, digest, window
    return Dataset(name, train, test, *facts).to(device)


def _limit(part: Part, setting: str, limit: int | None) -> Part:
    """Return a fixed random subset of `limit` samples, or all."""
    images, labels = part
    if limit is None:
        return part
    if not 1 <= limit <= len(labels):
        raise SettingError(setting, limit, f"must be 1 to {len(labels)}, the samples there are, or null for all")
    subset = np.sort(seeding.generator(SUBSET_SEED, setting).permutation(len(labels))[:limit])
    return images[subset], labels[subset]


def _hold_out(part: Part, share: float, originals: np.ndarray) -> tuple[Part, Part]:
    """Split samples into those that train and a fixed random share for validation. Each goes with its original."""
    images, labels = part
    count = math.ceil(len(labels) * share)
    is_held_out = (seeding.generator(SUBSET_SEED, "validation").permutation(len(labels)) < count)[originals]
    if not 0 < is_held_out.sum() < len(labels):
        raise SettingError("validation", share, f"must hold out some of the {len(labels)} samples, but not all")
    return (images[~is_held_out], labels[~is_held_out]), (images[is_held_out], labels[is_held_out])


def _build_split(
    about: Description, part: Part, augmentation: str, size: int, threads: int, as_shown: bool, window: Window
) -> Split | StreamedSplit:
    images, labels = part
    style = torch.from_numpy(labels.astype(np.int64, copy=False)), about.mean, about.std, augmentation
    if not about.in_memory:
        return StreamedSplit(tuple(images), *style, size, threads, as_shown, window)
    pixels = torch.from_numpy(images)
    padding = about.padding
    stored_size = images.shape[-1]
    if stored_size < min(size, about.size):
        right = f"the {about.title} images that are there have {stored_size} pixels: set data.size={stored_size}"
        raise SettingError("data.size", size, right)
    if size != about.size:
        padding = padding and max(1, round(padding * size / about.size))
    # In bright images of low contrast, a black border would outweigh the content.
    pads_with_mean = about.is_folder and not about.legacy
    return Split(pixels if size == stored_size else scale_by_area(pixels, size), *style, padding, pads_with_mean)

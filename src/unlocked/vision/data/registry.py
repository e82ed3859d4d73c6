"""Registry of data sets, with the facts that planning, loading and captions need. Does not import torch.

To add a data set, write a function that reads it, decorate it with `data_set`, and put it into a new file in this
folder. A user's folder of images needs no entry: its name is `folder:<name of the folder>`.
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from unlocked import registry
from unlocked.errors import DataError, SettingError, choose

AUGMENTATIONS = ("crop_flip", "none")
FOLDER = "folder:"  # how the names of users' folders begin

# Training or test set: images, uint8 (N, channels, size, size) or the paths of N files, and N integer labels from 0.
type Part = tuple[np.ndarray, np.ndarray]
# Training set, test set, where they were read from; for copies also how they differ from the original: `JPEG copies`.
type Read = tuple[Part, Part, str] | tuple[Part, Part, str, str]
type Reader = Callable[[Path, bool, bool], Read]  # arguments: root, download, verify, as in `load`


def _has_no_archive(_root: Path) -> bool:
    return False


@dataclass(frozen=True)
class Description:
    """What is known about a data set without reading it. It is pickled for workers in other processes.

    Attributes:
        name: Name in settings and on the command line.
        read: Reads the authors' archive. Copies as image files or tables are read by `images`.
        title: Name in captions.
        classes: Number of classes.
        size: Height and width of the images in pixels.
        train: Number of training images.
        test: Number of test images.
        mean: Mean of the training images, scaled to [0, 1], per channel.
        std: Their standard deviation per channel.
        augmentation: Default augmentation of training batches, one of `AUGMENTATIONS`.
        padding: Black pixels added on each side of an image before it is cropped at random.
        in_memory: Whether all images are kept in memory. If not, files are decoded batch by batch.
        folders: Names of folders in which copies are searched for, in lower-case letters and digits only.
        tested: Parts that can serve as test set; the first one that a copy has is used.
        lossless: Whether the original images are free of lossy compression. If so, JPEG copies are reported as such.
        names: Class names in the order of their labels, as regular expressions for lower-case letters and digits.
            The first alternative is shown. Without them, the classes of a copy are numbered alphabetically.
        archived: Returns whether the authors' archive is in a given folder of data sets. It is preferred to copies.
        editions: Shorter sides, in pixels, of the smaller editions of a data set that is not kept in memory.
        packed: Returns the archive in a given folder of data sets that `read` would unpack, or None.
        benchmark: Whether image files are decoded exactly as stored, and must all be whole and of one size if they are
            kept in memory. If not, they are read as a viewer shows them, scaled and cropped (see `own`).
        digest: Of own images that `there` has found: a digest of their files.
        legacy: Whether own images are read as for records that have no such digest: the held-out ones are chosen by
            their position, grey values of 16 bits are taken to use them all, and crops have a black border.
        splits_duplicates: Whether identical own images may be on both sides, as for records whose digest has no
            `duplicates.MARK`.
    """

    name: str
    read: Reader
    title: str
    classes: int
    size: int
    train: int
    test: int
    mean: tuple[float, ...]
    std: tuple[float, ...]
    augmentation: str = "crop_flip"
    padding: int = 0
    in_memory: bool = True
    folders: tuple[str, ...] = ()
    tested: tuple[str, ...] = ("test", "val")
    lossless: bool = True
    names: tuple[str, ...] = ()
    archived: Callable[[Path], object] = _has_no_archive
    editions: tuple[int, ...] = ()
    packed: Callable[[Path], Path | None] | None = None
    benchmark: bool = False
    digest: str = ""
    legacy: bool = False
    splits_duplicates: bool = False

    @property
    def channels(self) -> int:
        return len(self.mean)

    @property
    def class_names(self) -> tuple[str, ...]:
        return tuple(pattern.partition("|")[0] for pattern in self.names)

    @property
    def is_folder(self) -> bool:
        """Whether this is a user's folder, of which nothing is known but its name, which is the title."""
        return self.name.startswith(FOLDER)


class _DataSets(dict[str, Description]):
    """The registered data sets. Names of users' folders can be looked up, too, but are not listed."""

    def __contains__(self, name: object) -> bool:
        return super().__contains__(name) or names_folder(name)

    def __missing__(self, name: str) -> Description:
        if not names_folder(name):
            raise KeyError(name)
        title = name.removeprefix(FOLDER)
        read = functools.partial(_report_missing, title)
        # Like CIFAR-10, until `there` has counted the images and `load` has measured them.
        return Description(name, read, title, 10, 32, 50_000, 10_000, (0.5,) * 3, (0.25,) * 3, padding=4)


DATASETS: dict[str, Description] = _DataSets()


def names_folder(name: object) -> bool:
    """Return whether a name is that of a user's folder, such as `folder:pets`."""
    return isinstance(name, str) and name.startswith(FOLDER)


def choose_data_set(setting: str, name: Any) -> Description:
    """Return the description of a data set. Raises `SettingError` for `setting` if the name cannot be one's."""
    if not names_folder(name):
        try:
            return DATASETS[choose(setting, name, DATASETS)]
        except SettingError as error:
            raise SettingError(setting, name, f"{error.right}; for your own images, {FOLDER}<name>") from None
    if name == FOLDER or "/" in name:
        right = f"must name a folder without its path, as in {FOLDER}pets; data_root says where the folder is"
        raise SettingError(setting, name, right)
    return DATASETS[name]


def _report_missing(folder: str, root: Path, _download: bool, _verify: bool) -> Read:
    raise DataError(f"{root / folder} is no folder: put the images into {root / folder}/<class>/, or set data_root")


def data_set(**about: Any) -> Callable[[Reader], Reader]:
    """Register a data set. Decorates the function that reads it, whose name becomes the name of the data set.

    Args:
        about: The fields of `Description` except `name` and `read`.

    Raises:
        SettingError: If the name is taken, the function has other parameters than `root, download, verify` or no
            docstring, or a field has an invalid value.
    """

    def register(read: Reader) -> Reader:
        name = registry.check_function("data set", read, DATASETS, ("root", "download", "verify"))
        new = Description(name, read, **about)
        least = min(new.classes, new.channels, new.size, new.train, new.test)
        has_scale = len(new.std) == new.channels and all(std > 0 for std in new.std)
        problems = (
            (least < 1, "must have 1 or more classes, channels, pixels, training and test images"),
            (not has_scale, "must have a mean and a std above 0 per channel"),
            (new.augmentation not in AUGMENTATIONS, f"must have one of the augmentations {', '.join(AUGMENTATIONS)}"),
            (new.padding < 0, "must have a padding of 0 or more"),
        )
        registry.check("data set", name, DATASETS, *problems)
        DATASETS[name] = new
        return read

    return register

"""Finds and reads copies of data sets that consist of encoded images, e.g. from the Hugging Face hub or Kaggle.

`find` searches the folders named after a data set. If the authors' own archive is there, it is used instead. Small
images are decoded once and cached (see `disk_cache`); large ones are decoded batch by batch from image files.
"""

import hashlib
import io
import itertools
import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
lazy from PIL import Image, UnidentifiedImageError

from unlocked.errors import DataError
from unlocked.vision.data import disk_cache, layouts, viewer
from unlocked.vision.data.files import convert_colours, explain_unreadable
from unlocked.vision.data.layouts import Encoded, list_class_folders, list_subfolders
from unlocked.vision.data.registry import DATASETS, Description, Part, Read

MIN_CLASS_FOLDERS = 50  # a folder with at least this many subfolders holds classes, so it is not searched for archives
_SIZE_SAMPLES = 8  # images of each part that show whether photographs were scaled


@dataclass(frozen=True)
class EncodedImages:
    """The training and test images in a folder. Their classes are those of the training set."""

    about: Description
    folder: Path
    train: Encoded
    test: Encoded | None

    @property
    def parts(self) -> dict[str, Encoded]:
        return {"train": self.train} | ({"test": self.test} if self.test else {})

    @cached_property
    def names(self) -> list[str]:
        """Names of the classes in the original's order, or sorted if any is unknown; empty for numbered ones."""
        names = [] if self.train.is_numbered else [*map(str, np.unique(self.train.classes))]
        patterns = [*enumerate(self.about.names)]
        labels = {
            name: label for name in names for label, pattern in patterns if re.fullmatch(pattern, simplify_name(name))
        }
        return sorted(names, key=labels.__getitem__) if len({*labels.values()}) == len(names) else names

    @cached_property
    def labels(self) -> dict[str, np.ndarray]:
        return {name: self._to_labels(part) for name, part in self.parts.items()}

    @property
    def classes(self) -> int:
        return 1 + max(int(labels.max()) for labels in self.labels.values())

    def check_files(self, verify: bool) -> None:
        """Refuse more classes than the data set has and, if `verify` is true, missing table files."""
        if not self.about.is_folder and self.classes > self.about.classes:
            raise DataError(f"{self.folder}: has {self.classes} classes, and {self.about.title} {self.about.classes}")
        for part in self.parts.values() if verify else ():
            part.refuse_lost_files()

    def describe_share(self, images: int) -> str:
        """Say how many of the data set's classes or training images are there; empty if all are."""
        if self.classes < self.about.classes:
            return f"{self.classes} of {self.about.classes} classes"
        return f"{images} of {self.about.train} images" if images != self.about.train else ""

    def list_files(self, name: str) -> Part:
        """Return the files of a part's large images, which are read one by one, and their labels. Unpacks tables."""
        part = self.parts[name]
        labels = self.labels[name]
        if part.column is None:
            return np.array(part.files, object), labels

        def write(new: Path) -> None:
            for label in np.unique(labels):
                (new / f"{label:04d}").mkdir(parents=True)
            for row, (content, label) in enumerate(zip(part.contents(), labels, strict=True)):
                (new / f"{label:04d}" / f"{row:07d}.JPEG").write_bytes(content)

        unpacked = disk_cache.load_path(part.files, self.folder, (f"unpacked-{name}", ""), write, list_class_folders)
        if unpacked is None:
            size = sum(map(os.path.getsize, part.files))
            raise DataError(f"{self.folder}: needs {size / 1e9:.0f} GB free beside it, to unpack its images")
        return np.array(unpacked.files, object), unpacked.classes.astype(np.int64)

    def _to_labels(self, part: Encoded) -> np.ndarray:
        """Return labels from 0. Names are compared without regard to case, unless only that tells classes apart."""
        if part.is_numbered:
            if part.classes.min() < 0:
                raise DataError(f"{part.files[0]}: its labels must be 0 or more")
            return part.classes.astype(np.int64)
        by_name = {name.casefold(): label for label, name in enumerate(self.names)}
        by_name |= {name: label for label, name in enumerate(self.names)}
        present, of_each = np.unique(part.classes, return_inverse=True)
        labels = [by_name.get(name, by_name.get(name.casefold())) for name in map(str, present)]
        if None in labels:
            unknown = present[labels.index(None)]
            raise DataError(
                f"{self.folder}: the class {unknown} has test images but none to train: add some, or rename it"
            )
        return np.array(labels, np.int64)[of_each]


@dataclass(frozen=True)
class BenchmarkCopy(EncodedImages):
    """A copy of a benchmark, which may be incomplete."""

    test: Encoded

    @property
    def counts(self) -> tuple[int, int]:
        """Numbers of training and test images."""
        return len(self.train.classes), len(self.test.classes)

    @cached_property
    def copies(self) -> str:
        """How this copy differs from the original, e.g. `JPEG copies at 16 pixels, 3 of 10 classes`; may be empty."""
        about = self.about
        text = ""
        if about.in_memory:
            (where, content) = next(iter(self.train))
            (_, tested) = next(iter(self.test))
            pixels = _inspect_image(where, content, lambda image: image.height)
            forms = self.train.lossy(content) | self.test.lossy(tested)
            text = f"{' and '.join(sorted(forms))} copies" if about.lossless and forms else ""
            text = text if pixels == about.size else f"{text or 'copies'} at {pixels} pixels"
        else:  # photographs differ in size, unless somebody has scaled them
            sample = (image for part in (self.train, self.test) for image in itertools.islice(part, _SIZE_SAMPLES))
            sides = set()
            for where, content in sample:
                with suppress(DataError):  # training will name a damaged one
                    sides.add(_inspect_image(where, content, lambda image: min(image.size)))
            side = max(sides, default=about.size)
            if len(sides) == 1 and side <= max((256, *about.editions)):
                text = f"copies at {side} pixels"
            elif side < about.size:
                text = f"copies of up to {side} pixels"
        return ", ".join(filter(None, (text, self.describe_share(self.counts[0]))))

    @property
    def source(self) -> str:
        """One line that says where the copy is, and how it differs from the original."""
        return f"{self.about.title}, {self.copies}, in {self.folder}" if self.copies else str(self.folder)

    def read(self, verify: bool) -> Read:
        """Return images and labels like any reader of a data set (`registry.Read`)."""
        self.check_files(verify)
        if untested := sorted({*range(len(self.names))}.difference(self.labels["test"].tolist())):
            untested_name = self.names[untested[0]]
            raise DataError(f"{self.folder}: train and val must hold the same classes; {untested_name} is in one only")
        return self._read_part("train"), self._read_part("test"), self.source, self.copies

    def _read_part(self, name: str) -> Part:
        if not self.about.in_memory:
            return self.list_files(name)
        part = self.parts[name]
        pixels = disk_cache.load_array(part.files, self.folder, name, partial(decode, part, self.about.channels))
        return pixels, self.labels[name]


def find(about: Description, root: Path) -> BenchmarkCopy | None:
    """Find a copy of a data set in the folders below `root` that are named after it.

    Returns None if there is no copy, or if the authors' own archive is there, which is used instead.
    """
    if not about.folders or about.archived(root):
        return None
    for folder in find_named_folders(root, about.folders):
        for place in layouts.search_folders(folder, lambda below: not _is_of_another(about, below)):
            for find_parts in (layouts.find_tables, layouts.find_pictures):
                if (parts := find_parts(place, about.tested)) and parts[1]:
                    return BenchmarkCopy(about, place, parts[0], parts[1])
    return None


def _is_of_another(about: Description, folder: Path) -> bool:
    """Return whether a folder's name refers to a different data set."""
    name = simplify_name(folder.name)
    others = (other for other in DATASETS.values() if other.name != "imagenette")  # it is a part of ImageNet
    other_names = {folder for other in others for folder in other.folders}
    return name in other_names and not any(name in alias for alias in about.folders)


def list_archive_folders(root: Path, names: Sequence[str]) -> list[Path]:
    """Return the folders with one of the names, and their subfolders two levels deep, to search them for archives."""
    folders = level = find_named_folders(root, names)
    for _ in range(2):
        inside = [list_subfolders(place) for place in level]
        level = [folder for siblings in inside if len(siblings) < MIN_CLASS_FOLDERS for folder in siblings]
        folders = folders + level
    return folders


def find_named_folders(root: Path, names: Sequence[str]) -> list[Path]:
    """Return those of `root` and its subfolders that have one of the names, in the order of the names.

    Names are compared in their simplified form (`simplify_name`): `cifar10` also finds `CIFAR-10`, and
    `datasets--uoft-cs--cifar10` in the hub's cache.
    """
    candidates = [
        (simplify_name(root.resolve().name), root),
        *((simplify_name(folder.name), folder) for folder in list_subfolders(root)),
    ]
    return [folder for _, folder in sorted((names.index(name), folder) for name, folder in candidates if name in names)]


def simplify_name(name: str) -> str:
    """Reduce a name to lower-case letters and digits, without the owner that precedes it in the hub's cache."""
    return re.sub(r"[^a-z0-9]", "", name.lower().rpartition("--")[2])


def _inspect_image(where: str, content: bytes, use: Any) -> Any:
    """Open an encoded image and return `use(image)`. Raises `DataError` with its location if it is damaged."""
    with explain_unreadable(Path(where)):
        try:
            with Image.open(io.BytesIO(content)) as image:
                return use(image)
        except UnidentifiedImageError:  # its message only has a memory address
            raise ValueError(f"its {len(content)} bytes are no image") from None


def decode(part: Encoded, channels: int) -> np.ndarray:
    """Decode all images to uint8 (N, channels, size, size), converting their colours if necessary.

    Raises `DataError` if they are not square or differ in size.
    """
    mode = viewer.MODES[channels]
    images = np.empty((0, 0, 0, 0), np.uint8)
    for index, (where, content) in enumerate(part):
        pixels = np.atleast_3d(_inspect_image(where, content, lambda image: np.asarray(convert_colours(image, mode))))
        if not index:
            images = np.empty((len(part.classes), channels, len(pixels), len(pixels)), np.uint8)
        if pixels.shape[:2] != images.shape[2:]:
            size, expected = (" × ".join(map(str, shape)) for shape in (pixels.shape[1::-1], images.shape[2:]))
            raise DataError(f"{where} has {size} pixels instead of {expected}")
        images[index] = pixels.transpose(2, 0, 1)
    return images


def hash_unordered(parts: Iterable[Part]) -> str:
    """Return the SHA-256 of labelled images, whatever their order within each part."""
    sha = hashlib.sha256()
    for images, labels in parts:
        digests = (hashlib.sha256(image.tobytes()).hexdigest() for image in images)
        sha.update(f"{images.shape}{sorted(zip(labels.tolist(), digests, strict=True))}".encode())
    return sha.hexdigest()

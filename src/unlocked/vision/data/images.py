"""Finds and reads copies of data sets that consist of encoded images, e.g. from the Hugging Face hub or Kaggle.

`find` searches the folders named after a data set. If the authors' own archive is there, it is used instead. Small
images are decoded once and cached (see `kept`); large ones are decoded batch by batch from image files.
"""

from __future__ import annotations

import io
import itertools
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np

from unlocked.errors import DataError
from unlocked.vision.data import kept, layouts
from unlocked.vision.data.files import in_colours, reading
from unlocked.vision.data.layouts import Encoded, by_class, folders_in
from unlocked.vision.data.registry import DATASETS, Description, Part, Read

CLASSES = 50  # a folder with at least this many subfolders holds classes, so it is not searched for archives
_SAMPLED = 8  # images of each part that show whether photographs were scaled


@dataclass(frozen=True)
class Found:
    """A copy of a data set, with its training and test images."""

    about: Description
    folder: Path
    train: Encoded
    test: Encoded

    @property
    def classes(self) -> int:
        """Number of classes in this copy, which may be incomplete."""
        there = np.concatenate([self.train.classes, self.test.classes])
        return int(there.max()) + 1 if self.train.is_numbered else len(np.unique(there))

    @cached_property
    def names(self) -> list[str]:
        """Names of the classes in the order of their labels; empty for tables that have only numbers."""
        return order_classes(self.about, self.train)

    @property
    def counts(self) -> tuple[int, int]:
        """Numbers of training and test images."""
        return len(self.train.classes), len(self.test.classes)

    @cached_property
    def copies(self) -> str:
        """How this copy differs from the original, e.g. `JPEG copies at 16 pixels, 3 of 10 classes`; may be empty."""
        about = self.about
        images = len(self.train.classes)
        text = ""
        if about.in_memory:
            (where, content) = next(iter(self.train))
            (_, tested) = next(iter(self.test))
            pixels = _decoded(where, content, lambda image: image.height)
            forms = self.train.lossy(content) | self.test.lossy(tested)
            text = f"{' and '.join(sorted(forms))} copies" if about.lossless and forms else ""
            text = text if pixels == about.size else f"{text or 'copies'} at {pixels} pixels"
        else:  # photographs differ in size, unless somebody has scaled them
            sample = (image for part in (self.train, self.test) for image in itertools.islice(part, _SAMPLED))
            sides = set()
            for where, content in sample:
                with suppress(DataError):  # training will name a damaged one
                    sides.add(_decoded(where, content, lambda image: min(image.size)))
            side = max(sides, default=about.size)
            if len(sides) == 1 and side <= max((256, *about.editions)):
                text = f"copies at {side} pixels"
            elif side < about.size:
                text = f"copies of up to {side} pixels"
        return ", ".join(filter(None, (text, describe_part(about, self.classes, images))))

    @property
    def source(self) -> str:
        """One line that says where the copy is, and how it differs from the original."""
        return f"{self.about.title}, {self.copies}, in {self.folder}" if self.copies else str(self.folder)

    def read(self, verify: bool) -> Read:
        """Return images and labels like any reader of a data set (`registry.Read`).

        If `verify` is true, a copy with missing table files is refused.
        """
        for part in (self.train, self.test) if verify else ():
            part.refuse_lost_files()
        train = self._part("train", self.train)
        test = self._part("test", self.test)
        return train, test, self.source, self.copies

    def _part(self, name: str, part: Encoded) -> Part:
        labels = self._numbered(part)
        if self.about.in_memory:
            return kept.array(part.files, self.folder, name, partial(_decode, part, self.about.channels)), labels
        return list_files(self.folder, name, part, labels)

    def _numbered(self, part: Encoded) -> np.ndarray:
        """Return integer labels from 0: the numbers in a table, or the positions of class names in `names`."""
        if part.is_numbered:
            if part.classes.min() < 0 or part.classes.max() >= self.about.classes:
                raise DataError(f"{part.files[0]}: its labels must be 0 to {self.about.classes - 1}")
            return part.classes.astype(np.int64)
        names = self.names
        if len(names) > self.about.classes:
            raise DataError(f"{self.folder}: has {len(names)} classes, and {self.about.title} {self.about.classes}")
        if odd := sorted({*part.classes} ^ {*names}):
            raise DataError(f"{self.folder}: train and val must hold the same classes; {odd[0]} is in one only")
        present, of_each = np.unique(part.classes, return_inverse=True)
        return np.array([names.index(name) for name in present], np.int64)[of_each]


def describe_part(about: Description, classes: int, images: int) -> str:
    """Say how many of a data set's classes or training images are there; empty if all are."""
    if classes < about.classes:
        return f"{classes} of {about.classes} classes"
    return f"{images} of {about.train} images" if images != about.train else ""


def order_classes(about: Description, train: Encoded) -> list[str]:
    """Return the class names in the order of the original data set's labels, or alphabetically if any is unknown."""
    names = [] if train.is_numbered else [*map(str, np.unique(train.classes))]
    patterns = [*enumerate(about.names)]
    labels = {name: label for name in names for label, pattern in patterns if re.fullmatch(pattern, plain(name))}
    return sorted(names, key=labels.__getitem__) if len({*labels.values()}) == len(names) else names


def list_files(folder: Path, name: str, part: Encoded, labels: np.ndarray) -> Part:
    """Return the files of large images, which are read one by one, and their labels. Tables are unpacked for this."""
    if part.column is None:
        return np.array(part.files, object), labels

    def write(new: Path) -> None:
        for label in np.unique(labels):
            (new / f"{label:04d}").mkdir(parents=True)
        for row, ((_, content), label) in enumerate(zip(part, labels, strict=True)):
            (new / f"{label:04d}" / f"{row:07d}.JPEG").write_bytes(content)

    found = kept.kept(part.files, folder, (f"unpacked-{name}", ""), write, by_class)
    if found is None:
        size = sum(os.path.getsize(path) for path in part.files)
        raise DataError(f"{folder}: needs {size / 1e9:.0f} GB free beside it, to unpack its images")
    return np.array(found.files, object), found.classes.astype(np.int64)


def find(about: Description, root: Path) -> Found | None:
    """Find a copy of a data set in the folders below `root` that are named after it.

    Returns None if there is no copy, or if the authors' own archive is there, which is used instead.
    """
    if not about.folders or about.archived(root):
        return None
    for folder in called(root, about.folders):
        for place in layouts.search(folder, lambda below: not _is_of_another(about, below)):
            if parts := layouts.parts(place, about.tested):
                return Found(about, place, *parts)
    return None


def _is_of_another(about: Description, folder: Path) -> bool:
    """Return whether a folder is named after another data set, and none of this data set's names contains its name."""
    name = plain(folder.name)
    others = (other for other in DATASETS.values() if other.name != "imagenette")  # it is a part of ImageNet
    known = {folder for other in others for folder in other.folders}
    return name in known and not any(name in own for own in about.folders)


def below(root: Path, names: Sequence[str]) -> list[Path]:
    """Return the folders with one of the names, and their subfolders two levels deep, to search them for archives."""
    found = level = called(root, names)
    for _ in range(2):
        inside = [folders_in(place) for place in level]
        level = [folder for some in inside if len(some) < CLASSES for folder in some]
        found = found + level
    return found


def called(root: Path, names: Sequence[str]) -> list[Path]:
    """Return those of `root` and its subfolders that have one of the names, in the order of the names.

    Names are compared in their simplified form (`plain`): `cifar10` also finds `CIFAR-10`, and
    `datasets--uoft-cs--cifar10` in the hub's cache.
    """
    each = [(plain(root.resolve().name), root), *((plain(folder.name), folder) for folder in folders_in(root))]
    return [folder for _, folder in sorted((names.index(name), folder) for name, folder in each if name in names)]


def plain(name: str) -> str:
    """Reduce a name to lower-case letters and digits, without the owner that precedes it in the hub's cache."""
    return re.sub(r"[^a-z0-9]", "", name.lower().rpartition("--")[2])


def _decoded(where: str, content: bytes, use: Any) -> Any:
    """Open an encoded image and return `use(image)`. Raises `DataError` with its location if it is damaged."""
    from PIL import Image, UnidentifiedImageError

    with reading(Path(where)):
        try:
            with Image.open(io.BytesIO(content)) as image:
                return use(image)
        except UnidentifiedImageError:  # its message only has a memory address
            raise ValueError(f"its {len(content)} bytes are no image") from None


def _decode(part: Encoded, channels: int) -> np.ndarray:
    """Decode all images to uint8 (N, channels, size, size), converting their colours if necessary.

    Raises `DataError` if they are not square or differ in size.
    """
    mode = {1: "L", 3: "RGB"}[channels]
    images = np.empty((0, 0, 0, 0), np.uint8)
    for index, (where, content) in enumerate(part):
        pixels = np.atleast_3d(_decoded(where, content, lambda image: np.asarray(in_colours(image, mode))))
        if not index:
            images = np.empty((len(part.classes), channels, len(pixels), len(pixels)), np.uint8)
        if pixels.shape[:2] != images.shape[2:]:
            size, wanted = (" × ".join(map(str, shape)) for shape in (pixels.shape[1::-1], images.shape[2:]))
            raise DataError(f"{where} has {size} pixels instead of {wanted}")
        images[index] = pixels.transpose(2, 0, 1)
    return images

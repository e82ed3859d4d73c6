"""Reads a user's own images: numbers their classes, holds out a test set if there is none, and scales them once.

A benchmark is refused if one file is wrong. Of own images, those that no viewer could show are left out and named.
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from unlocked import seeding
from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError
from unlocked.vision.data import images, kept, viewer
from unlocked.vision.data.layouts import Encoded, folders_in
from unlocked.vision.data.own_layouts import Layout, advise, compose, find_layout
from unlocked.vision.data.registry import Description, Part, Read

HELD_OUT = 5  # without a test set, one of this many images of each class is tested on
SPLIT_SEED = 0  # of the choice of these images
MEASURED = 2000  # at most this many training images give the mean and the standard deviation
_SAMPLED = 20  # images by which losses are judged
NAMED = 3  # files that a message names


@dataclass(frozen=True)
class OwnImages:
    """A user's images, with the training set's classes."""

    about: Description
    layout: Layout

    @functools.cached_property
    def names(self) -> list[str]:
        """Names of the classes in the order of their labels; empty for tables that have only numbers."""
        classes = self.layout.train.classes
        return [] if classes.dtype.kind in "iu" else [*map(str, images.order_classes(self.about, np.unique(classes)))]

    @functools.cached_property
    def labels(self) -> list[np.ndarray]:
        """Labels of the training images and, if there are any, of the test images."""
        return [self._number(part) for part in (self.layout.train, self.layout.test) if part is not None]

    @property
    def classes(self) -> int:
        return 1 + max(int(labels.max()) for labels in self.labels)

    @property
    def counts(self) -> tuple[int, int]:
        """Numbers of training and test images, with those that only decoding will show to be unreadable."""
        if self.layout.test is not None:
            return len(self.labels[0]), len(self.labels[1])
        held = int(_hold_out(self.labels[0]).sum())
        return len(self.labels[0]) - held, held

    @property
    def source(self) -> str:
        """One line that says where the images are."""
        return str(self.layout.place)

    def read(self, verify: bool, size: int | None, threads: int) -> Read:
        """Return images of size × size pixels and their labels, like any reader of a data set (`registry.Read`)."""
        self._check(verify)
        size = size or self._choose_size()
        parts = []
        left_out = list(self.layout.left_out)
        for name, part, labels in zip(("train", "test"), self.layout[1:3], self.labels, strict=False):
            assert isinstance(part, Encoded)
            pixels, labels, lost = self._read_part(name, part, labels, size, threads)
            parts.append((pixels, labels))
            left_out += lost
        files = plural(len(left_out), "file")
        if left_out:
            named = ", ".join(left_out[:NAMED]) + ", ..." * (len(left_out) > NAMED)
            say(f"left out {files} without a readable image or a class: {named}{advise(left_out)}")
        notes = [] if self.about.is_folder else [images.describe_part(self.about, self.classes, self.counts[0])]
        for doubt in filter(None, [self.layout.doubt, *self._list_losses(parts[0][0])]):
            say(f"{self.source}: {doubt}")
        if self.layout.test is None:
            (pixels, labels) = parts[0]
            held = _hold_out(parts[0][1])
            parts = [(pixels[~held], labels[~held]), (pixels[held], labels[held])]
            notes.append("a fifth held out for testing")
        if not all(len(labels) for _, labels in parts):
            raise DataError(f"{self.source}: has too few readable images for a training set and a test set")
        if left_out:
            notes.append(f"{files} left out")
        return parts[0], parts[1], self.source, ", ".join(filter(None, notes))

    def _list_losses(self, pixels: np.ndarray) -> list[str]:
        """Return how reading loses most of what the training images hold, judged by a sample of them."""
        part = self.layout.train
        if part.column is None:
            part = Encoded(part.files[:: -(-len(part.files) // _SAMPLED)], part.classes)
        opened = []
        for _, content in itertools.islice(part, _SAMPLED):
            with suppress(Exception):  # it was left out
                image = viewer.open_image(content)
                opened.append((max(image.size) > 2 * min(image.size), getattr(image, "n_frames", 1) > 2))
        losses = {
            "are over twice as long as wide, and only their central square is used": [long for long, _ in opened],
            "have several frames, and only the first is used": [frames for _, frames in opened],
            "are nearly blank in 8 bits on white: stretch 12-bit values, or give transparent ones a background": [
                image.max() <= 16 or image.min() >= 240
                for image in (pixels[:: len(pixels) // _SAMPLED + 1] if self.about.in_memory else ())
            ],
        }
        return [f"most images {loss}" for loss, votes in losses.items() if 2 * sum(votes) > len(votes)]

    def _check(self, verify: bool) -> None:
        if self.about.is_folder and self.classes < 2:
            raise DataError(f"{self.source}: has one class; it needs a folder for each of two or more")
        if not self.about.is_folder and self.classes > self.about.classes:
            raise DataError(f"{self.source}: has {self.classes} classes, and {self.about.title} {self.about.classes}")
        for part in (self.layout.train, self.layout.test):
            if verify and part is not None:
                part.refuse_lost_files()

    def _number(self, part: Encoded) -> np.ndarray:
        """Return labels from 0. Names are compared without regard to case, unless only that tells classes apart."""
        if part.classes.dtype.kind in "iu":
            if part.classes.min() < 0:
                raise DataError(f"{part.files[0]}: its labels must be 0 or more")
            return part.classes.astype(np.int64)
        known = {name.casefold(): label for label, name in enumerate(self.names)}
        known |= {name: label for label, name in enumerate(self.names)}
        present, of_each = np.unique(part.classes, return_inverse=True)
        labels = [known.get(name, known.get(name.casefold())) for name in map(str, present)]
        if None in labels:
            odd = present[labels.index(None)]
            raise DataError(f"{self.source}: the class {odd} has test images but none to train: add some, or rename it")
        return np.array(labels, np.int64)[of_each]

    def _choose_size(self) -> int:
        """Return the usual size, or that of the largest training image if all are smaller."""
        largest = 0
        for _, content in self.layout.train:
            with suppress(Exception):  # it will be left out
                largest = max(largest, min(viewer.open_image(content).size))
            if largest >= self.about.size:
                break
        return min(largest, self.about.size) or self.about.size

    def _read_part(
        self, name: str, part: Encoded, labels: np.ndarray, size: int, threads: int
    ) -> tuple[np.ndarray, np.ndarray, list[str]]:
        """Return the images of a part that can be decoded, their labels, and the locations of the others."""
        if not self.about.in_memory:
            files, labels = images.list_files(self.layout.place, name, part, labels)
            return files, labels, []
        decode = functools.cache(lambda: self._decode(part, size, threads))
        form = f"{name}.{size}x{self.about.channels}{'' if self.about.is_folder else '.area'}"

        def write(new: Path) -> None:
            new.mkdir()
            for number, array in enumerate(decode()):
                np.save(new / f"{number}.npy", array)

        def read(folder: Path) -> tuple[np.ndarray, np.ndarray]:
            return np.load(folder / "0.npy", mmap_mode="c"), np.load(folder / "1.npy")

        pixels, is_shown = kept.kept(part.files, self.layout.place, (form, ""), write, read) or decode()
        rows = np.flatnonzero(~is_shown).tolist()
        lost = [part.files[row] if part.column is None else f"row {row} of the {name} table" for row in rows]
        return pixels, labels[is_shown], lost

    def _decode(self, part: Encoded, size: int, threads: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the images that can be decoded, uint8 (N, channels, size, size), and for each image whether it can."""
        pixels = np.empty((len(part.classes), self.about.channels, size, size), np.uint8)
        is_shown = np.zeros(len(pixels), bool)
        count = 0
        for row, image in enumerate(self._scale_all(part, size, threads)):
            if image is not None:
                pixels[count] = image
                is_shown[row] = True
                count += 1
        return pixels[:count], is_shown

    def _scale_all(self, part: Encoded, size: int, threads: int) -> Iterator[np.ndarray | None]:
        """Yield `_scale` of each image, with only a few files in memory at a time."""
        contents = (content for _, content in part)
        with ThreadPoolExecutor(threads) as pool:
            while some := list(itertools.islice(contents, 8 * threads)):
                yield from pool.map(self._scale, some, itertools.repeat(size))

    def _scale(self, content: bytes, size: int) -> np.ndarray | None:
        """Return the central square of an image as uint8 (channels, size, size), or None if it cannot be decoded."""
        import torch

        from unlocked.vision.data.splits import resized

        mode = {1: "L", 3: "RGB"}[self.about.channels]
        try:
            # Square images of a registered data set are scaled like those of the benchmarks.
            by_area = not self.about.is_folder and len({*viewer.open_image(content).size}) == 1
            image = viewer.show(content, mode, viewer.LARGE if by_area else 4 * size)
        except MemoryError:
            raise
        except Exception:  # a damaged file can cause almost any
            return None
        pixels = np.atleast_3d(np.asarray(image if by_area else viewer.fit(image, size))).transpose(2, 0, 1)
        return pixels if pixels.shape[-1] == size else resized(torch.from_numpy(pixels.copy())[None], size)[0].numpy()


def find(about: Description, root: Path) -> OwnImages | None:
    """Find a user's images below `root`. Returns None if there is no such folder, or if `about.read` has to read it."""
    if about.is_folder:
        wanted = compose(about.title)
        places = [(folder.name, folder) for folder in folders_in(root)] + [(root.resolve().name, root)]
        folder = next((folder for name, folder in places if compose(name) == wanted and folder.is_dir()), None)
        return None if folder is None else OwnImages(about, _sort(find_layout(folder, about.tested)))
    folders = [] if not about.folders or about.archived(root) else images.called(root, about.folders)
    layouts = []
    errors = []
    for folder in folders:
        try:
            layouts.append(find_layout(folder, about.tested))
        except DataError as error:
            errors.append(error)
    whole = [layout for layout in layouts if layout.test is not None]
    if not whole and (not folders or _can_read(about, root)):
        return None
    if not layouts:
        raise errors[0]
    return OwnImages(about, (whole or layouts)[0])


def measure(about: Description, train: Part) -> Description:
    """Return the description with the mean and standard deviation of training images."""
    some = train[0][:: -(-len(train[0]) // MEASURED)]
    counts = np.zeros((about.channels, 256), np.int64)
    for image in some:
        counts += [np.bincount(channel.ravel(), minlength=256) for channel in image]
    # Sums of integers, so that the result is the same on every machine.
    mean, square = (counts @ np.arange(256) ** power / counts.sum(1) for power in (1, 2))
    std = np.sqrt(np.maximum(square - mean**2, 1))
    return dataclasses.replace(about, mean=tuple((mean / 255).tolist()), std=tuple((std / 255).tolist()))


def _can_read(about: Description, root: Path) -> bool:
    """Return whether the registered function reads the data set itself, or only reports that it is missing."""
    try:
        about.read(root, False, False)
    except DataError:
        return False
    return True


def _sort(layout: Layout) -> Layout:
    """Order image files by their composed names, so that a folder gives the same results on macOS and Linux."""

    def sort(part: Encoded) -> Encoded:
        if part.column is not None:
            return part
        order = sorted(range(len(part.files)), key=lambda row: compose(part.files[row]))
        return Encoded([part.files[row] for row in order], part.classes[order])

    return layout._replace(train=sort(layout.train), test=layout.test and sort(layout.test))


def _hold_out(labels: np.ndarray) -> np.ndarray:
    """Return which images are tested on: a fixed random fifth of each class, and at least one of two or more."""
    held = np.zeros(len(labels), bool)
    for label in np.unique(labels):
        members = seeding.generator(SPLIT_SEED, "held out", int(label)).permutation(np.flatnonzero(labels == label))
        held[members[: max(len(members) // HELD_OUT, min(1, len(members) - 1))]] = True
    return held

"""Reads a user's own images: numbers their classes, holds out a test set if there is none, and scales them once.

A benchmark is refused if one file is wrong. Of own images, those that no viewer could show are left out and named.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import io
import itertools
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from unlocked import seeding
from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError
from unlocked.vision.data import images, kept, viewer
from unlocked.vision.data.layouts import Encoded, compose, folders_in
from unlocked.vision.data.own_layouts import Layout, find_layout
from unlocked.vision.data.registry import Description, Part, Read

HELD_OUT = 5  # without a test set, one of this many images is tested on
MEASURED = 2000  # at most this many training images give the mean and the standard deviation
SAMPLED = 20  # images by which losses are judged
NAMED = 3  # files that a message names


@dataclass(frozen=True)
class OwnImages:
    """A user's images, with the training set's classes."""

    about: Description
    layout: Layout

    @property
    def parts(self) -> dict[str, Encoded]:
        """The training images and, if there are any, the test images."""
        return {"train": self.layout.train} | ({"test": self.layout.test} if self.layout.test else {})

    @functools.cached_property
    def names(self) -> list[str]:
        """Names of the classes in the order of their labels; empty for tables that have only numbers."""
        return images.order_classes(self.about, self.layout.train)

    @functools.cached_property
    def labels(self) -> dict[str, np.ndarray]:
        return {name: self._number(part) for name, part in self.parts.items()}

    @property
    def classes(self) -> int:
        return 1 + max(int(labels.max()) for labels in self.labels.values())

    @property
    def counts(self) -> tuple[int, int]:
        """Numbers of training and test images, with those that only decoding will show to be unreadable."""
        count = len(self.labels["train"])
        if self.layout.test is not None:
            return count, len(self.labels["test"])
        held = int(self._hold_out(np.ones(count, bool)).sum())
        return count - held, held

    @property
    def source(self) -> str:
        """One line that says where the images are."""
        return str(self.layout.place)

    @functools.cached_property
    def digest(self) -> str:
        """SHA-256 of the images' files, names and classes. Moving or copying the folder does not change it."""
        sha = hashlib.sha256()
        for name, part in self.parts.items():
            contents = kept.value(part.files, self.layout.place, f"{name}.digest", functools.partial(_hash_files, part))
            names = _list_names(part) if part.column is None else []
            sha.update(ascii([contents, names, part.classes.tolist()]).encode())
        return sha.hexdigest()

    @functools.cached_property
    def window(self) -> viewer.Window:
        """The grey values of deep images that become black and white."""
        if self.about.legacy:
            return None
        part = self.layout.train
        headers = viewer.read_headers(part.contents())
        window = kept.value(part.files, self.layout.place, "window", lambda: viewer.choose_window(headers))
        return (window[0], window[1]) if window else None

    def read(self, verify: bool, size: int | None, threads: int) -> Read:
        """Return images of size × size pixels and their labels, like any reader of a data set (`registry.Read`)."""
        self._check(verify)
        size = size or self._choose_size()
        parts = []
        left_out = list(self.layout.left_out)
        notes = [] if self.about.is_folder else [images.describe_part(self.about, self.classes, self.counts[0])]
        for name, part in self.parts.items():
            pixels, labels, is_shown = self._read_part(name, part, size, threads)
            rows = np.flatnonzero(~is_shown).tolist()
            left_out += [part.files[row] if part.column is None else f"row {row} of the {name} table" for row in rows]
            if self.layout.test is None:
                held = self._hold_out(is_shown)
                parts += [(pixels[~held], labels[~held]), (pixels[held], labels[held])]
                notes.append("a fifth held out for testing")
            else:
                parts.append((pixels, labels))
        if left_out:
            files = plural(len(left_out), "file")
            named = ", ".join([*left_out[:NAMED], "..."] if len(left_out) > NAMED else left_out)
            say(f"left out {files} without a readable image or a class: {named}{viewer.advise(left_out)}")
            notes.append(f"{files} left out")
        if not all(len(labels) for _, labels in parts):
            right = "add some, or arrange them as train/<class>/ and test/<class>/"
            raise DataError(f"{self.source}: has too few readable images for a training set and a test set: {right}")
        return parts[0], parts[1], self.source, ", ".join(filter(None, notes))

    def _check(self, verify: bool) -> None:
        if self.about.is_folder and self.classes < 2:
            raise DataError(f"{self.source}: has one class; it needs a folder for each of two or more")
        if not self.about.is_folder and self.classes > self.about.classes:
            raise DataError(f"{self.source}: has {self.classes} classes, and {self.about.title} {self.about.classes}")
        for part in self.parts.values() if verify else ():
            part.refuse_lost_files()
        if self.layout.guess:
            say(f"{self.source}: {self.layout.guess}")
        self._check_losses()

    def _check_losses(self) -> None:
        """Refuse images that reading would blank, and say if it uses only a part of each. A sample of them decides."""
        part = self.layout.train
        if part.column is None:
            part = Encoded(part.files[:: -(-len(part.files) // SAMPLED)], part.classes)
        sample = [*viewer.read_headers(itertools.islice(part.contents(), SAMPLED))]
        half = len(sample) / 2
        if not self.about.legacy and sum(viewer.is_blanked(image, self.window) for image in sample) > half:
            right = "give transparent ones a background, or stretch the values of deep ones"
            raise DataError(f"{self.source}: most images are nearly blank in 8 bits on white: {right}")
        if sum(max(image.size) > 2 * min(image.size) for image in sample) > half:
            say(f"{self.source}: most images are over twice as long as wide, and only their central square is used")
        if sum(getattr(image, "n_frames", 1) > 2 for image in sample) > half:
            say(f"{self.source}: most images have several frames, and only the first is used")

    def _number(self, part: Encoded) -> np.ndarray:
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
            odd = present[labels.index(None)]
            raise DataError(f"{self.source}: the class {odd} has test images but none to train: add some, or rename it")
        return np.array(labels, np.int64)[of_each]

    def _hold_out(self, is_shown: np.ndarray) -> np.ndarray:
        """Return a mask that holds out about a fifth of the readable images.

        It depends on nothing but a file's name within its class, or in a table on the image's bytes. So an image stays
        on its side whatever happens to the others.
        """
        if self.about.legacy:
            return _hold_out_by_position(self.labels["train"][is_shown])
        part = self.layout.train
        if part.column is None:
            return _draw_lots(map(os.fsencode, _list_names(part)))[is_shown]
        return kept.array(part.files, self.layout.place, "held", lambda: _draw_lots(part.contents()))[is_shown]

    def _choose_size(self) -> int:
        """Return the usual size, or that of the largest training image if all are smaller."""
        largest = 0
        for image in viewer.read_headers(self.layout.train.contents()):
            largest = max(largest, min(image.size))
            if largest >= self.about.size:
                break
        return min(largest, self.about.size) or self.about.size

    def _read_part(self, name: str, part: Encoded, size: int, threads: int) -> tuple[np.ndarray, ...]:
        """Return the images of a part that can be decoded, their labels, and for each image whether it can."""
        labels = self.labels[name]
        if not self.about.in_memory:
            return *images.list_files(self.layout.place, name, part, labels), np.ones(len(labels), bool)
        decode = functools.cache(lambda: self._decode(part, size, threads))
        form = f"{name}.{size}x{self.about.channels}"
        if not self.about.is_folder:
            form += ".area"
        if self.window:
            form += ".{}to{}".format(*self.window)

        def write(new: Path) -> None:
            new.mkdir()
            for number, array in enumerate(decode()):
                np.save(new / f"{number}.npy", array)

        def read(folder: Path) -> tuple[np.ndarray, np.ndarray]:
            return np.load(folder / "0.npy", mmap_mode="c"), np.load(folder / "1.npy")

        pixels, is_shown = kept.kept(part.files, self.layout.place, (form, ""), write, read) or decode()
        return pixels, labels[is_shown], is_shown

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
        contents = part.contents()
        with ThreadPoolExecutor(threads) as pool:
            while some := list(itertools.islice(contents, 8 * threads)):
                yield from pool.map(self._scale, some, itertools.repeat(size))

    def _scale(self, content: bytes, size: int) -> np.ndarray | None:
        """Return an image as uint8 (channels, size, size), or None if it cannot be decoded."""
        try:
            image = viewer.open_image(io.BytesIO(content))
            return viewer.scale(image, self.about.channels, size, self.window, by_area=not self.about.is_folder)
        except MemoryError:
            raise
        except Exception:  # a damaged file can cause almost any
            return None


def find(about: Description, root: Path) -> OwnImages | None:
    """Find a user's images below `root`. Returns None if there is no such folder, or if `about.read` has to read it."""
    if about.is_folder:
        wanted = compose(about.title)
        places = [(folder.name, folder) for folder in folders_in(root)] + [(root.resolve().name, root)]
        folder = next((folder for name, folder in places if compose(name) == wanted and folder.is_dir()), None)
        return None if folder is None else OwnImages(about, _sort(find_layout(folder, about.tested)))
    folders = [] if about.archived(root) else images.called(root, about.folders)
    if not folders:
        return None
    try:
        layout = find_layout(folders[0], about.tested)
    except DataError:
        if _can_read(about, root):
            return None
        raise
    return None if layout.test is None and _can_read(about, root) else OwnImages(about, layout)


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


def _list_names(part: Encoded) -> list[str]:
    """Return the path of each image file below the folder of its class, without the suffix."""
    pairs = zip(part.files, part.classes, strict=True)
    return [os.path.splitext(compose(path).rpartition(f"/{name}/")[2])[0] for path, name in pairs]


def _hash_files(part: Encoded) -> str:
    return hashlib.sha256(b"".join(hashlib.sha256(content).digest() for content in part.contents())).hexdigest()


def _draw_lots(keys: Iterator[bytes]) -> np.ndarray:
    return np.array([int.from_bytes(hashlib.sha256(key).digest()[:8]) % HELD_OUT == 0 for key in keys], bool)


def _hold_out_by_position(labels: np.ndarray) -> np.ndarray:
    """Return the mask of `Description.legacy`: a random fifth of each class, and at least one of two or more."""
    held = np.zeros(len(labels), bool)
    for label in np.unique(labels):
        members = seeding.generator(0, "held out", int(label)).permutation(np.flatnonzero(labels == label))
        held[members[: max(len(members) // HELD_OUT, min(1, len(members) - 1))]] = True
    return held

"""Reads a user's own images: numbers their classes, holds out a test set if there is none, and scales them once.

A benchmark is refused if one file is wrong. Of own images, those that no viewer could show are left out and named,
and so are training images that the test set has too.
"""

import dataclasses
import functools
import hashlib
import itertools
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from unlocked import seeding
from unlocked._utils.console import say
from unlocked._utils.units import plural
from unlocked.errors import DataError
from unlocked.vision.data import disk_cache, duplicates, images, viewer
from unlocked.vision.data.layouts import Encoded, list_subfolders, normalise_unicode
from unlocked.vision.data.own_layouts import Layout, find_layout
from unlocked.vision.data.registry import Description, Part, Read

HOLD_OUT_EVERY = 5  # without a test set, one of this many images is tested on
NORMALISATION_SAMPLES = 2000  # at most this many training images give the mean and the standard deviation
CHECKED_SAMPLES = 20  # images by which losses are judged
MAX_NAMED_FILES = 3  # files that a message names


@dataclass(frozen=True)
class OwnImages(images.EncodedImages):
    """A user's own data set: the images that `find_layout` has found, with the same fields as `Layout`."""

    left_out: list[str]
    guess: str

    @property
    def counts(self) -> tuple[int, int]:
        """Numbers of training and test images, with those that only decoding will show to be unreadable."""
        count = len(self.labels["train"])
        if self.test is not None:
            return count - int(self._is_tested_on.sum()), len(self.labels["test"])
        held = int(self._hold_out(np.ones(count, bool)).sum())
        return count - held, held

    @property
    def source(self) -> str:
        """One line that says where the images are."""
        return str(self.folder)

    @functools.cached_property
    def digest(self) -> str:
        """SHA-256 of the images' files, names and classes. Moving or copying the folder does not change it."""
        sha = hashlib.sha256()
        for name, part in self.parts.items():
            contents = self._load_value(part, f"{name}.digest", functools.partial(_hash_files, part))
            names = _list_names(part) if part.column is None else []
            sha.update(ascii([contents, names, part.classes.tolist()]).encode())
        shown = [digest for digests in self._pixel_digests.values() for digest in digests if digest]
        return sha.hexdigest() + (duplicates.MARK if len({*shown}) < len(shown) else "")

    @functools.cached_property
    def _pixel_digests(self) -> dict[str, list[str]]:
        """What each image of each part shows. They are empty where identical images are not looked for."""
        if self.about.legacy or self.about.splits_duplicates:
            return {name: [""] * len(part.classes) for name, part in self.parts.items()}
        return {
            name: self._load_value(
                part, f"{name}.pixels", functools.partial(duplicates.hash_pixels, part.contents(), self.window)
            )
            for name, part in self.parts.items()
        }

    @functools.cached_property
    def _is_tested_on(self) -> np.ndarray:
        """For each training image, whether the user's test set has an identical one."""
        tested = {*self._pixel_digests.get("test", ())} - {""}
        return np.array([digest in tested for digest in self._pixel_digests["train"]], bool)

    def _load_value(self, part: Encoded, name: str, compute: Callable[[], Any]) -> Any:
        return disk_cache.load_value(part.files, self.folder, name, compute, is_editable=True)

    @functools.cached_property
    def window(self) -> viewer.Window:
        """The grey values of deep images that become black and white."""
        if self.about.legacy:
            return None
        part = self.train
        headers = viewer.read_headers(part.contents())
        window = self._load_value(part, "window", lambda: viewer.choose_window(headers))
        return (window[0], window[1]) if window else None

    def read(self, verify: bool, size: int | None, threads: int) -> tuple[Read, np.ndarray]:
        """Return images of size × size pixels as any reader does, and a digest of what each training image shows."""
        self._check(verify)
        size = size or self._choose_size()
        left_out = list(self.left_out)
        notes = [] if self.about.is_folder else [self.describe_share(self.counts[0])]
        decoded = {name: self._read_part(name, part, size, threads) for name, part in self.parts.items()}
        for name, (_, _, is_shown) in decoded.items():
            left_out += [self._name_image(name, row) for row in np.flatnonzero(~is_shown).tolist()]
        pixels, labels, is_shown = decoded["train"]
        digests = np.array(self._pixel_digests["train"])[is_shown]
        if self.test is None:
            is_apart = self._hold_out(is_shown)
            test = pixels[is_apart], labels[is_apart]
            notes.append("a fifth held out for testing")
        else:
            is_apart = self._is_tested_on[is_shown]
            test = decoded["test"][:2]
            if shared := int(self._is_tested_on.sum()):
                notes.append(f"{plural(shared, 'image')} of the test set left out of the training")
        if is_apart.any():  # otherwise the images stay mapped from the cache, and processes share them
            pixels, labels, digests = pixels[~is_apart], labels[~is_apart], digests[~is_apart]
        if left_out:
            files = plural(len(left_out), "file")
            named = _name_some(left_out)
            say(f"left out {files} without a readable image or a class: {named}{viewer.advise_on_formats(left_out)}")
            notes.append(f"{files} left out")
        if not (len(labels) and len(test[1])):
            right = "add some, or arrange them as train/<class>/ and test/<class>/"
            raise DataError(f"{self.source}: has too few distinct, readable images to train and to test on: {right}")
        return ((pixels, labels), test, self.source, ", ".join(filter(None, notes))), digests

    def _name_image(self, name: str, row: int) -> str:
        part = self.parts[name]
        return part.files[row] if part.column is None else f"row {row} of the {name} table"

    def _check(self, verify: bool) -> None:
        if self.about.is_folder and self.classes < 2:
            raise DataError(f"{self.source}: has one class; it needs a folder for each of two or more")
        self.check_files(verify)
        if self.guess:
            say(f"{self.source}: {self.guess}")
        self._check_losses()
        self._check_shared_images()

    def _check_shared_images(self) -> None:
        """Name the training images that the test set has too. Refuse a class that would have no others."""
        if not (rows := np.flatnonzero(self._is_tested_on).tolist()):
            return
        if lost := sorted({*self.train.classes} - {*self.train.classes[~self._is_tested_on]}):
            problem = f"all training images of the class {lost[0]} are also test images"
            raise DataError(f"{self.source}: {problem}: add others, or remove the test set so that one is held out")
        named = _name_some([self._name_image("train", row) for row in rows])
        say(f"left out of the training, because the test set has the same: {plural(len(rows), 'image')}: {named}")

    def _check_losses(self) -> None:
        """Refuse images that would become blank, and warn if much is cropped. Judged on a sample."""
        part = self.train
        if part.column is None:
            part = Encoded(part.files[:: -(-len(part.files) // CHECKED_SAMPLES)], part.classes)
        sample = [*viewer.read_headers(itertools.islice(part.contents(), CHECKED_SAMPLES))]
        half = len(sample) / 2
        if not self.about.legacy and sum(viewer.is_blank_when_decoded(image, self.window) for image in sample) > half:
            right = "give transparent ones a background, or stretch the values of deep ones"
            raise DataError(f"{self.source}: most images are nearly blank in 8 bits on white: {right}")
        if sum(max(image.size) > 2 * min(image.size) for image in sample) > half:
            say(f"{self.source}: most images are over twice as long as wide, and only their central square is used")
        if sum(getattr(image, "n_frames", 1) > 2 for image in sample) > half:
            say(f"{self.source}: most images have several frames, and only the first is used")

    def _hold_out(self, is_shown: np.ndarray) -> np.ndarray:
        """Return a mask that holds out about a fifth of the readable images.

        It depends on nothing but a file's name within its class, or in a table on the image's bytes. So an image stays
        on its side whatever happens to the others, except that identical images all go with their original.
        """
        if self.about.legacy:
            return _hold_out_by_position(self.labels["train"][is_shown])
        part = self.train
        if part.column is None:
            names = _list_names(part)
            is_held_out = _hold_out_by_hash(map(os.fsencode, names))
        else:
            names = []
            is_held_out = self._load_value(part, "held", lambda: _hold_out_by_hash(part.contents()))
        return np.array(is_held_out)[duplicates.find_originals(self._pixel_digests["train"], names)][is_shown]

    def _choose_size(self) -> int:
        """Return the usual size, or that of the largest training image if all are smaller."""
        largest = 0
        for image in viewer.read_headers(self.train.contents()):
            largest = max(largest, min(image.size))
            if largest >= self.about.size:
                break
        return min(largest, self.about.size) or self.about.size

    def _read_part(
        self, name: str, part: Encoded, size: int, threads: int
    ) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Return the images of a part that can be decoded, their labels, and for each image whether it can."""
        labels = self.labels[name]
        if not self.about.in_memory:
            return *self.list_files(name), np.ones(len(labels), bool)
        decode = functools.cache(lambda: self._decode(part, size, threads))
        form = f"{name}.{size}x{self.about.channels}"
        if not self.about.is_folder:
            form += ".area"
        if self.window:
            form += ".{}to{}".format(*self.window)
        pixels = disk_cache.load_array(part.files, self.folder, form, lambda: decode()[0], is_editable=True)
        is_shown = np.array(self._load_value(part, form, lambda: decode()[1]))
        return pixels, labels[is_shown], is_shown

    def _decode(self, part: Encoded, size: int, threads: int) -> tuple[np.ndarray, list[bool]]:
        """Return the images that can be decoded, uint8 (N, channels, size, size), and for each image whether it can."""
        channels = self.about.channels
        scale = functools.partial(
            viewer.crop_and_scale, channels=channels, size=size, window=self.window, by_area=not self.about.is_folder
        )
        pixels = np.empty((len(part.classes), channels, size, size), np.uint8)
        is_shown = []
        count = 0
        for image in viewer.map_images(scale, part.contents(), threads):
            is_shown.append(image is not None)
            if image is not None:
                pixels[count] = image
                count += 1
        return pixels[:count], is_shown


def find(about: Description, root: Path) -> OwnImages | None:
    """Find a user's images below `root`. Returns None if there is no such folder, or if `about.read` has to read it."""
    if about.is_folder:
        title = normalise_unicode(about.title)
        places = [(folder.name, folder) for folder in list_subfolders(root)] + [(root.resolve().name, root)]
        folder = next((folder for name, folder in places if normalise_unicode(name) == title and folder.is_dir()), None)
        return None if folder is None else OwnImages(about, *_sort(find_layout(folder, about.tested)))
    folders = [] if about.archived(root) else images.find_named_folders(root, about.folders)
    if not folders:
        return None
    try:
        layout = find_layout(folders[0], about.tested)
    except DataError:
        if _can_read(about, root):
            return None
        raise
    return None if layout.test is None and _can_read(about, root) else OwnImages(about, *layout)


def measure_normalisation(about: Description, train: Part) -> Description:
    """Return the description with the mean and standard deviation of training images."""
    sample = train[0][:: -(-len(train[0]) // NORMALISATION_SAMPLES)]
    counts = np.zeros((about.channels, 256), np.int64)
    for image in sample:
        counts += [np.bincount(channel.ravel(), minlength=256) for channel in image]
    # Sums of integers, so that the result is the same on every machine.
    mean, square = (counts @ np.arange(256) ** power / counts.sum(1) for power in (1, 2))
    std = np.sqrt(np.maximum(square - mean**2, 1))
    return dataclasses.replace(about, mean=tuple((mean / 255).tolist()), std=tuple((std / 255).tolist()))


def _can_read(about: Description, root: Path) -> bool:
    """Return whether the data set's registered function can read it, and does not just report it missing."""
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
        order = sorted(range(len(part.files)), key=lambda row: normalise_unicode(part.files[row]))
        return Encoded([part.files[row] for row in order], part.classes[order])

    return layout._replace(train=sort(layout.train), test=layout.test and sort(layout.test))


def _name_some(names: list[str]) -> str:
    return ", ".join([*names[:MAX_NAMED_FILES], "..."] if len(names) > MAX_NAMED_FILES else names)


def _list_names(part: Encoded) -> list[str]:
    """Return the path of each image file below the folder of its class, without the suffix."""
    pairs = zip(part.files, part.classes, strict=True)
    return [os.path.splitext(normalise_unicode(path).rpartition(f"/{name}/")[2])[0] for path, name in pairs]


def _hash_files(part: Encoded) -> str:
    return hashlib.sha256(b"".join(hashlib.sha256(content).digest() for content in part.contents())).hexdigest()


def _hold_out_by_hash(keys: Iterator[bytes]) -> list[bool]:
    return [int.from_bytes(hashlib.sha256(key).digest()[:8]) % HOLD_OUT_EVERY == 0 for key in keys]


def _hold_out_by_position(labels: np.ndarray) -> np.ndarray:
    """Return the legacy mask, which holds out 20 % of each class. Classes with two or more images give at least one."""
    held = np.zeros(len(labels), bool)
    for label in np.unique(labels):
        members = seeding.generator(0, "held out", int(label)).permutation(np.flatnonzero(labels == label))
        held[members[: max(len(members) // HOLD_OUT_EVERY, min(1, len(members) - 1))]] = True
    return held

"""Finds the images in a user's own folder, which may lack a test set and hold other files. Decodes nothing.

Folders that fit none of the known layouts, or several, are refused: a wrong guess would give wrong classes.
"""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from unlocked.errors import DataError
from unlocked.vision.data import layouts, viewer
from unlocked.vision.data.layouts import Encoded, find_part_folders, list_subfolders, normalise_unicode

RAW = (".dng", ".cr2", ".cr3", ".nef", ".arw", ".orf", ".rw2", ".raf", ".pef")  # only their previews could be read
SUFFIXES = (*layouts.SUFFIXES, ".gif", ".avif", *viewer.HEIF, *RAW)
SIDECAR_SUFFIXES = (".thm", ".bak", "~", "_original", ".part", ".crdownload")  # thumbnails, backups, partial downloads
FOLD = re.compile(r"(cv|k?fold|split|part|batch|shard)[ _-]*\d+", re.IGNORECASE)


class Layout(NamedTuple):
    """Where the images of a folder are."""

    folder: Path
    train: Encoded
    test: Encoded | None  # None if there are no test images with classes
    left_out: list[str]  # files that are named like images, but have no class or no readable format
    guess: str = ""  # how the folders were read, if they allow another reading


def find_layout(folder: Path, tested: Sequence[str]) -> Layout:
    """Find the training and test images in or below a folder. Raises `DataError` if there are none with classes.

    `tested` names the parts that can serve as test set; the first one whose images have classes is used.
    """
    place = _unwrap(folder)
    layout = _find_in_splits(place, tested) or _find_in_tables(folder, tested) or _find_in_classes(place, tested)
    if not layout.train.files:
        raise DataError(
            f"{place} has no readable images in a folder for each class{viewer.advise_on_formats(layout.left_out)}"
        )
    return layout


def _unwrap(folder: Path) -> Path:
    """Descend while only one subfolder has images, as in `pets/pets/`, which unpacking an archive leaves."""
    filled = _list_image_folders(folder)
    return _unwrap(filled[0]) if len(filled) == 1 and _list_image_folders(filled[0]) else folder


def _find_in_tables(folder: Path, tested: Sequence[str]) -> Layout | None:
    for place in layouts.search_folders(folder):
        if tables := layouts.find_tables(place, tested):
            return Layout(place, *tables, [])
    return None


def _find_in_splits(place: Path, tested: Sequence[str]) -> Layout | None:
    """Find `train/<class>/` with `test/<class>/`, or beside folders that are no test set."""
    parts = find_part_folders(place)
    if "train" not in parts or (len(parts) == 1 and any(_list_images(parts["train"]))):  # a class of vehicles
        return None
    classes = _list_image_folders(parts["train"])
    train, left_out = _collect_classes([parts["train"]])
    for folder in (parts[part] for part in tested if part in parts):
        if listed := layouts.find_classified(folder):
            return Layout(place, train, listed, left_out)
        test, lost = _collect_classes([folder])
        if len({*test.classes}) > 1 or _has_class_of(folder, classes):  # not `test/unknown/`
            return Layout(place, train, test, left_out + lost, _describe_guess(classes))
    for folder in _list_image_folders(place):
        if folder not in parts.values():
            right = "call it test if it is a test set, or else move it away"
            raise DataError(f"{folder} has images that would be neither trained nor tested on: {right}")
    return Layout(place, train, None, left_out, _describe_guess(classes))


def _find_in_classes(place: Path, tested: Sequence[str]) -> Layout:
    """Find `<class>/`, also beside `test/<class>/` or below `fold_0/`, `fold_1/`; or `<class>/train/`."""
    folders = _list_image_folders(place)
    if folders and all(FOLD.fullmatch(folder.name) and len(_list_image_folders(folder)) > 1 for folder in folders):
        for folder in _list_image_folders(folders[0]):
            _refuse_part_as_class(folder)
        train, left_out = _collect_classes(folders)
        return Layout(place, train, None, left_out, f"{folders[0].name} to {folders[-1].name} are joined")
    inner = {folder.name: find_part_folders(folder) for folder in folders}
    if folders and all("train" in parts and len(_list_image_folders(parts["train"])) < 2 for parts in inner.values()):
        train, left_out = _collect((name, parts["train"]) for name, parts in inner.items())
        tests = (_collect((name, parts[part]) for name, parts in inner.items() if part in parts) for part in tested)
        test, lost = next((pair for pair in tests if pair[0].files), (None, []))
        return Layout(place, train, test, left_out + lost)
    parts = find_part_folders(place)
    beside = [parts[part] for part in tested if part in parts and _has_class_of(parts[part], folders)]
    classes = [folder for folder in folders if folder not in beside]
    for folder in classes:
        _refuse_part_as_class(folder)
    train, left_out = _collect((folder.name, folder) for folder in classes)
    test, lost = _collect_classes(beside[:1]) if beside else (None, [])
    return Layout(place, train, test, [*left_out, *lost, *_list_images(place)], _describe_guess(classes))


def _refuse_part_as_class(folder: Path) -> None:
    """Raise `DataError` for a class that rather is a training or test set, such as `seg_train/`, or that holds one."""
    words = {word.lower() for word in re.findall("[A-Z]?[a-z]+|[A-Z]+(?![a-z])", folder.name)}
    is_part = folder.name.lower() in ("test", "val", "validation") or (
        words & {*layouts.SPLITS} and _list_image_folders(folder)
    )
    if is_part or "train" in find_part_folders(folder):
        right = "move it away, or arrange the images as train/<class>/ and test/<class>/"
        raise DataError(f"{folder} would count as a class, but seems to hold a training or test set: {right}")


def _describe_guess(classes: Sequence[Path]) -> str:
    """Return a line if all classes have the same subfolders, which might be meant as classes instead."""
    inner = [{below.name for below in list_subfolders(folder)} for folder in classes]
    if len(inner) > 1 and len(common := sorted(set.intersection(*inner))) > 1:
        return f"{classes[0].name} to {classes[-1].name} count as classes, not their subfolders such as {common[0]}"
    return ""


def _has_class_of(test: Path, classes: Sequence[Path]) -> bool:
    names = {normalise_unicode(folder.name).casefold() for folder in classes}
    return any(normalise_unicode(folder.name).casefold() in names for folder in _list_image_folders(test))


def _collect_classes(folders: Sequence[Path]) -> tuple[Encoded, list[str]]:
    """Return the images in the class folders of some folders, and the files that are left out."""
    images, left_out = _collect((below.name, below) for folder in folders for below in list_subfolders(folder))
    return images, left_out + [path for folder in folders for path in _list_images(folder)]


def _collect(classes: Iterable[tuple[str, Path]]) -> tuple[Encoded, list[str]]:
    """Return the images below folders, each given with its class, and the files of no readable format."""
    files = []
    names = []
    left_out = []
    for name, folder in classes:
        for place in sorted(place for place, _ in layouts.walk(folder)):
            for path in _list_images(place):
                if not path.lower().endswith(RAW) and viewer.can_open(path):
                    files.append(path)
                    names.append(normalise_unicode(name))
                else:
                    left_out.append(path)
    return Encoded(files, np.array(names, str)), left_out


def _list_image_folders(folder: Path) -> list[Path]:
    """List the subfolders that have images."""
    return [
        below for below in list_subfolders(folder) if any(any(_list_images(place)) for place, _ in layouts.walk(below))
    ]


def _list_images(folder: Path | str) -> Iterator[str]:
    """Yield the files directly in a folder that are images by their names or by their content."""
    with os.scandir(folder) as entries:
        paths = sorted(entry.path for entry in entries if not entry.name.startswith(".") and not entry.is_dir())
    for path in paths:
        if path.lower().endswith(SUFFIXES) or (not path.lower().endswith(SIDECAR_SUFFIXES) and viewer.can_open(path)):
            yield path

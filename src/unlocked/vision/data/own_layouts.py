"""Finds the images in a user's own folder, which may lack a test set and hold other files. Decodes nothing."""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from unlocked.errors import DataError
from unlocked.vision.data import layouts, viewer
from unlocked.vision.data.images import DEPTH
from unlocked.vision.data.layouts import Encoded, folders_in

RAW = (".dng", ".cr2", ".cr3", ".nef", ".arw", ".orf", ".rw2", ".raf", ".pef")  # only their previews could be read
SUFFIXES = (*layouts.SUFFIXES, ".gif", ".avif", ".heic", ".heif", *RAW)
DOUBLES = (".thm", ".bak", "~", "_original", ".part", ".crdownload")  # thumbnails, backups, unfinished downloads


class Layout(NamedTuple):
    """Where the images of a folder are."""

    place: Path
    train: Encoded
    test: Encoded | None  # None if there are no test images with classes
    left_out: list[str]  # files that are named like images, but have no class or no readable format
    doubt: str = ""  # what was guessed, if the folders allow another reading


def find_layout(folder: Path, tested: Sequence[str]) -> Layout:
    """Find the training and test images in or below a folder. Raises `DataError` if there are none with classes.

    `tested` names the parts that can serve as test set; the first one whose images have classes is used.
    """
    inner = _unwrap(folder)
    untested = None
    for place in _search(folder):
        if (found := _in_place(place, tested)) is None:
            continue
        if not found.train.column:
            found = found._replace(doubt=_doubt_classes(folders_in(_find_parts(place)["train"][0])))
        if place not in (inner, *inner.parents) and any(
            _find_parts(other) for other in _filled(place.parent) if other != place
        ):
            found = found._replace(doubt=f"only {place.name} is read, not the folders beside it")
        if found.test is not None:
            return found
        if untested is None and (found.train.column or place in (inner, *inner.parents)):
            untested = found
    return untested or _in_folds(inner) or _beside_test(inner, tested) or _in_classes(inner, tested)


def advise(left_out: Sequence[str]) -> str:
    """Return the end of a message about files that were left out: what would make them readable, if anything."""
    is_heif = any(viewer.is_heif(_read_head(path)) for path in left_out if os.path.isfile(path))
    return "; for HEIC images, pip install pillow-heif" if is_heif and not viewer.reads_heif() else ""


def compose(name: str) -> str:
    """Return a name in Unicode's composed form: macOS and Linux store accents differently."""
    return unicodedata.normalize("NFC", name)


def _search(folder: Path) -> Iterator[Path]:
    """Yield a folder and its subfolders, level by level."""
    level = [folder]
    for _ in range(DEPTH):
        yield from level
        level = [below for place in level for below in folders_in(place)]


def _unwrap(folder: Path) -> Path:
    """Descend while only one subfolder has images, as in `pets/pets/`, which unpacking an archive leaves."""
    for _ in range(DEPTH):
        filled = _filled(folder)
        if len(filled) != 1 or not _filled(filled[0]):
            break
        folder = filled[0]
    return folder


def _filled(folder: Path) -> list[Path]:
    """List the subfolders that have images."""
    return [below for below in folders_in(folder) if any(_images_below(below))]


def _in_place(place: Path, tested: Sequence[str]) -> Layout | None:
    """Find tables or the folders of parts. Tables without images may be notes on the images beside them."""
    try:
        tables = _in_tables(place, tested)
    except DataError:
        if (pictures := _in_parts(place, tested)) is None:
            raise
        return pictures
    return tables if tables and tables.test else _in_parts(place, tested) or tables


def _in_tables(place: Path, tested: Sequence[str]) -> Layout | None:
    """Find tables of the hub, which gives the label -1 to test images whose classes are secret."""
    shards = layouts.find_shards(place)
    if "train" not in shards:
        return None
    tests = (layouts.read_table(shards[part]) for part in tested if part in shards)
    test = next((table for table in tests if (table.classes != -1).any()), None)
    return Layout(place, layouts.read_table(shards["train"]), test, [])


def _in_parts(place: Path, tested: Sequence[str]) -> Layout | None:
    """Find `train/<class>/`, with `test/<class>/` or without."""
    parts = _find_parts(place)
    if "train" not in parts:
        return None
    if len(parts) == 1 and len(_filled(place)) > 1 and any(_images_in(parts["train"][0])):
        return None  # a class of vehicles
    train, left_out = _by_class(parts["train"])
    if not train.files:
        return None
    for folders in (parts[part] for part in tested if part in parts):
        test, lost = _by_class(folders)
        if listed := layouts.find_classified(folders[0]):
            return Layout(place, train, listed, left_out)
        names = {name.casefold() for name in test.classes}
        if len(names) > 1 or names & {name.casefold() for name in train.classes}:  # not `test/unknown/`
            return Layout(place, train, test, left_out + lost)
    return Layout(place, train, None, left_out)


def _find_parts(place: Path) -> dict[str, list[Path]]:
    """Find the folders of each part, also if they are named like `seg_train` or wrapped as in `train/train/`."""
    parts = layouts.find_part_folders(place)
    for folder in folders_in(place):
        if (part := _name_part(folder)) and part not in parts and _filled(folder):
            parts[part] = [folder]
    return {part: [_enter(folder) for folder in folders] for part, folders in parts.items()}


def _name_part(folder: Path) -> str | None:
    """Return the part that a word of a folder's name stands for, if any."""
    words = (word.lower() for word in re.findall("[A-Z]?[a-z]+|[A-Z]+(?![a-z])", folder.name))
    return next((layouts.SPLITS[word] for word in words if word in layouts.SPLITS), None)


def _enter(folder: Path) -> Path:
    """Return the subfolder that holds a part's class folders, if there is one, or else the part's folder."""
    filled = _filled(folder)
    is_wrapped = len(filled) == 1 and (_name_part(filled[0]) or filled[0].name.lower() == "images")
    return filled[0] if is_wrapped and _filled(filled[0]) else folder


def _in_folds(place: Path) -> Layout | None:
    """Find `fold_0/<class>/`, `fold_1/<class>/` and so on."""
    folders = _filled(place)
    is_fold = re.compile(r"(cv|k?fold|split|part|batch|shard)[ _-]*\d+", re.IGNORECASE).fullmatch
    if not (folders and all(is_fold(folder.name) and len(_filled(folder)) > 1 for folder in folders)):
        return None
    train, left_out = _by_class(folders)
    return Layout(place, train, None, left_out, f"{folders[0].name} to {folders[-1].name} are joined")


def _beside_test(place: Path, tested: Sequence[str]) -> Layout | None:
    """Find `<class>/` with `test/<class>/`."""
    folders = _filled(place)
    names = {folder.name.casefold() for folder in folders if not _name_part(folder)}
    parts = {
        folder: part
        for folder in folders
        if (part := _name_part(folder)) in tested and names & {below.name.casefold() for below in _filled(folder)}
    }
    if not parts:
        return None
    train, left_out = _collect((folder.name, folder) for folder in folders if folder not in parts)
    test, lost = _by_class([min(parts, key=lambda folder: tested.index(parts[folder]))])
    return Layout(place, train, test, left_out + lost)


def _doubt_classes(folders: Sequence[Path]) -> str:
    """Return why these folders may not be classes, or an empty text."""
    if named := [folder.name for folder in folders if _name_part(folder) in ("test", "val")]:
        return f"{named[0]} counts as a class; if it is a test set, give it a folder for each class"
    inner = [{below.name for below in folders_in(folder) if not _name_part(below)} for folder in folders]
    if len(inner) > 1 and len(common := sorted(set.intersection(*inner))) > 1:
        return f"{folders[0].name} to {folders[-1].name} count as classes, not their subfolders such as {common[0]}"
    return ""


def _in_classes(place: Path, tested: Sequence[str]) -> Layout:
    """Find `<class>/`, or `<class>/train/` with `<class>/test/`."""
    folders = _filled(place)
    parts = {folder.name: layouts.find_part_folders(folder) for folder in folders}
    if folders and all("train" in own for own in parts.values()):
        of_part = {
            part: _collect((name, below) for name, own in parts.items() for below in own.get(part, ()))
            for part in ("train", *tested)
        }
        train, left_out = of_part["train"]
        test, lost = next((of_part[part] for part in tested if of_part[part][0].files), (None, []))
    else:
        train, left_out = _by_class([place])
        test = None
        lost = []
    named = layouts.find_part_folders(place)
    if train.files and not ("train" in named and len(named) > 1):
        return Layout(place, train, test, left_out + lost, _doubt_classes(folders))
    where = named.get("train", [place])[0]
    if any(_images_in(where)):
        raise DataError(f"{where} has images of unknown classes: put them into a folder for each class")
    raise DataError(f"{where} has no readable images in a folder for each class{advise(left_out)}")


def _by_class(folders: Sequence[Path]) -> tuple[Encoded, list[str]]:
    """Return the images in the class folders of some folders, and the files that are left out."""
    found, left_out = _collect((below.name, below) for folder in folders for below in folders_in(folder))
    return found, left_out + [path for folder in folders for path in _images_in(folder)]


def _collect(classes: Iterable[tuple[str, Path]]) -> tuple[Encoded, list[str]]:
    """Return the images below folders, each given with its class, and the files of no readable format."""
    files = []
    names = []
    left_out = []
    for name, folder in classes:
        for place in sorted(place for place, _ in layouts.walk(folder)):
            for path in _images_in(place):
                if not path.lower().endswith(RAW) and viewer.can_open(path):
                    files.append(path)
                    names.append(compose(name))
                else:
                    left_out.append(path)
    return Encoded(files, np.array(names, str)), left_out


def _images_below(folder: Path) -> Iterator[str]:
    for place, _ in layouts.walk(folder):
        yield from _images_in(place)


def _images_in(folder: Path | str) -> Iterator[str]:
    """Yield the files directly in a folder that are images by their names or by their first bytes."""
    with os.scandir(folder) as entries:
        paths = sorted(entry.path for entry in entries if not entry.name.startswith(".") and not entry.is_dir())
    for path in paths:
        if path.lower().endswith(SUFFIXES):
            yield path
        elif not path.lower().endswith(DOUBLES) and os.path.isfile(path) and os.access(path, os.R_OK):
            head = _read_head(path)
            if viewer.is_heif(head) or viewer.is_readable(head):
                yield path


def _read_head(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read(viewer.HEAD)

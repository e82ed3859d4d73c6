"""Reads the two common layouts of image data sets: tables from the Hugging Face hub, and one folder per class.

`tested` names the parts that can serve as test set (`test`, `val`), the preferred one first. No image is read here.
"""

import os
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
lazy import pyarrow as pa
lazy import pyarrow.parquet as pq

from unlocked.errors import DataError
from unlocked.vision.data.files import explain_unreadable

JPEG = (".jpg", ".jpeg", ".jfif")
SUFFIXES = (*JPEG, ".png", ".ppm", ".bmp", ".pgm", ".tif", ".tiff", ".webp")
TABLES = (".parquet", ".arrow")  # written by the hub and by its library `datasets`
SPLITS = {
    **dict.fromkeys(("train", "training"), "train"),
    **dict.fromkeys(("test", "testing"), "test"),
    **dict.fromkeys(("val", "valid", "validation", "eval", "dev"), "val"),
}
SEARCH_DEPTH = 5  # levels searched below a data set's folder; the hub's cache has snapshots/<revision>/data/
HIDDEN = (".", "__", "@", "$", "lost+found")  # prefixes of files and folders created by systems and notebooks


@dataclass(frozen=True)
class Encoded:
    """The training or test images as stored on disk. Iterating yields the location and encoded bytes of each image."""

    files: Sequence[str]  # tables, or one file per image
    classes: np.ndarray  # number or name of each image's class
    column: str | None = None  # column of the tables that holds the images; None for image files

    @property
    def is_numbered(self) -> bool:
        """Whether the classes are numbers, as in most tables, instead of names."""
        return self.classes.dtype.kind in "iu"

    def contents(self) -> Iterator[bytes]:
        return (content for _, content in self)

    def lossy(self, first: bytes) -> set[str]:
        """Return the lossy formats used, judging by the first image's bytes and by the names of all files."""
        is_jpeg = first.startswith(b"\xff\xd8") or any(path.lower().endswith(JPEG) for path in self.files)
        is_webp = first.startswith(b"RIFF") and b"VP8L" not in first
        return {name for name, is_used in (("JPEG", is_jpeg), ("WebP", is_webp)) if is_used}

    def refuse_lost_files(self) -> None:
        """Raise `DataError` if a series of tables (`train-00002-of-00294.parquet`) is incomplete or has duplicates."""
        matches = [re.search(r"(\d+)-of-0*(\d+)", Path(path).name) for path in self.files]
        numbers = [int(name[1]) for name in matches if name is not None]
        if matches[0] is None or len(numbers) < len(matches):
            return
        if twice := [path for path, number in zip(self.files, numbers, strict=True) if numbers.count(number) > 1]:
            raise DataError(f"{twice[0]} and {twice[1]} are the same part: delete one of them")
        if len(numbers) != int(matches[0][2]):
            problem = f"{self.files[0]}: {len(numbers)} of {int(matches[0][2])} such files are there"
            raise DataError(f"{problem}: get the others, or set runtime.verify_data=false")

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        """Yield the location of each image, for error messages, and its encoded bytes."""
        for path in self.files:
            if self.column is None:
                yield path, Path(path).read_bytes()
            else:
                yield from _read_table_images(Path(path), self.column)


def _list_visible(folder: Path | str, folders: bool) -> list[Path]:
    """List the files (or subfolders, if `folders`) in a folder, without hidden ones and other `HIDDEN` names."""
    if not os.path.isdir(folder):
        return []
    with os.scandir(folder) as entries:
        return sorted(Path(e.path) for e in entries if not e.name.startswith(HIDDEN) and e.is_dir() == folders)


def list_subfolders(folder: Path) -> list[Path]:
    return _list_visible(folder, folders=True)


def search_folders(folder: Path, enters: Callable[[Path], bool] = lambda _: True) -> Iterator[Path]:
    """Yield a folder and those of its subfolders that `enters` accepts, level by level."""
    level = [folder]
    for _ in range(SEARCH_DEPTH):
        yield from level
        level = [below for place in level for below in list_subfolders(place) if enters(below)]


def normalise_unicode(name: str) -> str:
    """Return a name in Unicode's composed form: macOS and Linux store accents differently."""
    return unicodedata.normalize("NFC", name)


def find_tables(folder: Path, tested: Sequence[str]) -> tuple[Encoded, Encoded | None] | None:
    """Find the training and test tables in a folder. The hub gives the label -1 to images whose classes are secret."""
    if "train" not in (shards := _find_shards(folder)):
        return None
    tests = (read_table(shards[part]) for part in tested if part in shards)
    return read_table(shards["train"]), next((table for table in tests if (table.classes != -1).any()), None)


def _find_shards(folder: Path) -> dict[str, list[Path]]:
    """Find each part's tables in a folder, `train-00000-of-00005.parquet`, or its subfolders, `train/0000.parquet`."""
    shards: dict[str, list[Path]] = {}
    for place in (folder, *(below for below in list_subfolders(folder) if below.name.lower() in SPLITS)):
        for path in _list_visible(place, folders=False):
            words = re.findall("[a-z]+", path.stem.lower()) if place == folder else [place.name.lower()]
            parts = [SPLITS[word] for word in words if word in SPLITS]
            if path.suffix.lower() in TABLES and parts:
                shards.setdefault(parts[0], []).append(path)
    return shards


def read_table(shards: Sequence[Path]) -> Encoded:
    """Read the labels from some tables, and find the column that holds the images."""
    classes = []
    for path in shards:
        with explain_unreadable(path), _open_table(path) as (schema, batches):
            types = {field.name: str(field.type) for field in schema}
            images = [name for name, kind in types.items() if "binary" in kind]
            images.sort(key=lambda name: name not in ("image", "img"))
            labels = [name for name in ("label", "fine_label", "labels", "class", "target") if name in types]
            if not images or not labels:
                raise ValueError(f"it needs a column of images and one of labels, and has {', '.join(types)}")
            classes += [batch.column(0).to_numpy(zero_copy_only=False) for batch in batches(labels[:1])]
    if not classes:
        raise DataError(f"{shards[0]}: has no rows")
    return Encoded([str(path) for path in shards], np.concatenate(classes), images[0])


def _read_table_images(path: Path, column: str) -> Iterator[tuple[str, bytes]]:
    """Yield location and bytes of the image in each row. A value is either the bytes, or a structure that has them."""
    row = 0
    with explain_unreadable(path), _open_table(path) as (_, batches):
        for batch in batches([column]):
            for image in batch.column(0).to_pylist():
                content = image["bytes"] if isinstance(image, dict) else image
                yield f"{path}, row {row}", content or b""
                row += 1


@contextmanager
def _open_table(path: Path) -> Iterator[tuple[Any, Callable[[list[str]], Iterable[Any]]]]:
    """Open a table. Yields its schema, and a function that returns the given columns in batches of rows."""
    if path.suffix.lower() == ".parquet":
        with pq.ParquetFile(path) as file:
            yield file.schema_arrow, lambda columns: file.iter_batches(256, columns=columns)
    else:
        with pa.memory_map(str(path)) as file, pa.ipc.open_stream(file) as stream:
            yield stream.schema, lambda columns: (batch.select(columns) for batch in stream)


def find_part_folders(folder: Path) -> dict[str, Path]:
    """Find the subfolder of each part (`train`, `val`, `test`). Of several, it has the name that `SPLITS` has first."""
    folders = sorted(list_subfolders(folder), key=lambda path: -len(path.name))  # so that `train` replaces `train_set`
    by_name = {re.sub(r"^ilsvrc\d+_img_|[ _-]?set$", "", path.name.lower()): path for path in folders}
    return {SPLITS[name]: by_name[name] for name in reversed(SPLITS) if name in by_name}


def find_pictures(folder: Path, tested: Sequence[str]) -> tuple[Encoded, Encoded] | None:
    """Find class folders in a `train` and a `test` or `val` folder."""
    parts = find_part_folders(folder)
    test = next((part for part in tested if part in parts), None)
    if "train" not in parts or test is None:
        return None
    train = list_class_folders(parts["train"])
    test_set = find_classified(parts[test]) or list_class_folders(parts[test])
    if {*test_set.classes} == {"images"} != {*train.classes}:
        raise DataError(f"{parts[test]}: images/ has images of unknown classes: val_annotations.txt is not beside it")
    return (train, test_set) if len(train.files) and len(test_set.files) else None


def find_classified(folder: Path) -> Encoded | None:
    """Find test images that are not sorted into folders, with their classes from a text file; None if there are none.

    The file is `val_annotations.txt` beside the images (Tiny ImageNet), or `LOC_val_solution.csv` up to four levels
    above them (ImageNet on Kaggle).
    """
    tables = [folder / "val_annotations.txt", *(above / "LOC_val_solution.csv" for above in list(folder.parents)[:4])]
    table = next((path for path in tables if path.is_file()), None)
    files = _list_images(folder / "images") or _list_loose_images(folder)
    if table is None or not files:
        return None
    with explain_unreadable(table):  # a line has an image's name, its class such as n01443537, and bounding boxes
        classes = dict(re.findall(r"^(\w+)\S*?[\t,;](n\d+)", table.read_text("utf-8-sig"), re.MULTILINE))
    if lost := [path for path in files if Path(path).stem not in classes]:
        raise DataError(f"{table}: no line has the class of {Path(lost[0]).name}")
    return Encoded(files, np.array([classes[Path(path).stem] for path in files]))


def list_class_folders(folder: Path) -> Encoded:
    """Find images that are sorted into one folder per class, in torchvision's order. Empty folders are ignored."""
    classes = [(normalise_unicode(path.name), _list_images(path)) for path in list_subfolders(folder)]
    if not any(files for _, files in classes) and _list_loose_images(folder):
        raise DataError(f"{folder} has images of unknown classes: put them into a folder for each class")
    names = np.repeat(np.array([name for name, _ in classes], str), [len(files) for _, files in classes])
    return Encoded([path for _, files in classes for path in files], names)


def _list_loose_images(folder: Path) -> list[str]:
    """List the images directly in a folder."""
    return [str(path) for path in _list_visible(folder, folders=False) if _is_picture(path.name)]


def _list_images(folder: Path) -> list[str]:
    """List all images in a folder and its subfolders."""
    inside = sorted(walk(folder))
    return [os.path.join(place, name) for place, names in inside for name in sorted(names) if _is_picture(name)]


def walk(folder: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield each visible subfolder once, with the names of its files. Follows links, except those that lead back."""
    seen = {*map(str, folder.resolve().parents)}
    for place, below, names in os.walk(folder, followlinks=True):
        if (real := os.path.realpath(place)) in seen:
            below.clear()
        else:
            seen.add(real)
            if not _is_hidden(os.path.relpath(place, folder)):
                yield place, names


def _is_hidden(path: str) -> bool:
    return any(part.startswith(HIDDEN) for part in Path(path).parts)


def _is_picture(name: str) -> bool:
    return name.lower().endswith(SUFFIXES) and not name.startswith(HIDDEN)

"""Functions shared by the readers of data sets: downloads, errors for damaged files, and safe reading of pickles."""

import mmap
import pickle
import pickletools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
lazy from PIL import Image

from unlocked.errors import DataError, format_one_line


@contextmanager
def explain_unreadable(path: Path) -> Iterator[None]:
    """Turn any exception in a `with` block into a `DataError` that names the file.

    All exceptions are caught because a damaged file can cause almost any of them.
    """
    try:
        yield
    except Exception as error:
        raise DataError(f"{path} is damaged: {format_one_line(error)}") from error


@contextmanager
def explain_unreachable() -> Iterator[None]:
    """Raise a `DataError` that names the file or folder if one is missing or not readable within a `with` block.

    This happens with broken links and missing permissions.
    """
    try:
        yield
    except (FileNotFoundError, PermissionError, NotADirectoryError) as error:
        raise DataError(f"{error.filename}: {error.strerror}") from error


def convert_colours(image: Any, mode: str) -> Any:
    """Convert a PIL image to 8 bits per channel in `mode` (`L` or `RGB`). Greyscale images of 16 bits are scaled."""
    if image.mode == "F" or (image.mode == "I" and image.format not in ("PNG", "PPM")):
        raise ValueError("it has 32 bits a channel: save it with 8")
    if image.mode.startswith("I"):
        image = Image.fromarray((np.asarray(image) // 257).astype(np.uint8))
    return image.convert(mode)


def fetch[T](may: bool, missing: str, advice: str, download: Callable[[], T]) -> T:
    """Download a data set if `may` is true.

    If it is false or the download fails, a `DataError` says what is missing and how to get it.
    """
    if not may:
        raise DataError(f"{missing}: {advice}")
    try:
        return download()
    except Exception as error:  # the advice is the same for errors of the network, server and archive
        raise DataError(f"{missing} and could not be downloaded ({format_one_line(error)}): {advice}") from error


def read_pickled_batches(
    paths: Sequence[Path], classes: int, first: int, key: str = "labels"
) -> tuple[np.ndarray, np.ndarray]:
    """Read the pickled batches of CIFAR or ImageNet32.

    Returns uint8 images (N, 3, 32, 32) and labels that start at 0. In the files, labels are stored under `key` and
    start at `first`.
    """
    # The array is allocated before the number of images is known; file sizes give an upper limit that is a little too
    # high. This avoids a second copy of all images, 3.9 GB for ImageNet32. Memory that is never written costs nothing.
    room = np.empty((sum(path.stat().st_size for path in paths) // 3072, 3, 32, 32), np.uint8)
    all_labels = []
    count = 0
    for path in paths:
        with (
            explain_unreadable(path),
            path.open("rb") as file,
            mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
        ):
            _check_sizes(content)
            batch = _ArrayUnpickler(content, encoding="latin1").load()  # Python 2 wrote CIFAR's files
            images = batch["data"]
            labels = _to_int64(batch[key])
            if images.dtype != np.uint8 or images.shape[:1] != labels.shape or images.shape[1:] != (3072,):
                raise ValueError(f"data {images.dtype} {images.shape}, labels {labels.shape}")
            if labels.min(initial=first) < first or labels.max(initial=first) >= first + classes:
                raise ValueError(f"its labels must be {first} to {first + classes - 1}")
        room[count : count + len(images)] = images.reshape(-1, 3, 32, 32)
        all_labels.append(labels - first)
        count += len(images)
    return room[:count], np.concatenate(all_labels)


MAX_PICKLE_CALLS = 64  # a batch needs ten function calls, and each can use as much memory as the file


def _check_sizes(content: Any) -> None:
    """Refuse a pickle that would need much more memory than the file's size. Reads its opcodes without running them."""
    calls = 0
    for number, (code, argument, _) in enumerate(pickletools.genops(content)):  # raises if a length exceeds the file
        calls += code.name in ("REDUCE", "BUILD", "NEWOBJ", "NEWOBJ_EX", "OBJ", "INST")
        if code.name.endswith("PUT") and int(argument or 0) > number:
            raise pickle.UnpicklingError(f"it wants room for {argument} values and has fewer, which is refused")
    if calls > MAX_PICKLE_CALLS:
        raise pickle.UnpicklingError(
            f"it calls {calls} functions, which is refused: a batch takes fewer than {MAX_PICKLE_CALLS}"
        )
    content.seek(0)


def _to_int64(labels: Any) -> np.ndarray:
    """Convert labels, an array or a flat list of integers, to int64.

    Nested lists are refused because a tiny pickle can describe an enormous one.
    """
    if isinstance(labels, list) and not all(type(label) is int for label in labels):
        raise ValueError("its labels must be whole numbers")
    return np.asarray(labels, np.int64)


def _from_latin1(text: str, encoding: str) -> bytes:
    """Encode text as latin1, which is how pickles of protocol 2 store bytes.

    Other codecs are refused because some decompress data, which could fill the memory.
    """
    if encoding != "latin1":
        raise pickle.UnpicklingError(f"it asks for the codec {encoding}, which is refused")
    return text.encode("latin1")


class _Array:
    """Stands for `numpy.ndarray` in a pickle, which creates an empty array and then sets its content from bytes."""


def _empty(_kind: type[_Array], shape: tuple[int, ...], _code: bytes) -> np.ndarray:
    if np.prod(shape):
        raise pickle.UnpicklingError(f"it asks for an array {shape} without content, which is refused")
    return np.empty(0, np.uint8)


# What the names in a pickle of arrays are resolved to. NumPy's `_frombuffer` is private and its place depends on the
# version, so it is taken from the pickled form of an array.
_PICKLED_NAMES: dict[tuple[str, str], Any] = {
    ("numpy", "ndarray"): _Array,
    ("numpy", "dtype"): np.dtype,
    ("numpy.core.multiarray", "_reconstruct"): _empty,
    ("numpy.core.numeric", "_frombuffer"): np.empty(0).__reduce_ex__(5)[0],
    ("_codecs", "encode"): _from_latin1,
}


class _ArrayUnpickler(pickle.Unpickler):
    """Unpickler that only builds NumPy arrays and plain values. It refuses everything else, naming it in the error."""

    def find_class(self, module: str, name: str) -> Any:
        allowed = _PICKLED_NAMES.get((module.replace("numpy._core", "numpy.core"), name))
        if allowed is None:
            raise pickle.UnpicklingError(f"it asks for {module}.{name}, which is refused: only NumPy arrays are built")
        return allowed

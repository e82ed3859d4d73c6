"""Finds identical images among a user's own, which must not be both trained and tested on."""

import hashlib
from collections.abc import Iterable, Sequence

import numpy as np
lazy from PIL.Image import Image

from unlocked.vision.data import viewer

MARK = "-with-duplicates"  # ends the digest of images among which some are identical, and were kept on one side
LEAST_PIXELS = 128  # per side, at which large JPEGs are compared
THREADS = 4


def hash_pixels(contents: Iterable[bytes], window: viewer.Window) -> list[str]:
    """Return a digest of what each encoded image shows, whatever its format and metadata; empty if it shows nothing."""

    def hash_one(image: Image) -> str:
        image = viewer.decode_to_8_bits(image, least=LEAST_PIXELS, window=window)
        return hashlib.sha256(ascii(image.size).encode() + image.tobytes()).hexdigest()[:32]

    return [digest or "" for digest in viewer.map_images(hash_one, contents, THREADS)]


def find_originals(digests: Sequence[str], names: Sequence[str] = ()) -> np.ndarray:
    """Return for each image the index of the one that stands for all identical ones.

    That is the first or, given their names, the one with the shortest: adding `7 (copy)` does not move `7`.
    """
    rows = sorted(range(len(digests)), key=lambda row: (len(names[row]), names[row]) if names else row)
    originals = {digests[row]: row for row in reversed(rows)}
    return np.array([originals[digest] if digest else row for row, digest in enumerate(digests)], np.int64)

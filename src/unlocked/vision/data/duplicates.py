"""Finds identical images among a user's own, which must not be both trained and tested on."""

import hashlib
import io
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

import numpy as np

from unlocked.vision.data import viewer

MARK = "-with-duplicates"  # ends the digest of images among which some are identical, and were kept on one side
LEAST_PIXELS = 128  # per side, at which large JPEGs are compared
THREADS = 4


def hash_pixels(contents: Iterable[bytes], window: viewer.Window) -> list[str]:
    """Return a digest of what each encoded image shows, whatever its format and metadata; empty if it shows nothing."""

    def hash_one(content: bytes) -> str:
        try:
            image = viewer.decode_to_8_bits(viewer.open_image(io.BytesIO(content)), least=LEAST_PIXELS, window=window)
        except MemoryError:
            raise
        except Exception:  # a damaged file can cause almost any
            return ""
        return hashlib.sha256(ascii(image.size).encode() + image.tobytes()).hexdigest()[:32]

    with ThreadPoolExecutor(THREADS) as pool:
        return [*pool.map(hash_one, contents, buffersize=2 * THREADS)]


def find_originals(digests: Sequence[str], names: Sequence[str] = ()) -> np.ndarray:
    """Return for each image the index of the one that stands for all identical ones.

    That is the first or, given their names, the one with the shortest: adding `7 (copy)` does not move `7`.
    """
    rows = sorted(range(len(digests)), key=lambda row: (len(names[row]), names[row]) if names else row)
    originals = {digests[row]: row for row in reversed(rows)}
    return np.array([originals[digest] if digest else row for row, digest in enumerate(digests)], np.int64)

"""Compression of the vectors that two workers exchange.

Both ends of a link keep a `base`, a vector near their parameters. Each sends its difference to the base, rounded to a
few bits per entry, and both average with the two *rounded* differences. One therefore adds exactly what the other
subtracts, so the sum over workers is conserved. The base then moves to the mean of what was sent. What the rounding has
left out stays in the difference and is sent the next time.

Decoding uses only single multiplications and additions of NumPy, which give the same bits on every machine.
"""

from typing import Any

import numpy as np

from unlocked.errors import SettingError

BITS = (16, 8, 4)
BLOCK = 256  # entries that share a scale, which is a float32


def parse_bits(compression: Any) -> int | None:
    """Return the bits per entry for the setting `compression`, or None for exact vectors."""
    if compression is None:
        return None
    if compression not in BITS:
        raise SettingError("compression", compression, "must be None, or the bits per value: 16, 8 or 4")
    return int(compression)


def count_bytes(length: int, bits: int) -> int:
    """Return the number of bytes that `encode` makes of `length` entries."""
    return -(-length // BLOCK) * (4 + BLOCK * bits // 8)


def encode(values: np.ndarray, bits: int) -> np.ndarray:
    """Round a vector to multiples of a scale per block; return the scales and the multiples as bytes.

    Zero stays zero. A block with an entry that is not finite becomes nan.
    """
    if len(values) % BLOCK:
        values = np.concatenate([values, np.zeros(-len(values) % BLOCK, values.dtype)])
    blocks = values.reshape(-1, BLOCK)
    max_level = 2 ** (bits - 1) - 1
    with np.errstate(all="ignore"):
        scales = np.maximum(np.abs(blocks).max(1, keepdims=True) / max_level, np.finfo("f4").tiny).astype("<f4")
        levels = np.rint(blocks / scales).astype("<i2" if bits == 16 else "i1").reshape(-1).view(np.uint8)
    scales[np.isinf(scales)] = np.nan
    if bits == 4:
        low, high = levels.reshape(2, -1)
        levels = (low & 15) | (high * 16)
    return np.concatenate([scales.reshape(-1).view(np.uint8), levels])


def decode(data: np.ndarray, length: int, bits: int) -> np.ndarray:
    """Return the rounded vector (length,) in float32, from the bytes that `encode` returned."""
    head = 4 * -(-length // BLOCK)
    scales = data[:head].view("<f4")
    levels = data[head:]
    if bits == 4:
        levels = np.concatenate([levels * 16, levels]).view("i1") >> 4
    values = levels.view("<i2" if bits == 16 else "i1").reshape(-1, BLOCK).astype(np.float32)
    with np.errstate(over="ignore"):
        values *= scales[:, None]
    return values.reshape(-1)[:length]


def move_base_(base: np.ndarray, first: np.ndarray, second: np.ndarray) -> bool:
    """Add the mean of two workers' deltas to their common base, in place. Return False if a delta is not finite."""
    with np.errstate(all="ignore"):
        middle = (first + second) * 0.5
    if finite := bool(np.isfinite(middle).all()):
        base += middle
    return finite

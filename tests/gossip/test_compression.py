"""Tests the rounding of vectors to a few bits per entry."""

import numpy as np
import pytest

from unlocked.gossip.compression import BITS, BLOCK, count_bytes, decode, encode


@pytest.mark.parametrize("bits", BITS)
@pytest.mark.parametrize("length", [1, BLOCK, 3 * BLOCK + 7])
@pytest.mark.parametrize("size", [1e-30, 1.0, 1e30])
def test_the_error_is_half_a_step_of_the_block(bits: int, length: int, size: float) -> None:
    values = (size * np.random.default_rng(0).normal(size=length) * (1 + np.arange(length) // BLOCK)).astype("f4")
    values[1::5] = 0
    data = encode(values, bits)
    back = decode(data, length, bits)
    assert (data.nbytes, back.shape) == (count_bytes(length, bits), (length,))
    assert not back[1::5].any()
    for start in range(0, length, BLOCK):
        block = slice(start, start + BLOCK)
        assert np.abs(back - values)[block].max() <= 0.51 * np.abs(values[block]).max() / (2 ** (bits - 1) - 1)


@pytest.mark.parametrize("bits", BITS)
@pytest.mark.parametrize("odd", [np.nan, np.inf, 1e300])
def test_what_is_not_finite_spoils_its_block_alone(bits: int, odd: float) -> None:
    values = np.zeros(2 * BLOCK)
    values[3] = odd
    back = decode(encode(values, bits), len(values), bits)
    assert np.isnan(back[:BLOCK]).all()
    assert not back[BLOCK:].any()

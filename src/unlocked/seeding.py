"""Random generators with names. Every random draw in the project comes from one of them.

A generator depends only on the run's seed and its name, e.g. ("data order", worker, epoch). So runs with the same seed
draw the same numbers for the same purpose, whatever else differs between them: compared methods have the same data
order and the same events (common random numbers).
"""

import zlib

import numpy as np

lazy from unlocked._utils.torch_internals import set_deterministic_algorithms


def sequence(seed: int, *names: str | int) -> np.random.SeedSequence:
    """Return the seed sequence for `names` and a run's `seed`. Strings enter by their CRC-32, integers as they are."""
    words = [seed, *(zlib.crc32(n.encode()) if isinstance(n, str) else n for n in names)]
    # NumPy uses an array of uint32 directly; it would convert a list entry by entry, which is slower
    return np.random.SeedSequence(np.array(words, np.uint32) if max(words) < 2**32 else words)


def generator(seed: int, *names: str | int) -> np.random.Generator:
    """Return the NumPy generator for `names`, e.g. `generator(0, "order", worker, epoch)`."""
    return np.random.default_rng(sequence(seed, *names))


def integer(seed: int, *names: str | int) -> int:
    """Return a seed for `torch.Generator.manual_seed`: 63 bits, never negative."""
    return int(sequence(seed, *names).generate_state(1, np.uint64)[0] >> 1)


def deterministic_kernels() -> None:
    """Make torch's results bit-identical between runs, in this process. Torch warns where it cannot."""
    # `use_deterministic_algorithms` takes a second: it imports the compiler.
    set_deterministic_algorithms(True, warn_only=True)

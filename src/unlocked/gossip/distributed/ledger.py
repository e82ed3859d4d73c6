"""What a worker remembers of its link to a neighbour on another host. It outlives a broken connection.

The answering end of a link applies its half of an averaging before the offering end has the answer (`streams`). If the
connection breaks in between, the sum over workers is off. So the answering end keeps each half until it hears that the
other one was applied, and on a new connection takes back those that were not.
"""

import random
from collections import deque
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from unlocked.gossip import compression
from unlocked.gossip.distributed.vectors import Vectors

CHUNKS = 32  # of a vector, unless they would be smaller or larger than the following
MIN_CHUNK = 2**12  # entries of a chunk; compressed, it also has so many bytes
MAX_CHUNK = 2**18  # entries of a chunk


def split_into_chunks(x: Tensor, bits: int | None) -> list[slice]:
    """Return the chunks of a vector. They are the same on all links."""
    fewest = MIN_CHUNK * (2 if bits == 4 else 1)
    size = min(max(-(-len(x) // CHUNKS), fewest), MAX_CHUNK)
    size += -size % compression.BLOCK
    return [slice(start, min(start + size, len(x))) for start in range(0, max(1, len(x)), size)]


def to_float_array(values: Tensor) -> np.ndarray:
    """Return a CPU tensor as an array of at least 32 bits per entry; without a copy if it has as many."""
    return values.to(torch.promote_types(values.dtype, torch.float32)).numpy()


@dataclass(frozen=True)
class Half:
    """A chunk's averaging that the answering end has applied, and the offering end may not have yet."""

    number: int  # of the answer, from 1
    span: slice
    sent: Tensor
    received: Tensor
    replacements: int  # `Vectors.replacements` at that time


class Ledger:
    """One end's memory of a link. The lock of the vectors guards it."""

    def __init__(self, vectors: Vectors, token: str, bits: int | None, base: np.ndarray | None, seed: int) -> None:
        """Start a ledger.

        Args:
            token: the same at both ends; a new connection continues two ledgers only if their tokens are equal.
            bits: per entry, or None for exact vectors.
            base: with compression, a vector that both ends have, if any. Otherwise each chunk is sent exactly once.
            seed: for the order of the chunks. Links have different orders, so that none trails a slower one.
        """
        self.vectors = vectors
        self.token = token
        self.bits = bits
        self.spans = split_into_chunks(vectors.x, bits)
        self.order = random.Random(seed).sample(range(len(self.spans)), len(self.spans))
        self.todo: deque[int] = deque()  # offering end: chunks of the current averaging that are still to be offered
        self.answers = 0  # that this end has applied
        self.unconfirmed: deque[Half] = deque()  # answering end
        self._unknown = set(self.order if base is None else ())  # offering end: chunks without a common base
        self._replacements = vectors.replacements
        kind = "f8" if vectors.x.dtype == torch.float64 else "f4"
        self._base = np.zeros(len(vectors.x) if bits else 0, kind) if base is None else base

    def is_exact(self, chunk: int) -> bool:
        """Return whether the offering end has to send a chunk uncompressed."""
        if self._replacements != self.vectors.replacements:  # the base is far from the new weights
            self._replacements = self.vectors.replacements
            self._unknown.update(self.order)
        return self.bits is None or chunk in self._unknown

    def forget_base(self, chunk: int) -> None:
        """Note that the answer for a chunk is lost, so that the two ends may have different bases for it."""
        self._unknown.add(chunk)

    def size(self, chunk: int, exact: bool) -> int:
        """Return the number of bytes of a chunk on the wire."""
        length = self.spans[chunk].stop - self.spans[chunk].start
        return (
            length * self.vectors.x.element_size()
            if exact or not self.bits
            else compression.count_bytes(length, self.bits)
        )

    def pack(self, chunk: int, exact: bool) -> np.ndarray:
        """Return the bytes to send for the current values of a chunk of x."""
        span = self.spans[chunk]
        values = self.vectors.piece(span)
        if exact or not self.bits:
            return values.view(torch.uint8).numpy()
        return compression.encode(to_float_array(values) - self._base[span], self.bits)

    def apply(self, chunk: int, exact: bool, ours: np.ndarray, theirs: np.ndarray, answering: bool) -> float:
        """Average a chunk, given the bytes that both ends have packed. Return their squared distance."""
        span = self.spans[chunk]
        if exact or not self.bits:
            sent, received = (torch.from_numpy(data).view(self.vectors.x.dtype) for data in (ours, theirs))
        else:
            length = span.stop - span.start
            sent, received = (torch.from_numpy(compression.decode(data, length, self.bits)) for data in (ours, theirs))
        if self.bits:
            if exact:
                self._base[span] = 0
            if compression.move_base_(self._base[span], to_float_array(sent), to_float_array(received)) and exact:
                self._unknown.discard(chunk)
        self.answers += 1
        if answering:
            self.unconfirmed.append(Half(self.answers, span, sent, received, self.vectors.replacements))
        return self.vectors.shift(span, sent, received)

    def confirm(self, answers: int) -> None:
        """Note that the offering end has applied this many answers."""
        while self.unconfirmed and self.unconfirmed[0].number <= answers:
            self.unconfirmed.popleft()

    def reconcile(self, answers: int) -> None:
        """On a new connection, take back the halves that the other end lacks: it has applied this many answers."""
        self.confirm(answers)
        while self.unconfirmed:
            half = self.unconfirmed.pop()
            if half.replacements == self.vectors.replacements:  # otherwise it has gone with the old weights
                self.vectors.shift(half.span, half.received, half.sent)
        self.answers = min(self.answers, answers)

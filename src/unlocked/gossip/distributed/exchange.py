"""Shared memory through which two workers on the same host exchange vectors.

Every worker has memory for the vectors that it sends and for those that it gets back. A neighbour on the same host maps
this memory and reads and writes the vectors in place, so only short messages go through the socket. Between hosts, the
vectors themselves are sent over the socket. The memory has no name in any file system and is freed when the last
process that uses it ends. Vectors on a GPU are copied through host memory.
"""

import ctypes
import mmap
import os
import secrets

import torch
from torch import Tensor

MARK_BYTES = 64  # random bytes at the start, by which a peer checks that it has opened the right memory
CLOSE_ON_EXEC = 1  # MFD_CLOEXEC
ALIGNMENT = 64  # bytes; vectors start at multiples of it


class Memory:
    """Memory for pairs of vectors: one that its owner sends and one that it gets back.

    Pairs that are never used take up no physical memory.
    """

    def __init__(self, like: Tensor, buffer: mmap.mmap) -> None:
        self.dtype = like.dtype
        self.length = like.numel()
        self.buffer = buffer
        self.stride = compute_stride(like)
        self.handle = -1

    def close(self) -> None:
        """Prevent other processes from mapping the memory from now on."""
        if self.handle >= 0:
            os.close(self.handle)
            self.handle = -1

    @classmethod
    def allocate(cls, like: Tensor, pairs: int) -> tuple[Memory, str, str]:
        """Allocate memory for a number of pairs of vectors like `like`.

        Returns the memory, the path at which peers can open it, and the random bytes at its start, in hexadecimal. Path
        and bytes are "" on systems that cannot share memory in this way.
        """
        size = MARK_BYTES + 2 * pairs * compute_stride(like)
        if (handle := _create_memory_file()) < 0:
            return cls(like, mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)), "", ""
        os.ftruncate(handle, size)
        memory = cls(like, mmap.mmap(handle, size))
        memory.handle = handle
        mark = secrets.token_bytes(MARK_BYTES)
        memory.buffer[:MARK_BYTES] = mark
        return memory, f"/proc/{os.getpid()}/fd/{handle}", mark.hex()

    @classmethod
    def map_peer(cls, like: Tensor, where: str, mark: str) -> Memory | None:
        """Map a peer's memory, given the path and random bytes from `allocate`. Return None on another host."""
        if not where.startswith("/proc/"):
            return None
        try:
            handle = os.open(where, os.O_RDWR)
        except OSError:
            return None
        try:
            buffer = mmap.mmap(handle, 0)
        except OSError, ValueError:
            return None
        finally:
            os.close(handle)
        return cls(like, buffer) if buffer[:MARK_BYTES].hex() == mark else None

    def pair(self, number: int) -> tuple[Tensor, Tensor]:
        """Return pair `number`: the vector that the owner sends and the one that it gets back, each (d,)."""
        sent, back = (
            torch.frombuffer(self.buffer, dtype=self.dtype, count=self.length, offset=MARK_BYTES + place * self.stride)
            for place in (2 * number, 2 * number + 1)
        )
        return sent, back


def _create_memory_file() -> int:
    """Create a file in memory and return its descriptor, or -1 on systems that have no such files."""
    create = getattr(ctypes.CDLL(None), "memfd_create", None)  # Python from conda-forge lacks `os.memfd_create`
    return -1 if create is None else int(create(b"gossip", CLOSE_ON_EXEC))


def compute_stride(like: Tensor) -> int:
    """Return the distance in bytes between the starts of two consecutive vectors."""
    return -(-like.numel() * like.element_size() // ALIGNMENT) * ALIGNMENT

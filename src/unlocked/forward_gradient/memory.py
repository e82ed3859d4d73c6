"""Measures the peak memory of a computation. On a CPU it counts tensors, so that every run gives the same number."""

import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from unlocked._utils.torch_internals import TorchDispatchMode, tree_leaves


class _StorageCounter(TorchDispatchMode):
    """Adds up the storages that operations create, and subtracts each when it is freed."""

    def __init__(self) -> None:
        super().__init__()
        self.current = self.peak = 0
        self.tracked: set[int] = set()

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        # inputs that existed before are never counted, even if the operation changes or returns them
        self._track((args, kwargs), counted=False)
        result = func(*args, **(kwargs or {}))
        self._track(result, counted=True)
        return result

    def _track(self, tree: Any, counted: bool) -> None:
        for storage in (tensor.untyped_storage() for tensor in tree_leaves(tree) if isinstance(tensor, Tensor)):
            key = id(storage)  # torch keeps one object for a storage
            size = storage.nbytes() if counted else 0
            if key not in self.tracked:
                self.tracked.add(key)
                self.current += size
                self.peak = max(self.peak, self.current)
                weakref.finalize(storage, self._free, key, size)

    def _free(self, key: int, size: int) -> None:
        self.tracked.discard(key)
        self.current -= size


def peak_bytes(compute: Callable[[], object], device: str = "cpu") -> int:
    """Return the peak memory of `compute` in bytes, without tensors that existed before.

    If `device` is a CPU, this counts the storages of tensors; on a GPU, the memory that torch allocates.
    """
    if not device.startswith("cuda"):
        with _StorageCounter() as counter:
            compute()
        return counter.peak
    torch.cuda.synchronize(device)
    before = torch.cuda.memory_allocated(device)
    torch.cuda.reset_peak_memory_stats(device)
    compute()
    return torch.cuda.max_memory_allocated(device) - before

"""Helpers and constants that earlier releases had and today's code no longer uses."""

import torch
from torch import Tensor, nn

GO = b"g"
CACHED = 2**16
WORKERS = ", n = "


def kept_buffers(module: nn.Module) -> list[tuple[str, Tensor]]:
    """Return names and values of the persistent buffers of a module, without those of its submodules."""
    passing = module._non_persistent_buffers_set
    return [(name, own) for name, own in module._buffers.items() if own is not None and name not in passing]


def bytes_of(vector: Tensor) -> memoryview:
    """Return the memory of a CPU vector, without copying it."""
    return memoryview(vector.view(torch.uint8).numpy())

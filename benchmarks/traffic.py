"""Counts the bytes that kernels read and write, from the tensors that they are given. It ignores all caches."""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import torch
from torch import Tensor
from torch._inductor.runtime.triton_heuristics import CachingAutotuner
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

aten = torch.ops.aten
IDLE = {aten.empty, aten.empty_like, aten.empty_strided, aten.new_empty, aten._unsafe_view}  # they launch nothing
UNREAD = {aten.copy_, aten._foreach_copy_, aten.zero_, aten.fill_, aten.normal_, aten.uniform_, aten.index_select}
UNREAD |= {aten.zeros_like, aten.ones_like, aten.new_zeros, aten.new_full}  # little or none of their first argument


def count_bytes(values: Any) -> int:
    """Return the bytes of all tensors on a GPU among `values`. An expanded dimension counts once."""
    tensors = (value for value in tree_leaves(values) if isinstance(value, Tensor) and value.is_cuda)
    return sum(
        tensor.element_size()
        * math.prod(size for size, step in zip(tensor.shape, tensor.stride(), strict=True) if step)
        for tensor in tensors
    )


class Traffic(TorchDispatchMode):
    """Adds up the inputs and outputs of torch's operations in `bytes`."""

    bytes = 0

    def __torch_dispatch__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        results = function(*arguments, **named or {})
        if not function.is_view and function.overloadpacket not in IDLE:
            read = arguments[1:] if function.overloadpacket in UNREAD else arguments
            self.bytes += count_bytes((read, arguments[0] if results is None and arguments else results))
        return results


@contextmanager
def counting_traffic() -> Iterator[Traffic]:
    """Count torch's operations and Inductor's kernels. Replays of graphs are not seen."""
    run = CachingAutotuner.run

    def count_and_run(kernel: Any, *arguments: Any, **named: Any) -> Any:
        for name, argument in zip(kernel.triton_meta["signature"], arguments, strict=False):
            traffic.bytes += count_bytes(argument) * (2 if name.startswith("in_out") else 1)
        return run(kernel, *arguments, **named)

    with Traffic() as traffic, mock.patch.object(CachingAutotuner, "run", count_and_run):
        yield traffic

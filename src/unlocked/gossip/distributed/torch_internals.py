"""All that gossip between processes knows of torch's private names. None of it has a public form that is as fast."""

from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor, nn

# `torch.foreach` adds Python to each call, and torch 2.11 lacks it, with which the runs on a GPU were trained.
foreach_copy_ = torch._foreach_copy_
foreach_norm = torch._foreach_norm
foreach_sub_ = torch._foreach_sub_
foreach_zero_ = torch._foreach_zero_


def count_writes(tensors: Iterable[Tensor]) -> int:
    """Return a number that changes with every write to one of the tensors, except through `.data`."""
    return sum([tensor._version for tensor in tensors])


def list_registries(model: nn.Module) -> list[dict[str, Any]]:
    """Return the dictionaries in which a model's modules keep their parameters and submodules."""
    return [registry for module in model.modules() for registry in (module._parameters, module._modules)]


def list_buffers(model: nn.Module) -> list[tuple[str, Tensor, bool]]:
    """Return the name of each buffer, the buffer, and whether it is persistent. Another thread may be adding some."""
    return [
        (f"{prefix}.{name}".removeprefix("."), buffer, name not in module._non_persistent_buffers_set)
        for prefix, module in model.named_modules()
        for name, buffer in [*module._buffers.items()]
        if buffer is not None
    ]


def name_uncompiled(name: str) -> str:
    """Return the name that a tensor of a model has without `torch.compile`."""
    return name.replace("_orig_mod.", "")


def get_stored_values(tensor: Tensor) -> Tensor:
    """Return a dense tensor as it is, and the stored values of a sparse one, without coalescing them."""
    if tensor.layout == torch.strided:
        return tensor
    return tensor._values() if tensor.is_sparse else tensor.values()


def calls_step_hooks(optimizer: object) -> bool:
    """Return whether torch reports this optimiser's steps to hooks. Wrappers that skip its `__init__` are left out."""
    return hasattr(optimizer, "_optimizer_step_post_hooks")

"""The tensors of a model that are not trained: buffers and frozen parameters. They may be of any kind and size.

Gossip leaves them alone. At the start and in a mean, workers compare descriptions of them and send only those
that differ (`means.compare_tensors`), so a large frozen model costs no traffic.
"""

import zlib
from collections.abc import Mapping

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from unlocked._utils.torch_internals import list_buffers, name_uncompiled
from unlocked.gossip.distributed.means import Description
from unlocked.gossip.distributed.parameters import local_shard


def list_untrained(model: nn.Module, frozen: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Return a model's `frozen` parameters and its current buffers, by name."""
    seen = set()
    by_name = {}
    for name, tensor in [*frozen.items(), *((name, buffer) for name, buffer, _ in list_buffers(model))]:
        if id(tensor) not in seen and not is_lazy(tensor):
            seen.add(id(tensor))
            by_name[name_uncompiled(name)] = tensor
    return by_name


def list_persistent(model: nn.Module) -> dict[str, Tensor]:
    """Return the buffers that are part of a model's `state_dict`, by name."""
    return {
        name_uncompiled(name): buffer
        for name, buffer, is_persistent in list_buffers(model)
        if is_persistent and not is_lazy(buffer)
    }


def is_dense(tensor: Tensor) -> bool:
    """Return whether a tensor is an ordinary array in memory, which can be sent and overwritten."""
    special = tensor.is_quantized or tensor.is_nested or tensor.is_meta
    return type(tensor) is Tensor and tensor.layout == torch.strided and not special


def describe_shape(tensor: Tensor) -> str:
    """Return the dtype and shape of the part of a tensor that this process holds."""
    shard = local_shard(tensor)
    return f"{shard.dtype} {'nested' if shard.is_nested else [*shard.shape]}"


def describe_tensor(tensor: Tensor) -> Description:
    """Return a tensor's dtype and shape, a checksum of its values, and whether it can be sent."""
    shard = local_shard(tensor)
    checksum = 0
    for part in _list_dense_parts(shard):
        checksum = zlib.crc32(as_bytes(part).cpu().numpy().data, checksum)
    return describe_shape(tensor), checksum, is_dense(shard)


def _list_dense_parts(tensor: Tensor) -> list[Tensor]:
    """Return dense tensors that determine the values of any tensor; none if its values cannot be read."""
    if is_dense(tensor):
        return [tensor]
    if tensor.is_meta:
        return []
    if tensor.is_nested:
        return [*tensor.unbind()]
    if type(tensor) is not Tensor:  # such as the quantised weights of other libraries
        names = tensor.__tensor_flatten__()[0] if hasattr(tensor, "__tensor_flatten__") else []
        return [part for name in names for part in _list_dense_parts(getattr(tensor, name))]
    if tensor.is_quantized or tensor.is_mkldnn:
        return [tensor.dequantize() if tensor.is_quantized else tensor.to_dense()]
    listed = tensor.to_sparse().coalesce()
    return [listed.indices(), listed.values()]


def as_bytes(tensor: Tensor) -> Tensor:
    """Return the bytes of a dense tensor's values. They share its memory if it is contiguous."""
    flat = tensor.resolve_conj().resolve_neg().reshape(-1)
    return (flat if flat.stride() == (1,) else flat.clone(memory_format=torch.contiguous_format)).view(torch.uint8)


def to_array(tensor: Tensor) -> np.ndarray:
    """Return a flat copy of a dense tensor for a mean: numbers of at least 32 bits, or bytes if it has no mean."""
    shard = local_shard(tensor)
    if shard.is_complex():
        shard = torch.view_as_real(shard.resolve_conj())
    if not shard.is_floating_point():
        return as_bytes(shard).to("cpu", copy=True).numpy()
    wide = torch.float64 if shard.dtype == torch.float64 else torch.float32
    return shard.to("cpu", wide, copy=True, memory_format=torch.contiguous_format).reshape(-1).numpy()


def from_array(array: np.ndarray, like: Tensor) -> Tensor:
    """Undo `to_array`: return the values of an array in the shape of the tensor `like`."""
    shard = local_shard(like)
    flat = torch.from_numpy(array)
    if shard.is_complex():
        return torch.view_as_complex(flat.view(*shard.shape, 2))
    return (flat if shard.is_floating_point() else flat.view(shard.dtype)).view(shard.shape)


def overwrite(tensor: Tensor, value: Tensor) -> None:
    """Give a tensor new values, also if it was made in inference mode or by `expand`."""
    shard = local_shard(tensor)
    with torch.inference_mode(shard.is_inference()), torch.no_grad():
        if not is_dense(shard):
            tensor.copy_(value)
        elif any(size > 1 and not stride for size, stride in zip(shard.shape, shard.stride(), strict=True)):
            tensor.data = value.to(shard, copy=True)
        else:
            shard.copy_(value)

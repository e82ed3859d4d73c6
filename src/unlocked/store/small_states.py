"""Small states: a checkpoint's weights in half precision, without the optimiser's momentum."""

from typing import Any

import torch
from torch import Tensor

from unlocked._utils.torch_internals import tree_map_only
from unlocked.vision.data import images
from unlocked.vision.data.splits import Dataset, Split


def to_half(tensor: Tensor) -> Tensor:
    """Return a float32 tensor in float16, unless its values are too large for that."""
    return half if tensor.dtype == torch.float32 and (half := tensor.half()).isfinite().all() else tensor


def shrink_state(state: Any, momentum: str) -> Any:
    """Return a training's state with halved tensors. Those under the key `momentum` become zeros that take no room."""
    if isinstance(state, list):
        return [shrink_state(part, momentum) for part in state]
    if not isinstance(state, dict):
        return tree_map_only(Tensor, to_half, state)
    small: dict[Any, Any] = {}
    for key, part in state.items():
        if key == momentum:
            small[key] = tree_map_only(Tensor, lambda tensor: tensor.new_zeros(()).expand_as(tensor), part)
        else:  # equal tensors, such as the parameters and those that gradients read, are stored once
            part = shrink_state(part, momentum)
            small[key] = next((other for other in small.values() if _is_same(other, part)), part)
    return small


def _is_same(first: Any, second: Any) -> bool:
    are_tensors = isinstance(first, Tensor) and isinstance(second, Tensor)
    return are_tensors and first.dtype == second.dtype and bool(first.equal(second))


def widen_state(state: Any) -> Any:
    """Return a result of `shrink_state` with ordinary tensors, each with memory of its own."""
    return tree_map_only(
        Tensor, lambda tensor: tensor.float() if tensor.dtype == torch.float16 else tensor.clone(), state
    )


def hash_unordered(data: Dataset) -> str:
    """Return a checksum of a data set's labelled images, whatever their order within each split.

    Copies of a data set often differ only in that. It changes the bits of a run, which a small state has lost anyway.
    """
    if isinstance(data.train, Split) and isinstance(data.test, Split):
        parts = (data.train.contents(), data.test.contents())
        return images.hash_unordered((pixels, labels) for pixels, labels in parts)
    return data.checksum  # its files are not read in advance

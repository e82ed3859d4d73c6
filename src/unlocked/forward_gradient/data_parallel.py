"""Notices when a net is wrapped for data parallelism. Neither of torch's wrappers leaves a mark on what it wraps."""

import functools
import gc
import warnings
from collections.abc import Iterable, Sequence
from typing import Any

from torch import Tensor, distributed, nn
from torch.nn.modules.module import register_module_module_registration_hook
from torch.nn.parallel import DistributedDataParallel

_ddp_count = 0


class _InTurns(nn.DataParallel):
    """Takes the shares of a batch in turns on the first GPU, since replicas have no parameters to estimate."""

    def scatter(self, inputs: Any, kwargs: Any, device_ids: Sequence[Any]) -> Any:
        return super().scatter(inputs, kwargs, [device_ids[0]] * len(device_ids))

    def replicate(self, module: nn.Module, device_ids: Sequence[Any]) -> list[nn.Module]:
        warnings.warn("DataParallel makes all estimates on the first GPU; start with torchrun to use all", stacklevel=1)
        return [module] * len(device_ids)

    def parallel_apply(self, replicas: Sequence[nn.Module], inputs: Sequence[Any], kwargs: Any) -> list[Any]:
        return [net(*arguments, **named) for net, arguments, named in zip(replicas, inputs, kwargs, strict=True)]


@functools.cache
def watch_wrappers(kind: type[nn.Module]) -> None:
    """From now on, count DistributedDataParallels, and let a DataParallel around this kind of net work in turns."""

    def on_registration(wrapper: nn.Module, _: str, wrapped: nn.Module | None) -> None:
        global _ddp_count
        _ddp_count += issubclass(type(wrapper), DistributedDataParallel)
        if (
            type(wrapper) is nn.DataParallel
            and wrapped is not None
            and any(isinstance(m, kind) for m in wrapped.modules())
        ):
            wrapper.__class__ = _InTurns

    register_module_module_registration_hook(on_registration)


def count_ddp_wrappers() -> int:
    """Return a counter that grows with each new DistributedDataParallel. It is 0 without other processes."""
    return _ddp_count + 1 if _has_other_processes() else 0


def is_in_ddp(parameters: Iterable[Tensor]) -> bool:
    """Return whether a DistributedDataParallel averages these parameters' gradients. It searches all live objects."""
    if not _has_other_processes():
        return False
    parameter_set = {*parameters}
    wrappers = (instance for instance in gc.get_objects() if issubclass(type(instance), DistributedDataParallel))
    return any(not parameter_set.isdisjoint(wrapper.parameters()) for wrapper in wrappers)


def _has_other_processes() -> bool:
    return bool(distributed.is_available() and distributed.is_initialized() and distributed.get_world_size() > 1)

"""Shares out a loader's batches by accelerate's own sharding, without the messages that it sends at every epoch.

Every worker must walk through the same order and keep its part. So ranks agree once on a seed, and samplers and streams
draw from generators that have this seed, whatever else a worker draws and however fast it is.
"""

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from accelerate import Accelerator
from accelerate.data_loader import BatchSamplerShard, IterableDatasetShard, get_sampler, prepare_data_loader
from torch.utils.data import SequentialSampler, get_worker_info

from unlocked import seeding
from unlocked._utils.generators import GlobalGenerators
from unlocked.errors import SettingError
from unlocked.gossip.frameworks.worker import take_over_launch

_LOADERS = itertools.count()
_SEED_TIMEOUT = timedelta(minutes=30)  # as for torch's own process groups


def shard_loader(accelerator: Accelerator, loader: Any, device_placement: bool | None = None) -> Any:
    """Return this worker's share of a loader, as `accelerator` would prepare it. A lone worker gets the loader back."""
    _, rank, workers, _ = take_over_launch()
    if workers == 1 or getattr(loader, "_is_accelerate_prepared", False):
        return loader
    if accelerator.dispatch_batches:
        raise SettingError("dispatch_batches", True, "must be False: workers would wait for rank 0's batches")
    sampler = get_sampler(loader)
    is_random = (
        type(sampler) is not SequentialSampler or type(loader.batch_sampler) is not torch.utils.data.BatchSampler
    )
    seed = _agree_on_seed(accelerator, sampler) if is_random else 0
    shared = prepare_data_loader(
        loader,
        accelerator.device,
        num_processes=workers,
        process_index=rank,
        split_batches=accelerator.split_batches,
        put_on_device=accelerator.device_placement if device_placement is None else device_placement,
        dispatch_batches=False,
        even_batches=accelerator.even_batches,
        use_seedable_sampler=accelerator.use_seedable_sampler,
        data_seed=seed,
        non_blocking=accelerator.non_blocking,
        use_stateful_dataloader=accelerator.use_stateful_dataloader,
    )
    for shard in (shared.batch_sampler, shared.sampler, shared.dataset) if is_random else ():
        if isinstance(shard, BatchSamplerShard):
            shard.batch_sampler = _SameOrder(shard.batch_sampler, seed, shared, getattr(sampler, "generator", None))
        elif isinstance(shard, IterableDatasetShard):
            shard.dataset = _SameOrder(shard.dataset, seed, shard, getattr(shard.dataset, "generator", None))
    shared._is_accelerate_prepared = True
    return shared


def _agree_on_seed(accelerator: Accelerator, sampler: Any) -> int:
    """Return rank 0's seed for the next loader."""
    store, rank, _, _ = take_over_launch()
    key = f"loader-{next(_LOADERS)}"
    if rank == 0:
        if not accelerator.use_seedable_sampler:
            generator = getattr(sampler, "generator", None)
            seed = int(
                torch.randint(2**62, (), generator=generator if isinstance(generator, torch.Generator) else None)
            )
        elif (seed := accelerator.dataloader_config.data_seed) is None:
            seed = torch.initial_seed()
        store.set(key, str(seed))
    try:
        store.wait([key], _SEED_TIMEOUT)
    except dist.DistError:
        raise SettingError("loader", key, "was not prepared by rank 0: all ranks prepare the same loaders") from None
    return int(store.get(key))


class _SameOrder:
    """Stands for a batch sampler or a stream, and gives it the same random numbers on all ranks.

    They depend on the epoch that `owner` counts, and on how often a pass through this epoch has begun.
    """

    def __init__(self, source: Any, seed: int, owner: Any, generator: Any) -> None:
        vars(self).update(_source=source, _seed=seed, _owner=owner, _generator=generator, _passes=Counter())

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") or "_source" not in vars(self):  # while it is pickled for a loader's processes
            raise AttributeError(name)
        return getattr(self._source, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._source, name, value)

    def __len__(self) -> int:
        return len(self._source)

    def __iter__(self) -> Iterator[Any]:
        epoch = vars(self._owner).get("iteration", vars(self._owner).get("epoch", 0))
        self._passes[epoch] += 1
        seed = seeding.integer(self._seed, epoch, self._passes[epoch], getattr(get_worker_info(), "id", 0))
        if isinstance(self._generator, torch.Generator):
            self._generator.manual_seed(seed)
        return _iterate_apart(self._source, seed)


def _iterate_apart(source: Iterable[Any], seed: int) -> Iterator[Any]:
    """Yield the items of a source, which gets its own state of the global random generators."""
    generators = GlobalGenerators()
    with generators.forked():
        generators.seed(seed)
        items = iter(source)
        state = generators.get_state()
    while True:
        with generators.forked():
            generators.set_state(state)
            taken = [*itertools.islice(items, 1)]
            state = generators.get_state()
        if not taken:
            return
        yield taken[0]

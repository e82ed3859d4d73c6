"""Connects the processes of a launch without a framework's knowledge.

A framework that sees other ranks waits for them: for metrics, checkpoints, samplers and the decision to stop. So the
launcher's variables are removed from the environment, and the process group exists only while gossip starts.
"""

import functools
import inspect
import itertools
import os
from collections.abc import Iterable
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from unlocked import launcher
from unlocked.errors import SettingError, choose
from unlocked.gossip.distributed import start
from unlocked.gossip.distributed.async_gossip import AsyncGossip

STATE_FILE = "gossip.pt"  # in the folder of a checkpoint
_LAUNCH_VARIABLES = ("RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "PMI_SIZE", "OMPI_COMM_WORLD_SIZE")
_TRAININGS = itertools.count()


@functools.cache
def take_over_launch() -> tuple[dist.Store, int, int, int]:
    """Return a store that all ranks share, this rank, their number and the local rank. Hide them from frameworks."""
    place = launcher.set_rank_variables()
    if dist.is_initialized():
        store, rank, workers = dist.group.WORLD.get_group_store(), dist.get_rank(), dist.get_world_size()
    else:
        store, rank, workers = next(dist.rendezvous("env://")) if place else (dist.HashStore(), 0, 1)
    if workers > 1:
        os.environ.pop("SLURM_NTASKS", None)  # by which Lightning would expect to manage the other tasks
    hidden = {name: os.environ.pop(name, "0") for name in _LAUNCH_VARIABLES}
    return store, rank, workers, int(hidden["LOCAL_RANK"])


def start_gossip(
    model: nn.Module, optimizer: torch.optim.Optimizer, options: dict[str, Any], folders: Iterable[Any] = ()
) -> AsyncGossip:
    """Start gossip on all ranks. Raise `SettingError` if two of them share one of these `folders` of checkpoints."""
    store, rank, workers, _ = take_over_launch()
    if needs_group := not dist.is_initialized():
        store = dist.PrefixStore(f"gossip-{next(_TRAININGS)}", store)
        dist.init_process_group("gloo", store=store, rank=rank, world_size=workers)
    try:
        paths = [*itertools.chain(*start.all_gather({*map(os.path.abspath, folders)}, None))]
        if shared := [path for path in paths if paths.count(path) > 1]:
            raise SettingError("folder of checkpoints", shared[0], 'must be each worker\'s own: f"run/{callback.rank}"')
        return AsyncGossip(model, optimizer, **options)
    finally:
        if needs_group:
            dist.destroy_process_group()


class Callback:
    """What the callbacks of Lightning and transformers have in common."""

    def __init__(self, *, final_timeout: float = 3600.0, **options: Any) -> None:
        for name in options:
            choose("option", name, [*inspect.signature(AsyncGossip).parameters][2:-1])
        self._options = options
        self._final_timeout = start.parse_timeout(final_timeout)
        _, self.rank, self.workers, self.local_rank = take_over_launch()
        self.gossip: AsyncGossip | None = None
        self.averaged = 0

    def finish_gossip(self) -> None:
        if self.gossip is not None and not self.gossip.is_closed:
            with self.gossip:
                self.averaged = self.gossip.average_(self._final_timeout)

    def close_gossip(self) -> None:
        if self.gossip is not None:
            self.gossip.close()

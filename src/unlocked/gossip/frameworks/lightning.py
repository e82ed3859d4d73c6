"""Gossip for Lightning's `Trainer`."""

from typing import Any

import lightning
import torch
import torchmetrics
from lightning.fabric.utilities.data import has_iterable_dataset
from lightning.pytorch.callbacks import StochasticWeightAveraging, WeightAveraging
from lightning.pytorch.trainer.connectors.data_connector import _get_distributed_sampler
from lightning.pytorch.trainer.states import RunningStage
from lightning.pytorch.utilities import rank_zero_only
from lightning.pytorch.utilities.data import _update_dataloader
from torch.utils.data import DataLoader, DistributedSampler

from unlocked.errors import SettingError
from unlocked.gossip.frameworks.worker import Callback, start_gossip


class GossipCallback(Callback, lightning.Callback):
    """Gossips during `fit`, which ends with the mean of all workers. Checkpoints include the gossip's state.

    Create it on every rank before the `Trainer`, which gets one device and a folder of this rank's own. Loaders
    for training are shared out as under DDP, unless the trainer has `use_distributed_sampler=False`.

    Args:
        final_timeout (float): seconds for which a worker that has ended waits for another that makes no step.
        **options (Any): the keyword arguments of `AsyncGossip`.

    Attributes:
        rank (int): of this worker; `local_rank` is that on its machine.
        workers (int): their number.
        gossip (AsyncGossip): of the latest training.
        averaged (int): number of workers in its final mean.
    """

    _restored: dict[str, Any] | None = None

    def __init__(self, *, final_timeout: float = 3600.0, **options: Any) -> None:
        super().__init__(final_timeout=final_timeout, **options)
        rank_zero_only.rank = 0  # Lightning has read the rank when it was imported, and logs only on the first

    def setup(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule, stage: str) -> None:
        if trainer.world_size > 1:
            raise SettingError("devices", trainer.world_size, "must be 1: torchrun or srun starts the other workers")
        device = trainer.strategy.root_device
        if device.type == "cuda" and not device.index and self.local_rank % torch.cuda.device_count():
            raise SettingError("devices", str(device), "is rank 0's GPU: use devices=[callback.local_rank]")
        self._restored = None
        if self.workers > 1 and trainer._accelerator_connector.use_distributed_sampler:
            self._shard_loaders(trainer)

    def _shard_loaders(self, trainer: lightning.Trainer) -> None:
        """Let the trainer give its loaders for training the sampler that they would get under DDP."""
        connector = trainer._data_connector

        def prepare(loader: Any, shuffle: bool, mode: RunningStage) -> Any:
            is_indexed = isinstance(loader, DataLoader) and not has_iterable_dataset(loader)
            if mode != RunningStage.TRAINING or not is_indexed or isinstance(loader.sampler, DistributedSampler):
                return type(connector)._prepare_dataloader(connector, loader, shuffle, mode)
            place = {"num_replicas": self.workers, "rank": self.rank}
            return _update_dataloader(
                loader, _get_distributed_sampler(loader, shuffle, trainer.overfit_batches, mode, **place), mode
            )

        connector._prepare_dataloader = prepare

    def _follow_weight_averaging(self, trainer: lightning.Trainer) -> None:
        """Move behind the callbacks that replace the weights at the end, so that the final mean is that of theirs."""
        callbacks = [*trainer.callbacks]
        kinds = (WeightAveraging, StochasticWeightAveraging)
        last = max(place for place, callback in enumerate(callbacks) if callback is self or isinstance(callback, kinds))
        callbacks.remove(self)
        trainer.callbacks = [*callbacks[:last], self, *callbacks[last:]]

    def on_fit_start(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule) -> None:
        if not trainer.optimizers:
            raise SettingError("configure_optimizers", None, "must return an optimiser, whose steps gossip follows")
        for module in pl_module.modules():
            if isinstance(module, torchmetrics.Metric):  # it would use a process group that the script has made
                module.distributed_available_fn = bool
        folders = filter(None, (getattr(saver, "dirpath", None) for saver in trainer.checkpoint_callbacks))
        self._follow_weight_averaging(trainer)
        self.averaged = 0
        self.gossip = start_gossip(pl_module, trainer.optimizers[-1], self._options, folders)
        if self._restored:
            self.gossip.load_state_dict(self._restored)
        self._restored = None

    def on_train_end(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule) -> None:
        self.finish_gossip()

    def on_fit_end(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule) -> None:
        self.close_gossip()

    def on_exception(self, *_: object) -> None:
        self.close_gossip()

    def state_dict(self) -> dict[str, Any]:
        return {} if self.gossip is None or self.averaged else self.gossip.state_dict()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._restored = state_dict

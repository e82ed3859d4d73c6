"""Gossip for Lightning's `Trainer`."""

from __future__ import annotations

from typing import Any

import lightning
import torchmetrics

from unlocked.errors import SettingError
from unlocked.gossip.frameworks._worker import _Callback, _start_gossip


class GossipCallback(_Callback, lightning.Callback):
    """Gossips during `fit`, which ends with the mean of all workers. Checkpoints include the gossip's state.

    Create it on every rank before the `Trainer`, which gets one device and a folder of this rank's own.

    Args:
        final_timeout (float): seconds for which a worker that has ended waits for the others.
        **options (Any): the keyword arguments of `AsyncGossip`.

    Attributes:
        rank (int): of this worker; `local_rank` is that on its machine.
        workers (int): their number.
        gossip (AsyncGossip): of the latest training.
        averaged (int): number of workers in its final mean.
    """

    _restored: dict[str, Any] | None = None

    def setup(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule, stage: str) -> None:
        if trainer.world_size > 1:
            raise SettingError("devices", trainer.world_size, "must be 1: torchrun or srun starts the other workers")
        self._restored = None

    def on_fit_start(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule) -> None:
        if not trainer.optimizers:
            raise SettingError("configure_optimizers", None, "must return an optimiser, whose steps gossip follows")
        for module in pl_module.modules():
            if isinstance(module, torchmetrics.Metric):  # it would use a process group that the script has made
                module.distributed_available_fn = bool
        folders = filter(None, (getattr(saver, "dirpath", None) for saver in trainer.checkpoint_callbacks))
        self.averaged = 0
        self.gossip = _start_gossip(pl_module, trainer.optimizers[-1], self._options, folders)
        if self._restored:
            self.gossip.load_state_dict(self._restored)
        self._restored = None

    def on_train_end(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule) -> None:
        self._finish()

    def on_fit_end(self, trainer: lightning.Trainer, pl_module: lightning.LightningModule) -> None:
        self._close()

    def on_exception(self, *_: object) -> None:
        self._close()

    def state_dict(self) -> dict[str, Any]:
        return {} if self.gossip is None or self.averaged else self.gossip.state_dict()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._restored = state_dict

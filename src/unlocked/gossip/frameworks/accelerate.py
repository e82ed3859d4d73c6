"""Gossip for training loops that use accelerate."""

import os
from pathlib import Path
from typing import Any

import torch
from accelerate import Accelerator
from torch import nn

from unlocked.errors import SettingError
from unlocked.gossip.distributed.async_gossip import AsyncGossip
from unlocked.gossip.frameworks.sharding import shard_loader
from unlocked.gossip.frameworks.worker import STATE_FILE, start_gossip, take_over_launch


class GossipAccelerator(Accelerator):
    """An `Accelerator` that never waits for other processes. It takes the same arguments.

    `prepare` gives each worker its share of a loader's batches, and does not wrap the model. With several workers,
    `save_state` and `load_state` use the subfolder `rank_N`. In all else each process is the main one of its own
    training: `gather` returns its own values, and a scheduler advances once per step.

    Attributes:
        rank (int): of this worker.
        workers (int): their number.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        _, self.rank, self.workers, local_rank = take_over_launch()
        if torch.cuda.device_count() > 1 and not options.get("cpu"):  # not run on a GPU
            torch.cuda.set_device(local_rank % torch.cuda.device_count())
        super().__init__(*arguments, **options)
        if self.num_processes > 1:
            raise SettingError("num_processes", self.num_processes, "must be 1: create no other Accelerator before")
        self.project_configuration.project_dir = self._folder_of_rank(self.project_dir)
        self._gossip: AsyncGossip | None = None
        self._restored: dict[str, Any] | None = None
        self.register_save_state_pre_hook(self._save_gossip)
        self.register_load_state_pre_hook(self._load_gossip)

    def start_gossip(self, model: nn.Module, optimizer: torch.optim.Optimizer, **options: Any) -> AsyncGossip:
        """Start gossip on all ranks. It resumes from a `load_state` that comes before its first step.

        Args:
            model: as `prepare` has returned it.
            optimizer: likewise.
            **options: the keyword arguments of `AsyncGossip`.
        """
        if not self._models:
            raise SettingError("model", type(model).__name__, "must pass through prepare(), or checkpoints lack it")
        self._gossip = start_gossip(model, optimizer, options)
        self._resume()
        return self._gossip

    def prepare_data_loader(self, data_loader: Any, device_placement: bool | None = None, **options: Any) -> Any:
        data_loader = shard_loader(self, data_loader, device_placement)
        return super().prepare_data_loader(data_loader, device_placement, **options)

    def save_state(self, output_dir: str | None = None, *arguments: Any, **options: Any) -> Any:
        return super().save_state(self._folder_of_rank(output_dir), *arguments, **options)

    def load_state(self, input_dir: str | None = None, *arguments: Any, **options: Any) -> None:
        folder = self._folder_of_rank(input_dir and os.path.expanduser(input_dir))
        super().load_state(folder if folder and os.path.isdir(folder) else input_dir, *arguments, **options)
        self._resume()

    def _folder_of_rank(self, folder: str | None) -> str | None:
        return os.path.join(folder, f"rank_{self.rank}") if folder and self.workers > 1 else folder

    def _save_gossip(self, _models: object, _weights: object, folder: str) -> None:
        if self._gossip is None or self._gossip.is_closed:
            Path(folder, STATE_FILE).unlink(missing_ok=True)
        else:
            torch.save(self._gossip.state_dict(), Path(folder, STATE_FILE))

    def _load_gossip(self, _models: object, folder: str) -> None:
        path = Path(folder, STATE_FILE)
        self._restored = torch.load(path, map_location="cpu") if path.is_file() else None

    def _resume(self) -> None:
        """Give gossip its loaded state if it has made no step yet. Later, a load only replaces the model's weights."""
        if self._gossip is not None and not self._gossip.is_closed:
            if self._restored and not self._gossip.statistics()["steps"]:
                self._gossip.load_state_dict(self._restored)
            self._restored = None

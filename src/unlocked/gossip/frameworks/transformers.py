"""Gossip for the `Trainer` of transformers."""

import os
import sys
import traceback
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from transformers import Trainer, TrainerCallback, TrainerState, TrainingArguments

from unlocked.errors import SettingError
from unlocked.gossip.distributed.averaging import LOG
from unlocked.gossip.frameworks.sharding import shard_loader
from unlocked.gossip.frameworks.worker import STATE_FILE, Callback, start_gossip


def _state_path(args: TrainingArguments, state: TrainerState) -> Path:
    return Path(args.output_dir, f"checkpoint-{state.global_step}", STATE_FILE)


def _read_caller(name: str) -> Any:
    """Return a variable of the trainer's method that has called a callback, which is told neither trainer nor path."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if isinstance(frame.f_locals.get("self"), Trainer) and name in frame.f_locals:
            return frame.f_locals[name]
    return None


def _shard_training_data(trainer: Trainer) -> None:
    """Let a trainer share out the batches for training as under DDP. Each worker still evaluates on all data."""
    get_loader = trainer.get_train_dataloader

    def prepare(loader: Any, device_placement: bool | None = None, **options: Any) -> Any:
        if (name := type(loader.batch_sampler).__name__) == "BatchRebalanceSampler":
            raise SettingError("train_sampling_strategy", name, "balances steps that wait for each other: take another")
        shared = shard_loader(trainer.accelerator, loader, device_placement)
        return type(trainer.accelerator).prepare_data_loader(trainer.accelerator, shared, device_placement, **options)

    def get_share() -> Any:
        trainer.accelerator.prepare_data_loader = prepare
        try:
            return get_loader()
        finally:
            del trainer.accelerator.prepare_data_loader

    trainer.get_train_dataloader = get_share


class GossipCallback(Callback, TrainerCallback):
    """Gossips during `train`, which ends with the mean of all workers. Checkpoints include the gossip's state.

    Create it on every rank before the `TrainingArguments`, which get an `output_dir` of this rank's own. With
    `load_best_model_at_end`, the final mean is that of the workers' best models. A process group that the script has
    made ends when the training begins, because transformers would wait for it and save only on rank 0.

    Args:
        final_timeout (float): seconds for which a worker that has ended waits for another that makes no step.
        shard (bool): whether batches are shared out as under DDP; False if each worker has data of its own.
        **options (Any): the keyword arguments of `AsyncGossip`.

    Attributes:
        rank (int): of this worker; `local_rank` is that on its machine.
        workers (int): their number.
        gossip (AsyncGossip): of the latest training.
        averaged (int): number of workers in its final mean.
    """

    def __init__(self, *, final_timeout: float = 3600.0, shard: bool = True, **options: Any) -> None:
        is_alone_here = os.environ.get("LOCAL_WORLD_SIZE", os.environ.get("SLURM_NTASKS_PER_NODE")) == "1"
        super().__init__(final_timeout=final_timeout, **options)
        self._shards = shard and self.workers > 1
        self._shares_host = self.workers > 1 and not is_alone_here

    def on_init_end(self, *_: object, **__: object) -> None:
        if self._shards:
            _shard_training_data(_read_caller("self"))

    def _check_trainer(self, args: TrainingArguments) -> None:
        if args.world_size > 1:
            right = "must be 1: create the GossipCallback before the TrainingArguments"
            raise SettingError("TrainingArguments.world_size", args.world_size, right)
        if self._shares_host and args.n_gpu > 1:
            right = 'must be 1: begin the script with os.environ["CUDA_VISIBLE_DEVICES"] = os.environ["LOCAL_RANK"]'
            raise SettingError("GPUs that a worker sees", args.n_gpu, right)
        if self._shards and (trainer := _read_caller("self")) and "get_train_dataloader" not in vars(trainer):
            right = "needs Trainer(callbacks=[callback]), or every worker trains on all batches; else set shard=False"
            raise SettingError("shard", True, right)

    def on_train_begin(self, args: TrainingArguments, state: TrainerState, control: object, **parts: Any) -> None:
        self._check_trainer(args)
        self.close_gossip()  # of a training that has failed
        folders = [] if args.save_strategy == "no" else [args.output_dir]
        self.gossip = start_gossip(parts["model"], parts["optimizer"], self._options, folders)
        if dist.is_initialized():
            dist.destroy_process_group()
        resumed = _read_caller("resume_from_checkpoint")
        if resumed and (path := Path(resumed, STATE_FILE)).is_file():
            self.gossip.load_state_dict(torch.load(path, map_location="cpu"))
        elif resumed:
            LOG.warning("rank %d resumes with rank 0's model and a new gossip: there is no %s", self.rank, path)

    def on_save(self, args: TrainingArguments, state: TrainerState, control: object, **_: Any) -> None:
        if self.gossip is not None and not args.save_only_model and (path := _state_path(args, state)).parent.is_dir():
            torch.save(self.gossip.state_dict(), unfinished := path.with_suffix(".partial"))
            unfinished.replace(path)

    def on_train_end(self, *_: object, **__: object) -> None:
        self.finish_gossip()

"""Gossip for the `Trainer` of transformers."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from transformers import TrainerCallback, TrainerState, TrainingArguments

from unlocked.errors import SettingError
from unlocked.gossip.distributed.averaging import LOG
from unlocked.gossip.frameworks._worker import _STATE_FILE, _Callback, _start_gossip


def _state_path(args: TrainingArguments, state: TrainerState) -> Path:
    return Path(args.output_dir, f"checkpoint-{state.global_step}", _STATE_FILE)


class GossipCallback(_Callback, TrainerCallback):
    """Gossips during `train`, which ends with the mean of all workers. Checkpoints include the gossip's state.

    Create it on every rank before the `TrainingArguments`, which get an `output_dir` of this rank's own. With
    `load_best_model_at_end`, the final mean is that of the workers' best models. A process group that the script has
    made ends when the training begins, because transformers would wait for it and save only on rank 0.

    Args:
        final_timeout (float): seconds for which a worker that has ended waits for the others.
        **options (Any): the keyword arguments of `AsyncGossip`.

    Attributes:
        rank (int): of this worker; `local_rank` is that on its machine.
        workers (int): their number.
        gossip (AsyncGossip): of the latest training.
        averaged (int): number of workers in its final mean.
    """

    def on_train_begin(self, args: TrainingArguments, state: TrainerState, control: object, **parts: Any) -> None:
        if args.world_size > 1:
            right = "must be 1: create the GossipCallback before the TrainingArguments"
            raise SettingError("TrainingArguments.world_size", args.world_size, right)
        self._close()  # of a training that has failed
        folders = [] if args.save_strategy == "no" else [args.output_dir]
        self.gossip = _start_gossip(parts["model"], parts["optimizer"], self._options, folders)
        if dist.is_initialized():
            dist.destroy_process_group()
        if state.global_step and (path := _state_path(args, state)).is_file():
            self.gossip.load_state_dict(torch.load(path, map_location="cpu"))
        elif state.global_step:
            LOG.warning("rank %d resumes with rank 0's model and a new gossip: there is no %s", self.rank, path)

    def on_save(self, args: TrainingArguments, state: TrainerState, control: object, **_: Any) -> None:
        if self.gossip is not None and not args.save_only_model and (path := _state_path(args, state)).parent.is_dir():
            torch.save(self.gossip.state_dict(), unfinished := path.with_suffix(".partial"))
            unfinished.replace(path)

    def on_train_end(self, *_: object, **__: object) -> None:
        self._finish()

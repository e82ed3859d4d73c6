"""`Stage` trains some blocks of a net in a process of their own, without a backward pass between processes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.nn.functional  # before there is a group, which it would keep alive until the process ends
from torch import Tensor, nn
from torch.nn.functional import cross_entropy
from torch.utils._pytree import tree_map_only

from unlocked.errors import MachineError, SettingError, named
from unlocked.forward_gradient.forward_mode import compute_jvp
from unlocked.forward_gradient.guesses import Draw
from unlocked.forward_gradient.messages import Messages
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.module import ForwardGradient
from unlocked.forward_gradient.passes import (
    BlockPass,
    Loss,
    Tensors,
    auxiliary_loss,
    copy_if_modified,
    frozen_statistics,
    run,
)
from unlocked.forward_gradient.relay import Relay
from unlocked.forward_gradient.spaces import Moving
from unlocked.settings import plain

_BY_BLOCK = ("blocks", "auxiliaries", "guess_auxiliaries")  # the parts of a state dict that are numbered by block
_GUESS_STATES = "guess_states._extra_state"


class Stage(ForwardGradient):
    """Consecutive blocks of a net whose other blocks are on the other ranks, in the order of the ranks.

    The estimates are those of `ForwardGradient` for the whole net, without the locks of backpropagation in table 1 of
    [the paper](https://arxiv.org/abs/2306.06968):

    - With `target="local"`, a stage sends its output on, updates and takes the next batch. Nothing travels back.
    - With `target="global"`, `mode="forward_mode"` and one coefficient per block, a tangent for each block travels with
      the activations, and one number for each comes back.

    All ranks create it at the same time, use it in a `with` block, and make the same calls in the same order. Its own
    `state_dict` has only this stage's part. Not run on a GPU.

    Args:
        blocks: This stage's blocks. They must share no parameter with those of another.
        auxiliaries: One for each block. The last one of the last stage is the classifier.
        method: The estimator, the same on all ranks.
        loss: A function of (logits, labels) that returns the mean over the batch.
        noise: As for `ForwardGradient`.
        model: The model that `split` has cut, whose names `gather_state_dict` then uses. It is not kept.
        process_group: A gloo group with one rank per stage; None means all ranks.
        queue: Number of batches that may wait to be sent to the next stage, which holds one more.
        timeout: Seconds for which a stage waits for another.

    Attributes:
        is_last (bool): Whether this stage has the classifier.

    Raises:
        SettingError: If the ranks disagree on the method, or it needs a gradient from a later stage.
        MachineError: From any call, if another stage has failed. The message names it, and the group is then unusable.

    Examples:
        >>> import torch
        >>> from unlocked.forward_gradient import Method, Stage
        >>> torch.distributed.init_process_group("gloo", rank=0, world_size=1, store=torch.distributed.HashStore())
        >>> loader = [(torch.randn(8, 4), torch.arange(8) % 3)]
        >>> with Stage([torch.nn.Linear(4, 4)], [torch.nn.Linear(4, 3)], Method("local", "local")) as stage:
        ...     for inputs, labels in stage.receive(loader):
        ...         stage.backward(inputs, labels).shape  # fills .grad, and returns a loss per block
        torch.Size([1])
        >>> torch.distributed.destroy_process_group()
    """

    relay: _StageRelay

    def __init__(
        self,
        blocks: Sequence[nn.Module],
        auxiliaries: Sequence[nn.Module],
        method: Method,
        loss: Loss = cross_entropy,
        noise: Draw | None = None,
        *,
        model: nn.Module | None = None,
        process_group: dist.ProcessGroup | None = None,
        queue: int = 2,
        timeout: float = 300.0,
    ) -> None:
        self._messages = _connect(process_group, queue, timeout)
        self.relay = _StageRelay(self._messages, self)
        self.is_last = self.relay.is_last
        try:
            super().__init__(blocks, auxiliaries, method, loss, noise)
        except Exception as error:
            self._messages.abort(named(error))
            raise
        settings = plain(method) | {"averaged": method.is_averaged, "normalise": method.is_normalised}
        stages = self._messages.exchange("start", (settings | {"model": model is not None}, len(blocks)))
        _check_agreement([settings for settings, _ in stages])
        _check_unlocked(method)
        self.relay.offset = sum(count for _, count in stages[: self._messages.rank])
        self._names = None if model is None else _match_names(self, model)
        self._received = ""  # the call for which the previous stage has sent the latest batch

    def receive(self, loader: Iterable[tuple[Tensor, Any]] | None = None) -> Iterator[tuple[Tensor, Any]]:
        """Yield this stage's inputs and the labels, batch by batch. Pass each to `backward` or `predict`.

        Args:
            loader: Pairs of inputs and labels, of any sizes. Only the first stage reads it.
        """
        rank = self._messages.rank
        if rank == 0:
            if loader is None:
                raise SettingError("loader", None, "must yield pairs of inputs and labels on the first stage")
            yield from loader
        device = next(self.parameters(), torch.empty(0)).device
        while rank:
            self._received, batch = self._messages.receive(rank - 1, "backward", "predict", "the end", device=device)
            if batch is None:
                break
            yield batch
        self.relay.send_on("the end")

    def _check_call(self, call: str) -> None:
        received, self._received = self._received, ""
        if (rank := self._messages.rank) and received != call:
            raise MachineError(f"stage {rank} calls {call} without a batch for that from `receive`")

    def backward(self, inputs: Tensor, labels: Any, accumulate: bool = False) -> Tensor:
        """Send the outputs for `inputs` on with the `labels`, and set `.grad`, or add to it with `accumulate`.

        Returns the losses of this stage's auxiliary nets.
        """
        self._check_call("backward")
        return super().backward(inputs, labels, accumulate)

    @torch.no_grad()
    def predict(self, inputs: Tensor, labels: Any = None) -> Tensor:
        """Send the outputs for `inputs` on with the `labels`, and return the logits of this stage's last auxiliary net.

        On the last stage, these are the net's. Call `eval()` first, as for any module.
        """
        self._check_call("predict")
        for block in self.blocks:
            inputs = run(block, inputs)
        self.relay.send_on("predict", (inputs, labels))
        return run(self.auxiliaries[-1], inputs, "auxiliary")

    def forward(self, inputs: Tensor, labels: Any = None) -> Tensor:
        raise SettingError("call", "stage(inputs)", "would leave the other stages out: use `backward` or `predict`")

    def measure(self, inputs: Tensor, labels: Any) -> Any:
        raise SettingError("call", "measure", "needs the true gradient: load `gather_state_dict()` in one process")

    def gather_state_dict(self) -> dict[str, Any]:
        """Return on every rank the state of the whole net, on the CPU.

        It loads into the `model` that was given or, without one, into a `ForwardGradient` of all blocks.
        """
        own = tree_map_only(Tensor, lambda tensor: tensor.to("cpu", copy=True), dict(self.state_dict()))
        if self._names is None:
            own = {_renumber(key, self.relay.offset): value for key, value in own.items()}
        else:
            own = {name: own[key] for name, key in self._names.items()}
        parts = self._messages.exchange("gather_state_dict", own)
        whole = {key: value for part in parts for key, value in part.items()}
        if _GUESS_STATES in whole:
            whole[_GUESS_STATES] = [state for part in parts for state in part[_GUESS_STATES]]
        return whole

    def close(self) -> None:
        """Wait until all stages have ended, so that no batch is lost with this process."""
        if self._messages.is_open:
            self._messages.exchange("close")
            self._messages.is_open = False

    def __enter__(self) -> Stage:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is None:
            self.close()
        else:
            self._messages.abort(named(error))


class _StageRelay(Relay):
    """Sends a stage's outputs on and, for the global target, the tangents of all blocks so far."""

    def __init__(self, messages: Messages, stage: Stage) -> None:
        self.is_last = messages.rank == messages.size - 1
        self._messages = messages
        self._stage = stage
        self._tangents: dict[int, Tensor] = {}  # at this stage's output, by its own blocks

    def send_on(self, kind: str, content: Any = None) -> None:
        if not self.is_last:
            self._messages.send(self._messages.rank + 1, kind, content)

    def pass_on(self, step: BlockPass, labels: Any) -> None:
        if step.index == len(self._stage.blocks) - 1:
            self.send_on("backward", (step.outputs, labels))

    def defer(self, step: BlockPass, moving: Moving) -> Tensor:
        zero = step.outputs.new_zeros(())
        with torch.no_grad(), frozen_statistics(self._stage):
            self._tangents[step.index] = compute_jvp(
                lambda amount: self._follow(moving(amount), step.index + 1), zero, zero + 1
            )
        return zero + 1

    def _follow(self, features: Tensor, first: int, labels: Any = None) -> Tensor:
        """Run features through the blocks from the `first` on. The last stage returns the loss."""
        for block in self._stage.blocks[first:]:
            features = block(copy_if_modified(block, features))
        return (
            auxiliary_loss(self._stage.auxiliaries[-1], features, labels, self._stage.loss)[0]
            if self.is_last
            else features
        )

    def complete(self, inputs: Tensor, labels: Any, gradients: Tensors, coefficients: Tensors) -> None:
        if not _needs_tangents(self._stage.method):
            return
        messages = self._messages
        earlier = messages.receive(messages.rank - 1, "tangents", device=inputs.device)[1] if messages.rank else []
        with torch.no_grad(), frozen_statistics(self._stage):
            by_stage = tree_map_only(
                Tensor, lambda tangent: compute_jvp(lambda at: self._follow(at, 0, labels), inputs, tangent), earlier
            )
        if self.is_last:
            for stage, derivatives in enumerate(by_stage):
                messages.send(stage, "derivatives", tree_map_only(Tensor, float, derivatives))
            return
        self.send_on("tangents", [*by_stage, self._tangents])
        self._tangents = {}
        for index, derivative in messages.receive(messages.size - 1, "derivatives")[1].items():
            for tensors in (gradients, coefficients):
                tensors |= {
                    name: derivative * one for name, one in tensors.items() if name.startswith(f"blocks.{index}.")
                }


def _connect(group: dist.ProcessGroup | None, queue: int, timeout: float) -> Messages:
    if not (isinstance(queue, int) and queue >= 1):
        raise SettingError("queue", queue, "must be a number of batches, at least 1")
    if not (isinstance(timeout, (int, float)) and 0 < timeout < 1e9):
        raise SettingError("timeout", timeout, "must be a number of seconds above 0")
    if not dist.is_initialized():
        raise SettingError("process_group", None, 'must exist: call torch.distributed.init_process_group("gloo")')
    if "gloo" not in (backend := dist.get_backend_config(group)):
        raise SettingError("process_group", backend, 'must use gloo: pass torch.distributed.new_group(backend="gloo")')
    return Messages(group or dist.group.WORLD, queue, timeout)


def _check_agreement(stages: Sequence[Mapping[str, Any]]) -> None:
    for rank, settings in enumerate(stages):
        for name, value in settings.items():
            if value != stages[0][name]:
                raise SettingError(f"{name} of stage {rank}", value, f"must be that of stage 0, {stages[0][name]!r}")


def _needs_tangents(method: Method) -> bool:
    return method.trains_blocks and (method.of_target.uses_net or method.of_target.uses_next)


def _check_unlocked(method: Method) -> None:
    """Raise `SettingError` if a method needs more from later stages than one number per block."""
    if method.of_guess.source == "error":
        raise SettingError("guess", method.guess, "needs the last stage's error: take a local or a random guess")
    if not _needs_tangents(method):
        return
    if method.mode != "forward_mode" or method.of_target.loss != "net":
        right = 'needs a gradient from the next stage: take "local", or "global" with mode="forward_mode"'
        raise SettingError("target", method.target, right)
    if method.tangents > 1:
        raise SettingError("tangents", method.tangents, "must be 1 between stages")
    name = "per_block" if method.space == "weight" else "averaged"
    if not getattr(method, name):
        raise SettingError(name, getattr(method, name), "must be True, so that one tangent travels for each block")


def _match_names(stage: nn.Module, model: nn.Module) -> dict[str, str]:
    """Return the keys in a stage's state dict by those of the same tensors in the model's."""
    keys = {id(tensor): key for key, tensor in stage.state_dict(keep_vars=True).items()}
    return {name: keys[id(tensor)] for name, tensor in model.state_dict(keep_vars=True).items() if id(tensor) in keys}


def _renumber(key: str, offset: int) -> str:
    part, number, *rest = key.split(".")
    return ".".join([part, str(int(number) + offset), *rest]) if part in _BY_BLOCK else key

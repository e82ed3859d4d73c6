"""`Stage` trains some blocks of a net in a process of their own, without a backward pass between processes."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.nn.functional  # before there is a group, which it would keep alive until the process ends
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from unlocked._utils.torch_internals import get_slots, tree_map_only
from unlocked.errors import SettingError, format_with_type
from unlocked.forward_gradient import division, side_inputs
from unlocked.forward_gradient.estimator import Estimation
from unlocked.forward_gradient.guesses import Draw
from unlocked.forward_gradient.jvp_rules import compute_jvp
from unlocked.forward_gradient.messages import Messages
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.module import ForwardGradient
from unlocked.forward_gradient.parts import ModelPart
from unlocked.forward_gradient.passes import BlockPass, Loss, copy_if_modified, frozen_statistics, run_module
from unlocked.forward_gradient.repeated_passes import RepeatedPasses
from unlocked.forward_gradient.side_inputs import Side
from unlocked.forward_gradient.spaces import Vector
from unlocked.settings import plain

_BY_BLOCK = ("blocks", "auxiliaries", "guess_auxiliaries")  # the parts of a state dict that are numbered by block
_GUESS_STATES = "guess_states"


class Stage(ForwardGradient):
    """Consecutive blocks of a net whose other blocks are on the other ranks, in the order of the ranks.

    The estimates are those of `ForwardGradient` for the whole net, without the locks of backpropagation in table 1 of
    [the paper](https://arxiv.org/abs/2306.06968):

    - With `target="local"`, a stage sends its output on, updates and takes the next batch. Nothing travels back.
    - With `target="global"`, `mode="forward_mode"` and one coefficient per block, a tangent for each block travels with
      the activations, and one number for each comes back.

    All ranks create it at the same time, use it in a `with` block, and run the same loop. The batch of a call is the
    one that the first stage was given. Its `state_dict` has only this stage's part, with the numbers that its blocks
    have in the whole net. Copies of a stage use the same connections. Not run on a GPU.

    Args:
        blocks: This stage's blocks.
        auxiliaries: One for each block, as for `ForwardGradient`. The last one of the last stage is the classifier.
        method: The estimator, the same on all ranks.
        loss: A function of (logits, labels) that returns the mean over the batch.
        noise: As for `ForwardGradient`.
        model: The model of which the blocks are parts. `gather_state_dict` then uses its names, and the division
            is checked against it, as it is anyway for the blocks of `split`. It is not kept.
        process_group: A gloo group with one rank per stage; None means all ranks.
        queue: Number of batches that may wait to be sent to the next stage, which holds one more.
        timeout: Seconds that a stage may take from one call to the next.

    Attributes:
        is_last (bool): Whether this stage has the classifier.

    Raises:
        SettingError: If the ranks disagree on the method, or it needs a gradient from a later stage; if the stages do
            not hold the model once and in order, or two of them share a parameter that is trained.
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

    _version = 2  # of the state dict; in 1, the blocks of every stage were numbered from 0

    def __init__(
        self,
        blocks: Sequence[nn.Module],
        auxiliaries: Sequence[nn.Module | None],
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
        self.is_last = self._messages.rank == self._messages.size - 1
        try:
            super().__init__(blocks, auxiliaries, method, loss, noise)
            if self._messages.size > 1:
                division.check_self_contained(self)
        except Exception as error:
            self._messages.abort(format_with_type(error))
            raise
        settings = plain(method) | {"averaged": method.is_averaged, "normalise": method.is_normalised}
        settings["model"] = model is not None
        description = settings, division.describe_share(self, model), len(blocks), super()._list_side_names()
        all_settings, shares, counts, names = zip(*self._messages.exchange("start", description), strict=True)
        _check_agreement(all_settings)
        _check_no_backward_lock(method)
        division.check_division(shares)
        self._side_names: set[str] = set().union(*names)
        self._number_from(sum(counts[: self._messages.rank]))
        self._names = None if model is None else _match_names(self, model)
        self._has_received = False

    def _number_from(self, offset: int) -> None:
        """Name the blocks and auxiliary nets by their numbers in the whole net."""
        self._offset = offset
        for part in _BY_BLOCK:
            if (modules := getattr(self, part)) is not None:
                setattr(self, part, _Numbered(modules, offset))
        if offset and hasattr(self, _GUESS_STATES):
            self.add_module(f"{_GUESS_STATES}_{offset}", get_slots(self, "modules").pop(_GUESS_STATES))

    def _load_from_state_dict(self, state: dict[str, Any], prefix: str, metadata: dict[str, Any], *rest: Any) -> None:
        keys = [key.removeprefix(prefix) for key in state if key.startswith(prefix)]
        numbers = {int(key.split(".")[1]) for key in keys if key.startswith(_BY_BLOCK)}
        is_from_zero = numbers and min(numbers) < self._offset and max(numbers) < len(self.blocks)
        if metadata.get("version", 1) == 1 and is_from_zero:
            state |= {prefix + _renumber(key, self._offset): state.pop(prefix + key) for key in keys}
        super()._load_from_state_dict(state, prefix, metadata, *rest)

    def _list_side_names(self) -> set[str]:
        return self._side_names

    def receive(self, loader: Iterable[Any] | None = None) -> Iterator[Any]:
        """Yield the batches of the first stage's loader, so that the loop over them runs alike on all stages.

        Args:
            loader: Batches of any form that can be pickled. Only the first stage reads it.
        """
        if self._messages.rank:
            loader = self._receive_batches()
        elif loader is None:
            raise SettingError("loader", None, "must yield the batches on the first stage")
        self._has_received = True
        for batch in loader:
            self._send_on("a batch", batch)
            yield batch
        self._send_on("the end")

    def _receive_batches(self) -> Iterator[Any]:
        while (message := self._receive("a batch", "the end"))[0] == "a batch":
            yield message[1]

    def _take_batch(self, call: str, inputs: Tensor | None, labels: Any, side: Side) -> tuple[Tensor, Any, Side]:
        """Return inputs, labels and side inputs: the given ones on the first stage, else those of the stage before."""
        if self._messages.size > 1 and not self._has_received:
            raise SettingError("call", call, "needs the same batch on all stages: loop over stage.receive(loader)")
        if self._messages.rank:
            inputs, labels, side = self._receive_outputs(call)
        inputs, self._side = self._check_batch(inputs, side)
        return inputs, labels, self._side

    def _send_on(self, kind: str, content: Any = None) -> None:
        if not self.is_last:
            self._messages.send(self._messages.rank + 1, kind, content)

    def _receive(self, *kinds: str) -> tuple[str, Any]:
        device = next(self.parameters(), torch.empty(0)).device
        return self._messages.receive(self._messages.rank - 1, *kinds, device=device)

    def _send_outputs(self, call: str, outputs: Tensor, labels: Any) -> None:
        """Send the outputs on, with all else that the next stage needs of this batch."""
        handed = [part.shared.handed.get(part.index + 1) for part in self._list_parts()[-1:]]
        self._send_on(call, (outputs, labels, self._side, handed))

    def _receive_outputs(self, call: str) -> tuple[Tensor, Any, Side]:
        outputs, labels, side, handed = self._receive(call)[1]
        for part, values in zip(self._list_parts(), handed, strict=False):
            if part.index:
                part.shared.handed[part.index] = tree_map_only(torch.device, lambda _: outputs.device, values)
        return outputs, labels, side

    def _list_parts(self) -> list[ModelPart]:
        chain = nn.ModuleList([self.blocks, self.auxiliaries[-1] if self.is_last else None])
        return [module for module in chain.modules() if isinstance(module, ModelPart)]

    def _make_estimation(self, net: RepeatedPasses, noise: Draw, **options: Any) -> Estimation:
        return _StageEstimation(self, replace(net, offset=self._offset, has_last_block=self.is_last), noise, **options)

    def backward(
        self, inputs: Tensor | None = None, labels: Any = None, accumulate: bool = False, **side: Any
    ) -> Tensor:
        """Take the batch through this stage's blocks, and set `.grad`, or add to it with `accumulate`.

        `inputs`, `labels` and the `side` inputs are as for `ForwardGradient.backward`; those of the first stage count.
        Returns the losses of this stage's auxiliary nets.
        """
        inputs, labels, side = self._take_batch("backward", inputs, labels, side)
        return super().backward(inputs, labels, accumulate, **side)

    @torch.no_grad()
    def predict(self, inputs: Tensor | None = None, labels: Any = None, **side: Any) -> Tensor:
        """Take the batch through this stage's blocks, and return the logits of its last auxiliary net.

        `inputs`, `labels` and the `side` inputs are as for `backward`.
        On the last stage, these are the net's. Call `eval()` first, as for any module.
        """
        features, labels, side = self._take_batch("predict", inputs, labels, side)
        with side_inputs.passing_side_inputs(side, [self.blocks, self.auxiliaries]):
            for block in self.blocks:
                features = run_module(block, features)
            self._send_outputs("predict", features, labels)
            return run_module(self.auxiliaries[-1], features, "auxiliary")

    def forward(self, *batch: Any, **side: Any) -> Tensor:
        raise SettingError("call", "stage(inputs)", "would leave the other stages out: use `backward` or `predict`")

    def measure(self, *batch: Any, **side: Any) -> Any:
        raise SettingError("call", "measure", "needs the true gradient: load `gather_state_dict()` in one process")

    def gather_state_dict(self) -> dict[str, Any]:
        """Return on every rank the state of the whole net, on the CPU.

        It loads into the `model` that was given or, without one, into a `ForwardGradient` of all blocks.
        """
        state = tree_map_only(Tensor, lambda tensor: tensor.to("cpu", copy=True), dict(self.state_dict()))
        if self._names is not None:
            state = {name: state[key] for name, key in self._names.items()}
        parts = self._messages.exchange("gather_state_dict", state)
        whole = {key: value for part in parts for key, value in part.items()}
        if self._names is None and (keys := [key for key in whole if key.startswith(_GUESS_STATES)]):
            whole[keys[0]] = [state for key in keys for state in whole.pop(key)]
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
            self._messages.abort(format_with_type(error))


class _Numbered(nn.ModuleList):
    """A list of modules whose names count from `first`."""

    def __init__(self, modules: Iterable[nn.Module], first: int) -> None:
        super().__init__()
        for number, module in enumerate(modules, first):
            self.add_module(str(number), module)

    def __getitem__(self, index: Any) -> Any:
        return [*self][index]


class _StageEstimation(Estimation):
    """Sends a stage's outputs on and, for the global target, the tangents of all blocks so far."""

    def __init__(self, stage: Stage, net: RepeatedPasses, noise: Draw, **options: Any) -> None:
        super().__init__(net, noise, **options)
        self.stage = stage
        self.tangents: dict[int, Tensor] = {}  # at this stage's output, by its own blocks

    def forward_block(self, index: int, inputs: Tensor) -> BlockPass:
        block_pass = super().forward_block(index, inputs)
        if index == len(self.stage.blocks) - 1:
            self.stage._send_outputs("backward", block_pass.outputs, self.net.labels)
        return block_pass

    def differentiate_along(self, block_pass: BlockPass, guesses: dict[str, Vector]) -> Tensor:
        """If the loss is in a later stage, return 1 as a placeholder. `run_blocks` applies the real derivative."""
        if self.stage.is_last or not _needs_tangents(self.method):
            return super().differentiate_along(block_pass, guesses)
        perturbation = self.space.perturb(block_pass, guesses)

        def compute_outputs(moved: Any) -> Tensor:
            with self.net.running("blocks", block_pass.index):
                features = perturbation.outputs(moved)
            return self._run_from(features, block_pass.index + 1)

        with frozen_statistics(self.stage):
            tangent = compute_jvp(compute_outputs, perturbation.at, perturbation.along)
        self.tangents[self.net.offset + block_pass.index] = tangent
        return block_pass.outputs.real.new_ones(())

    def _run_from(self, features: Tensor, first: int = 0) -> Tensor:
        """Run features through the blocks from the `first` on. The last stage returns the loss."""
        for index in range(first, len(self.net.blocks)):
            features = self.net.run_block(index, copy_if_modified(self.net.blocks[index], features))
        return self.net.compute_loss(self.last, features) if self.stage.is_last else features

    def run_blocks(self) -> None:
        super().run_blocks()
        if not _needs_tangents(self.method):
            return
        messages = self.stage._messages
        earlier = self.stage._receive("tangents")[1] if messages.rank else []
        with frozen_statistics(self.stage):
            by_stage = tree_map_only(Tensor, partial(compute_jvp, self._run_from, self.net.inputs), earlier)
        if self.stage.is_last:
            for stage, derivatives in enumerate(by_stage):
                messages.send(stage, "derivatives", tree_map_only(Tensor, float, derivatives))
            return
        self.stage._send_on("tangents", [*by_stage, self.tangents])
        for index, derivative in messages.receive(messages.size - 1, "derivatives")[1].items():
            for tensors in (self.gradients, self.coefficients):
                tensors |= {
                    name: derivative * tensor for name, tensor in tensors.items() if name.startswith(f"blocks.{index}.")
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


def _check_no_backward_lock(method: Method) -> None:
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
    """Map the keys of the model's state dict to those of the same tensors in the stage's."""
    keys = {id(tensor): key for key, tensor in stage.state_dict(keep_vars=True).items()}
    return {name: keys[id(tensor)] for name, tensor in model.state_dict(keep_vars=True).items() if id(tensor) in keys}


def _renumber(key: str, offset: int) -> str:
    """Shift the block number in a key of version 1, which counted from 0 in every stage."""
    part, number, *rest = key.split(".")
    if part == _GUESS_STATES:
        return f"{part}_{offset}.{number}"
    return ".".join([part, str(int(number) + offset), *rest]) if part in _BY_BLOCK else key

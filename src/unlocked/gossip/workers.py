"""What all engines need for a worker: parameters as a flat vector, a data stream, gradients, and evaluation.

Time and communication are handled elsewhere.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from unlocked import optim, seeding
from unlocked._utils.precision import backward_context
from unlocked._utils.torch_internals import BatchNorm, foreach_copy_, foreach_mul, get_slots
from unlocked.gossip.stacked import stacked_gradient, to_chain
from unlocked.vision import evaluate
from unlocked.vision.data import Dataset
from unlocked.vision.module_state import ATTRIBUTES, copy_module, unpack_attributes_

ALIGNMENT = 16  # bytes that cuDNN reads at once from the weight and bias of a BatchNorm layer


def flat_parameters(model: nn.Module) -> Tensor:
    """Return a copy of all parameters as one vector (d,), each in the order in which its entries lie in memory."""
    return torch.cat([parameter.detach().as_strided((parameter.numel(),), (1,)) for parameter in model.parameters()])


def split_like(flat: Tensor, parameters: Sequence[Tensor]) -> list[Tensor]:
    """Return views of a flat vector (d,) with the shapes and memory layouts of `parameters`."""
    parts = flat.split([parameter.numel() for parameter in parameters])
    return [part.as_strided(like.shape, like.stride()) for part, like in zip(parts, parameters, strict=True)]


def bind(model: nn.Module, flat: Tensor, gradient: Tensor | None = None) -> None:
    """Make the parameters of `model`, and optionally their gradients, views of flat vectors (d,)."""
    parameters = list(model.parameters())
    for parameter, piece in zip(parameters, split_like(flat, parameters), strict=True):
        parameter.data = piece
    if gradient is not None:
        for parameter, piece in zip(parameters, split_like(gradient, parameters), strict=True):
            parameter.grad = piece


class _Alignment:
    """Hooks that replace misaligned weights and biases of a model's BatchNorm layers by copies during a forward pass.

    A view of a flat vector can begin at any entry, but cuDNN crashes unless it begins at a multiple of `ALIGNMENT`
    bytes. New tensors always do, and gradients flow through the copies unchanged.
    """

    def __init__(self, model: nn.Module) -> None:
        self.layers = [layer for layer in model.modules() if isinstance(layer, BatchNorm) and layer.affine]
        self.replaced: list[tuple[dict[str, Any], str, Tensor]] = []

    @classmethod
    def ensure_(cls, model: nn.Module) -> None:
        """Add the hooks to a model with BatchNorm, unless it has them. Copies of the model have their own."""
        hooks = cls(model)
        if hooks.layers and not hasattr(model, "_alignment"):
            model._alignment = hooks
            model.register_forward_pre_hook(hooks.replace)
            model.register_forward_hook(hooks.restore, always_call=True)

    def replace(self, *_: object) -> None:
        self.replaced = [
            (slots, name, tensor)
            for slots in (get_slots(layer, "parameters") for layer in self.layers)
            for name, tensor in slots.items()
            if tensor is not None and tensor.storage_offset() * tensor.element_size() % ALIGNMENT
        ]
        if self.replaced:
            copies = foreach_mul([tensor for *_, tensor in self.replaced], 1.0)  # faster than a clone of each
            for (slots, name, _), aligned in zip(self.replaced, copies, strict=True):
                slots[name] = aligned

    def restore(self, *_: object) -> None:
        for slots, name, tensor in self.replaced:
            slots[name] = tensor
        self.replaced.clear()


def copy_buffers_(model: nn.Module, buffers: dict[str, Tensor]) -> None:
    """Overwrite a model's buffers in place, and its attributes if they are given too."""
    if ATTRIBUTES in buffers:
        unpack_attributes_(model, buffers[ATTRIBUTES])
    for name, buffer in model.named_buffers():
        buffer.copy_(buffers[name])


class Streams:
    """The endless order in which each worker goes through its part of the data.

    It is a pure function of (seed, worker, step). `parts` holds the indices of each worker's images. A worker takes
    batch after batch from fresh permutations of its part. A batch may span several permutations, so a part can be
    smaller than a batch.
    """

    def __init__(self, parts: Sequence[np.ndarray], seed: int, batch_size: int) -> None:
        self.parts = parts
        self.seed = seed
        self.batch_size = batch_size
        self._orders: dict[int, tuple[int, np.ndarray]] = {}  # by worker: its latest epoch and permutation

    def _order(self, worker: int, epoch: int) -> np.ndarray:
        if self._orders.get(worker, (-1,))[0] != epoch:
            order = seeding.generator(self.seed, "data order", worker, epoch).permutation(self.parts[worker])
            self._orders[worker] = epoch, order.astype(np.int32)
        return self._orders[worker][1]

    def indices(self, worker: int, step: int) -> np.ndarray:
        """Return the indices (batch,) of the images for a worker's `step`-th gradient."""
        size = len(self.parts[worker])
        pieces = []
        position = step * self.batch_size
        missing = self.batch_size
        while missing:
            epoch, offset = divmod(position, size)
            pieces.append(self._order(worker, epoch)[offset : offset + missing])
            position += len(pieces[-1])
            missing -= len(pieces[-1])
        return np.concatenate(pieces)

    def batches(self, data: Dataset, workers: Sequence[int], steps: Sequence[int]) -> tuple[Tensor, Tensor]:
        """Return images (k, batch, C, H, W) and labels (k, batch) for one step of each of k workers."""
        pairs = list(zip(workers, steps, strict=True))
        indices = np.stack([self.indices(*pair) for pair in pairs])
        seeds = [self._seed_augmentation(*pair) for pair in pairs] if data.train.augmentation != "none" else None
        return data.train.batch_groups(torch.from_numpy(indices).long(), seeds)

    def _seed_augmentation(self, worker: int, step: int) -> int:
        return seeding.integer(self.seed, "augmentation", worker, step)

    def prefetching(self, data: Dataset, pairs: Iterable[tuple[int, int]]) -> AbstractContextManager[None]:
        """Return a context in which the batches of these (worker, step) are prepared ahead, in this order."""
        ahead = Streams(self.parts, self.seed, self.batch_size)  # may be in a later epoch
        return data.train.prefetching((ahead.indices(*pair), self._seed_augmentation(*pair)) for pair in pairs)


class GradientSource:
    """Base class of sources of gradients: networks on data, or a quadratic problem."""

    def stacked(self, workers: list[int], steps: list[int], vectors: Tensor) -> tuple[Tensor, Tensor]:
        """Return gradients (k, d) and losses (k,) for one step of each of k workers, at `vectors` (k, d).

        The next call may overwrite the gradients.
        """
        raise NotImplementedError

    def each(self, workers: list[int], steps: list[int]) -> Iterator[tuple[Tensor, Tensor]]:
        """Yield gradient (d,) and loss of one worker after another, for engines that are not `batched`.

        Gradients are taken at the worker's row of the engine's `read`. Each must be used before the next is computed.
        """
        raise NotImplementedError


class Networks(GradientSource):
    """Gradients of the workers' networks on their data.

    Each worker has a copy of `model` with its own BatchNorm statistics, whose parameters are views of its row of
    `vectors`.

    Args:
        vectors: Parameters (n, d) at which `one` and `each` take gradients.
        clip: Largest norm of a gradient; longer ones are scaled down. None means no limit.
        written_out: Whether to compute the gradients of a multilayer perceptron without autograd.
        precision: `bfloat16` runs the network's layers by autocast, and `bfloat16_backward` only the products of
            their backward pass. All else stays in float32.
    """

    def __init__(
        self,
        model: nn.Module,
        data: Dataset,
        streams: Streams,
        vectors: Tensor,
        clip: float | None = None,
        *,
        written_out: bool = True,
        precision: str = "float32",
    ) -> None:
        self.data = data
        self.streams = streams
        self.clip = clip
        self.modules: list[nn.Module] = []
        for row in vectors:  # one at a time, because `bind` frees the memory of a copy's parameters
            self.modules.append(module := copy_module(model).train())
            bind(module, row)
            _Alignment.ensure_(module)
        self.model = self.modules[0]
        self.stacked_gradient = stacked_gradient(self.model)
        self.precision = precision
        self.chain = to_chain(self.model) if written_out and precision == "float32" else None
        self.gradient = torch.zeros_like(vectors[0])  # the result of `one`
        self.stack = vectors[:0]  # the result of `stacked`
        self.parameters = list(self.model.parameters())
        self.worker_parameters = [split_like(row, self.parameters) for row in vectors]
        self.gradient_pieces = split_like(self.gradient, self.parameters)
        self._statistics = [dict(module.named_buffers()) for module in self.modules]

    @property
    def statistics(self) -> list[dict[str, Tensor]]:
        """Each worker's state besides its parameters."""
        return self._statistics

    def one(self, worker: int, batch: tuple[Tensor, Tensor]) -> tuple[Tensor, Tensor]:
        """Return gradient (d,) and loss of one worker's network. The next call overwrites the gradient."""
        if self.chain is not None:
            loss = self.chain.gradient_of_pieces_(self.worker_parameters[worker], *batch, self.gradient_pieces)
        else:
            loss, *gradients = self.differentiate(self.modules[worker], *batch)
            foreach_copy_(self.gradient_pieces, gradients)
        return optim.clip_(self.gradient, self.clip), loss.detach()

    def differentiate(self, network: nn.Module, images: Tensor, labels: Tensor) -> tuple[Tensor, ...]:
        """Return the loss of a batch, followed by the gradient of each parameter."""
        loss = self.loss(network, images, labels)
        with backward_context(self.precision):
            return loss.detach(), *torch.autograd.grad(loss, [*network.parameters()])

    def loss(self, network: nn.Module, images: Tensor, labels: Tensor) -> Tensor:
        """Return the mean cross-entropy of a batch."""
        if self.precision != "bfloat16":
            return cross_entropy(network(images), labels)
        with torch.autocast(images.device.type, torch.bfloat16):
            logits = network(images)
        return cross_entropy(logits.float(), labels)

    def network(self, worker: int) -> nn.Module:
        """Return the network of a worker."""
        return self.modules[worker]

    def each(self, workers: list[int], steps: list[int]) -> Iterator[tuple[Tensor, Tensor]]:
        images, labels = self.streams.batches(self.data, workers, steps)
        return map(self.one, workers, zip(images, labels, strict=True), strict=True)

    def stacked(self, workers: list[int], steps: list[int], vectors: Tensor) -> tuple[Tensor, Tensor]:
        if len(self.stack) < len(workers):
            self.stack = torch.empty_like(vectors)
        gradients = self.stack[: len(workers)]
        losses = self.stacked_gradient(vectors, *self.streams.batches(self.data, workers, steps), gradients)
        return optim.clip_(gradients, self.clip), losses

    def restore(self, buffers: Sequence[dict[str, Tensor]]) -> None:
        """Overwrite the workers' `statistics`."""
        for module, state in zip(self.modules, buffers, strict=True):
            copy_buffers_(module, state)


@dataclass(frozen=True)
class Evaluator:
    """Measures parameter vectors with `model`, on the test set and on `train_limit` fixed training images."""

    model: nn.Module
    data: Dataset
    seed: int
    batch_size: int
    batch_norm: str  # statistics of the averaged model: recalibrate, average (of the workers') or worker0
    recalibration_batches: int
    train_limit: int
    _last: dict[str, Any] = field(default_factory=dict, compare=False, repr=False)  # the last average's state

    def __post_init__(self) -> None:
        _Alignment.ensure_(self.model)

    @property
    def tested(self) -> nn.Module:
        """The model with the parameters and statistics that `averaged` last evaluated."""
        bind(self.model, self._last["flat"])
        copy_buffers_(self.model, self._last["buffers"])
        return self.model

    def averaged(self, flat: Tensor, buffers: Sequence[dict[str, Tensor]]) -> dict[str, float]:
        """Return accuracy and loss of the averaged parameters `flat`. `buffers` are those of every worker.

        State that is neither averaged nor recalibrated is that of worker 0.
        """
        bind(self.model, flat)
        train = self.data.train
        state = dict(buffers[0])
        if self.batch_norm == "average":
            state |= {k: torch.stack([b[k].double() for b in buffers]).mean(0) for k in state if k != ATTRIBUTES}
        copy_buffers_(self.model, state)
        if self.batch_norm == "recalibrate":
            drawn = {"seed": seeding.integer(self.seed, "recalibration"), "batch_size": self.batch_size}
            evaluate.recalibrate_(self.model, train, batches=self.recalibration_batches, **drawn)
        state |= {name: buffer.clone() for name, buffer in self.model.named_buffers()}
        self._last.update(flat=flat.clone(), buffers=state)
        part = self._draw_subset(len(train), self.train_limit, "training images for evaluation")
        accuracy, loss = evaluate.accuracy_and_loss(self.model, self.data.test)
        train_accuracy, train_loss = evaluate.accuracy_and_loss(self.model, train, indices=part)
        return {
            "test_accuracy": accuracy,
            "test_loss": loss,
            "average_train_accuracy": train_accuracy,
            "average_train_loss": train_loss,
        }

    def workers(
        self, vectors: Iterable[Tensor], buffers: Iterable[dict[str, Tensor]], images: int | None = None
    ) -> dict[str, Any]:
        """Return the test accuracy of every worker, and the mean, minimum and maximum.

        If `images` is given, each worker is tested on that many random test images, different ones for each, so that
        the mean covers nearly the whole test set.
        """
        accuracies = []
        test = self.data.test
        for worker, (flat, statistics) in enumerate(zip(vectors, buffers, strict=True)):
            part = None if images is None else self._draw_subset(len(test), images, "test images of a worker", worker)
            bind(self.model, flat)
            copy_buffers_(self.model, statistics)
            accuracies.append(evaluate.accuracy_and_loss(self.model, test, indices=part)[0])
        name = "worker_test_accuracy"
        summary = {"mean": float(np.mean(accuracies)), "min": min(accuracies), "max": max(accuracies)}
        return {f"{name}_{key}": value for key, value in summary.items()} | {name: accuracies}

    def _draw_subset(self, count: int, limit: int, *names: str | int) -> Tensor:
        """Return the sorted indices of at most `limit` of `count` images, drawn by the generator for `names`."""
        return torch.from_numpy(np.sort(seeding.generator(self.seed, *names).permutation(count)[:limit]))

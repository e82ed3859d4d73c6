"""Gradients of users' networks, about which nothing is assumed: each worker has a module of its own."""

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn

from unlocked import optim
from unlocked._utils.precision import backward_context
from unlocked.gossip.workers import Networks, Streams, bind, copy_buffers_
from unlocked.vision.data import Dataset
from unlocked.vision.module_state import ATTRIBUTES, copy_module, pack_attributes


class Modules(Networks):
    """`Networks` by a plain backward pass. A parameter that is frozen, or that a batch does not use, has gradient 0."""

    def __init__(
        self, model: nn.Module, data: Dataset, streams: Streams, vectors: Tensor, *arguments: Any, **options: Any
    ) -> None:
        options["written_out"] = False
        super().__init__(model, data, streams, vectors, *arguments, **options)
        self._modules = [copy_module(self.model) for _ in vectors]
        for module, row in zip(self._modules, vectors, strict=True):
            bind(module, row)

    @property
    def statistics(self) -> list[dict[str, Tensor]]:
        return [dict(module.named_buffers()) | {ATTRIBUTES: pack_attributes(module)} for module in self._modules]

    def restore(self, buffers: Sequence[dict[str, Tensor]]) -> None:
        for module, state in zip(self._modules, buffers, strict=True):
            copy_buffers_(module, state)

    def network(self, worker: int) -> nn.Module:
        return self._modules[worker]

    def one(self, worker: int, batch: tuple[Tensor, Tensor]) -> tuple[Tensor, Tensor]:
        module = self._modules[worker]
        loss = self.loss(module, batch[0].clone(), batch[1])
        with backward_context(self.precision):
            loss.backward()
        for piece, parameter in zip(self.gradient_pieces, module.parameters(), strict=True):
            piece.copy_(torch.zeros(()) if parameter.grad is None else parameter.grad.to_dense())
        module.zero_grad()
        return optim.clip_(self.gradient, self.clip), loss.detach()

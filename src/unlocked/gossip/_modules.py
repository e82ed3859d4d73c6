"""Gradients of users' networks, about which nothing is assumed: each worker has a module of its own."""

from __future__ import annotations

import copy
from typing import Any

import torch
from torch import Tensor, nn

from unlocked import optim
from unlocked.gossip.workers import Networks, Streams, bind
from unlocked.vision.data import Dataset


class Modules(Networks):
    """`Networks` by a plain backward pass. A parameter that is frozen, or that a batch does not use, has gradient 0."""

    def __init__(
        self, model: nn.Module, data: Dataset, streams: Streams, vectors: Tensor, *more: Any, **options: Any
    ) -> None:
        super().__init__(model, data, streams, vectors, *more, **options | {"written_out": False})
        self._modules = [copy.deepcopy(self.model) for _ in vectors]
        for module, row, statistics in zip(self._modules, vectors, self.statistics, strict=True):
            bind(module, row)
            statistics.update(module.named_buffers())

    def network(self, worker: int) -> nn.Module:
        return self._modules[worker]

    def one(self, worker: int, batch: tuple[Tensor, Tensor]) -> tuple[Tensor, Tensor]:
        module = self._modules[worker]
        loss = self.loss(module, batch[0].clone(), batch[1])
        loss.backward()
        for piece, parameter in zip(self.into, module.parameters(), strict=True):
            piece.copy_(torch.zeros(()) if parameter.grad is None else parameter.grad.to_dense())
        module.zero_grad()
        self.statistics[worker].update(module.named_buffers())  # its forward pass may have replaced some
        return optim.clip_(self.gradient, self.clip), loss.detach()

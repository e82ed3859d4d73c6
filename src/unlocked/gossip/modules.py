"""Gradients of users' networks, about which nothing is assumed."""

import torch
from torch import Tensor

from unlocked import optim
from unlocked._utils.precision import backward_context
from unlocked.gossip.workers import Networks
from unlocked.vision.module_state import ATTRIBUTES, pack_attributes


class Modules(Networks):
    """`Networks` by a plain backward pass. A parameter that is frozen, or that a batch does not use, has gradient 0."""

    @property
    def statistics(self) -> list[dict[str, Tensor]]:
        return [dict(module.named_buffers()) | {ATTRIBUTES: pack_attributes(module)} for module in self.modules]

    def one(self, worker: int, batch: tuple[Tensor, Tensor]) -> tuple[Tensor, Tensor]:
        module = self.modules[worker]
        loss = self.loss(module, batch[0].clone(), batch[1])
        with backward_context(self.precision):
            loss.backward()
        for piece, parameter in zip(self.gradient_pieces, module.parameters(), strict=True):
            piece.copy_(torch.zeros(()) if parameter.grad is None else parameter.grad.to_dense())
        module.zero_grad()
        return optim.clip_(self.gradient, self.clip), loss.detach()

"""The computations whose time and memory `benchmarks/forward_gradient.py` compares."""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor
from torch.func import vmap
from torch.nn.functional import cross_entropy

from unlocked.forward_gradient import forward_mode, passes
from unlocked.forward_gradient.projection import scale
from unlocked.papers.forward_gradient.network import Net


def computations(
    net: Net, start: int, inputs: Tensor, labels: Tensor, generator: torch.Generator
) -> dict[str, Callable[[], object]]:
    """Return the computations to be measured, all between the inputs of block `start` and the loss.

    - `forward`: the loss alone.
    - `jvp`: one Jacobian-vector product along noise at the block's output. It stores nothing for a backward pass.
    - `tangents`: `forward_mode.CHUNK` products at once, each along the noise of one sample, as for exact coefficients
      per sample.
    - `backpropagation`: the loss, and the gradients of the parameters of this and all later blocks.
    """
    parameters = [*net.blocks[start:].parameters(), *net.auxiliaries[-1].parameters()]

    def loss(features: Tensor, first: int) -> Tensor:
        for block in net.blocks[first:]:
            features = block(features)
        return cross_entropy(net.auxiliaries[-1](features), labels)

    def slope(features: Tensor, tangent: Tensor) -> Tensor:
        return forward_mode.compute_jvp(lambda moved: loss(moved, start + 1), features, tangent)

    def slopes(features: Tensor, tangent: Tensor) -> Tensor:
        one_hot = torch.eye(len(features), dtype=features.dtype, device=features.device)

        def of_one(row: Tensor) -> Tensor:
            zeros = torch.zeros_like(row)
            return forward_mode.compute_jvp(lambda by: loss(features + scale(by, tangent), start + 1), zeros, row)

        return vmap(of_one)(one_hot[: forward_mode.CHUNK])

    def along_noise(of: Callable[[Tensor, Tensor], Tensor]) -> Tensor:
        features = net.blocks[start](inputs)
        noise = torch.randn(features.shape, generator=generator, dtype=features.dtype, device=features.device)
        return of(features, noise)

    def frozen(compute: Callable[[], object], forward_only: bool = True) -> object:
        with torch.set_grad_enabled(not forward_only), passes.frozen_statistics(net.blocks, net.auxiliaries):
            return compute()

    return {
        "forward": lambda: frozen(lambda: loss(inputs, start)),
        "jvp": lambda: frozen(lambda: along_noise(slope)),
        "tangents": lambda: frozen(lambda: along_noise(slopes)),
        "backpropagation": lambda: frozen(lambda: torch.autograd.grad(loss(inputs, start), parameters), False),
    }

"""Computes the inner product <T, G> of target and guess by forward-mode differentiation, without forming the target.

The target T is the gradient of a loss with respect to some tensor. So <T, G> is the derivative of the loss when this
tensor moves along G: a Jacobian-vector product. For one coefficient per sample, a single product gives the derivatives
of all samples' losses, but this is only correct if samples do not interact. If they do, every sample needs its own
tangent, which is N times the work.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from unlocked.forward_gradient.finite_differences import compute_difference
from unlocked.forward_gradient.jvp_rules import check_no_backward_hooks, compute_jvp
from unlocked.forward_gradient.losses import IGNORED
from unlocked.forward_gradient.passes import BlockPass, cast_for, frozen_statistics, run_module, uses_batch_statistics
from unlocked.forward_gradient.repeated_passes import RepeatedPasses
from unlocked.forward_gradient.spaces import Space, Vector
from unlocked.vision.predsim import Predsim

vmap = partial(torch.func.vmap, randomness="same")  # dropout has one mask for all tangents
CHUNK = 8  # tangents that are computed at once; each needs its own copy of the activations
# Losses that are known to be means over samples, and can be split into the samples' shares. Custom losses may not be.
MEAN_LOSSES = (functional.cross_entropy, functional.mse_loss, functional.l1_loss, functional.smooth_l1_loss)


def compute_sample_losses(loss: Callable[..., Tensor], logits: Tensor, labels: Any) -> Tensor:
    """Return every sample's share of one of `MEAN_LOSSES`, (N,)."""
    unreduced: Tensor = loss(logits, labels, reduction="none")
    has_classes = loss is functional.cross_entropy and not labels.is_floating_point()
    count = (labels != IGNORED).sum().clamp_min(1) if has_classes else unreduced.numel()
    return unreduced.reshape(len(labels), -1).sum(1) / count


def directional_derivatives(
    net: RepeatedPasses,
    block_pass: BlockPass,
    end: int,
    space: Space,
    guesses: Mapping[str, Vector],
    step: Tensor | None = None,
) -> Tensor:
    """Return <T, G> as the derivative of the loss along the guesses G: (N,) in a per-sample space, else ().

    Args:
        net: The net, its loss and the batch.
        block_pass: The forward pass of the block.
        end: The block whose auxiliary net gives the loss: the same one, the next or the last.
        space: The space of the guesses.
        guesses: The guesses for one or more tensors of the space, keyed by name.
        step: Take finite differences, at this multiple of the guesses. It has the shape of the result.

    Raises:
        SettingError: If forward mode cannot differentiate one of the modules.
    """
    later = range(block_pass.index + 1, end + 1)
    head = net.auxiliaries[end]
    modules = [block_pass.block, *(net.blocks[index] for index in later), head]
    has_shares = net.loss in MEAN_LOSSES and not isinstance(head, Predsim)
    one_by_one = space.per_sample and (not has_shares or any(map(uses_batch_statistics, modules)))
    with torch.no_grad(), frozen_statistics(*modules):
        perturbation = space.perturb(block_pass, guesses)

        def compute_losses(moved: Any) -> Tensor:
            with net.running("blocks", block_pass.index):
                features = perturbation.outputs(moved)
            for index in later:
                features = net.run_block(index, features)
            if not has_shares:
                return net.compute_loss(end, features)
            with net.running("auxiliaries", end):
                features, labels = cast_for(head, features, net.labels)
                return compute_sample_losses(net.loss, run_module(head, features, "auxiliary"), labels)

        if step is None:
            check_no_backward_hooks(*modules)
            differentiate = partial(compute_jvp, compute_losses, perturbation.at)
        else:
            differentiate = partial(compute_difference, compute_losses, perturbation.at, step)
        if not one_by_one:
            change = differentiate(perturbation.along) if space.per_sample else differentiate(perturbation.along).sum()
        elif step is None:
            change = vmap(lambda row: differentiate(row).sum(), chunk_size=CHUNK)(torch.diag(perturbation.along))
        else:
            change = torch.stack([differentiate(row).sum() for row in torch.diag(perturbation.along)])
        return change if step is None else change / step

"""Computes the inner product <T, G> of target and guess by forward-mode differentiation, without forming the target.

The target T is the gradient of a loss with respect to some tensor. So <T, G> is the derivative of the loss when this
tensor moves along G: a Jacobian-vector product. For one coefficient per sample, a single product gives the derivatives
of all samples' losses, but this is only correct if samples do not interact. If they do, every sample needs its own
tangent, which is N times the work.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.func import jvp
from torch.nn import functional

from unlocked.errors import SettingError
from unlocked.forward_gradient.finite_differences import compute_difference
from unlocked.forward_gradient.jvp_rules import JvpRules
from unlocked.forward_gradient.losses import IGNORED
from unlocked.forward_gradient.passes import (
    BlockPass,
    Loss,
    cast_for,
    compute_auxiliary_loss,
    frozen_statistics,
    run_module,
    uses_batch_statistics,
    zero_if_empty,
)
from unlocked.forward_gradient.spaces import Space, Vector
from unlocked.vision.predsim import Predsim

vmap = partial(torch.func.vmap, randomness="same")  # dropout has one mask for all tangents
CHUNK = 8  # tangents that are computed at once; each needs its own copy of the activations
# Losses that are known to be means over samples, and can be split into the samples' shares. Custom losses may not be.
MEAN_LOSSES = (functional.cross_entropy, functional.mse_loss, functional.l1_loss, functional.smooth_l1_loss)


def compute_jvp(function: Callable[[Any], Tensor], at: Any, along: Any) -> Tensor:
    """Return the Jacobian of `function` at the point `at`, times the direction `along`."""
    with JvpRules():
        slope: Tensor = jvp(function, (at,), (along,))[1]
    return slope


def compute_sample_losses(loss: Callable[..., Tensor], logits: Tensor, labels: Any) -> Tensor:
    """Return every sample's share of one of `MEAN_LOSSES`, (N,)."""
    unreduced: Tensor = loss(logits, labels, reduction="none")
    has_classes = loss is functional.cross_entropy and not labels.is_floating_point()
    count = (labels != IGNORED).sum().clamp_min(1) if has_classes else unreduced.numel()
    return unreduced.reshape(len(labels), -1).sum(1) / count


def directional_derivatives(
    block_pass: BlockPass,
    tail: Sequence[nn.Module],
    labels: Any,
    space: Space,
    guesses: Mapping[str, Vector],
    *,
    loss: Loss = functional.cross_entropy,
    step: Tensor | None = None,
) -> Tensor:
    """Return <T, G> as the derivative of the loss along the guesses G: (N,) in a per-sample space, else ().

    Args:
        block_pass: The forward pass of the block.
        tail: Modules that map the block's outputs to logits: the later blocks and the classifier for the net's loss,
            the auxiliary net for the block's own loss, or the next block and its auxiliary net.
        labels: The labels, (N, ...).
        space: The space of the guesses.
        guesses: The guesses for one or more tensors of the space, keyed by name.
        loss: A function of (logits, labels) that returns the mean over the batch.
        step: Take finite differences, at this multiple of the guesses. It has the shape of the result.

    Raises:
        SettingError: If forward mode cannot differentiate one of the modules.
    """
    modules = [block_pass.block, *tail]
    has_shares = loss in MEAN_LOSSES and not isinstance(tail[-1], Predsim)
    one_by_one = space.per_sample and (not has_shares or any(map(uses_batch_statistics, modules)))
    with torch.no_grad(), frozen_statistics(*modules):
        perturbation = space.perturb(block_pass, guesses)

        def compute_losses(moved: Any) -> Tensor:
            features = perturbation.outputs(moved)
            for module in tail[:-1]:
                features = run_module(module, features)
            if not has_shares:
                return zero_if_empty(*compute_auxiliary_loss(tail[-1], features, labels, loss))
            features, converted = cast_for(tail[-1], features, labels)
            return compute_sample_losses(loss, tail[-1](features), converted)

        if step is None:
            _refuse_backward_hooks(modules)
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


def _refuse_backward_hooks(modules: Sequence[nn.Module]) -> None:
    for layer in (layer for module in modules for layer in module.modules()):
        if layer._backward_hooks or layer._backward_pre_hooks:
            raise SettingError("mode", "forward_mode", f"{type(layer).__name__} has a backward hook; remove it")

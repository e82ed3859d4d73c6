"""Momentum SGD on flat vectors, and the factors by which schedules change the learning rate.

Gossip needs the step separately from its application, because the same step changes a worker's parameters and its
auxiliary variable. Most functions therefore take flat vectors, of one worker (d,) or of several (k, d).
"""

from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from unlocked._utils.torch_internals import foreach_add, foreach_add_, foreach_mul, foreach_mul_, foreach_sub_


def build_decay_vector(model: nn.Module, weight_decay: float) -> Tensor:
    """Return the weight decay of each entry of the flat parameter vector (d,): 0 for biases, norms and frozen ones."""
    decays = {p: weight_decay if p.ndim > 1 and p.requires_grad else 0.0 for p in model.parameters()}
    return torch.cat([torch.full_like(p.detach(), decay).flatten() for p, decay in decays.items()])


def momentum_(buffer: Tensor, gradient: Tensor, x: Tensor, decay: Tensor, momentum: float) -> None:
    """Update a momentum buffer, (d,) or (k, d), in place: `m <- momentum m + gradient + decay x`; `decay` is (d,)."""
    buffer.mul_(momentum).add_(gradient).addcmul_(decay.expand_as(x), x)


def clip_(gradient: Tensor, max_norm: float | None) -> Tensor:
    """Scale each gradient, (d,) or (k, d), whose norm is above `max_norm` down to that norm, in place.

    `torch.nn.utils.clip_grad_norm_` does the same with all parameters together. None means no limit.
    """
    if max_norm is not None:
        gradient *= (max_norm / (gradient.norm(dim=-1, keepdim=True) + 1e-6)).clamp(max=1.0)
    return gradient


@dataclass(frozen=True)
class Sgd:
    """Parameters of momentum SGD."""

    momentum: float
    decay: Tensor  # (d,): weight decay of every entry
    rates: list[float]  # learning rate of a worker's k-th gradient
    worker_rates: list[list[float]] | None = None  # the same per worker, if it differs between workers

    def rate(self, worker: int, step: int) -> float:
        """Return the learning rate of a worker's `step`-th gradient."""
        return (self.rates if self.worker_rates is None else self.worker_rates[worker])[step]


@torch.no_grad()
def step_(
    parameters: dict[str, Tensor],
    gradients: dict[str, Tensor],
    buffers: dict[str, Tensor],
    lr: float | Tensor,
    momentum: float,
    decay: float,
) -> None:
    """Take the same step as `torch.optim.SGD` for all `parameters`, in place. Missing `buffers` are created.

    Creating a `torch.optim.SGD` would import torch's compiler, which takes longer than a short run.
    """
    tensors = list(parameters.values())
    decayed = foreach_add([gradients[name] for name in parameters], tensors, alpha=decay)
    directions = dict(zip(parameters, decayed, strict=True))
    if buffered := [name for name in parameters if name in buffers]:
        foreach_mul_([buffers[name] for name in buffered], momentum)
        foreach_add_([buffers[name] for name in buffered], [directions.pop(name) for name in buffered])
    buffers.update(directions)
    steps = [buffers[name] for name in parameters]
    if isinstance(lr, Tensor):
        foreach_sub_(tensors, foreach_mul(steps, lr))
    else:
        foreach_add_(tensors, steps, alpha=-lr)


def pop_mean_loss_(losses: Tensor) -> float | None:
    """Return the mean of losses given as (sum, number), or None if there are none, and reset both to 0."""
    total, count = losses.tolist()
    losses.zero_()
    return total / count if count else None


def large_batch_factor(
    step: float,
    total_steps: int,
    epochs: float,
    batch_size: int,
    workers: int,
    milestones: Sequence[float],
    warmup_epochs: float = 5,
) -> float:
    """Return the factor on the base learning rate for large batches: warm-up, then steps down (Goyal et al. 2017).

    The factor rises linearly from 1 to `batch_size * workers / 256` during `warmup_epochs`. At each of `milestones`
    (fractions of `total_steps`) it is multiplied by 0.1. `step` and `total_steps` count the gradients of all workers.
    """
    peak = batch_size * workers / 256
    warmup = warmup_epochs * (total_steps // epochs)  # in gradients, a whole number per epoch
    if step < warmup:
        return 1 + (peak - 1) * step / warmup
    return peak * 0.1 ** sum(step >= fraction * total_steps for fraction in milestones)


def step_factor(epoch: int, every: int, gamma: float) -> float:
    """Return the factor on the base learning rate if it is multiplied by `gamma` every `every` epochs."""
    return gamma ** (epoch // every)

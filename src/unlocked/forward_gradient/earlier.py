"""The public `estimate`: takes a `Method` or, as in version 0.1.0, target, guess and space as keywords."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from torch import Tensor, nn

from unlocked.forward_gradient import estimator
from unlocked.forward_gradient.method import Method

OF_METHOD = ("target", "guess", "space", "averaged", "mode", "normalise", "distribution", "tangents")
IDLE = ("per_sample_method", "chunk")  # ignored: they only chose how to compute the same result


def estimate(
    blocks: Sequence[nn.Module],
    auxiliaries: Sequence[nn.Module],
    inputs: Tensor,
    labels: Any,
    method: Method | None = None,
    **options: Any,
) -> estimator.Estimate:
    """Estimate the gradient of every parameter on one batch, without changing anything.

    Args:
        blocks: K modules in a chain. Each takes one tensor and returns one tensor.
        auxiliaries: K modules. The k-th computes logits from the output of block k; the last one is the classifier.
        inputs: The batch, (N, ...).
        labels: The labels of the batch, as the loss expects them.
        method: The estimator. If None, it is built from the keywords `target`, `guess`, `space` and so on; its
            coefficients are then per sample unless `averaged` is true, in the weights too.
        **options: The other arguments of `estimator.estimate`, such as `noise`, `loss` and `measure`.

    Returns:
        An `Estimate` with the gradients, the losses and, on request, measures.

    Raises:
        SettingError: If the arguments cannot work; the message gives the reason.
    """
    if method is None:
        named = {name: options.pop(name) for name in OF_METHOD if name in options}
        method = Method(**{"averaged": False, **named})
        options = {name: value for name, value in options.items() if name not in IDLE}
    return estimator.estimate(blocks, auxiliaries, inputs, labels, method, **options)

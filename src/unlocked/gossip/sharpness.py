"""Computes the sharpness of the loss: the largest eigenvalue of its Hessian, which limits the learning rate."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import torch
from scipy.sparse.linalg import LinearOperator, eigsh
from torch import Tensor

from unlocked.gossip.disagreement import Batch, Disagreement

KEPT = 6  # Lanczos vectors; with the tolerance below, this takes about 10 products with the Hessian


def sharpness(network: Disagreement, at: Tensor, batches: Sequence[Batch]) -> float:
    """Return the largest eigenvalue of the Hessian at the parameters `at` (d,), accurate to a few percent.

    The Hessian is that of the mean loss over `batches`. The result is infinite if the gradient is not finite.
    """
    slopes = [network.slope(at, batch) for batch in batches]
    start = torch.stack([gradient.detach() for _, _, gradient in slopes]).mean(0).double().cpu().numpy()
    if not np.isfinite(start).all():
        return math.inf

    def product(direction: np.ndarray) -> np.ndarray:
        vector = torch.from_numpy(direction.ravel()).to(at)
        rows = [torch.autograd.grad(gradient, leaf, vector, retain_graph=True)[0] for leaf, _, gradient in slopes]
        return torch.stack(rows).mean(0).double().cpu().numpy()

    hessian = LinearOperator((len(at), len(at)), matvec=product, dtype=np.float64)
    return float(eigsh(hessian, 1, which="LA", v0=start, ncv=KEPT, tol=0.05, return_eigenvectors=False)[0])

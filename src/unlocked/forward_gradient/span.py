"""The projection of every sample's target on the span of all guesses of the batch.

With guesses G and targets T as rows, (samples, features), this is T G⁺ G. It is computed as (T Bᵀ) B, where the rows of
B are the principal directions of G, an orthonormal basis of its span. They follow from the smaller of the two Gram
matrices of G, which is much faster than a singular value decomposition if features far outnumber samples.
"""

from collections.abc import Callable

import torch
from torch import Tensor

from unlocked.errors import SettingError
from unlocked.forward_gradient.projection import compute_rounding_threshold, upcast

CHUNK = 2**18  # values that are converted to float64 at once


def project(target: Tensor | Callable[[Tensor], Tensor], guesses: Tensor, cutoff: str = "rounding") -> Tensor:
    """Return every sample's target projected on the span of the guesses, in the shape and type of the guesses.

    Args:
        target: The targets, (N, ...). Or, if they are not formed, a function that returns their inner products (N,)
            with one direction, which it is given in the shape (N, ...), the same for every sample.
        guesses: The guesses, (N, ...). They may be dependent or zero.
        cutoff: Which directions are dropped, see `principal_directions`.
    """
    if guesses.is_complex():
        raise SettingError("span", True, "needs blocks with real outputs: end them with torch.view_as_real")
    # Features are taken in the order in which they lie in memory, which saves copies.
    order = [0, *sorted(range(1, guesses.dim()), key=guesses.stride, reverse=True)]
    shape = guesses.permute(order).shape

    def as_rows(tensor: Tensor) -> Tensor:
        return tensor.permute(order).reshape(len(tensor), -1)

    def as_outputs(rows: Tensor) -> Tensor:
        return rows.to(guesses).reshape(shape).permute([order.index(k) for k in range(len(order))])

    with torch.autocast(guesses.device.type, enabled=False):
        basis = principal_directions(as_rows(guesses), cutoff)
        if isinstance(target, Tensor):
            products = as_rows(target).to(basis) @ basis.T
        else:
            products = basis.new_empty(len(guesses), len(basis))
            for column, direction in enumerate(basis):
                products[:, column] = target(as_outputs(direction.expand(len(guesses), -1)))
        return as_outputs(products @ basis)


def principal_directions(rows: Tensor, cutoff: str = "rounding") -> Tensor:
    """Return an orthonormal basis (rank, features) of the span of `rows` (N, features), in float32 at least.

    With the cutoff `rounding`, the rows' norms do not matter, and only their rounding errors are dropped. `released`
    drops what `torch.linalg.pinv` does in float32: singular values below the largest times eps times the longer side.
    """
    threshold = compute_rounding_threshold(rows.dtype)
    rows = upcast(rows)
    largest = torch.maximum(rows.amax(1, keepdim=True), -rows.amin(1, keepdim=True))
    if not largest.isfinite().all():  # a training that diverges must go on to its loss of nan
        return torch.full_like(rows[:1], torch.nan)
    is_released = cutoff == "released"
    rows = rows / _replace_zeros(
        largest.max() if is_released else largest
    )  # so that squares neither overflow nor vanish
    if not is_released:
        rows /= _replace_zeros(torch.linalg.vector_norm(rows, dim=1, keepdim=True))
    is_wide = rows.shape[1] >= len(rows)
    squares, vectors = torch.linalg.eigh(_gram(rows if is_wide else rows.T))
    rounding = squares[-1] * len(squares) * torch.finfo(squares.dtype).eps
    relative = torch.finfo(torch.float32).eps * max(rows.shape)
    kept = squares > (squares[-1] * relative**2 if is_released else rounding.clamp_min(threshold**2))
    if not is_wide:
        directions: Tensor = vectors[:, kept].T.to(rows)
        return directions
    weights: Tensor = (vectors[:, kept] / squares[kept].sqrt()).T.to(rows)
    return weights @ rows


def _gram(rows: Tensor) -> Tensor:
    """Return the inner products of all rows in float64, since the squares of singular values need twice the digits."""
    if rows.device.type == "mps":  # it has no float64
        rows = rows.cpu()
    gram = rows.new_zeros(len(rows), len(rows), dtype=torch.float64)
    for part in rows.split(max(CHUNK // len(rows), len(rows)), dim=1):
        precise = part.double()
        gram.addmm_(precise, precise.T)
    return gram


def _replace_zeros(lengths: Tensor) -> Tensor:
    return torch.where(lengths > 0, lengths, 1)

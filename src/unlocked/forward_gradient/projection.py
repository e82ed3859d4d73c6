"""The projection of a target onto a guess, and the tensor operations that it consists of."""

import torch
from torch import Tensor

EPSILON = 1e-16


def project(target: Tensor, guess: Tensor, *, per_sample: bool, normalise: bool = True, eps: float = EPSILON) -> Tensor:
    """Return `c G`, the projection of the target T onto the guess G, with `c = <T, G> / (‖G‖² + eps)` (eq. 1).

    Args:
        target: T, of any shape.
        guess: G, of the same shape.
        per_sample: Use one c for every entry of the first dimension, instead of one for the whole tensor.
        normalise: If false, `c = <T, G>`. This estimate of T is unbiased if G is random with zero mean and unit
            covariance.
        eps: Avoids a division by zero: a zero guess gives zero. If ‖G‖² is not much larger than `eps`, the result is
            too small.

    Returns:
        A tensor of the same shape.

    Examples:
        >>> import torch
        >>> from unlocked.forward_gradient import project
        >>> project(torch.tensor([3.0, 4.0]), torch.tensor([2.0, 0.0]), per_sample=False)
        tensor([3., 0.])
    """
    square = inner(guess, guess, per_sample) if normalise else None
    return scale(coefficient(inner(target, guess, per_sample), square, eps), guess)


def coefficient(product: Tensor, square: Tensor | None = None, eps: float = EPSILON) -> Tensor:
    """Return the c of `project` from `<T, G>` and `‖G‖²`, both (N,) or (). Without `square` it is not normalised."""
    return product if square is None else product / (square + eps)


def inner(left: Tensor, right: Tensor, per_sample: bool) -> Tensor:
    """Return the inner product of two tensors of the same shape: (), or (N,) with one per entry of the first dimension.

    It is computed in float32 at least, because the squares of small numbers are 0 in float16. A complex number
    counts as two real ones.
    """
    product = (upcast(left).conj() * right).real if left.is_complex() else upcast(left) * right
    if not per_sample:
        return product.sum()
    return product.sum(tuple(range(1, product.dim()))) if product.dim() > 1 else product


def upcast(tensor: Tensor) -> Tensor:
    """Return a tensor in float32 at least."""
    return tensor.to(torch.promote_types(tensor.dtype, torch.float32))


def scale(coefficient: Tensor, guess: Tensor) -> Tensor:
    """Return `c G` in the type of `G`. `c` is (), or has one value per entry of the first dimension of `G`."""
    return (coefficient.reshape(*coefficient.shape, *(1 for _ in guess.shape[coefficient.dim() :])) * guess).to(guess)


def weighted_sum(coefficients: Tensor, guesses: Tensor) -> Tensor:
    """Return `sum_i c_i G_i` in the type of `G`, for `c` (N,) and `G` (N, ...)."""
    return torch.tensordot(coefficients, guesses.to(coefficients), 1).to(guesses)


def compute_rounding_threshold(dtype: torch.dtype) -> float:
    """Return the size, relative to a result of this type, below which something is taken for its rounding error."""
    return max(float(torch.finfo(dtype).eps ** (2 / 3)), 1e-6)


def differ(first: Tensor, second: Tensor) -> bool:
    """Return whether two results differ by more than a GPU's order of summation explains."""
    if first.shape != second.shape or not (first.is_floating_point() or first.is_complex()):
        return not torch.equal(first, second)
    first, second = (tensor.nan_to_num(0, 0, 0) for tensor in (first, second))
    return bool(((first - second).abs() > compute_rounding_threshold(first.dtype) * first.abs().max()).any())

"""Measures of an estimate: how target and guess compare, and how far the estimate is from the true gradient.

All of them follow from inner products, which a space can compute without forming its vectors.
"""

from collections import Counter
from collections.abc import Mapping
from functools import reduce
from operator import add

import torch
from torch import Tensor
from torch.linalg import vector_norm

from unlocked._utils.torch_internals import foreach_norm
from unlocked.forward_gradient.projection import inner, upcast
from unlocked.forward_gradient.spaces import Space, Vector

Measures = dict[tuple[str, int], float]
Measured = dict[tuple[str, int], Tensor]  # the same, before Python has waited for the values
ALL_BLOCKS = -1  # the block index that stands for all estimated blocks together
QUANTILES = (0.1, 0.5, 0.9)


def compare(target: Tensor, guess: Tensor) -> dict[str, Tensor]:
    """Compare two tensors of the same shape (N, ...) row by row, by `measure_from_products`: (N,) for each metric."""
    target = upcast(target.flatten(1))
    guess = upcast(guess.flatten(1))
    squares = [inner(tensor, tensor, per_sample=True) for tensor in (target, guess, target - guess)]
    return measure_from_products(inner(target, guess, per_sample=True), *squares)


def compute_cosine(product: Tensor, target: Tensor, guess: Tensor) -> Tensor:
    """Return the cosine from <T, G>, ‖T‖² and ‖G‖². With a zero vector it is 0."""
    target_norm, guess_norm = (torch.where(square > 0, square.sqrt(), 1) for square in (target, guess))
    return product / target_norm / guess_norm


def measure_from_products(product: Tensor, target: Tensor, guess: Tensor, difference: Tensor) -> dict[str, Tensor]:
    """Return measures of target T and guess G from <T, G>, ‖T‖², ‖G‖² and ‖T - G‖², each (N,) with one entry per row.

    `norm_ratio` and `relative_distance` are divided by the norm of the target, and are NaN if that is zero.
    """
    target_norm = target.sqrt()
    guess_norm = guess.sqrt()
    distance = difference.sqrt()
    divisor = torch.where(target_norm > 0, target_norm, torch.nan)
    return {
        "scalar_product": product,
        "cosine": compute_cosine(product, target, guess),
        "distance": distance,
        "relative_distance": distance / divisor,
        "norm_ratio": guess_norm / divisor,
        "target_norm": target_norm,
        "guess_norm": guess_norm,
    }


class Cosines:
    """Collects the cosines of all blocks in a few operations, each of which is a kernel launch on a GPU."""

    def __init__(self) -> None:
        self._targets: list[list[Tensor]] = []  # of the current block, by coefficient
        self._blocks: list[int] = []  # this and the others have an entry per coefficient
        self._products: list[Tensor] = []
        self._squares: list[Tensor] = []
        self._norms: list[Tensor] = []

    def add(self, block: int, targets: list[Tensor], product: Tensor, square: Tensor) -> None:
        """Add the targets that share a coefficient, with <T, G> and ‖G‖²: (N,) in a per-sample space, else ()."""
        self._targets.append([upcast(target) for target in targets])
        self._blocks.append(block)
        self._products.append(product)
        self._squares.append(square)

    def reduce_targets(self, per_sample: bool) -> None:
        """Replace the targets so far by their norms, so that they are freed with their block."""
        groups, self._targets = self._targets, []
        if per_sample:
            self._norms += [vector_norm(target.reshape(len(target), -1), dim=1) for [target] in groups]
        elif groups:
            norms = iter(foreach_norm([target for group in groups for target in group]))
            for group in groups:
                group_norms = [next(norms) for _ in group]
                self._norms.append(vector_norm(torch.stack(group_norms)) if len(group_norms) > 1 else group_norms[0])

    def compute_means(self) -> dict[int, Tensor]:
        """Return the mean cosine of each block over its coefficients."""
        if not self._blocks:
            return {}
        norms = torch.stack(self._norms)
        cosines = compute_cosine(torch.stack(self._products), norms * norms, torch.stack(self._squares))
        counts = Counter(self._blocks)
        return {
            block: block_cosines.mean()
            for block, block_cosines in zip(counts, cosines.split([*counts.values()]), strict=True)
        }


class Alignment:
    """Compares target and guess in one block. Its tensors (the output, or the parameters) are added one by one.

    If coefficients are per sample, each sample is compared separately, else the whole batch at once. `measures`
    returns:

    - The metrics of `measure_from_products` with all tensors joined, as means over samples, and the mean `coefficient`.
    - `cosine/<tensor>`, `norm_ratio/<tensor>` and `coefficient/<tensor>`: the same for each tensor, if there are
      several.
    - `coefficient_q10`, `norm_ratio_q50` and so on: quantiles over samples and tensors.
    - `summed_<metric>`, only with coefficients per sample: the first metrics again, for the sums over samples.
    """

    def __init__(self, space: Space) -> None:
        self.space = space
        self.rows: dict[str, Tensor] = {}
        self.sums: dict[str, Tensor] = {}
        self.coefficients: dict[str, Tensor] = {}

    def add(self, name: str, target: Vector, guess: Vector, coefficient: Tensor) -> None:
        """Add target and guess of one tensor, and the coefficient computed from them."""
        product, square = self.space.inner(guess, [target, guess])
        [target_square] = self.space.inner(target, [target])
        self.rows[name] = upcast(_stack_products(product, target_square, square))
        self.coefficients[name] = upcast(coefficient)
        if self.space.per_sample:
            left, right = (
                upcast(self.space.sum_samples(tensor, torch.ones_like(coefficient))) for tensor in (target, guess)
            )
            self.sums[name] = _stack_products(
                *(inner(*pair, False) for pair in ((left, right), (left, left), (right, right)))
            )

    def measures(self, block: int) -> Measured:
        """Return all metrics, keyed by (metric, block); none if the block has no vectors."""
        if not self.rows:
            return {}
        by_tensor = {name: measure_from_products(*products) for name, products in self.rows.items()}
        metrics = {
            metric: values.nanmean()
            for metric, values in measure_from_products(*reduce(add, self.rows.values())).items()
        }
        for name, compared in by_tensor.items() if len(by_tensor) > 1 else ():
            metrics |= {f"{metric}/{name}": compared[metric].nanmean() for metric in ("cosine", "norm_ratio")}
            metrics[f"coefficient/{name}"] = self.coefficients[name].mean()
        if self.sums:
            summed = measure_from_products(*reduce(add, self.sums.values()))
            metrics |= {f"summed_{metric}": values.squeeze() for metric, values in summed.items()}
        coefficients = torch.cat([value.flatten() for value in self.coefficients.values()])
        metrics["coefficient"] = coefficients.mean()
        ratios = torch.cat([compared["norm_ratio"] for compared in by_tensor.values()])
        for metric, values in (("coefficient", coefficients), ("norm_ratio", ratios)):
            metrics |= {f"{metric}_q{round(100 * q)}": values.nanquantile(q) for q in QUANTILES}
        return {(name, block): value for name, value in metrics.items()}


def measure_error(block: int, estimate: Mapping[str, Tensor], gradient: Mapping[str, Tensor]) -> Measured:
    """Compare the estimated parameter gradients of one block, or of `ALL_BLOCKS`, with the true ones.

    The metrics are `estimate_cosine`, `estimate_relative_error` (‖estimate - gradient‖ / ‖gradient‖) and
    `estimate_norm_ratio`, for all parameters joined. For a single block there is also the cosine for each parameter, as
    `estimate_cosine/<parameter>`.
    """
    if not gradient:
        return {}
    joined = [
        torch.cat([side[name].to_dense().flatten() for name in gradient]).unsqueeze(0) for side in (gradient, estimate)
    ]
    compared = compare(*joined)
    metrics = {
        "estimate_cosine": compared["cosine"],
        "estimate_relative_error": compared["relative_distance"],
        "estimate_norm_ratio": compared["norm_ratio"],
    }
    for name in gradient if block != ALL_BLOCKS else ():
        compared = compare(*(side[name].to_dense().reshape(1, -1) for side in (gradient, estimate)))
        metrics[f"estimate_cosine/{name}"] = compared["cosine"]
    return {(name, block): value for name, value in metrics.items()}


def measure_derivatives(derivatives: Mapping[int, list[tuple[Tensor, Tensor]]]) -> Measured:
    """Compare pairs of <T, G> by backpropagation and by another mode, for each block and for `ALL_BLOCKS`.

    The metrics are `derivative_relative_error`, for all pairs joined, and their share with a `derivative_wrong_sign`.
    """
    measured = {}
    everywhere = [pair for pairs in derivatives.values() for pair in pairs]
    for block, pairs in {**derivatives, ALL_BLOCKS: everywhere}.items() if derivatives else ():
        exact, computed = (torch.cat([value.flatten() for value in side]) for side in zip(*pairs, strict=True))
        measured["derivative_relative_error", block] = compare(exact[None], computed[None])["relative_distance"]
        measured["derivative_wrong_sign", block] = (exact.sign() * computed.sign() < 0).float().mean()
    return measured


def _stack_products(product: Tensor, target: Tensor, guess: Tensor) -> Tensor:
    """Stack the arguments of `measure_from_products` as (4, N).

    ‖T - G‖² follows from the other three. These are computed in the same way, so for G = T it is exactly 0.
    """
    difference = (target - 2 * product + guess).clamp_min(0)
    return torch.stack([values.reshape(-1) for values in (product, target, guess, difference)])


def to_floats(measured: Measured) -> Measures:
    """Convert values to floats. Drops infinite values and NaN, e.g. ratios to a zero norm."""
    values = torch.stack([value.reshape(()) for value in measured.values()]).tolist() if measured else []
    return {key: value for key, value in zip(measured, values, strict=True) if abs(value) < float("inf")}

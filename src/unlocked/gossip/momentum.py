"""The A²CiD² update (eq. 4 of Nabli et al. 2023): its constants, the continuous mixing, and the averaging.

Each worker has parameters `x` and an auxiliary variable `x_tilde`, which start equal. Between events, mixing pulls the
two towards each other. A gradient step moves both equally. An averaging moves `x` towards the peer's by the fraction
`alpha` of the difference and `x_tilde` by the larger fraction `alpha_tilde`, so that the auxiliary variable runs ahead
towards consensus and pulls `x` along.

The functions work in place, on one worker's vector (d,) or on a stack of them (k, d), as torch tensors or NumPy arrays.
"""

import math
from dataclasses import dataclass
from typing import Any

import numpy as np

from unlocked.errors import SettingError, choose

DYNAMICS = ("exact", "released")
Side = tuple[Any, Any, Any]  # a worker's x, x_tilde and the time since its last event


@dataclass(frozen=True)
class Constants:
    """The strength of the mixing and of the averaging.

    Args:
        eta: Rate of the mixing, per mean duration of a gradient. 0 means gossip without momentum.
        alpha: Fraction of its difference to the peer by which an averaging moves a worker's `x`.
        alpha_tilde: The same for `x_tilde`.
    """

    eta: float
    alpha: float
    alpha_tilde: float

    @classmethod
    def accelerated(cls, chi1: float, chi2: float, strength: float = 1.0) -> Constants:
        """Return the constants of A²CiD² for a graph with the constants `chi1` and `chi2`, see `topology.chi`.

        They are `eta = 1/(2 sqrt(chi1 chi2))`, `alpha = 1/2` and `alpha_tilde = sqrt(chi1/chi2)/2`. `strength`
        multiplies chi1 in both formulas; the paper (proposition 3.6) uses 1.
        """
        for name, value in (("chi1", chi1), ("chi2", chi2), ("strength", strength)):
            if not (value > 0 and math.isfinite(value)):
                raise SettingError(name, value, "must be positive and finite")
        chi1 = strength * chi1
        return cls(1 / (2 * math.sqrt(chi1 * chi2)), 0.5, 0.5 * math.sqrt(chi1 / chi2))

    @classmethod
    def baseline(cls) -> Constants:
        """Return the constants of gossip without momentum (eq. 6): plain averaging, `x_tilde` is never used."""
        return cls(0.0, 0.5, 0.5)

    @property
    def momentum(self) -> bool:
        """Whether the auxiliary variable has any effect on the parameters."""
        return self.eta != 0.0


def mix_(x: Any, x_tilde: Any, eta: float, elapsed: Any) -> None:
    """Let `elapsed` units of time pass, which pulls `x` and `x_tilde` towards each other, in place.

    This is the exact solution of `d(x, x~) = eta (x~ - x, x - x~) dt`: `x += b (x~ - x)` and `x~ -= b (x~ - x)` with
    `b = (1 - exp(-2 eta elapsed))/2`. It is the term in dt of eq. 4. The sum `x + x~` does not change.

    Args:
        x: Parameters (d,), or a stack of them (k, d).
        x_tilde: The auxiliary variable, of the same shape.
        eta: Rate of the mixing.
        elapsed: A number >= 0, or a column (k, 1).
    """
    if isinstance(elapsed, (int, float)) and elapsed < 0:
        raise ValueError(f"time runs forward: elapsed = {elapsed}")
    if eta == 0:
        return
    exponent = -2 * eta * elapsed
    if isinstance(exponent, float):
        weight = math.expm1(exponent) / -2
    else:
        weight = (exponent.expm1() if hasattr(exponent, "expm1") else np.expm1(exponent)) / -2
    difference = x_tilde - x
    add_scaled_(x, difference, weight)
    add_scaled_(x_tilde, difference, -weight)


def add_scaled_(target: Any, value: Any, factor: Any) -> None:
    """Add `factor * value` to `target` in place, for tensors in one pass over memory.

    `factor` is a number or a column (k, 1).
    """
    if not hasattr(target, "addcmul_"):
        target += factor * value
    elif isinstance(factor, float):
        target.add_(value, alpha=factor)
    else:
        target.addcmul_(value, factor)


def average_(x: Any, x_tilde: Any, difference: Any, constants: Constants) -> None:
    """Apply an averaging to one of its two workers, in place: the communication term of eq. 4.

    Args:
        x: Parameters (d,), or a stack of them (k, d).
        x_tilde: The auxiliary variable, of the same shape.
        difference: The worker's x minus the peer's.
        constants: The constants of the method.
    """
    add_scaled_(x, difference, -constants.alpha)
    if constants.momentum:
        add_scaled_(x_tilde, difference, -constants.alpha_tilde)


def communicate_(one: Side, other: Side, constants: Constants, dynamics: str = "exact") -> None:
    """Let two workers average with each other, in place.

    With `dynamics="exact"`, both are first mixed up to now. The averaging then conserves the sum of their x and that of
    their x~. With `"released"`, as in the code released with the paper, each worker receives the peer's x from *before*
    the mixing and averages its own mixed x with it, so that the sums drift. Without momentum the two are the same.

    Args:
        one: A worker's x, x_tilde and the time since its last event.
        other: The same of its peer.
        constants: The constants of the method.
        dynamics: `exact` or `released`.
    """
    (x_i, tilde_i, elapsed_i) = one
    (x_j, tilde_j, elapsed_j) = other
    released = choose("dynamics", dynamics, DYNAMICS) == "released" and constants.momentum
    sent_i, sent_j = (x_i + 0, x_j + 0) if released else (x_i, x_j)
    mix_(x_i, tilde_i, constants.eta, elapsed_i)
    mix_(x_j, tilde_j, constants.eta, elapsed_j)
    from_j = x_i - sent_j
    from_i = x_j - sent_i
    average_(x_i, tilde_i, from_j, constants)
    average_(x_j, tilde_j, from_i, constants)


def descend_(x: Any, x_tilde: Any, direction: Any, constants: Constants, rate: Any = 1.0) -> None:
    """Subtract the step `rate * direction` from `x` and `x_tilde`, in place: the gradient term of eq. 4.

    Args:
        x: Parameters (d,), or a stack of them (k, d).
        x_tilde: The auxiliary variable, of the same shape.
        direction: The gradient, or what the optimiser has made of it.
        constants: The constants of the method.
        rate: The learning rate: a number or a column (k, 1).
    """
    add_scaled_(x, direction, -rate)
    if constants.momentum:
        add_scaled_(x_tilde, direction, -rate)

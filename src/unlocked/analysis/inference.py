"""Means with their 95 % intervals, by Student's t."""

import math
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace

import numpy as np
import scipy

CONFIDENCE = 0.95
FEWEST = 3  # independent values that a verdict needs; the spread between only two is too uncertain


@dataclass(frozen=True)
class Effect:
    """A mean with its interval. Missing numbers are NaN."""

    value: float = math.nan
    low: float = math.nan
    high: float = math.nan
    n: int = 0  # independent values, or points of a fit

    def with_error(self, error: float, freedom: int) -> Effect:
        """Return the effect with the interval of this standard error, which has so many degrees of freedom."""
        reach = error * float(scipy.special.stdtrit(freedom, (1 + CONFIDENCE) / 2))  # scipy.stats is slow to import
        return replace(self, low=self.value - reach, high=self.value + reach)

    def exponentiate(self) -> Effect:
        """Return the effect on ratios, given that on their logarithms."""
        return Effect(math.exp(self.value), math.exp(self.low), math.exp(self.high), self.n)


def summarise(values: Sequence[float], groups: Sequence[Hashable] | None = None) -> Effect:
    """Return the mean of some values, with an interval unless all are equal.

    Values with the same entry in `groups` may depend on each other: the standard error is then clustered by group.
    """
    if not len(values):
        return Effect()
    mean = float(np.mean(values))
    residuals: dict[Hashable, float] = {}
    for group, value in zip(groups or range(len(values)), values, strict=True):
        residuals[group] = residuals.get(group, 0.0) + value - mean
    effect = Effect(mean, n=(count := len(residuals)))
    if count == 1 or np.ptp(values) == 0:
        return effect
    error = math.hypot(*residuals.values()) * math.sqrt(count / (count - 1)) / len(values)
    return effect.with_error(error, count - 1)

"""Statistical tests of effects that were measured once per seed, and the number of seeds that such tests need.

All tests are one-sided at 2.5 %, so they agree with the 95 % interval. They are Student's t tests of the seeds'
effects, or of their logarithms if effects are ratios. If a run diverged, the effect of its seed is infinite, or zero if
it is a ratio, which rules out a t test. Then a sign test counts the seeds on each side of the threshold, and a diverged
run counts against its method.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
import scipy

CONFIDENCE = 0.95
LEVEL = (1 - CONFIDENCE) / 2  # significance level of each one-sided test
FEWEST = 3  # seeds needed for a verdict; the spread between only two seeds is too uncertain
POWER = 0.8  # desired probability that a test detects an effect
MOST = 1000  # largest number of seeds that is considered


class Undefined(Exception):
    """The runs exist, but the statistic has no value for them; the message says why."""


@dataclass(frozen=True)
class Effect:
    """The value of a statistic with its 95 % interval, and what is needed to test it. Missing numbers are NaN."""

    value: float = math.nan
    low: float = math.nan
    high: float = math.nan
    n: int = 0  # number of seeds, or of points if the effect is a fitted slope
    note: str = ""
    log: bool = False  # whether the test uses logarithms
    error: float = math.nan  # standard error, on the scale of the test
    freedom: int = 0  # degrees of freedom of the t test; 0 if there is none
    seeds: tuple[float, ...] = ()  # effect of each seed; empty for a fit
    signs: bool = False  # whether to use the sign test

    def tested(self, value: float) -> float:
        """Convert a value to the scale of the test, which is logarithmic for ratios."""
        return math.log(value) if self.log else value

    def chance(self, threshold: float, *, above: bool) -> float:
        """Return the p-value of the test that the effect is above (or below) a threshold; 1 if no test is possible."""
        if math.isinf(threshold):
            return float(above == (threshold > 0))
        if self.freedom:
            statistic = (self.tested(self.value) - self.tested(threshold)) / self.error
            return float(scipy.special.stdtr(self.freedom, -statistic if above else statistic))
        if not self.signs:
            return 1.0
        there = sum(x > threshold if above else x < threshold for x in self.seeds)  # NaN is on neither side
        return float(scipy.stats.binomtest(there, len(self.seeds), alternative="greater").pvalue)

    def inside(self, low: float, high: float) -> float:
        """Return the p-value of the test that the effect lies between two thresholds.

        These are two one-sided tests (Schuirmann 1987).
        """
        return max(self.chance(low, above=True), self.chance(high, above=False))

    def outside(self, low: float, high: float) -> float:
        """Return the smaller p-value of two tests: that the effect is below `low`, and that it is above `high`."""
        return min(self.chance(low, above=False), self.chance(high, above=True))


def summarise(values: Sequence[float], log: bool, signs: bool = False) -> Effect:
    """Return the mean of the seeds' effects with its 95 % t interval.

    With `log`, both are computed from logarithms and transformed back, which gives a geometric mean. `signs` means that
    a run diverged: the result is then the median, without interval, and is tested with a sign test. A seed for which
    both compared runs diverged has the value NaN.
    """
    count = len(values)
    if signs and not np.isnan(values).all():
        return Effect(float(np.nanmedian(values)), n=count, seeds=tuple(values), signs=True)
    if not np.isfinite(values).all() or (log and min(values) <= 0):
        raise Undefined(f"the seeds' effects are {', '.join(f'{v:.4g}' for v in values)}")
    xs = [math.log(v) for v in values] if log else list(values)
    center = float(np.mean(xs))
    back: Callable[[float], float] = math.exp if log else float
    if count == 1 or np.ptp(xs) == 0:
        note = "one seed gives no interval" if count == 1 else f"no interval: all {count} seeds give one value"
        return Effect(back(center), n=count, note=note, log=log, seeds=tuple(values))
    error = float(np.std(xs, ddof=1)) / math.sqrt(count)
    reach = error * float(scipy.special.stdtrit(count - 1, 1 - LEVEL))  # scipy.stats takes a second to import
    low, high = back(center - reach), back(center + reach)
    return Effect(back(center), low, high, count, log=log, error=error, freedom=count - 1, seeds=tuple(values))


def adjust_by_holm(chances: Sequence[float]) -> list[float]:
    """Adjust the p-values of several tests with Holm's method (1979).

    This limits the probability that any of the tests is significant by chance.
    """
    count = len(chances)
    order = np.argsort(chances, kind="stable")
    adjusted = np.empty(count)
    adjusted[order] = np.maximum.accumulate(np.asarray(chances)[order] * np.arange(count, 0, -1))
    return np.minimum(adjusted, 1.0).tolist()


def power(distance: float, deviation: float, seeds: int) -> float:
    """Return the power of the one-sided test if the true effect lies beyond the threshold by `distance`.

    `deviation` is the standard deviation of the effect between seeds.
    """
    critical = scipy.stats.t.isf(LEVEL, seeds - 1)
    return float(scipy.stats.nct.sf(critical, seeds - 1, distance * math.sqrt(seeds) / deviation))


def power_of_equivalence(margin: float, deviation: float, seeds: int) -> float:
    """Return a lower bound (Bonferroni) of the power of the test that the effect lies between two thresholds.

    The true effect is assumed to lie halfway between them, at a distance of `margin` from each.
    """
    return max(0.0, 2 * power(margin, deviation, seeds) - 1)


def count_needed_seeds(
    distance: float, deviation: float, test: Callable[[float, float, int], float] = power
) -> int | None:
    """Return the smallest number of seeds that gives a test the power `POWER`.

    The result is None if `MOST` seeds are too few, or if `distance` is not positive.
    """
    wanted = (n for n in range(FEWEST, MOST + 1) if test(distance, deviation, n) >= POWER)
    return next(wanted, None) if distance > 0 else None


def smallest_detectable_effect(deviation: float, seeds: int) -> float:
    """Return the smallest distance from the threshold at which the one-sided test has the power `POWER`."""
    return float(scipy.optimize.brentq(lambda distance: power(distance, deviation, seeds) - POWER, 0, 100 * deviation))

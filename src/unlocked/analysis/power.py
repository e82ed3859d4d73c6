"""Estimates how many seeds each part of a claim needs, from the spread of its effect over the seeds that exist.

The table has two estimates for each part:

- to show on which side of the threshold the effect lies, assuming that the true effect is the measured one;
- if the part has a margin, to show that there is no difference, assuming that there is none.
"""

import math
from collections.abc import Mapping

import numpy as np
import pandas as pd

from unlocked.analysis import claims, inference, statistics
from unlocked.analysis.inference import POWER, Effect
from unlocked.analysis.statistics import Evidence
from unlocked.items.frames import Frames
from unlocked.planning.config import ScaleHead
from unlocked.planning.plan import Claim
from unlocked.planning.schema import Part

HEADER = ("claim", "part", "seeds", "effect", "deviation", "seeds: effect", "seeds: no difference", "detectable")


def tabulate_power(all_claims: Mapping[str, Claim], frames: Frames, head: ScaleHead) -> pd.DataFrame:
    """Return a row per part that has runs: seeds needed for a power of 0.8, and what the scale's seeds can detect."""
    rows = []
    for name, claim in all_claims.items():
        evidence = Evidence.of(claim.runs, frames)
        measured = [(key, part, measure_complete_seeds(part, evidence)) for key, part in claim.parts.items()]
        seeds = len(claim.config.seeds or head.seeds_of(name))
        rows += [
            (name, key, *format_needed_seeds(part, effect, seeds)) for key, part, effect in measured if effect.seeds
        ]
    return pd.DataFrame(rows, columns=list(HEADER))


def measure_complete_seeds(part: Part, evidence: Evidence) -> Effect:
    """Return a part's effect over the seeds that have all their runs. Verdicts do not use it."""

    def of(seeds: list[int]) -> Effect:
        return claims.try_measuring_effect(part, Evidence(evidence.frames.select(seed=seeds)))[0]

    if not statistics.is_paired(part.statistic):  # no run adds to it
        return Effect()
    seeds = [seed for seed in evidence.frames.values("seed") if of([seed]).seeds]
    return of(seeds) if seeds else Effect()


def format_needed_seeds(part: Part, effect: Effect, seeds: int) -> tuple[object, ...]:
    """Return the cells of a part's row that follow its name, as in `HEADER`.

    For ratios, the deviation and the detectable distance are those of logarithms.
    """
    deviation = effect.error * math.sqrt(effect.n)
    if not deviation > 0:
        return effect.n, effect.value, None, None, None, None
    edges = [effect.tested(edge) for edge in claims.get_bounds(part) if math.isfinite(edge)]
    distance = min(abs(effect.tested(effect.value) - edge) for edge in edges)
    find = inference.count_needed_seeds(distance, deviation)
    ends = [effect.tested(end) for end in claims.get_margins(part) or ()]
    none = inference.count_needed_seeds(np.ptp(ends) / 2, deviation, inference.power_of_equivalence) if ends else None
    return effect.n, effect.value, deviation, find, none, inference.smallest_detectable_effect(deviation, seeds)


def as_markdown(powers: pd.DataFrame) -> str:
    """Return the table in Markdown, followed by an explanation of its columns."""
    note = (
        f"Seeds for a power of {POWER:g} of one-sided tests at {inference.LEVEL:.1%}: to find the effect as it is now, "
        "and to find no difference where there is none. Detectable: the distance from the threshold that the "
        "scale's seeds find with that power. Of ratios, deviation and distance are of logarithms."
    )
    return f"{powers.to_markdown(index=False, floatfmt='.3g', missingval='–')}\n\n{note}"

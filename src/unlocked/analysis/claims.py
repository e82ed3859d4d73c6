"""Judges the papers' claims, which `configs/claims.yaml` defines: effect, interval and verdict for each part.

A part is supported if its whole interval lies in the claimed range, and not supported if it lies wholly outside.
Without an interval it is not tested. docs/verdicts.md has the rule in full.
"""

import functools
import json
import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import pandas as pd

from unlocked.analysis import comparisons, computed
from unlocked.analysis.comparisons import Observation, average, compare_cells, read_printed
from unlocked.analysis.inference import Effect
from unlocked.errors import DataError
from unlocked.items.frames import Frames
from unlocked.items.table import NONE, PUBLISHED, Table
from unlocked.planning.differences import list_differences
from unlocked.planning.plan import Claim
from unlocked.planning.schema import Pair, Part

SUPPORTED = "supported"
NOT_SUPPORTED = "not supported"
INCONCLUSIVE = "inconclusive"
NOT_TESTED = "not tested"
IN_PART = "supported in part"  # a claim whose other parts are not tested
MIXED = "mixed"  # the paper's own numbers support a part on some of its data sets
TEXTS = ("id", "paper", "claim", "source", "conditions", "part", "statistic", "unit", "verdict", "claim_verdict")
NUMBERS = ("above", "below", "effect", "low", "high", "pairs", "n", "printed_same")
PRINTED = ("printed_effect", "printed_pairs", "printed_hold", "printed_verdict", "printed_refusal")
COLUMNS = (*TEXTS, *NUMBERS, *PRINTED)
HEADER = ("id", "statement", "effect [95 % interval]", "pairs", "claimed", "verdict", f"cells{PUBLISHED}")


def decide_verdict(effect: Effect, part: Part) -> str:
    low, high = part.bounds
    if math.isnan(effect.low):
        return NOT_TESTED
    if low < effect.low and effect.high < high:
        return SUPPORTED
    return NOT_SUPPORTED if effect.high < low or high < effect.low else INCONCLUSIVE


def combine_verdicts(verdicts: Iterable[str]) -> str:
    """Return a claim's verdict from those of its parts. One that is not supported is enough."""
    found = {*verdicts}
    if found == {SUPPORTED, NOT_TESTED}:
        return IN_PART
    return min(found, key=(NOT_SUPPORTED, INCONCLUSIVE, NOT_TESTED, SUPPORTED).index)


@functools.cache
def _compute_effect(arguments: str) -> Effect:
    values = json.loads(arguments)
    effect: Effect = getattr(computed, values.pop("function"))(**values)
    return effect


def _is_as_published(paper: str, observation: Observation, frames: Frames) -> bool:
    pairs = zip(observation.pair, observation.runs, strict=True)
    return not any(list_differences(paper, cell, frames.runs.loc[run].to_dict()) for cell, run in pairs)


def judge_part(
    claim: Claim, name: str, frames: Frames, pairs: Sequence[Pair] | None = None, only_published: bool = False
) -> dict[str, Any]:
    """Judge a part of a claim by the runs in `frames`, of its own pairs of cells or of those that stand in for them.

    With `only_published`, runs count only if they are the published experiments. Returns the `COLUMNS` but the
    claim's verdict, and the `runs` that were compared.
    """
    part = claim.parts[name]
    observed = [] if part.computed else comparisons.observe_runs(part, pairs or claim.pairs[name], frames)
    as_published = [one for one in observed if _is_as_published(claim.config.paper, one, frames)]
    has_papers_setting = only_published or len(as_published) == len(observed)
    observed = as_published if only_published else observed
    effect = (
        _compute_effect(json.dumps(part.computed)) if part.computed else average(part, observed, has_papers_setting)
    )
    same = compare_cells(part, [observation.pair for observation in observed], read_printed)
    config = claim.config
    return {
        "id": claim.id,
        "paper": config.paper,
        "claim": config.claim,
        "source": config.source,
        "conditions": " ".join(config.conditions.split()),
        "part": name,
        "statistic": part.says,
        "unit": part.unit,
        "verdict": decide_verdict(effect, part) if claim.is_judged or part.computed else NOT_TESTED,
        "above": part.bounds[0],
        "below": part.bounds[1],
        "effect": effect.value,
        "low": effect.low,
        "high": effect.high,
        "pairs": len(observed),
        "n": effect.n,
        "printed_same": average(part, same).value,
        **dict(zip(PRINTED, _judge_printed(part, claim.pairs[name]), strict=True)),
        "runs": tuple(dict.fromkeys(run for observation in observed for run in observation.runs)),
    }


def _judge_printed(part: Part, pairs: Sequence[Pair]) -> tuple[float, int, int, str, str]:
    """Return `PRINTED`. The paper's cells are no sample of anything, so the mean on each data set has to hold."""

    def holds(effect: float) -> bool:
        return part.bounds[0] < round(effect, 9) < part.bounds[1]  # 94.1 - 93.1 is not quite 1

    if part.printed is not None:
        return part.printed, 0, 0, SUPPORTED if holds(part.printed) else NOT_SUPPORTED, ""
    observations = compare_cells(part, pairs, read_printed)
    by_data: dict[str, list[Observation]] = {}
    for observation in observations:
        by_data.setdefault(observation.pair[0].settings.get("data.name", ""), []).append(observation)
    held = [holds(average(part, of_data).value) for of_data in by_data.values()]
    verdict = "" if not held else SUPPORTED if all(held) else MIXED if any(held) else NOT_SUPPORTED
    count = sum(holds(average(part, [observation]).value) for observation in observations)
    return average(part, observations).value, len(observations), count, verdict, " ".join(part.refused.split())


def tabulate_verdicts(claims: Mapping[str, Claim], frames: Frames) -> pd.DataFrame:
    """Judge claims by those of their runs that are in `frames`; returns one row per part, with `COLUMNS`."""
    parts = [judge_part(claim, name, frames) for claim in claims.values() for name in claim.parts]
    rows = pd.DataFrame(parts, columns=list(COLUMNS))
    return rows.assign(claim_verdict=rows.groupby("id")["verdict"].transform(combine_verdicts))


def read(path: Path) -> pd.DataFrame:
    """Read the result of `tabulate_verdicts` from its CSV file; returns no rows if the file does not exist."""
    rows = pd.read_csv(path) if path.is_file() else pd.DataFrame(columns=list(COLUMNS))
    if missing := [name for name in COLUMNS if name not in rows]:
        raise DataError(f"{path}: has no column {missing[0]}; build the claims again")
    return rows[list(COLUMNS)]


def format_interval(effect: float, low: float = math.nan, high: float = math.nan, edges: Collection[float] = ()) -> str:
    """Format an effect with its interval, e.g. `0.61 [0.58, 0.64]`, or a dash if there is no effect.

    Numbers have three significant digits. An end of the interval gets more if it would look equal to one of `edges`.
    """
    if math.isnan(effect):
        return NONE
    # files store six digits: round to these first, so that saving a table does not change how it is printed
    effect, low, high = (float(f"{value:.6g}") for value in (effect, low, high))
    ends = "" if math.isnan(low) else f" [{_format_distinct(low, edges)}, {_format_distinct(high, edges)}]"
    return re.sub(r"(?<!e)-", "−", f"{effect:.3g}{ends}")


def _format_distinct(value: float, edges: Collection[float]) -> str:
    texts = (f"{value:.{digits}g}" for digits in range(3, 7))
    return next(text for text in texts if float(text) == value or float(text) not in edges)


def describe_part(part: Mapping[str, Any]) -> dict[str, Any]:
    """Return a judged part with texts: our effect (`interval`), the range (`claimed`) and the paper's (`printed`)."""
    low, high = part["above"], part["below"]
    claimed = f"< {high:g}" if math.isinf(low) else f"> {low:g}" if math.isinf(high) else f"{low:g} to {high:g}"
    pairs = f", {part['printed_hold']} of {part['printed_pairs']} pairs" if part["printed_pairs"] > 1 else ""
    is_printed = not math.isnan(part["printed_effect"])
    return {
        **part,
        "interval": format_interval(part["effect"], part["low"], part["high"], (low, high)),
        "claimed": claimed.replace("-", "−"),
        "printed": f"{part['printed_verdict']}: {format_interval(part['printed_effect'])}{pairs}"
        if is_printed
        else NONE,
    }


def group_by_claim(rows: pd.DataFrame) -> list[list[dict[str, Any]]]:
    """Return the described parts of each claim in a table of verdicts."""
    rows = rows.fillna({"conditions": "", "printed_refusal": ""})
    return [[*map(describe_part, parts.to_dict("records"))] for _, parts in rows.groupby("id", sort=False)]


def as_table(rows: pd.DataFrame) -> Table:
    """Format verdicts as a table: a row for each claim, and one for each of its parts. Sources become notes."""
    cells: list[tuple[str, ...]] = []
    notes = []
    for parts in group_by_claim(rows):
        claim = parts[0]
        cells.append((claim["id"], claim["claim"], "", "", "", claim["claim_verdict"], ""))
        for part in parts:
            ours = part["interval"], str(part["pairs"] or NONE), part["claimed"], part["verdict"]
            cells.append(("", f"· {part['statistic']}", *ours, part["printed"]))
        refusals = dict.fromkeys(part["printed_refusal"] for part in parts)
        notes.append(" ".join(filter(None, [f"{claim['id']}: {claim['source']}.", claim["conditions"], *refusals])))
    return Table(HEADER, tuple(cells), (False,) * len(HEADER), tuple(notes), rows)


def as_text(rows: pd.DataFrame) -> str:
    """Format verdicts for a terminal: a line with each claim and its verdict, followed by a line per part."""
    lines = []
    for parts in group_by_claim(rows):
        lines.append("{id}  {claim_verdict}: {claim}".format(**parts[0]))
        template = "      {verdict}: {statistic}: {interval}, pairs: {pairs}, claimed {claimed}; in the paper {printed}"
        lines += [template.format(**part) for part in parts]
    return "\n".join(lines)

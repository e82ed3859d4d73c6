"""Judges the papers' claims, which `configs/claims.yaml` defines: effect, interval and verdict for each part.

A part is reproduced if its whole interval lies in the claimed range, and not reproduced if it lies wholly outside.
docs/verdicts.md has the rule in full. `report/evidence.py` chooses the runs that give a claim its verdict.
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
from unlocked.analysis.accuracy import NOT_JUDGED
from unlocked.analysis.comparisons import Observation, average, compare_cells, number_groups, read_printed
from unlocked.analysis.inference import FEWEST, Effect
from unlocked.errors import DataError
from unlocked.items.frames import Frames
from unlocked.items.table import NONE, PUBLISHED, Table
from unlocked.planning.differences import list_differences
from unlocked.planning.plan import Claim
from unlocked.planning.schema import Pair, Part

REPRODUCED = "reproduced"
NOT_REPRODUCED = "not reproduced"
INCONCLUSIVE = "inconclusive"
TOO_FEW = "too few runs"
COMPUTED = "only computed or simulated"
IN_PART = "reproduced in part"  # a claim whose other parts have too few runs
VERDICTS = (NOT_REPRODUCED, INCONCLUSIVE, NOT_JUDGED, TOO_FEW, IN_PART, COMPUTED, REPRODUCED)  # the worst first
HOLDS, MIXED, FAILS = "holds", "mixed", "fails"  # a part in the paper's own numbers: on all, some or no data sets
TEXTS = ("id", "paper", "claim", "source", "conditions", "part", "statistic", "unit", "verdict")
NUMBERS = ("above", "below", "effect", "low", "high", "pairs", "n", "printed_same")
PRINTED = ("printed_effect", "printed_pairs", "printed_hold", "printed_verdict", "printed_refusal")
COLUMNS = (*TEXTS, *NUMBERS, *PRINTED, "observations")
HEADER = ("id", "statement", "effect [95 % interval]", "pairs", "claimed", "at this scale", f"cells{PUBLISHED}")
ONE_SCALE = "The parts of each claim, by the runs of this scale alone. `unlocked report` has the claims' verdicts."
_FORMER_WORDS = {
    "verdict": {"supported": REPRODUCED, "not supported": NOT_REPRODUCED, "not tested": TOO_FEW},
    "printed_verdict": {"supported": HOLDS, "not supported": FAILS},
}


def decide_verdict(effect: Effect, part: Part) -> str:
    low, high = part.bounds
    if math.isnan(effect.low):
        return TOO_FEW
    if low < effect.low and effect.high < high:
        return COMPUTED if part.computed else REPRODUCED
    return NOT_REPRODUCED if effect.high < low or high < effect.low else INCONCLUSIVE


def combine_verdicts(verdicts: Iterable[str]) -> str:
    """Return a claim's verdict from those of its parts. One that is not reproduced is enough."""
    found = {*verdicts}
    if found == {REPRODUCED, TOO_FEW}:
        return IN_PART
    return min(found, key=VERDICTS.index)


@functools.cache
def _compute_observations(arguments: str) -> list[Observation]:
    values = json.loads(arguments)
    observations: list[Observation] = getattr(computed, values.pop("function"))(**values)
    return observations


def _is_as_published(paper: str, observation: Observation, frames: Frames) -> bool:
    pairs = zip(observation.pair, observation.runs, strict=True)
    return not any(list_differences(paper, cell, frames.runs.loc[run].to_dict()) for cell, run in pairs)


def _store_observations(observations: Sequence[Observation]) -> str:
    """Return observations as JSON. Each is named by its runs, or by what was computed."""
    rows = [
        {
            "case": one.case or " against ".join(map(str, one.runs)),
            "seed": one.seed,
            "values": [float(f"{value:.6g}") for value in one.values],
            "group": group,
        }
        for one, group in zip(observations, number_groups(observations), strict=True)
    ]
    return json.dumps(rows)


def judge_part(
    claim: Claim, name: str, frames: Frames, pairs: Sequence[Pair] | None = None, only_published: bool = False
) -> dict[str, Any]:
    """Judge a part of a claim by the runs in `frames`, of its own pairs of cells or of the given `pairs`.

    With `only_published`, runs count only if they are the published experiments. Returns the `COLUMNS`, and
    the observations of runs as `compared`.
    """
    part, config = claim.parts[name], claim.config
    if part.computed:
        compared, observed = [], _compute_observations(json.dumps(part.computed))
        is_fit = part.unit == "exponent"
        effect = computed.fit_exponent(observed, part.computed["sizes"]) if is_fit else average(part, observed)
    else:
        is_as_published = functools.partial(_is_as_published, config.paper, frames=frames)
        observed = comparisons.observe_runs(part, pairs or claim.pairs[name], frames)
        compared = observed = [*filter(is_as_published, observed)] if only_published else observed
        effect = average(part, observed, only_published or all(map(is_as_published, observed)))
    same = compare_cells([observation.pair for observation in compared], read_printed)
    return {
        "id": claim.id,
        "paper": config.paper,
        "claim": config.claim,
        "source": config.source,
        "conditions": " ".join(config.conditions.split()),
        "part": name,
        "statistic": part.says,
        "unit": part.unit,
        "verdict": decide_verdict(effect, part) if claim.is_judged or part.computed else NOT_JUDGED,
        "above": part.bounds[0],
        "below": part.bounds[1],
        "effect": effect.value,
        "low": effect.low,
        "high": effect.high,
        "pairs": len(compared),
        "n": effect.n,
        "printed_same": average(part, same).value,
        **dict(zip(PRINTED, _judge_printed(part, claim.pairs[name]), strict=True)),
        "observations": _store_observations(observed),
        "compared": compared,
    }


def _judge_printed(part: Part, pairs: Sequence[Pair]) -> tuple[float, int, int, str, str]:
    """Return `PRINTED`. The paper's cells are no sample of anything, so the mean on each data set has to hold."""

    def holds(effect: float) -> bool:
        return part.bounds[0] < round(effect, 9) < part.bounds[1]  # 94.1 - 93.1 is not quite 1

    if part.printed is not None:
        return part.printed, 0, 0, HOLDS if holds(part.printed) else FAILS, ""
    observations = compare_cells(pairs, read_printed)
    by_data: dict[str, list[Observation]] = {}
    for observation in observations:
        by_data.setdefault(observation.pair[0].settings.get("data.name", ""), []).append(observation)
    held = [holds(average(part, of_data).value) for of_data in by_data.values()]
    verdict = "" if not held else HOLDS if all(held) else MIXED if any(held) else FAILS
    count = sum(holds(average(part, [observation]).value) for observation in observations)
    return average(part, observations).value, len(observations), count, verdict, " ".join(part.refused.split())


def tabulate_verdicts(claims: Mapping[str, Claim], frames: Frames) -> pd.DataFrame:
    """Judge claims by those of their runs that are in `frames`; returns one row per part, with `COLUMNS`."""
    parts = [judge_part(claim, name, frames) for claim in claims.values() for name in claim.parts]
    return pd.DataFrame(parts, columns=list(COLUMNS))


def read(path: Path) -> pd.DataFrame:
    """Read the result of `tabulate_verdicts` from its CSV file, also one with the former words and no observations."""
    rows = pd.read_csv(path)
    if "observations" not in rows:
        rows = rows.assign(observations="[]")
    if missing := [name for name in COLUMNS if name not in rows]:
        raise DataError(f"{path}: has no column {missing[0]}; build the claims again")
    rows = rows.replace(_FORMER_WORDS)
    rows.loc[(rows["verdict"] == REPRODUCED) & (rows["pairs"] == 0), "verdict"] = COMPUTED
    rows.loc[(rows["verdict"] == TOO_FEW) & rows["low"].notna(), "verdict"] = NOT_JUDGED
    return rows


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


def describe_effect(part: Mapping[str, Any]) -> str:
    """Format our effect of a judged part, and say if its interval is borrowed from the paper's deviations."""
    text = format_interval(part["effect"], part["low"], part["high"], (part["above"], part["below"]))
    return f"{text}, borrowed" if _is_borrowed(part) else text


def _is_borrowed(part: Mapping[str, Any]) -> bool:
    return bool(part["pairs"] and part["n"] < FEWEST and not math.isnan(part["low"]))


def describe_part(part: Mapping[str, Any]) -> dict[str, Any]:
    """Return a judged part with texts: our effect (`interval`), the range (`claimed`) and the paper's (`printed`)."""
    low, high = part["above"], part["below"]
    claimed = f"< {high:g}" if math.isinf(low) else f"> {low:g}" if math.isinf(high) else f"{low:g} to {high:g}"
    pairs = f", as claimed in {part['printed_hold']} of {part['printed_pairs']}" if part["printed_pairs"] > 1 else ""
    failure = {MIXED: "; fails on some data sets", FAILS: "; fails"}.get(part["printed_verdict"], "")
    return {
        **part,
        "interval": describe_effect(part),
        "is_borrowed": _is_borrowed(part),
        "claimed": claimed.replace("-", "−"),
        "printed": f"{format_interval(part['printed_effect'])}{pairs}{failure}",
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
        cells.append((claim["id"], claim["claim"], "", "", "", "", ""))
        for part in parts:
            ours = part["interval"], str(part["pairs"] or NONE), part["claimed"], part["verdict"]
            cells.append(("", f"· {part['statistic']}", *ours, part["printed"]))
        refusals = dict.fromkeys(part["printed_refusal"] for part in parts)
        notes.append(" ".join(filter(None, [f"{claim['id']}: {claim['source']}.", claim["conditions"], *refusals])))
    return Table(HEADER, tuple(cells), (False,) * len(HEADER), tuple(notes), rows)


def as_text(rows: pd.DataFrame) -> str:
    """Format verdicts for a terminal: a line with each claim, followed by a line per part."""
    lines = [ONE_SCALE]
    for parts in group_by_claim(rows):
        lines.append("{id}  {claim}".format(**parts[0]))
        template = "      {verdict}: {statistic}: {interval}, pairs: {pairs}, claimed {claimed}; in the paper {printed}"
        lines += [template.format(**part) for part in parts]
    return "\n".join(lines)

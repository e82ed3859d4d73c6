"""Judges the papers' claims: effect, 95 % interval and verdict for every part of every claim.

Claims are defined in `configs/claims.yaml`. Each part of a claim compares a statistic of the claim's runs with a
threshold. A claim is supported if all its parts are. One refuted part is enough to refute it, so the tests that could
refute a part get Holm's correction for multiple testing. Parts marked as limits show how far the claim extends: they
are tested without this correction and do not affect the claim's verdict.

Each part is judged a second time, by the numbers that the paper prints (`printed`).
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Any

import pandas as pd

from unlocked.analysis import inference, printed, statistics
from unlocked.analysis.inference import FEWEST, LEVEL, Effect, Undefined
from unlocked.analysis.printed import NOT_SUPPORTED, SUPPORTED
from unlocked.analysis.statistics import Evidence, NotRun, RunMismatchError
from unlocked.errors import DataError, SettingError
from unlocked.items.frames import Frames
from unlocked.items.table import NONE, PUBLISHED, Table
from unlocked.planning.plan import Claim
from unlocked.planning.schema import Part
from unlocked.settings import flatten
from unlocked.store import migrations

INCONCLUSIVE = "inconclusive"
NOT_RUN = "not run"
NO_DIFFERENCE = "no difference"  # the effect lies within the margin around the threshold
FEW_SEEDS = "too few seeds"  # for a verdict, although the scale gives other claims enough
PIPELINE_CHECK = "pipeline check"  # the whole scale has too few; only shows that the statistic can be computed
NO_SUCH_RUNS = "this scale does not train the runs that the part compares"
LATER: dict[str, Any] = {  # columns that older tables lack, with the value of an empty cell
    "caveat": "",
    "printed_effect": math.nan,
    "printed_pairs": 0,
    "printed_hold": 0,
    "printed_verdict": "",
    "printed_note": "",
    "printed_refusal": "",
    "claim_printed_verdict": "",
}
COLUMNS = (
    "id",
    "paper",
    "kind",
    "part",
    "claim",
    "source",
    "statistic",
    "conditions",
    "effect",
    "low",
    "high",
    "n",
    "threshold",
    "p",
    "verdict",
    "reason",
    "claim_verdict",
    "unit",
    "limit",
    *LATER,
)
HEADER = ("id", "statement", "effect [95 % interval]", "seeds", "claimed", "verdict")
IN_THE_PAPER = f"cells{PUBLISHED}"  # header of the column with the verdicts on the paper's own numbers
KINDS = {  # prefix of a claim's sentence, by kind
    "published": "",
    "ours": "(ours) ",
    "others": "(another paper's) ",
    "check": "(check) ",
}
WORST_FIRST = (NOT_SUPPORTED, NOT_RUN, PIPELINE_CHECK, FEW_SEEDS, NO_DIFFERENCE, INCONCLUSIVE, SUPPORTED)


def get_bounds(part: Part) -> tuple[float, float]:
    """Return the lower and upper end of the range in which the effect should lie; one of them may be infinite."""
    if part.between is not None:
        return part.between[0], part.between[1]
    return -math.inf if part.above is None else part.above, math.inf if part.below is None else part.below


def format_threshold(part: Part) -> str:
    """Format a part's threshold, e.g. `< 1`, `> 0 (margin 0.3)` or `0.8 to 1.25`."""
    low, high = get_bounds(part)
    if math.isfinite(low) and math.isfinite(high):
        return f"{low:g} to {high:g}"
    side = f"< {high:g}" if math.isinf(low) else f"> {low:g}"
    return side if part.margin is None else f"{side} (margin {part.margin:g})"


def get_margins(part: Part) -> tuple[float, float] | None:
    """Return the range around the threshold in which an effect counts as no difference, or None without a margin.

    For ratios the margin is relative: the range is from threshold / (1 + margin) to threshold * (1 + margin).
    """
    if part.margin is None:
        return None
    edge = next(filter(math.isfinite, get_bounds(part)))
    if part.unit == "ratio":
        return edge / (1 + part.margin), edge * (1 + part.margin)
    return edge - part.margin, edge + part.margin


def decide_verdict(effect: Effect, part: Part, holds: float, fails: float, *, scale_seeds: int = 0) -> str:
    """Return the verdict on one part.

    `holds` and `fails` are the p-values of the tests that the effect lies inside and outside the claimed range; `fails`
    includes Holm's correction, except for limits. `scale_seeds` is the scale's usual number of seeds.
    """
    if effect.n < FEWEST:
        return PIPELINE_CHECK if scale_seeds < FEWEST else FEW_SEEDS
    if min(holds, fails) < LEVEL:
        return SUPPORTED if holds < fails else NOT_SUPPORTED
    return NO_DIFFERENCE if is_within_margin(effect, part) else INCONCLUSIVE


def is_within_margin(effect: Effect, part: Part) -> bool:
    """Check whether the effect lies significantly within the part's margin around the threshold."""
    same = get_margins(part)
    return effect.n >= FEWEST and same is not None and effect.inside(*same) < LEVEL


def combine_verdicts(verdicts: Iterable[str]) -> str:
    """Return a claim's verdict, which is the worst verdict of its parts."""
    return min(verdicts, key=WORST_FIRST.index, default=NOT_RUN)


def try_measuring_effect(part: Part, evidence: Evidence, more_seeds: Collection[int] = ()) -> tuple[Effect, str | None]:
    """Return a part's effect and None. If it cannot be computed, return an empty effect and the verdict.

    If some runs with `more_seeds` have no record, none of these seeds counts.
    """
    try:
        return statistics.measure_effect(part.statistic, evidence.among(part.runs), part.arguments), None
    except (NotRun, RunMismatchError) as problem:
        if more_seeds:
            first = ~evidence.frames.column("seed").isin(more_seeds)
            return try_measuring_effect(part, Evidence(evidence.frames.where(first)))
        return Effect(note=str(problem) if isinstance(problem, NotRun) else NO_SUCH_RUNS), NOT_RUN
    except Undefined as problem:
        return Effect(note=str(problem)), INCONCLUSIVE


def judge_claim(claim: Claim, evidence: Evidence) -> list[dict[str, Any]]:
    """Judge a claim; returns one dictionary per part, with those `COLUMNS` that describe parts, and `claim_verdict`."""
    effects = {name: try_measuring_effect(part, evidence, claim.more_seeds) for name, part in claim.parts.items()}
    alone = {name: effects[name][0].outside(*get_bounds(part)) for name, part in claim.parts.items()}
    must_hold = [name for name, part in claim.parts.items() if not part.limit]
    refuted = alone | dict(zip(must_hold, inference.adjust_by_holm([alone[name] for name in must_hold]), strict=True))
    rows = []
    for name, part in claim.parts.items():
        (effect, none) = effects[name]
        holds = effects[name][0].inside(*get_bounds(part))
        about: dict[str, Any] = {
            "part": name,
            "statistic": part.says,
            "unit": part.unit,
            "threshold": format_threshold(part),
        }
        about |= {"effect": effect.value, "low": effect.low, "high": effect.high, "n": effect.n, "p": holds}
        judged = none or decide_verdict(effect, part, holds, refuted[name], scale_seeds=len(claim.scale_seeds))
        about |= {"verdict": judged, "limit": part.limit}
        corrected = alone[name] < LEVEL <= refuted[name] and effect.n >= FEWEST
        about |= {"reason": explain_result(effect, part, corrected), "caveat": part.caveat}
        finding = printed.judge_part(part, claim.cells, *get_bounds(part))
        about |= {f"printed_{key}": value for key, value in vars(finding).items()}
        rows.append(about | {"printed_refusal": " ".join(part.printed.refused.split())})
    whole = combine_verdicts(row["verdict"] for row in rows if not row["limit"])
    return [row | {"claim_verdict": whole} for row in rows]


def explain_result(effect: Effect, part: Part, corrected: bool) -> str:
    """Return remarks on a part's result, or an empty string.

    They name problems with the effect, too few seeds, an effect that is smaller than the margin, and an interval that
    would refute the part if Holm's correction did not apply.
    """
    remarks = [effect.note]
    if 1 < effect.n < FEWEST:
        remarks.append(f"{effect.n} seeds, and a verdict needs {FEWEST}")
    if is_within_margin(effect, part):
        remarks.append("smaller than the margin")
    if corrected:
        remarks.append("refuted by its interval alone, not after Holm's correction over the parts")
    return "; ".join(filter(None, remarks))


def tabulate_verdicts(claims: Mapping[str, Claim], frames: Frames) -> pd.DataFrame:
    """Judge claims by those of their runs that are in `frames`; returns one row per part, with `COLUMNS`."""
    rows = []
    for name, claim in claims.items():
        config = claim.config
        parts = judge_claim(claim, Evidence.of(claim.runs, frames))
        about = {"id": name, "conditions": describe_conditions(claim)}
        about |= {key: getattr(config, key) for key in ("paper", "kind", "claim", "source")}
        theirs = (part["printed_verdict"] for part in parts if not part["limit"])
        about["claim_printed_verdict"] = min(theirs, key=printed.WORST_FIRST.index)
        rows += [about | part for part in parts]
    return pd.DataFrame(rows, columns=list(COLUMNS))


def describe_conditions(claim: Claim) -> str:
    """Return the claim's conditions as text, with the values that its runs have for the claim's `settings`."""
    stated = " ".join(f"{claim.config.conditions} {claim.config.note}".split())
    values = []
    runs = [flatten(run.identity()) for run in claim.runs.values()]
    for key in claim.config.settings if runs else ():
        present: set[Any] = {run[key] for run in runs if key in run}
        if not present:
            raise SettingError(f"configs/claims.yaml: {claim.id}.settings", key, "is not a setting of the claim's runs")
        texts = [f"{value:g}" if isinstance(value, float) else str(value) for value in sorted(present - {None})]
        if None in present:
            texts.insert(0, "none")
        values.append(f"{key} {', '.join(texts)}")
    return f"{stated} Settings: {'; '.join(values)}." if values else stated


def read(path: Path) -> pd.DataFrame:
    """Read the result of `tabulate_verdicts` from its CSV file; returns no rows if the file does not exist.

    Raises `DataError` if columns are missing or the file has a newer format.
    """
    if not path.is_file():
        return pd.DataFrame(columns=list(COLUMNS))
    numbers = ("effect", "low", "high", "printed_effect", "printed_pairs", "printed_hold")
    rows = pd.read_csv(path, keep_default_na=False, na_values=dict.fromkeys(numbers, ""))
    rows = _add_missing_columns(migrations.upgrade_table(rows, path, kind="published", p=math.nan, limit=False))
    if missing := [name for name in COLUMNS if name not in rows]:
        raise DataError(f"{path}: has no column {missing[0]}; delete it and build the claims again")
    return rows[list(COLUMNS)].assign(limit=rows["limit"].astype(str) == "True")  # an empty cell means False


def _add_missing_columns(rows: pd.DataFrame) -> pd.DataFrame:
    """Add the columns of `LATER` to stored verdicts, and fill their empty cells."""
    later = rows.reindex(columns=list(LATER)).astype(object)
    filled = {name: later[name].where(later[name].notna() & (later[name] != ""), LATER[name]) for name in LATER}
    return rows.assign(**{name: column.astype(type(LATER[name])) for name, column in filled.items()})


def read_bounds(asked: str) -> tuple[float, float]:
    """Parse a threshold such as `< 1` or `0.8 to 1.25` into its lower and upper bound."""
    match asked.split():
        case ["<", high, *_]:
            return -math.inf, float(high)
        case [">", low, *_]:
            return float(low), math.inf
    low, _, high = asked.partition(" to ")
    return float(low), float(high)


def format_interval(effect: float, low: float, high: float, asked: str = "") -> str:
    """Format an effect with its interval, e.g. `0.61 [0.58, 0.64]`, or a dash if there is no effect.

    Numbers have three significant digits. An end of the interval gets more if it would otherwise look equal to `asked`,
    a threshold as formatted by `format_threshold`.
    """
    if math.isnan(effect):
        return NONE
    # files store six digits: round to these first, so that saving a table does not change how it is printed
    effect, low, high = (float(f"{value:.6g}") for value in (effect, low, high))
    edges = {float(number) for number in re.findall(r"-?[\d.]+", asked.partition(" (")[0])}
    ends = "" if math.isnan(low) else f" [{format_distinct(low, edges)}, {format_distinct(high, edges)}]"
    return f"{effect:.3g}{ends}".replace("-", "−")


def format_distinct(value: float, edges: Collection[float]) -> str:
    """Format a number with three significant digits, or up to six if it would look equal to one of `edges`."""
    texts = (f"{value:.{digits}g}" for digits in range(3, 7))
    return next(text for text in texts if float(text) == value or float(text) not in edges)


def group_by_claim(rows: pd.DataFrame) -> list[list[dict[str, Any]]]:
    """Group the rows of `tabulate_verdicts` by claim, the papers' claims first.

    Adds as texts our effect (`interval`), the paper's (`printed`) and the threshold (`claimed`).
    """
    grouped: dict[str, list[dict[str, Any]]] = {}
    for part in _add_missing_columns(rows).to_dict("records"):
        part["interval"] = format_interval(part["effect"], part["low"], part["high"], part["threshold"])
        part["claimed"] = part["threshold"].replace("-", "−")
        part["printed"] = _format_printed(part)
        grouped.setdefault(part["id"], []).append(part)
    return sorted(grouped.values(), key=lambda parts: parts[0]["kind"] != "published")


def _format_printed(part: Mapping[str, Any]) -> str:
    """Format the effect in the paper's own numbers, e.g. `8.2, 37 of 41 pairs`; empty if it prints none."""
    if math.isnan(part["printed_effect"]):
        return ""
    pairs = f", {part['printed_hold']} of {part['printed_pairs']} pairs" if part["printed_pairs"] > 1 else ""
    return format_interval(part["printed_effect"], math.nan, math.nan) + pairs


def format_printed_verdict(part: Mapping[str, Any]) -> str:
    """Return the verdict on a part by the paper's own numbers, with the effect; empty if it prints nothing on it."""
    return ": ".join(filter(None, (part["printed_verdict"], part["printed"])))


def list_limits(parts: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the parts that show where a claim stops holding, if they were run."""
    return [part for part in parts if part["caveat"] and part["verdict"] != NOT_RUN]


def format_statement(part: dict[str, Any]) -> str:
    """Return the claim's sentence, with a prefix if it is not a claim of the papers."""
    return str(KINDS[part["kind"]] + part["claim"])


def _is_as_claimed(part: Mapping[str, Any]) -> bool:
    low, high = read_bounds(part["threshold"])
    return bool(low < part["effect"] < high)


def deciding_part(parts: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the first part that has the same verdict as its claim; limits are ignored.

    With too few seeds all parts have the same verdict, so one that speaks against the claim comes first.
    """
    must_hold = [part for part in parts if not part["limit"]]
    if must_hold[0]["claim_verdict"] == FEW_SEEDS:
        must_hold.sort(key=_is_as_claimed)
    return next((part for part in must_hold if part["verdict"] == part["claim_verdict"]), must_hold[0])


def describe_deciding_part(parts: list[dict[str, Any]]) -> dict[str, Any]:
    """Describe the part that decided a claim.

    If the claim has no verdict yet because parts were not run, those that were run decide, and `in_part` is set.
    """
    ran = [part for part in parts if part["verdict"] != NOT_RUN and not part["limit"]]
    if parts[0]["claim_verdict"] != NOT_RUN or not ran:
        return deciding_part(parts)
    verdict = combine_verdicts(part["verdict"] for part in ran)
    return deciding_part([part | {"claim_verdict": verdict, "in_part": True} for part in ran])


def as_table(rows: pd.DataFrame) -> Table:
    """Format verdicts as a table: a row per claim, followed by a row for each of its parts, limits last.

    Sources, conditions and remarks become notes. Parts with the same description and threshold are shown once; they
    occur, for example, if a scale has only one number of workers.
    """
    cells: list[tuple[str, ...]] = []
    notes = []
    for parts in group_by_claim(rows):
        claim = parts[0]
        parts = list({(label_part(part), part["claimed"]): part for part in parts}.values())
        parts.sort(key=lambda part: bool(part["limit"]))
        theirs = claim["claim_printed_verdict"] or NONE
        cells.append((claim["id"], format_statement(claim), "", "", "", claim["claim_verdict"], theirs))
        for part in parts:
            ours = (part["interval"], str(part["n"]), part["claimed"], part["verdict"])
            cells.append(("", label_part(part), *ours, format_printed_verdict(part) or NONE))
        notes.append(_write_note(parts))
    return Table((*HEADER, IN_THE_PAPER), tuple(cells), (False,) * (len(HEADER) + 1), tuple(notes), rows)


def _write_note(parts: list[dict[str, Any]]) -> str:
    """Return a claim's source and conditions, remarks on our results, and where the paper prints its own."""
    claim = parts[0]
    ran = [part for part in parts if part["verdict"] != NOT_RUN]  # otherwise the verdict is explanation enough
    reasons = "; ".join(f"{part['part']}: {part['reason']}" for part in ran if part["reason"])
    limits = sum(part["limit"] for part in parts)
    sentences = [f"{claim['id']}: {claim['source']}.", claim["conditions"]]
    if limits:
        sentences.append("All parts must hold except for the limits.")
    elif len(parts) > 1:
        sentences.append("All parts must hold.")
    if reasons:
        sentences.append(f"Note on {reasons}.")
    for part in parts:
        if part["printed_note"]:
            sentences += [f"Published on {part['part']}: {part['printed_note']}.", part["printed_refusal"]]
    return " ".join(filter(None, sentences))


def label_part(part: Mapping[str, Any]) -> str:
    """Return the label of a part's row in the table."""
    return f"· limit: {part['statistic']}" if part["limit"] else f"· {part['statistic']}"


def as_text(rows: pd.DataFrame) -> str:
    """Format verdicts for a terminal: a line with each claim and its verdict, followed by a line per part."""
    lines = []
    for parts in group_by_claim(rows):
        lines.append(f"{parts[0]['id']}  {parts[0]['claim_verdict']}: {format_statement(parts[0])}")
        for part in parts:
            text = "      {verdict}: {statistic}: {interval}, seeds: {n}, claimed {claimed}".format(**part)
            if part["limit"]:
                text += ", a limit"
            if part["reason"]:
                text += f" ({part['reason']})"
            if part["printed_verdict"]:
                text += f"; in the paper {format_printed_verdict(part)}"
            lines.append(text)
    return "\n".join(lines)

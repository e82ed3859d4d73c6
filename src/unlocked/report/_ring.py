"""Judges the claims on A²CiD²'s large ring by several setups, for the manual."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from unlocked._utils.units import plural
from unlocked.analysis import claims
from unlocked.analysis.statistics import Evidence, Settings, over_seeds
from unlocked.planning.plan import Claim
from unlocked.report.markdown import format_table
from unlocked.report.sources import Sources

METHODS = ({"method": "baseline", "rate": 1}, {"method": "acid", "rate": 1}, {"method": "baseline", "rate": 2})
CLAIMS = ("A7", "A2")
GAP = "share of the gap in training loss that A²CiD² closes (%)"


def gather_evidence(sources: Sources, item: str) -> Evidence:
    """Return an item's finished runs."""
    frames, _ = sources.gather(sources.plan.item(item).runs)
    return Evidence(frames)


def _keep_paired(evidence: Evidence, methods: Sequence[Settings]) -> Evidence:
    """Return the runs of those seeds that have all these methods."""
    frames = evidence.frames
    seeds = set.intersection(*(set(frames.select(**method).column("seed")) for method in methods))
    return Evidence(frames.where(frames.column("seed").isin(seeds)))


def measure_closed_gap(evidence: Evidence) -> float:
    """Return where one seed's A²CiD² ends, between the baseline (0) and twice its communication (100)."""
    baseline, accelerated, doubled = (evidence.value("train_loss", method) for method in METHODS)
    return 100 * (baseline - accelerated) / (baseline - doubled)


def judge_deciding_parts(claim: Claim, evidence: Evidence) -> list[dict[str, Any]]:
    """Return the parts that decide one of the `CLAIMS`, as in the table of verdicts."""
    deciding = [part for part in claim.parts.values() if not part.limit]
    compared = [{"rate": 1, **part.arguments[side]} for part in deciding for side in ("of", "to")]
    return [part for part in claims.judge_claim(claim, _keep_paired(evidence, compared)) if not part["limit"]]


def _format_effect(value: float, low: float, high: float, seeds: int, threshold: str = "") -> str:
    return f"{claims.interval_text(value, low, high, threshold)}, {plural(seeds, 'seed')}"


def _judge_setup(ring_claims: Iterable[Claim], evidence: Evidence) -> dict[tuple[str, str], str]:
    """Return effects with their seeds and verdicts, by what is measured and what is claimed."""
    complete = _keep_paired(evidence, METHODS)
    if complete.frames.runs.empty:
        return {}
    cells = {}
    for part in (part for claim in ring_claims for part in judge_deciding_parts(claim, evidence)):
        effect = _format_effect(part["effect"], part["low"], part["high"], part["n"], part["threshold"])
        verdict = "" if part["verdict"] == claims.FEW_SEEDS else f": {part['verdict']}"
        cells[part["statistic"].partition(", n = ")[0], part["threshold"]] = effect + verdict
    gap = over_seeds(measure_closed_gap, False, complete)
    return cells | {(GAP, "100"): _format_effect(gap.value, gap.low, gap.high, gap.n)}


def tabulate_setups(known: Mapping[str, Claim], setups: Mapping[str, Evidence]) -> str:
    """Return a Markdown table with a row for each deciding part of the `CLAIMS`, and a column for each setup."""
    columns = [_judge_setup((known[name] for name in CLAIMS), evidence) for evidence in setups.values()]
    keys = dict.fromkeys(key for column in columns for key in column)
    rows = [[*key, *(column.get(key, claims.NOT_RUN) for column in columns)] for key in keys]
    return format_table(["effect [95 % interval]", "claimed", *setups], rows)

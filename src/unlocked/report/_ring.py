"""Judges the claims on A²CiD²'s large ring by several setups, for the manual."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from unlocked.analysis import claims
from unlocked.analysis.statistics import Evidence, over_seeds
from unlocked.planning.plan import Claim
from unlocked.report.markdown import format_table
from unlocked.report.sources import Sources

CLAIMS = ("A7", "A2")
METHODS = ({"method": "baseline", "rate": 1}, {"method": "acid", "rate": 1}, {"method": "baseline", "rate": 2})
GAP = "share of the gap in training loss that A²CiD² closes (%)"


def gather_evidence(sources: Sources, item: str) -> Evidence:
    """Return an item's finished runs on the ring, of the seeds that have all `METHODS`."""
    frames, _ = sources.gather(sources.plan.item(item).runs)
    frames = frames.where(frames.column("graph") == "ring")
    seeds = frames.column("seed")
    return Evidence(frames.where(seeds.map(seeds.value_counts()) == len(METHODS)))


def measure_closed_gap(evidence: Evidence) -> float:
    """Return where one seed's A²CiD² ends, between the baseline (0) and twice its communication (100)."""
    baseline, accelerated, doubled = (evidence.value("train_loss", method) for method in METHODS)
    return 100 * (baseline - accelerated) / (baseline - doubled)


def judge_deciding_parts(claim: Claim, evidence: Evidence) -> list[dict[str, Any]]:
    """Return the parts that decide a claim, as in the table of verdicts."""
    parts = [part for part in claims.judge_claim(claim, evidence) if not part["limit"]]
    verdict = claims.combine_verdicts(part["verdict"] for part in parts)
    return [part | {"claim_verdict": verdict} for part in parts]


def _judge_setup(ring_claims: Iterable[Claim], evidence: Evidence) -> dict[tuple[str, str], str]:
    """Return effects with their verdicts, by what is measured and what is claimed."""
    if evidence.frames.runs.empty:
        return {}
    cells = {}
    for part in (part for claim in ring_claims for part in judge_deciding_parts(claim, evidence)):
        effect = claims.interval_text(part["effect"], part["low"], part["high"], part["threshold"])
        cells[part["statistic"].partition(", n = ")[0], part["threshold"]] = f"{effect}: {part['verdict']}"
    gap = over_seeds(measure_closed_gap, False, evidence)
    return cells | {(GAP, "100"): claims.interval_text(gap.value, gap.low, gap.high), ("seeds", ""): str(gap.n)}


def tabulate_setups(known: Mapping[str, Claim], setups: Mapping[str, Evidence]) -> str:
    """Return a Markdown table with a row for each deciding part of the `CLAIMS`, and a column for each setup."""
    columns = [_judge_setup((known[name] for name in CLAIMS), evidence) for evidence in setups.values()]
    keys = dict.fromkeys(key for column in columns for key in column)
    rows = [[*key, *(column.get(key, claims.NOT_RUN) for column in columns)] for key in keys]
    return format_table(["effect [95 % interval]", "claimed", *setups], rows)

"""Verdicts on claims, kept for programs written for 0.1.0. New code uses `unlocked.analysis.claims`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import pandas as pd

from unlocked.analysis import claims as today
from unlocked.analysis.claims import COLUMNS, bounds, conditions, threshold
from unlocked.analysis.claims import combine_verdicts as combined
from unlocked.planning.plan import Claim
from unlocked.store import record

__all__ = ["COLUMNS", "as_text", "bounds", "combined", "conditions", "table", "threshold"]


def table(claims: Mapping[str, Claim], records: Iterable[record.Record]) -> pd.DataFrame:
    """Judge all claims by run records. Returns one row per part of a claim."""
    return today.table(claims, record.to_frames(records))


def as_text(found: pd.DataFrame) -> str:
    """Format the result of `table` for a terminal."""
    return today.as_text(found)

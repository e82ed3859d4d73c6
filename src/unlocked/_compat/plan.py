"""The plan, kept for programs written for 0.1.0. New code uses `unlocked.planning.plan` and `run.estimate()`."""

from __future__ import annotations

from unlocked.papers.run import CostEstimate, Run
from unlocked.planning.plan import CLAIMS, Claim, Item, Need, Plan

__all__ = ["CLAIMS", "Batch", "Claim", "Estimate", "Item", "Need", "Plan", "estimate"]


def estimate(run: Run) -> CostEstimate:
    """Return `run.estimate()`."""
    return run.estimate()

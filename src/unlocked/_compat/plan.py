"""The plan, kept for programs written for 0.1.0. New code uses `unlocked.planning.plan` and `run.estimate()`."""

from __future__ import annotations

from unlocked.papers.run import CostEstimate as Estimate
from unlocked.papers.run import Run
from unlocked.planning.plan import CLAIMS, Claim, Item, Plan
from unlocked.planning.plan import Job as Batch
from unlocked.planning.schema import Need

__all__ = ["CLAIMS", "Batch", "Claim", "Estimate", "Item", "Need", "Plan", "estimate"]


def estimate(run: Run) -> Estimate:
    """Return `run.estimate()`."""
    return run.estimate()

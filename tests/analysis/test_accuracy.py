"""Tests the rule by which one seed meets a published accuracy."""

import math

import pytest

from unlocked.analysis.accuracy import MET, MISSED, NOT_JUDGED, judge_accuracy
from unlocked.items.cell import TableCell


@pytest.mark.parametrize(
    ("percent", "verdict"), [(82.29, MISSED), (82.3, MET), (84.7, MET), (84.71, MISSED), (math.nan, MISSED)]
)
def test_a_seed_meets_a_mean_within_three_deviations(percent, verdict):
    assert judge_accuracy(percent, TableCell("table_10", {}, "accuracy", "83.5", "0.4", 4)) == verdict


@pytest.mark.parametrize(("deviation", "repeats"), [("", None), ("", 4), ("0.4", 3)])
def test_other_published_values_are_not_judged(deviation, repeats):
    assert judge_accuracy(83.5, TableCell("table_10", {}, "accuracy", "83.5", deviation, repeats)) == NOT_JUDGED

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


@pytest.mark.parametrize(
    ("percent", "deviation", "verdict"),
    [
        (92.5, "0.01", MET),
        (92.49, "0.01", MISSED),
        (93.51, "0.1", MISSED),
        (93.6, "0.20", MET),
        (93.61, "0.20", MISSED),
    ],
)
def test_a_mean_of_three_runs_is_also_met_within_half_a_point(percent, deviation, verdict):
    assert judge_accuracy(percent, TableCell("table_4", {}, "accuracy", "93.00", deviation, 3)) == verdict


def test_a_mean_of_four_runs_is_not():
    assert judge_accuracy(93.4, TableCell("table_8", {}, "accuracy", "93.0", "0.1", 4)) == MISSED


@pytest.mark.parametrize(("deviation", "repeats"), [("", None), ("", 4), ("0.4", None)])
def test_other_published_values_are_not_judged(deviation, repeats):
    assert judge_accuracy(83.5, TableCell("table_10", {}, "accuracy", "83.5", deviation, repeats)) == NOT_JUDGED

"""Tests that run ids, shipped numbers and the results of trainings are those that `pins.py` wrote down."""

import pins
import pytest

from scales import read_plan
from unlocked import revision
from unlocked.planning.sheet import SCALES


@pytest.mark.parametrize("scale", SCALES)
def test_runs_keep_their_ids(scale):
    assert pins.describe_runs(read_plan(scale)) == pins.read_pins("runs")[scale]


def test_shipped_numbers_are_unchanged():
    assert pins.describe_numbers() == pins.read_pins("numbers")


@pytest.mark.parametrize("name", pins.list_trainings())
def test_trainings_keep_their_results(name):
    assert pins.find_changed_metrics(pins.train_golden(name), pins.read_pins("trainings")[name]) == []


def test_the_checksums_are_those_of_the_files_that_train():
    assert not revision.find_edits(), "after an edit of these files, run: python tests/pinned/pins.py trainings"

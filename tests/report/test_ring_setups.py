"""Tests the table of the ring's setups against the shipped tables of runs."""

import pandas as pd
import pytest
import scipy.stats

from fakes import fake_record
from unlocked.planning.shipped_files import PARTIAL
from unlocked.report.evidence import plan_scale
from unlocked.report.ring_setups import list_ring_setups
from unlocked.report.sources import FIGURES, Sources

RUNS = pd.concat(
    pd.read_csv(folder / "runs.csv", index_col="run") for folder in (PARTIAL / "paper", FIGURES / "photographs")
)


@pytest.fixture(scope="module")
def setups(tmp_path_factory):
    nothing = tmp_path_factory.mktemp("nothing")
    scales = (Sources(plan_scale(name), nothing, nothing) for name in ("paper", "photographs"))
    return [setup for sources in scales for setup in list_ring_setups(sources)]


def list_pairs(part):
    return [observation.runs for observation in part["compared"]]


def test_every_shipped_run_of_acid_on_the_ring_is_in_one_row(setups):
    shipped = RUNS[RUNS.index.str.startswith("acid-ring-n64-r1-") & (RUNS["data"] == "cifar10")]
    shown = [acid for setup in setups for acid, _ in list_pairs(setup.parts[0])]
    assert sorted(shown) == sorted(shipped.index)


def test_a_row_has_the_means_and_the_paired_interval_of_its_runs(setups):
    with_interval = [setup for setup in setups if len(setup.seeds) >= 3]
    assert with_interval
    for setup in with_interval:
        gain = setup.parts[0]
        acid, baseline = (RUNS.loc[[*names]] for names in zip(*list_pairs(gain), strict=True))
        assert acid["seed"].tolist() == baseline["seed"].tolist() == setup.seeds
        assert acid["group"].nunique() == baseline["group"].nunique() == 1
        ours, theirs = 100 * acid["test_accuracy"], 100 * baseline["test_accuracy"]
        assert setup.accuracies["A²CiD²"] == f"{ours.mean():.1f} ± {ours.std():.1f}"
        assert setup.accuracies["async. baseline"] == f"{theirs.mean():.1f} ± {theirs.std():.1f}"
        assert (gain["low"], gain["high"]) == pytest.approx(scipy.stats.ttest_rel(ours, theirs).confidence_interval())


def test_compared_runs_differ_only_in_what_the_baseline_does_not_feel(setups):
    planned = plan_scale("paper").possible_runs | plan_scale("photographs").possible_runs
    pairs = [pair for setup in setups for part in setup.parts for pair in list_pairs(part) if pair[0] in planned]
    reads = set()
    for acid, baseline in ([planned[name].identity() for name in pair] for pair in pairs):
        assert {key for key in baseline if baseline[key] != acid[key]} <= {"method", "rate", "gradient_read"}
        reads.add(tuple(run.get("gradient_read", "event") for run in (acid, baseline)))
    assert reads == {("stored", "stored"), ("stored", "event"), ("event", "event"), ("start", "start")}


def test_own_runs_make_a_row_once_they_can_be_compared(tmp_path):
    plan = plan_scale("paper")
    acid, baseline = (
        next(
            run
            for run in map(plan.possible_runs.get, plan.item("acid_learning_rate").possible_runs)
            if (run.method, run.get("graph"), run.get("rate"), run.optim.lr) == (method, "ring", 1, 0.05)
        )
        for method in ("acid", "baseline")
    )
    counts = []
    for run in (None, acid, baseline):
        if run:
            fake_record(run, tmp_path, ["test_accuracy", "train_loss"])
        counts.append(len([*list_ring_setups(Sources(plan, tmp_path, tmp_path))]))
    assert counts[1:] == [counts[0], counts[0] + 1]

"""Tests how claims are judged: by hand, against other libraries, and on the papers' own numbers."""

import math
from dataclasses import replace
from unittest import mock

import numpy as np
import pandas as pd
import pytest
import scipy

from scales import read_plan
from unlocked.analysis import claims, comparisons
from unlocked.analysis.inference import Effect, summarise
from unlocked.errors import SettingError
from unlocked.items.cell import TableCell
from unlocked.items.frames import Frames
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Claim
from unlocked.planning.schema import ClaimConfig, Part
from unlocked.settings import build
from unlocked.store.record import to_frames

AHEAD = Part(cells={"item": ["table"]}, of={"guess": "local"}, to={"guess": "random"}, above=0)
NOTHING = to_frames([])


def judge(accuracies, part=AHEAD, deviation="", diverged=(), as_published=False, **options):
    """Judge a part on cells, which are given as {(guess, net, auxiliary): the accuracies of its seeds}."""
    cells, runs = [], {}
    for number, (key, values) in enumerate(accuracies.items()):
        settings = dict(zip(("guess", "net", "auxiliary"), key, strict=False))
        names = tuple(f"{number}-{seed}" for seed in range(len(values)))
        cells.append(TableCell("table", settings, "accuracy", str(values[0]), deviation, 4, names, names))
        for seed, (name, value) in enumerate(zip(names, values, strict=True)):
            runs[name] = {
                "seed": seed,
                "test_accuracy": value / 100,
                "diverged": name in diverged,
                "data.name": "digits",
            }
    claim = Claim("X", ClaimConfig(paper="acid"), {"p": part}, {"p": part.find_pairs(cells)}, **options)
    frames = Frames(pd.DataFrame.from_dict(runs, orient="index"), NOTHING.history)
    with mock.patch.object(claims, "_is_as_published", return_value=as_published):
        return claims.describe_part(claims.judge_part(claim, "p", frames))


def test_one_pair_with_seeds_has_the_interval_of_a_paired_t_test():
    local, random = [80, 83, 81, 86], [70, 75, 74, 72]
    row = judge({("local", 8): local, ("random", 8): random})
    assert (row["low"], row["high"]) == pytest.approx(tuple(scipy.stats.ttest_rel(local, random).confidence_interval()))
    assert (row["effect"], row["pairs"], row["verdict"]) == (pytest.approx(9.75), 4, claims.REPRODUCED)


def test_our_runs_and_printed_values_get_the_same_effect():
    cells = {(guess, net): [50 + net * (guess == "local")] for guess in ("local", "random") for net in (2, 4, 12)}
    row = judge(cells)
    assert row["effect"] == pytest.approx(row["printed_effect"]) == pytest.approx(row["printed_same"]) == 6
    assert (row["printed_pairs"], row["printed_hold"], row["printed_verdict"]) == (3, 3, claims.HOLDS)


def test_pairs_that_share_a_run_are_no_independent_evidence():
    cells = {("local", 8, kind): [value] for kind, value in (("cnn", 40), ("mlp", 41), ("linear", 42))}
    row = judge(cells | {("random", 8): [70]})
    assert (row["pairs"], row["n"], row["effect"], row["verdict"]) == (3, 1, pytest.approx(-29), claims.TOO_FEW)


def test_a_clustered_interval_of_equal_groups_is_that_of_their_means():
    values = np.random.default_rng(0).normal(size=(5, 3))
    clustered = summarise(values.ravel().tolist(), np.repeat(range(5), 3).tolist())
    assert vars(clustered) == pytest.approx(vars(summarise(values.mean(1).tolist())))


def test_the_interval_covers_the_true_mean_as_often_as_it_says():
    draws = np.random.default_rng(1)
    samples = (draws.normal(size=(4, 1)) + draws.normal(size=(4, 3)) for _ in range(2000))
    effects = [summarise(sample.ravel().tolist(), np.repeat(range(4), 3).tolist()) for sample in samples]
    assert np.mean([effect.low < 0 < effect.high for effect in effects]) == pytest.approx(0.95, abs=0.015)


def test_one_pair_counts_at_the_papers_setting_by_the_published_deviations():
    cells = {("local", 8): [60], ("random", 8): [50]}
    row = judge(cells, deviation="1", as_published=True)
    assert (row["high"] - 10, row["verdict"]) == (
        pytest.approx(math.sqrt(2) * scipy.stats.t.ppf(0.975, 3)),
        "reproduced",
    )
    assert row["is_borrowed"]
    assert not judge({("local", 8): [60, 61, 63], ("random", 8): [50] * 3}, as_published=True)["is_borrowed"]
    assert judge(cells, deviation="5", as_published=True)["verdict"] == claims.INCONCLUSIVE
    assert judge(cells, deviation="1")["verdict"] == judge(cells, as_published=True)["verdict"] == "too few runs"


@pytest.mark.parametrize(("seeds", "verdict"), [(2, claims.TOO_FEW), (3, claims.NOT_REPRODUCED)])
def test_too_little_evidence_refutes_nothing(seeds, verdict):
    cells = {("local", 8): [10, 11, 10.5][:seeds], ("random", 8): [90, 90, 90][:seeds]}
    assert judge(cells)["verdict"] == verdict
    assert judge(cells, is_judged=False)["verdict"] == claims.NOT_JUDGED


def test_a_run_that_diverged_has_the_accuracy_of_guessing():
    assert judge({("local", 8): [90], ("random", 8): [50]}, diverged=["0-0"])["effect"] == pytest.approx(10 - 50)


def test_ratios_are_averaged_on_their_logarithms():
    part = replace(AHEAD, measure="minutes")
    values = {("local", 1): 8, ("random", 1): 1, ("local", 2): 1, ("random", 2): 2}
    cells = [
        TableCell("table", {"guess": guess, "net": net}, "minutes", str(value))
        for (guess, net), value in values.items()
    ]
    observed = comparisons.compare_cells(part.find_pairs(cells), comparisons.read_printed)
    assert comparisons.average(part, observed).value == pytest.approx(2)


@pytest.mark.parametrize(
    ("low", "high", "verdict"),
    [(0.1, 0.4, "reproduced"), (-0.1, 0.4, "inconclusive"), (0.1, 0.6, "inconclusive"), (0.6, 0.9, "not reproduced")],
)
def test_a_range_has_to_hold_the_whole_interval(low, high, verdict):
    assert claims.decide_verdict(Effect((low + high) / 2, low, high), Part(above=0, below=0.5)) == verdict


@pytest.mark.parametrize(
    ("parts", "whole"),
    [
        (["reproduced", "too few runs"], "reproduced in part"),
        (["reproduced", "too few runs", "inconclusive"], "inconclusive"),
        (["reproduced", "not reproduced", "too few runs"], "not reproduced"),
        (["too few runs"], "too few runs"),
    ],
)
def test_a_claim_has_the_verdict_of_its_worst_part(parts, whole):
    assert claims.combine_verdicts(parts) == whole


@pytest.fixture(scope="module")
def without_runs():
    return claims.tabulate_verdicts(read_plan("paper").claims, NOTHING).set_index(["id", "part"], drop=False)


def test_without_runs_only_computed_claims_have_a_verdict(without_runs):
    assert {*without_runs.query("verdict != 'too few runs'")["id"]} == {"A5", "A13", "A14"}
    assert without_runs.loc["A14", "star"]["effect"] == pytest.approx(-0.5, abs=1e-3)


def test_the_papers_own_numbers(without_runs):
    """The gains of A²CiD² in tables 4 and 5, and the counts of pairs in the other paper."""
    assert without_runs.loc["A7", "accuracy"]["printed_effect"] == pytest.approx(1.89, abs=0.005)
    counted = without_runs[["printed_hold", "printed_pairs"]]
    assert [counted.loc[key].tolist() for key in (("B9", "local"), ("B11", "local_guess"))] == [[49, 51], [2, 12]]


def test_exactly_the_parts_that_the_papers_numbers_fail_say_so(without_runs):
    fails = without_runs["printed_verdict"].isin([claims.MIXED, claims.FAILS])
    assert fails.any()
    assert fails.equals(without_runs["printed_refusal"] != "")


def test_a_stored_table_is_shown_as_a_new_one(without_runs, tmp_path):
    without_runs.to_csv(tmp_path / "verdicts.csv", index=False, float_format="%.6g")
    assert claims.as_text(claims.read(tmp_path / "verdicts.csv")) == claims.as_text(without_runs.reset_index(drop=True))


def test_a_table_with_the_former_words_opens(tmp_path):
    new = claims.read(ROOT / "paper_figures" / "photographs" / "claims" / "verdicts.csv")
    words = dict.fromkeys([claims.REPRODUCED, claims.COMPUTED, claims.HOLDS], "supported")
    words |= {claims.NOT_REPRODUCED: "not supported", claims.FAILS: "not supported", claims.TOO_FEW: "not tested"}
    new.replace(words).drop(columns="observations").to_csv(tmp_path / "verdicts.csv", index=False)
    assert claims.as_text(claims.read(tmp_path / "verdicts.csv")) == claims.as_text(new)


@pytest.mark.parametrize("part", [{}, {"above": 1, "below": 0}, {"below": "low"}, {"above": 0, "measure": "luck"}])
def test_parts_that_cannot_be_judged_are_refused(part):
    with pytest.raises(SettingError):
        build(Part, part)


def test_an_end_of_an_interval_does_not_look_like_the_threshold():
    assert claims.format_interval(0.95, -0.9, 0.99996, [1]) == "0.95 [−0.9, 0.99996]"

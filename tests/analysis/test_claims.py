"""Tests claims: every statistic and verdict on synthetic runs, the columns of verdicts, and the table and figure."""

import functools
import itertools
import json
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import scipy.stats

from fakes import load_context
from unlocked import cli
from unlocked.analysis import claims, inference, power, statistics, verdict_items
from unlocked.analysis.claims import INCONCLUSIVE, NO_DIFFERENCE, NOT_RUN, NOT_SUPPORTED, PIPELINE_CHECK, SUPPORTED
from unlocked.analysis.inference import Effect, Undefined
from unlocked.analysis.statistics import Evidence, NotRun
from unlocked.errors import SettingError
from unlocked.forward_gradient import guesses
from unlocked.items import latex
from unlocked.items.frames import Frames
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import config
from unlocked.planning.plan import Claim, Plan
from unlocked.planning.schema import UNITS, ClaimConfig, Part
from unlocked.report.build import build
from unlocked.settings import flatten
from unlocked.store.record import HISTORY


@dataclass(frozen=True)
class Ran:
    """A run with its final metrics, and with the values of metrics over time, keyed by metric and index.

    Successive values are one unit of time apart.
    """

    run: Run
    series: Mapping[tuple[str, int], list[float]]
    final: Mapping[str, float]
    status: str | None = "completed"  # None: there is no record


def frames(*ran: Ran) -> Frames:
    """Return the data frames of the runs that have a record."""
    there = [one for one in ran if one.status]
    runs = [{"status": one.status, "diverged": one.status == "diverged", **one.final} for one in there]
    history = [
        (one.run.id, k, float(k), float(k), 0.0, metric, index, value)
        for one in there
        for (metric, index), values in one.series.items()
        for k, value in enumerate(values)
    ]
    ids = pd.Index([one.run.id for one in there], dtype=str)
    return Frames(pd.DataFrame(runs, index=ids), pd.DataFrame(history, columns=["run", *HISTORY]).astype(HISTORY))


def evidence(*ran: Ran) -> Evidence:
    return Evidence.of({one.run.id: one.run for one in ran}, frames(*ran))


def effect(name: str, ran: list[Ran], **arguments: Any) -> Effect:
    return statistics.measure_effect(name, evidence(*ran), arguments)


@functools.cache
def bases(paper: str) -> config.RunFactory:
    return config.RunFactory(PAPERS[paper], config.load_scale("quick"), {})


def make(series: Any = None, final: Any = None, *, paper: str = "acid", **settings: Any) -> Ran:
    """Return a run of the quick scale with these settings, whose names have double underscores instead of dots."""
    run = bases(paper).run({key.replace("__", "."): value for key, value in settings.items()})
    return Ran(run, series or {}, final or {})


def pairs(*values: tuple[float, float], **settings: Any) -> list[Ran]:
    """Return a baseline and an A²CiD² run per pair of consensus distances, with seeds 0, 1, ..."""
    return [
        make({("consensus_distance", -1): [99.0, value, value, value]}, method=method, seed=seed, **settings)
        for seed, pair in enumerate(values)
        for method, value in zip(("baseline", "acid"), pair, strict=True)
    ]


def finals(metric: str, *cases: tuple[tuple[float, ...], dict[str, Any]]) -> list[Ran]:
    """Return runs with a final metric: for every case, one run per value, with these settings and seeds 0, 1, ..."""
    return [make(final={metric: x}, seed=s, **own) for values, own in cases for s, x in enumerate(values)]


def claim_of(ran: list[Ran], parts: int = 1, **changes: Any) -> Claim:
    """Return a claim about these runs whose parts are copies of `PART` with changes."""
    part = replace(PART, **changes)
    own = ClaimConfig("acid", claim="It falls.", source="abstract", conditions="Ring.")
    return Claim("A1", own, {f"part {k}": part for k in range(parts)}, {one.run.id: one.run for one in ran})


def judge(ran: list[Ran], **changes: Any) -> list[dict[str, Any]]:
    """Judge a claim made by `claim_of`, and return its parts."""
    return claims.judge_claim(claim_of(ran, **changes), evidence(*ran))


def losses(values: list[float], **settings: Any) -> list[Ran]:
    return [make({("train_loss", -1): values}, seed=seed, **settings) for seed in (0, 1)]


ACID = {"method": "acid"}
BASELINE = {"method": "baseline"}
OF_ACID: dict[str, Any] = {"measure": "consensus_distance", "of": ACID, "to": BASELINE}
PART = Part(says="distance", statistic="ratio", arguments=OF_ACID, below=1.0)
TIMES: dict[str, Any] = {"measure": "time_to_loss", "of": {"method": "allreduce"}, "to": BASELINE}


def within() -> list[Ran]:
    a, b = (f"expected_error/random/{space}" for space in ("activity", "weight"))
    series = [{(a, 0): [7.0, 1.0], (a, 1): [7, 100], (b, 0): [7, 4.0], (b, 1): [1, last]} for last in (100.0, 400.0)]
    return [make(own, paper="forward_gradient", study="estimator_error", seed=seed) for seed, own in enumerate(series)]


def aligned() -> list[Ran]:
    a, b = (f"alignment/{guess}/weight" for guess in ("local", "ntk"))
    series = [{(a, 0): [0.0, 0.5], (a, 1): [9, last], (b, 0): [9, 0.1], (b, 1): [0, 0.2]} for last in (0.6, 0.8)]
    return [make(own, paper="forward_gradient", study="estimator_error", seed=seed) for seed, own in enumerate(series)]


def cosines() -> list[Ran]:
    return [
        make({("cosine", 0): [9, 9, a, a], ("cosine", 1): [9, 9, a, b]}, paper="forward_gradient", guess=guess, seed=s)
        for guess, values in {"local": ((0.5, 0.7), (0.6, 0.8)), "ntk": ((0.1, 0.3),) * 2}.items()
        for s, (a, b) in enumerate(values)
    ]


def stragglers() -> list[Ran]:
    waits = {(0, "allreduce"): 2, (0, "baseline"): 0, (1, "allreduce"): 14, (1, "baseline"): 0}
    cases = [({"clock__slow_workers": slow, "method": method}, wait) for (slow, method), wait in waits.items()]
    return [one for own, wait in cases for one in losses([1.0] * (2 + wait) + [0.0], clock__law="gamma", **own)]


def ranked() -> list[Ran]:
    """Return runs with 4, 8, 16 and 32 workers. The second metric ranks the first two in the wrong order."""
    values = {4: (1, 2, 0.1), 8: (2, 1, 0.2), 16: (3, 3, 0.3), 32: (4, 4, 0.4)}
    keys = ("test_accuracy", "worker_test_accuracy_mean", "test_loss")
    return [
        make(final=dict(zip(keys, own, strict=True)), workers=n, seed=s) for s in (0, 1) for n, own in values.items()
    ]


def by_workers() -> list[Ran]:
    accuracies = {(4, "baseline"): 0.4, (4, "acid"): 0.5, (16, "baseline"): 0.2, (16, "acid"): 0.6}
    return finals("test_accuracy", *(((x, x), {"workers": n, "method": m}) for (n, m), x in accuracies.items()))


def probed() -> list[Ran]:
    series = {("probe_train_loss", block): [9.0, last] for block, last in enumerate((0.8, 5.0, 1.4))}
    return [make(series, paper="forward_gradient", guess="random", seed=seed) for seed in (0, 1)]


Case = tuple[str, Callable[[], list[Ran]], dict[str, Any], float]
EFFECTS: dict[str, Case] = {
    "within a run: the geometric mean over blocks, of the last evaluation alone": (
        "ratio",
        within,
        {"of": {}, "to": {}, "measure": "error_random_activity", "against": "error_random_weight"},
        math.sqrt(0.5 * 0.25),
    ),
    "two measures of a run: the difference of the means over blocks, of the last evaluation alone": (
        "difference",
        aligned,
        {"measure": "alignment_local_weight", "against": "alignment_ntk_weight", "of": {}, "to": {}},
        0.45,
    ),
    "cosines: the mean over blocks and the second half": (
        "difference",
        cosines,
        {"measure": "cosine", "of": {"guess": "local"}, "to": {"guess": "ntk"}},
        0.45,
    ),
    "a slope is an exponent, here -1/2 and -1/4": (
        "ratio_slope",
        lambda: [one for n in (4, 16, 64) for one in pairs((1, n**-0.5), (1, n**-0.25), workers=n)],
        OF_ACID | {"along": "workers"},
        -0.375,
    ),
    "rank correlation: all pairs in order, minus five of six and one not": (
        "rank_correlation",
        ranked,
        {
            "measure": "test_accuracy",
            "minus": "worker_test_accuracy",
            "to": "test_loss",
            "runs": [{"workers": n} for n in (4, 8, 16, 32)],
        },
        1 - 4 / 6,
    ),
    "rank correlation: all pairs in order": (
        "rank_correlation",
        ranked,
        {"measure": "test_accuracy", "to": "test_loss", "runs": [{"workers": n} for n in (4, 8, 16, 32)]},
        1.0,
    ),
    "times to 2 % above the higher of the two lowest losses, interpolated": (
        "ratio",
        lambda: losses([3.0, 1.8, 1.0, 0.2], **BASELINE) + losses([3.0, 2.5, 2.0, 1.5, 1.0], method="allreduce"),
        TIMES,
        (3 + 0.48 / 0.5) / (1 + 0.78 / 0.8),
    ),
    "the mean difference over pairs that agree in the number of workers": (
        "mean_difference",
        by_workers,
        {"measure": "test_accuracy", "of": ACID, "to": BASELINE, "over": ["workers"]},
        (10 + 40) / 2,
    ),
    "the geometric mean of the ratios of such pairs": (
        "mean_ratio",
        by_workers,
        {"measure": "test_accuracy", "of": ACID, "to": BASELINE, "over": ["workers"]},
        math.sqrt(1.25 * 3),
    ),
    "the largest against the smallest value of a setting, method by method": (
        "mean_difference",
        by_workers,
        {"measure": "test_accuracy", "along": "workers", "over": ["method"]},
        (10 - 20) / 2,
    ),
    "the last block minus the first, in the second half": (
        "level",
        cosines,
        {"measure": "cosine_rise", "of": {"guess": "local"}},
        0.1,
    ),
    "the probes' last loss, on the last block divided by the first": (
        "level",
        probed,
        {"measure": "probe_loss_growth", "of": {}},
        1.75,
    ),
    "a ratio of times that grows from two to eight by a straggler": (
        "ratio_growth",
        stragglers,
        TIMES | {"before": {"clock.slow_workers": 0}, "after": {"clock.slow_workers": 1}},
        4.0,
    ),
}


@pytest.mark.parametrize("case", EFFECTS)
def test_effects(case: str) -> None:
    name, runs, arguments, expected = EFFECTS[case]
    mean = effect(name, runs(), **arguments)
    assert (mean.value, mean.n) == (pytest.approx(expected, abs=0.01 if "cosine" in case else None), 2)


def test_effects_without_a_value_are_said_to_be_so() -> None:
    """A slope through one point, a loss reached at the start, and a value without a logarithm raise `Undefined`."""
    with pytest.raises(Undefined, match="two values of workers"):
        effect("ratio_slope", pairs((1.0, 0.5)), **OF_ACID, along="workers")
    with pytest.raises(Undefined, match=r"is at .* from the start"):
        effect("ratio", losses([0.2, 0.2], **BASELINE) + losses([1.0, 0.2], method="allreduce"), **TIMES)
    for value in (0.0, math.inf, math.nan):
        with pytest.raises(Undefined, match="effects are"):
            inference.summarise([value, 1.0], log=True)


@pytest.mark.parametrize(("quantity", "power"), [("chi1", 2.0), ("root", 1.0)])
def test_exponents_of_graphs_have_the_interval_of_their_fit(quantity: str, power: float) -> None:
    """On the ring, chi1 grows as n² and sqrt(chi1 chi2) as n, nearly in a straight line. No run is needed."""
    fit = effect("graph_exponent", [], graph="ring", quantity=quantity, sizes=[16, 32, 64, 128])
    assert fit.value == pytest.approx(power, abs=0.03)
    assert fit.low < fit.value < fit.high < fit.low + 0.1
    # the factor is that of a 95 % t interval with 2 degrees of freedom
    assert (fit.high - fit.value, fit.value - fit.low) == pytest.approx((4.302653 * fit.error,) * 2)
    assert (fit.n, fit.note) == (4, "interval of a fit; seeds: graph sizes")


def test_the_time_of_all_reduce_is_that_of_the_slowest_gradient_and_of_what_does_not_overlap() -> None:
    """The largest of 4 exponential times has the mean 1 + 1/2 + 1/3 + 1/4. Here an all-reduce takes 0.6 gradients."""
    fixed = {"workers": [4], "seeds": 1}
    uneven = effect("synchronous_time", [], clock={"law": "exponential"}, overlap=0.0, **fixed)
    assert uneven.value == pytest.approx(25 / 12, rel=0.03)
    clock = {"law": "constant", "gradient_seconds": 1.0, "latency": 0.1}
    times = [effect("synchronous_time", [], clock=clock, overlap=share, **fixed).value for share in (0.0, 0.5, 0.7)]
    assert times == pytest.approx([1.6, 1.1, 1.0])


def test_a_slow_worker_makes_pairings_uneven() -> None:
    """A worker with a tenth of the gradients has about a tenth of the averagings, which multiplies χ₁."""
    fixed = {"graph": "complete", "workers": 6, "gradients": 300, "seeds": 3}
    even = {"law": "gamma"}
    slowed = {"law": "gamma", "slow_workers": 1, "slow_factor": 10}
    assert 1 <= effect("pairing_unevenness", [], quantity="chi1", clock=even, **fixed).value < 1.25
    assert effect("pairing_unevenness", [], quantity="chi1", clock=slowed, **fixed).value > 5
    assert effect("pairing_unevenness", [], quantity="spread", clock=slowed, **fixed).value > 5


@pytest.mark.parametrize(("graph", "order"), [("star", -0.5), ("ring", 0.0), ("complete", -1.0)])
def test_communications_have_the_orders_of_the_paper(graph: str, order: float) -> None:
    fit = effect("communication_exponent", [], graph=graph, sizes=[16, 32, 64, 128])
    assert fit.value == pytest.approx(order, abs=0.04)


def test_a_part_can_select_among_the_runs_of_its_claim() -> None:
    """Runs that it does not select need no record. If it selects none, or no pair, it is not run."""
    runs = [replace(one, status=None) if one.run["workers"] == 4 else one for one in by_workers()]
    arguments = {"measure": "test_accuracy", "of": ACID, "to": BASELINE, "over": ["workers"]}
    selections = ({"workers": 16}, {}, {"workers": 8}, {"workers": 16, **ACID})
    some, *others = (judge(runs, statistic="mean_difference", arguments=arguments, runs=own)[0] for own in selections)
    assert some["effect"] == pytest.approx(40)
    assert [part["verdict"] for part in others] == [NOT_RUN] * 3


def test_one_diverged_run_loses_all_pairs_of_its_seed() -> None:
    first, *others = by_workers()
    arguments = {"measure": "test_accuracy", "of": BASELINE, "to": ACID, "over": ["workers"]}
    found = effect("mean_difference", [replace(first, status="diverged"), *others], **arguments)
    assert found.seeds == pytest.approx((-math.inf, -25))
    assert found.signs


def test_runs_are_named_when_they_are_missing() -> None:
    """The message names each missing run once. No effect is computed from the complete seeds alone."""
    runs = pairs((1.0, 0.5), (1.0, 0.5), (1.0, 0.5))
    runs[1] = replace(runs[1], status=None)
    runs[2] = replace(runs[2], status=None)
    with pytest.raises(NotRun) as caught:
        effect("ratio", runs, **OF_ACID)
    assert str(caught.value) == f"{runs[1].run.id} has no record, and 1 more"


def diverging(method: str, count: int, of: int = 10) -> list[Ran]:
    """Return pairs in which A²CiD² is better, but in which a method diverged for the first `count` seeds."""
    runs = pairs(*[(1.0, 0.5 + seed / 100) for seed in range(of)])
    lost = [one for one in runs if flatten(one.run.identity())["method"] == method][:count]
    return [replace(one, status="diverged") if one in lost else one for one in runs]


@pytest.mark.parametrize(
    ("method", "count", "verdict"),
    [
        ("acid", 10, NOT_SUPPORTED),
        ("acid", 9, NOT_SUPPORTED),
        ("acid", 4, INCONCLUSIVE),
        ("acid", 1, SUPPORTED),
        ("baseline", 1, SUPPORTED),
        ("baseline", 10, SUPPORTED),
    ],
)
def test_divergence_is_evidence_against_the_method(method: str, count: int, verdict: str) -> None:
    """In a sign test, a seed for which a method diverged counts against that method, and the reason names the runs."""
    runs = diverging(method, count)
    [part] = judge(runs)
    assert part["verdict"] == verdict
    assert part["reason"].startswith(f"sign test: {count} seed")
    assert sum(one.run.id in part["reason"] for one in runs) == count
    votes = 10 - count if method == "acid" else 10
    assert part["p"] == pytest.approx(scipy.stats.binomtest(votes, 10, alternative="greater").pvalue)


def test_a_run_that_diverged_never_comes_to_a_loss() -> None:
    slow = losses([3.0, 2.0, 1.0], method="allreduce")[0]
    fast = losses([3.0, 1.0, 0.2], **BASELINE)[0]
    lost_slow = replace(slow, status="diverged")
    lost_fast = replace(fast, status="diverged")
    assert statistics.ratio(evidence(lost_slow, fast), **TIMES) == math.inf
    assert statistics.ratio(evidence(slow, lost_fast), **TIMES) == 0
    assert math.isnan(statistics.ratio(evidence(lost_slow, lost_fast), **TIMES))


def test_a_seed_in_which_both_diverged_has_no_vote() -> None:
    """If both runs of one seed diverged, the sign test counts nine votes of ten.

    If all runs diverged, there is no effect.
    """
    runs = diverging("acid", 1)
    both = [replace(one, status="diverged") if one.run.seed == 0 else one for one in runs]
    [part] = judge(both)
    assert part["p"] == pytest.approx(scipy.stats.binomtest(9, 10, alternative="greater").pvalue)
    [none] = judge([replace(one, status="diverged") for one in runs])
    assert (none["verdict"], math.isnan(none["effect"])) == (INCONCLUSIVE, True)


RATIOS = ((10.0, 5.0), (100.0, 40.0), (1.0, 0.55), (2.0, 1.3))  # values differ much between seeds, ratios do not
SHARES = ((0.9, 0.916), (0.8, 0.814), (0.85, 0.867))


@pytest.mark.parametrize(
    ("name", "metric", "pairs_", "tested"),
    [
        ("ratio", "test_loss", RATIOS, [math.log(b / a) for a, b in RATIOS]),
        ("difference", "test_accuracy", SHARES, [1.6, 1.4, 1.7]),
    ],
)
def test_effects_are_paired_by_seed_and_tested_as_by_scipy(name: str, metric: str, pairs_: Any, tested: Any) -> None:
    """Ratios are tested on their logarithms, accuracies in percentage points.

    The t intervals and one-sided t tests agree with scipy and with each other.
    """
    before, after = zip(*pairs_, strict=True)
    here = effect(name, finals(metric, (before, BASELINE), (after, ACID)), **OF_ACID | {"measure": metric})
    back, there = (math.exp, math.log) if name == "ratio" else (float, float)
    ends = scipy.stats.ttest_1samp(tested, 0).confidence_interval(0.95)
    assert (here.value, here.low, here.high) == pytest.approx(tuple(map(back, (np.mean(tested), *ends))))
    assert here.n == len(tested)
    for threshold, (above, word) in itertools.product((0.4, 0.5, 1.55), ((True, "greater"), (False, "less"))):
        expected = scipy.stats.ttest_1samp(tested, there(threshold), alternative=word).pvalue
        assert here.chance(threshold, above=above) == pytest.approx(expected)
        assert (expected < inference.LEVEL) == (here.low > threshold if above else here.high < threshold)
    assert here.inside(-math.inf, 0.5) == here.chance(0.5, above=False)


def test_holm_corrects_for_the_best_of_several() -> None:
    """In an example worked out by hand, the smallest p-value is multiplied by three and the next by two.

    No adjusted p-value is below the one before.
    """
    assert inference.adjust_by_holm([0.03, 0.01, 0.02]) == pytest.approx([0.04, 0.03, 0.04])
    assert inference.adjust_by_holm([0.9, 0.8]) == [1.0, 1.0]


def test_power_is_the_share_of_experiments_that_find_the_effect() -> None:
    """The power agrees with simulated experiments.

    `seeds_for` returns the smallest number of seeds with a power of 0.8.
    """
    draws = np.random.default_rng(0).normal(1.0, 1.2, (20_000, 8))
    passed = scipy.stats.ttest_1samp(draws, 0.0, axis=1, alternative="greater").pvalue < inference.LEVEL
    assert inference.power(1.0, 1.2, 8) == pytest.approx(passed.mean(), abs=0.01)
    needed = inference.count_needed_seeds(1.0, 1.2)
    assert needed is not None
    assert inference.power(1.0, 1.2, needed) >= inference.POWER > inference.power(1.0, 1.2, needed - 1)
    assert inference.count_needed_seeds(0.001, 10.0) is None
    assert inference.power(inference.smallest_detectable_effect(1.2, 8), 1.2, 8) == pytest.approx(inference.POWER)
    centred = draws - 1.0
    within = [
        scipy.stats.ttest_1samp(centred + 2 * side, 0.0, axis=1, alternative=word).pvalue < inference.LEVEL
        for side, word in ((1, "greater"), (-1, "less"))
    ]
    assert inference.power_of_equivalence(2.0, 1.2, 8) == pytest.approx((within[0] & within[1]).mean(), abs=0.02)


def test_the_table_of_power_says_how_many_seeds_each_part_needs() -> None:
    """The numbers of seeds follow from the spread over the seeds with records.

    There is one for finding the effect and one for showing that there is no difference. A part without runs is left
    out.
    """
    runs = pairs((1.0, 0.5), (1.0, 0.7), (1.0, 0.6), (1.0, 9.0))
    claim = claim_of(runs, margin=0.1)
    head = config.ScaleHead(seeds=(0, 1, 2, 3), more_seeds=(4, 5), undecided=("A1",))
    [row] = power.tabulate_power({"A1": claim}, frames(*runs[:-1]), head).itertuples(index=False)
    logs = np.log([0.5, 0.7, 0.6])
    assert row[2:5] == pytest.approx((3, math.exp(logs.mean()), logs.std(ddof=1)))
    assert row[5] == inference.count_needed_seeds(-logs.mean(), logs.std(ddof=1))
    assert row[6] == inference.count_needed_seeds(math.log(1.1), logs.std(ddof=1), inference.power_of_equivalence)
    assert row[7] == pytest.approx(inference.smallest_detectable_effect(logs.std(ddof=1), 6))
    assert power.tabulate_power({"A1": claim}, frames(), head).empty


@pytest.mark.parametrize(
    ("name", "changes", "problem"),
    [
        ("ratio", {"of": {"method": "allreduce"}}, "must be one of those it needs, but are none"),
        ("ratio", {"of": {}}, "must be one of those it needs, but are baseline-"),
        ("ratio", {"measure": "mood"}, "measure = 'mood': must be one of"),
        ("ratio", {"colour": "red"}, "arguments of ratio.*unexpected keyword argument 'colour'"),
        ("median", {}, "statistic = 'median': must be one of"),
    ],
)
def test_a_wrong_entry_is_refused(name: str, changes: dict[str, Any], problem: str) -> None:
    """Arguments that do not fit the claim's runs, and unknown statistics, raise an error instead of a verdict."""
    with pytest.raises(SettingError, match=problem):
        effect(name, pairs((1.0, 0.5)), **OF_ACID | changes)


def test_a_scale_with_other_nets_has_verdicts_all_the_same() -> None:
    """A part that needs runs which the scale does not have is "not run" and says why. Other parts are judged."""
    plan = Plan("quick", ["seeds=[0]", "acid.training.model.name=conv"], only=["claims_verdicts"])
    rows = claims.tabulate_verdicts(plan.claims, frames())
    unlike = rows[rows["reason"] == claims.NO_SUCH_RUNS]
    assert len(unlike)
    assert {*unlike["verdict"]} == {"not run"}
    assert "not run" not in {*rows.query("id == 'A6'")["verdict"]}


BELOW = {"margin": 0.1}
ABOVE = {"below": None, "above": 1.0}
BETWEEN = {"below": None, "between": (0.8, 1.25)}


@pytest.mark.parametrize(
    ("ratios", "part", "verdict", "reason"),
    [
        ((0.5, 0.55, 0.47), BELOW, SUPPORTED, ""),
        ((2.0, 2.1, 1.93), BELOW, NOT_SUPPORTED, ""),
        ((0.5, 1.4, 0.8), BELOW, INCONCLUSIVE, ""),
        ((0.99, 1.02, 1.0), BELOW, NO_DIFFERENCE, "smaller than the margin"),
        ((0.94, 0.95, 0.96), BELOW, SUPPORTED, "smaller than the margin"),
        ((0.1,), BELOW, PIPELINE_CHECK, "one seed gives no interval"),
        ((0.5, 0.55), BELOW, PIPELINE_CHECK, "2 seeds, and a verdict needs 3"),
        ((0.5, 0.5, 0.5), BELOW, INCONCLUSIVE, "no interval: all 3 seeds give one value"),
        ((1.1, 1.15, 1.2), ABOVE, SUPPORTED, ""),
        ((0.9, 0.85, 0.8), ABOVE, NOT_SUPPORTED, ""),
        ((0.97, 1.0, 1.03), BETWEEN, SUPPORTED, ""),
        ((0.82, 0.85, 0.88), BETWEEN, INCONCLUSIVE, ""),
        ((0.67, 0.7, 0.73), BETWEEN, NOT_SUPPORTED, ""),
        ((1.37, 1.4, 1.43), BETWEEN, NOT_SUPPORTED, ""),
    ],
)
def test_verdicts(ratios: tuple[float, ...], part: dict[str, Any], verdict: str, reason: str) -> None:
    """The interval is on the claimed side, on the other side, on both, or so near the threshold that nothing differs.

    With fewer than three seeds there is no verdict.
    """
    [judged] = judge(pairs(*[(1.0, ratio) for ratio in ratios]), **part)
    assert (judged["verdict"], judged["n"], judged["reason"]) == (verdict, len(ratios), reason)


def test_what_was_not_run_or_is_undefined_has_no_effect() -> None:
    """The reason names the missing run, or says why the effect is undefined."""
    first, second = pairs((1.0, 0.5))
    [missing] = judge([first, replace(second, status=None)])
    [undefined] = judge([first, second], statistic="ratio_slope", arguments=OF_ACID | {"along": "workers"})
    assert (missing["verdict"], undefined["verdict"]) == (NOT_RUN, INCONCLUSIVE)
    assert second.run.id in missing["reason"]
    assert "two values of workers" in undefined["reason"]
    assert math.isnan(missing["effect"])
    assert math.isnan(undefined["effect"])


def test_a_claim_for_which_the_scale_has_no_runs_is_not_run(drawn: Frames) -> None:
    plan = Plan("quick", ["acid.claims.A8.needs=[]"], only=["claims_verdicts"])
    judged = claims.tabulate_verdicts({"A8": plan.claims["A8"]}, drawn)
    assert {*judged["verdict"]} == {NOT_RUN}
    assert {*judged["reason"]} == {"this scale has no runs for the claim"}


def test_more_seeds_count_once_all_are_recorded() -> None:
    """Until all runs of the additional seeds have a record, the verdict is that of the first seeds."""
    ran = pairs((1.0, 0.5), (1.0, 0.6), (1.0, 0.4), (1.0, 0.7), (1.0, 0.9))
    claim = replace(claim_of(ran), more_seeds=(3, 4))
    for missing, seeds in (({}, 5), ({9}, 3), ({6, 7, 8, 9}, 3)):
        there = [replace(one, status=None) if k in missing else one for k, one in enumerate(ran)]
        (part,) = claims.judge_claim(claim, evidence(*there))
        assert (part["n"], part["verdict"]) == (seeds, SUPPORTED)
    (part,) = claims.judge_claim(claim, evidence(*(replace(one, status=None) for one in ran)))
    assert part["verdict"] == NOT_RUN


def test_a_claim_is_the_sum_of_its_parts() -> None:
    """A claim's verdict is that of its worst part."""
    assert claims.combine_verdicts([SUPPORTED, SUPPORTED]) == SUPPORTED
    assert claims.combine_verdicts([SUPPORTED, INCONCLUSIVE]) == INCONCLUSIVE
    assert claims.combine_verdicts([SUPPORTED, NOT_RUN, INCONCLUSIVE]) == NOT_RUN
    assert claims.combine_verdicts([INCONCLUSIVE, NOT_RUN, NOT_SUPPORTED]) == NOT_SUPPORTED
    assert claims.combine_verdicts([NO_DIFFERENCE, SUPPORTED, INCONCLUSIVE]) == NO_DIFFERENCE


def test_limits_alone_give_a_claim_no_verdict() -> None:
    (part,) = judge(pairs((1.0, 1.13), (1.0, 1.28), (1.0, 1.2)), limit=True)
    assert (part["verdict"], part["claim_verdict"]) == (NOT_SUPPORTED, NOT_RUN)


def test_where_one_part_can_decide_its_chance_is_corrected() -> None:
    """One failing part refutes a claim, so with two parts the p-values for failing are doubled.

    All parts must hold to support a claim, so the p-values for holding are not corrected.
    """
    worse = pairs((1.0, 1.13), (1.0, 1.28), (1.0, 1.2))  # p = 0.018 for failing
    one, two = (claims.judge_claim(claim_of(worse, parts=count), evidence(*worse)) for count in (1, 2))
    assert [part["verdict"] for part in (*one, *two)] == [NOT_SUPPORTED, INCONCLUSIVE, INCONCLUSIVE]
    assert ["Holm" in part["reason"] for part in (*one, *two)] == [False, True, True]
    assert len({part["p"] for part in (*one, *two)}) == 1


def test_a_limit_decides_nothing() -> None:
    """A limit is tested by itself and labelled in the table.

    It changes neither the claim's verdict nor the correction for the number of parts.
    """
    worse = pairs((1.0, 1.13), (1.0, 1.28), (1.0, 1.2))
    claim = claim_of(worse, parts=1)
    [(name, part)] = claim.parts.items()
    beyond = replace(
        claim, parts={"net": replace(part, says="another net", limit=True), name: replace(part, below=2.0)}
    )
    rows = claims.tabulate_verdicts({"A1": beyond}, frames(*worse))
    assert list(rows["verdict"]) == [NOT_SUPPORTED, SUPPORTED]
    assert set(rows["claim_verdict"]) == {SUPPORTED}
    [parts] = claims.group_by_claim(rows)
    assert claims.deciding_part(parts)["part"] == name
    table = claims.as_table(rows)
    assert table.rows[-1][1] == "· limit: another net"


def test_thresholds_and_intervals_as_text() -> None:
    """Numbers have three digits, or more if they would otherwise equal the threshold. A missing value is a dash."""
    rise = Part(above=0.0, unit="percentage points", margin=0.3)
    parts = (PART, replace(rise, margin=None), rise, Part(between=(0.8, 1.25)))
    assert [claims.format_threshold(part) for part in parts] == ["< 1", "> 0", "> 0 (margin 0.3)", "0.8 to 1.25"]
    assert claims.get_margins(replace(PART, margin=0.25)) == pytest.approx((0.8, 1.25))
    assert claims.get_margins(rise) == (-0.3, 0.3)
    assert all(claims.read_bounds(claims.format_threshold(part)) == claims.get_bounds(part) for part in parts)
    assert claims.format_interval(-0.61234, -0.7, -0.5) == "−0.612 [−0.7, −0.5]"
    assert [claims.format_interval(x, math.nan, math.nan) for x in (2.0, math.nan)] == ["2", "–"]
    assert claims.format_interval(11.2, 5.00037, 17.34, "> 5 (margin 0.3)") == "11.2 [5.0004, 17.3]"
    assert claims.format_interval(-0.5, -0.50001, 1.25, "-0.5 to 1.25") == "−0.5 [−0.50001, 1.25]"


def test_a_table_has_what_was_asked_once() -> None:
    """With only one number of workers, two parts can be the same, and the table shows them once.

    The notes do not explain parts that were not run, because their verdict says it.
    """
    row = dict.fromkeys(claims.COLUMNS, "") | {"id": "A1", "kind": "published", "limit": False, "threshold": "< 1"}
    ran = {
        **row,
        "statistic": "distance, n = 16",
        "effect": 0.6,
        "low": 0.5,
        "high": 0.7,
        "n": 3,
        "verdict": "supported",
    }
    lost = {
        **row,
        "statistic": "exponent",
        "effect": math.nan,
        "n": 0,
        "verdict": claims.NOT_RUN,
        "reason": "x has no record",
    }
    table = claims.as_table(pd.DataFrame([ran, {**ran, "part": "many"}, lost]))
    assert [cells[1] for cells in table.rows[1:]] == ["· distance, n = 16", "· exponent"]
    assert "no record" not in table.notes[0]


def test_rows_have_the_columns_that_others_read(tmp_path: Path) -> None:
    """There is one row per part, whose conditions include settings of the runs. Runs of other claims are ignored.

    A file that was written is read back unchanged.
    """
    runs = pairs((1.0, 0.5), (1.0, 0.4))
    parts = {"ratio": PART, "rise": replace(PART, below=None, above=1.0)}
    entry = ClaimConfig(
        paper="acid", claim="It falls.", source="abstract", conditions="On the\nring.", settings=("workers", "optim.lr")
    )
    claim = Claim("A9", entry, parts, {one.run.id: one.run for one in runs})
    rows = claims.tabulate_verdicts({"A9": claim}, frames(*runs, *pairs((1.0, 9.0), workers=16)))
    assert list(rows) == [
        "id",
        "paper",
        "kind",
        "part",
        "claim",
        "source",
        "statistic",
        "conditions",
        "effect",
        "low",
        "high",
        "n",
        "threshold",
        "p",
        "verdict",
        "reason",
        "claim_verdict",
        "unit",
        "limit",
        "caveat",
        "printed_effect",
        "printed_pairs",
        "printed_hold",
        "printed_verdict",
        "printed_note",
        "printed_refusal",
        "claim_printed_verdict",
    ]
    assert list(rows["part"]) == ["ratio", "rise"]
    assert set(rows["claim_verdict"]) == {claims.combine_verdicts(rows["verdict"])}
    assert set(rows["conditions"]) == {"On the ring. Settings: workers 64; optim.lr 0.02."}
    assert set(rows["n"]) == {2}
    assert claims.as_table(rows).notes[0].count("All parts must hold.") == 1
    assert "must hold" not in claims.as_table(rows[:1]).notes[0]
    rows = rows.assign(reason="")
    rows.to_csv(tmp_path / "verdicts.csv", index=False)
    pd.testing.assert_frame_equal(claims.read(tmp_path / "verdicts.csv"), rows)
    with pytest.raises(SettingError, match=r"A9.settings.*optim.colour"):
        claims.describe_conditions(replace(claim, config=replace(entry, settings=("optim.colour",))))


@pytest.fixture(scope="module")
def quick() -> Plan:
    """Return the plan of the claims at the quick scale."""
    return Plan("quick", only=["claims_verdicts", "claims_effects"])


def with_random_metrics(plan: Plan) -> Frames:
    """Return data frames of all runs that the claims of a plan need."""
    rng = np.random.default_rng(1)
    by_block = [
        "cosine",
        "probe_train_loss",
        *(f"expected_error/random/{s}" for s in ("activity", "weight", "weight_per_sample")),
    ]
    by_block += [f"alignment/{guess}/{s}" for guess in guesses.names() for s in ("activity", "weight")]
    ran = []
    for name in plan.item("claims_verdicts").runs:
        series: dict[tuple[str, int], list[float]] = {
            ("train_loss", -1): [2.0, 1.0, 0.5, 0.4 + rng.uniform(0, 0.1)],
            ("consensus_distance", -1): [0.0, *rng.uniform(1, 2, 3)],
            ("loss_difference", -1): [0.0, *rng.uniform(1, 2, 3)],
            **{(metric, block): list(rng.uniform(0.1, 1, 4)) for metric in by_block for block in range(3)},
        }
        metrics = ("test_accuracy", "worker_test_accuracy_mean", "test_loss", "train_loss")
        final = dict(zip(metrics, rng.uniform(0.5, 1, 4), strict=True))
        ran.append(Ran(plan.runs[name], series, final))
    return frames(*ran)


@pytest.fixture(scope="module")
def drawn(quick: Plan) -> Frames:
    return with_random_metrics(quick)


def of_trainings(rows: pd.DataFrame, plan: Plan) -> pd.DataFrame:
    """Return the verdicts on those parts that are not computed from a formula or a time model."""
    return rows[[statistics.is_paired(plan.claims[row.id].parts[row.part].statistic) for row in rows.itertuples()]]


@pytest.fixture(scope="module")
def verdicts(quick: Plan, drawn: Frames) -> pd.DataFrame:
    return claims.tabulate_verdicts(quick.claims, drawn)


def test_every_part_finds_its_runs(quick: Plan, verdicts: pd.DataFrame) -> None:
    """If all runs have records, every part is judged, and effects of trained runs are computed from all seeds."""
    rows = verdicts
    assert NOT_RUN not in set(rows["verdict"])
    trained = of_trainings(rows, quick)
    assert list(trained["n"]) == [len(quick.claims[name].config.seeds or quick.scale.seeds) for name in trained["id"]]
    assert set(trained["verdict"]) == {PIPELINE_CHECK}
    assert set(rows["unit"]) <= set(UNITS) == set(verdict_items.AXIS)


def test_the_items_show_every_part(quick: Plan, verdicts: pd.DataFrame, tmp_path: Path) -> None:
    """The table has all claims, the papers' first, with parts, sources and conditions; the figure a part of each."""
    context = replace(load_context(quick.item("claims_verdicts"), quick, tmp_path), numbers=verdicts)
    table = verdict_items.verdicts(context)
    figure = verdict_items.effects(context)
    assert table.published == (False,) * 6 + (True,)
    assert len(table.rows) == len(quick.claims) + len(table.numbers)
    assert [note.split(":")[0] for note in table.notes] == sorted(
        quick.claims, key=lambda name: quick.claims[name].config.kind != "published"
    )
    assert "The paper's text and its table disagree" in " ".join(table.notes)
    assert r"\begin{longtable}" in latex.render(table, "caption", "verdicts")
    assert len(figure.canvas.axes) == table.numbers["unit"].nunique()
    assert sum(len(ax.get_yticklabels()) for ax in figure.canvas.axes) == len(quick.claims)


def test_the_figure_leaves_out_what_was_not_run(quick: Plan, drawn: Frames, tmp_path: Path) -> None:
    """For an incomplete scale, it shows the claims that the finished runs are about, and the claim about a formula."""
    names = drawn.runs.index.isin(quick.claims["A7"].runs)
    some = Frames(drawn.runs[names], drawn.history[drawn.history["run"].isin(drawn.runs.index[names])])
    figure = verdict_items.effects(replace(load_context(quick.item("claims_effects"), quick, tmp_path), frames=some))
    shown = {label.get_text().split()[0] for ax in figure.canvas.axes for label in ax.get_yticklabels()}
    assert {"A6", "A7"} <= shown < {*quick.claims}


def test_claims_can_be_judged_before_anything_is_trained(quick: Plan, tmp_path: Path) -> None:
    """All files are written. Claims about training are "not run" and name runs; computed claims are judged."""
    for name in ("claims_verdicts", "claims_effects"):
        item = quick.item(name)
        files = build(item, quick, tmp_path / "results", tmp_path / "figures")
        assert {path.suffix[1:] for path in files} == set(item.suffixes)
        assert {path.parent for path in files} == {tmp_path / "figures" / "quick" / "claims"}
    rows = claims.read(tmp_path / "figures" / "quick" / "claims" / "verdicts.csv")
    verdicts = rows.groupby("id")["claim_verdict"].first()
    computed = ["A5", "A6", "A13", "A14"]
    assert set(verdicts[computed]) == {SUPPORTED}
    assert set(verdicts.drop(computed)) == {NOT_RUN}
    for row in rows[rows["verdict"] == NOT_RUN].itertuples():
        assert any(name in row.reason for name in quick.claims[row.id].runs)
    assert not (rows[["claim", "source", "statistic", "conditions", "threshold"]] == "").any().any()


# parts for which a scale plans no runs
LEFT_OUT = {"photographs": r"(A8|A9|B10|B11|B12|B14)\..*|(A2|A10)\..*_conv.*|B3\..*_ntk"}


@pytest.mark.parametrize("scale", sorted(set(config.scale_names()) - {"quick"}))
def test_every_part_finds_its_runs_at_every_scale(scale: str) -> None:
    """Every part about training is "not run" without records, and has an effect if all runs are recorded."""
    plan = Plan(scale, ["seeds=[0]", "claim_seeds=[]", "more_seeds=[]", "undecided=[]"], only=["claims_verdicts"])
    plan.claims = {  # some claims have seeds of their own
        name: replace(claim, runs={key: run for key, run in claim.runs.items() if run.seed == 0})
        for name, claim in plan.claims.items()
    }
    rows = claims.tabulate_verdicts(plan.claims, frames())
    assert set(of_trainings(rows, plan)["verdict"]) == {NOT_RUN}
    rows = claims.tabulate_verdicts(plan.claims, with_random_metrics(plan))
    left_out = (rows["id"] + "." + rows["part"]).str.fullmatch(LEFT_OUT.get(scale, ""))
    assert (rows["verdict"] == NOT_RUN).tolist() == left_out.tolist()


@pytest.mark.parametrize(("seeds", "verdict"), [("[0,1]", PIPELINE_CHECK), ("[0,1,2]", claims.FEW_SEEDS)])
def test_one_seed_is_a_pipeline_check_only_if_the_scale_is_one(seeds, verdict):
    plan = Plan("quick", [f"seeds={seeds}", "forward_gradient.claims.B8.seeds=[0]"], only=["claims_verdicts"])
    plan.claims = {"B8": plan.claims["B8"]}
    (row,) = claims.tabulate_verdicts(plan.claims, with_random_metrics(plan)).itertuples()
    assert (row.verdict, row.claim_verdict, row.n) == (verdict, verdict, 1)
    assert math.isfinite(row.effect)


def test_with_too_few_seeds_the_part_against_the_claim_is_shown():
    part = {"verdict": claims.FEW_SEEDS, "claim_verdict": claims.FEW_SEEDS, "limit": False, "threshold": "> 0"}
    assert claims.deciding_part([part | {"effect": effect} for effect in (20, -2, 3)])["effect"] == -2


def test_a_scale_can_change_the_values_of_a_claim() -> None:
    """With more workers for A2, the runs with the scale's own number become a limit. An unknown value is refused."""
    usual, more = (Plan("quick", own, only=["claims_verdicts"]) for own in ([], ["acid.claims.A2.values.workers=128"]))
    assert more.claims["A2"].parts["train_loss"].says.endswith("n = 128")
    assert {run["workers"] for run in more.claims["A2"].runs.values()} == {64, 128}
    assert {*more.claims["A2"].parts} - {*usual.claims["A2"].parts} == {"train_loss_fewer", "distance_fewer"}
    with pytest.raises(SettingError, match=r"A2\.values = 'workers'"):
        Plan("quick", ["acid.claims.A2.values.wrokers=128"], only=["claims_verdicts"])


def test_the_command_prints_table_and_json(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """The text has a line per claim and per part. In JSON, missing numbers are null."""
    arguments = ["claims", "--results", str(tmp_path)]
    assert cli.main(arguments) == 0
    lines = capsys.readouterr().out.splitlines()
    assert sum(not line.startswith(" ") for line in lines) == 28
    assert "A6  supported: " in "\n".join(lines)
    assert cli.main([*arguments, "--json"]) == 0
    rows = json.loads(capsys.readouterr().out)
    assert len(rows) == len(lines) - 28
    assert all(tuple(row) == claims.COLUMNS for row in rows)
    assert {row["effect"] for row in rows if row["verdict"] == NOT_RUN} == {None}


def test_power_is_estimated_from_shipped_runs(tmp_path, monkeypatch, capsys):
    tabulate = power.tabulate_power  # all claims would take half a minute
    monkeypatch.setattr(power, "tabulate_power", lambda known, *rest: tabulate({"B8": known["B8"]}, *rest))
    assert cli.main(["claims", "--scale", "photographs", "--power", "--results", str(tmp_path)]) == 0
    assert "\n|B8|accuracy|3|" in capsys.readouterr().out.replace(" ", "")

"""Statistics of runs, paired by seed, by which claims are judged.

Runs with the same seed share initialisation, batches and events. So an effect is computed for each seed, and
`inference` derives intervals and tests from the seeds' effects. A run that diverged gets the worst possible value, so
its method loses every comparison for that seed.
"""

import dataclasses
import functools
import itertools
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import networkx as nx
import numpy as np
import pandas as pd
import scipy

from unlocked._utils.signatures import read_signature
from unlocked._utils.units import plural
from unlocked.analysis.inference import CONFIDENCE, Effect, Undefined, summarise
from unlocked.errors import SettingError, choose
from unlocked.gossip import clock as clocks
from unlocked.gossip import schedule as schedules
from unlocked.gossip import topology
from unlocked.items import measures
from unlocked.items.cell import matches
from unlocked.items.frames import Frames
from unlocked.papers.acid import cluster
from unlocked.papers.acid.items.methods import chi
from unlocked.papers.acid.items.paper_tables import count_accelerated, count_synchronous
from unlocked.papers.run import Run
from unlocked.registry import check_function
from unlocked.settings import build, flatten

SLACK = 1.02  # factor on the lowest loss that both of two runs reach
ROUNDING = 1e-12  # least error of a fit: an exact power has none, by which a t test could not divide
Settings = Mapping[str, Any]  # values by dotted name
_minutes = functools.cache(cluster.compute_minutes)


class NotRun(Exception):
    """A run that a statistic needs has no record; the message names the run."""


def read_final_metric(frames: Frames, metric: str, scale: float = 1.0) -> pd.Series:
    """Return a final metric of each run, multiplied by `scale`."""
    return scale * frames.column(metric).astype(float)


Measure = Callable[[Frames], pd.Series]  # returns one number per run
HIGH: dict[str, Measure] = {  # lower is better: infinity for a run that diverged
    "consensus_distance": measures.consensus,
    "loss_difference": partial(measures.mean_of_second_half, metric="loss_difference"),
    "test_loss": partial(read_final_metric, metric="test_loss"),
    "train_loss": partial(read_final_metric, metric="train_loss"),
    "probe_loss_growth": partial(measures.last_to_first_ratio, metric="probe_train_loss"),  # last block / first block
    **{  # expected error of an estimate from one random direction
        f"error_random_{space}": partial(measures.geometric_mean, metric=f"expected_error/random/{space}")
        for space in ("activity", "weight", "weight_per_sample")
    },
}
LOW: dict[str, Measure] = {  # higher is better: minus infinity for a run that diverged
    "test_accuracy": partial(read_final_metric, metric="test_accuracy", scale=100),
    "worker_test_accuracy": partial(read_final_metric, metric="worker_test_accuracy_mean", scale=100),
    "cosine": partial(measures.mean_of_second_half, metric="cosine"),
    "cosine_rise": partial(measures.rise_in_second_half, metric="cosine"),  # last estimated block - first block
    **{  # cosine of target and guess, with all guesses made at the same weights
        f"alignment_{guess}_{space}": partial(measures.mean, metric=f"alignment/{guess}/{space}")
        for guess in ("local", "ntk", "fixed_ntk", "random")
        for space in ("activity", "weight")
    },
}


class RunMismatchError(SettingError):
    """The claim has no run with the settings that a statistic asks for, or several.

    Either the claim's entry is wrong, or the scale has changed these settings.
    """


@dataclass(frozen=True)
class Evidence:
    """The runs that a claim needs. Runs without a record are included, but lack measurements."""

    frames: Frames

    @classmethod
    def of(cls, runs: Mapping[str, Run], frames: Frames) -> Evidence:
        """Combine the settings of the given runs with the results that `frames` has of them."""
        wanted = pd.DataFrame([flatten(run.identity()) for run in runs.values()], index=list(runs))
        measured = frames.runs[[name for name in frames.runs if name not in wanted]]
        return cls(Frames(wanted.join(measured), frames.history[frames.history["run"].isin(runs)]))

    def one(self, settings: Settings) -> Frames:
        """Return the only run with these settings.

        Raises `NotRun` if it has no record, and `RunMismatchError` if there is no such run or more than one.
        """
        chosen = self.frames.select(**settings)
        if len(chosen.runs) != 1:
            names = ", ".join(chosen.runs.index) or "none"
            raise RunMismatchError(
                "claim: runs with", dict(settings), f"must be one of those it needs, but are {names}"
            )
        return _recorded(chosen)

    def value(self, measure: str, settings: Settings) -> float:
        """Return a measure of the only run with these settings. If it diverged, this is the worst value, ±infinity."""
        return _measure_run(self.one(settings), measure)

    def value_of(self, measure: str, name: str) -> float:
        """Return a measure of the run with this id, as `value` does. Raises `NotRun` if it has no record."""
        return _measure_run(_recorded(self.frames.where(self.frames.runs.index.to_series() == name)), measure)

    def among(self, settings: Settings) -> Evidence:
        """Return the runs with these settings. Raises `RunMismatchError` if there are none."""
        if not settings:
            return self
        chosen = self.frames.select(**settings)
        if chosen.runs.empty:
            raise RunMismatchError("claim: runs with", dict(settings), "must be one of those it needs, but are none")
        return Evidence(chosen)


def _recorded(run: Frames) -> Frames:
    if run.column("status").isna().iloc[0]:
        raise NotRun(f"{run.runs.index[0]} has no record")
    return run


def _measure_run(run: Frames, measure: str) -> float:
    of = (HIGH | LOW)[choose("claim: measure", measure, HIGH | LOW)]
    worst = math.inf if measure in HIGH else -math.inf
    return worst if run.diverged else float(of(run).iloc[0])


STATISTICS: dict[str, Callable[..., Effect]] = {}


def statistic[Function: Callable[..., Any]](
    *, paired: bool = True, log: bool = False
) -> Callable[[Function], Function]:
    """Register a function as a statistic that claims can use by its name.

    Args:
        paired: if True, the function is `(evidence, **arguments) -> float` and is called for each seed; the effect is
            the mean over seeds. If False, it is `(evidence, **arguments) -> Effect` and is called once with all seeds.
        log: whether the mean, interval and tests of a paired statistic use logarithms, as they should for ratios.

    Raises:
        SettingError: if the name is taken or invalid, the docstring is missing, or the first parameter is not
            `evidence`.
    """

    def register(function: Function) -> Function:
        _, *arguments = read_signature(function).parameters or [""]
        name = check_function("statistic", function, STATISTICS, ("evidence", *arguments))
        of_all = functools.update_wrapper(partial(summarise_over_seeds, function, log), function)
        STATISTICS[name] = of_all if paired else function
        return function

    return register


def is_paired(name: str) -> bool:
    """Return whether a registered statistic is computed for each seed of the runs."""
    return isinstance(STATISTICS[choose("claim: statistic", name, STATISTICS)], partial)


def summarise_over_seeds(function: Callable[..., float], log: bool, evidence: Evidence, **arguments: Any) -> Effect:
    if evidence.frames.runs.empty:
        raise NotRun("this scale has no runs for the claim")
    values = []
    missing = []
    diverged = []
    for seed in evidence.frames.values("seed"):
        seed_frames = evidence.frames.select(seed=seed)
        try:
            values.append(function(Evidence(seed_frames), **arguments))
        except NotRun as problem:
            missing.append(str(problem))
        else:
            lost = not math.isfinite(values[-1]) or values[-1] == 0  # 0: a ratio to infinity
            diverged += [seed_frames.diverged] if lost and seed_frames.diverged else []
    if missing:  # the other seeds alone could be a biased selection
        first, *others = dict.fromkeys(missing)
        raise NotRun(f"{first}, and {len(others)} more" if others else first)
    if not diverged:
        return summarise(values, log)
    names = ", ".join(itertools.chain(*diverged))
    note = f"sign test: {plural(len(diverged), 'seed')} of {len(values)} with runs that diverged: {names}"
    return dataclasses.replace(summarise(values, log, signs=True), note=note)


def measure_effect(name: str, evidence: Evidence, arguments: Settings) -> Effect:
    """Return the effect of a registered statistic. Raises `SettingError` if the name or the arguments are wrong."""
    chosen = STATISTICS[choose("claim: statistic", name, STATISTICS)]
    try:
        read_signature(chosen).bind(evidence, **arguments)
    except TypeError as error:
        raise SettingError(f"claim: arguments of {name}", dict(arguments), str(error)) from None
    return chosen(evidence, **arguments)


@statistic(log=True)
def ratio(evidence: Evidence, *, measure: str, of: Settings, to: Settings, against: str | None = None) -> float:
    """Return a measure of the run `of`, divided by the same measure (or by `against`) of the run `to`.

    `time_to_loss` is a measure of both runs together: the virtual time until the training loss falls to a level that
    both reach, which is 2 % above the higher of their lowest losses.
    """
    if measure != "time_to_loss":
        return divide_measures(evidence.value(measure, of), evidence.value(against or measure, to))
    slow = evidence.one(of)
    fast = evidence.one(to)
    if slow.diverged or fast.diverged:
        return divide_measures(*(math.inf if run.diverged else 1.0 for run in (slow, fast)))
    loss = SLACK * max(measures.lowest_loss(run).iloc[0] for run in (slow, fast))  # both runs reach this loss
    waited, needed = (measures.time_to_loss(run, loss).iloc[0] for run in (slow, fast))
    if needed == 0:
        raise Undefined(f"{fast.runs.index[0]} is at the training loss {loss:.4g} from the start")
    return waited / needed


def divide_measures(upper: float, lower: float) -> float:
    """Divide two measures, each of which may be infinite; returns NaN if both are."""
    return math.nan if math.isinf(upper) and math.isinf(lower) else upper / lower


@statistic(log=True)
def ratio_growth(
    evidence: Evidence, *, measure: str, of: Settings, to: Settings, before: Settings, after: Settings
) -> float:
    """Return `ratio` with the settings `after`, divided by `ratio` with the settings `before`."""
    late, early = (ratio(evidence, measure=measure, of={**of, **case}, to={**to, **case}) for case in (after, before))
    return divide_measures(late, early)


@statistic()
def ratio_slope(evidence: Evidence, *, measure: str, of: Settings, to: Settings, along: str) -> float:
    """Return the least-squares slope of the logarithm of `ratio` against that of the setting `along`."""
    xs = evidence.frames.select(**of).values(along)
    if len(xs) < 2:
        raise Undefined(f"a slope needs two values of {along} or more, and there are {xs}")
    ys = [ratio(evidence, measure=measure, of={**of, along: x}, to={**to, along: x}) for x in xs]
    return measures.fit_exponent(xs, ys) if np.isfinite(ys).all() else math.nan


@statistic()
def difference(evidence: Evidence, *, measure: str, of: Settings, to: Settings, against: str | None = None) -> float:
    """Return a measure of the run `of`, minus the same measure (or `against`) of the run `to`."""
    return evidence.value(measure, of) - evidence.value(against or measure, to)


def find_pairs[Key](
    experiments: Mapping[Key, Settings],
    *,
    over: Sequence[str] = (),
    of: Settings | None = None,
    to: Settings | None = None,
    along: str | None = None,
) -> list[tuple[Key, Key]]:
    """Return all pairs of experiments that differ as `of` and `to` say, and are otherwise alike.

    Args:
        experiments: The settings of our runs, or of a paper's cells.
        over: The settings in which both of a pair must agree, unless `of`, `to` or `along` name them. A setting that
            only one of them has does not count: random guesses are compared with the guess of each auxiliary net.
        of: Settings of the first of a pair. A list has alternatives.
        to: Settings of the second.
        along: A setting of which the first has the largest value among the experiments, and the second the smallest.

    Raises:
        Unlike: if there is no such pair.
    """
    of = dict(of or {})
    to = dict(to or {})
    if along:
        values: list[Any] = [settings[along] for settings in experiments.values() if settings.get(along) is not None]
        of[along] = max(values, default=None)
        to[along] = min(values, default=None)
    shared = [key for key in over if key not in of and key not in to]

    def agree(first: Settings, second: Settings) -> bool:
        return all(len({first.get(key), second.get(key)} - {None}) < 2 for key in shared)

    firsts, seconds = ([key for key, settings in experiments.items() if matches(settings, side)] for side in (of, to))
    pairs = [(a, b) for a in firsts for b in seconds if a != b and agree(experiments[a], experiments[b])]
    if not pairs:
        raise RunMismatchError("claim: pairs with", {"of": of, "to": to}, "must be one of those it needs, but are none")
    return pairs


def _measure_pairs(evidence: Evidence, measure: str, **pairing: Any) -> list[tuple[float, float]]:
    """Return the measure of both runs of each pair. `pairing` are the arguments of `find_pairs`."""
    runs = evidence.frames.runs
    named = {*pairing["over"], *(pairing["of"] or ()), *(pairing["to"] or ()), pairing["along"]}
    settings = runs[[key for key in runs if key in named]].astype(object)
    pairs = find_pairs(settings.where(settings.notna(), None).to_dict("index"), **pairing)
    return [(evidence.value_of(measure, first), evidence.value_of(measure, second)) for first, second in pairs]


def average_differences(pairs: Sequence[tuple[float, float]]) -> float:
    """Return the mean of first minus second."""
    return sum(first - second for first, second in pairs) / len(pairs)


def average_ratios(pairs: Sequence[tuple[float, float]]) -> float:
    """Return the geometric mean of first divided by second."""
    return float(math.prod(divide_measures(*pair) for pair in pairs) ** (1 / len(pairs)))


AVERAGES = {"mean_difference": average_differences, "mean_ratio": average_ratios}  # also apply to printed cells


@statistic()
def mean_difference(
    evidence: Evidence,
    *,
    measure: str,
    over: Sequence[str] = (),
    of: Settings | None = None,
    to: Settings | None = None,
    along: str | None = None,
) -> float:
    """Return the mean difference in a measure over the pairs of runs that `find_pairs` finds."""
    return average_differences(_measure_pairs(evidence, measure, over=over, of=of, to=to, along=along))


@statistic(log=True)
def mean_ratio(
    evidence: Evidence,
    *,
    measure: str,
    over: Sequence[str] = (),
    of: Settings | None = None,
    to: Settings | None = None,
    along: str | None = None,
) -> float:
    """Return the geometric mean of the ratios of a measure over the pairs of runs that `find_pairs` finds."""
    return average_ratios(_measure_pairs(evidence, measure, over=over, of=of, to=to, along=along))


@statistic()
def level(evidence: Evidence, *, measure: str, of: Settings) -> float:
    """Return a measure of the run `of`."""
    return evidence.value(measure, of)


@statistic()
def rank_correlation(
    evidence: Evidence, *, measure: str, to: str, runs: Sequence[Settings], minus: str | None = None
) -> float:
    """Return Kendall's rank correlation of the measures `measure` and `to` over several runs.

    If `minus` names a third measure, its correlation with `to` is subtracted.
    """

    def tau(name: str) -> float:
        values = [(evidence.value(name, run), evidence.value(to, run)) for run in runs]
        return float(scipy.stats.kendalltau(*zip(*values, strict=True)).statistic)

    return tau(measure) - (tau(minus) if minus else 0.0)


@statistic(paired=False)
def graph_exponent(_evidence: Evidence, *, graph: str, quantity: str, sizes: Sequence[int]) -> Effect:
    """Return the exponent with which a constant of a graph grows with its size n.

    This is the least-squares slope on logarithmic axes over `sizes`. `quantity` is `chi1`, or `root` for sqrt(chi1
    chi2). A formula has no seeds: the t interval of the slope only shows how straight the line is.
    """
    choose("claim: quantity", quantity, ("chi1", "root"))
    values = [chi1 if quantity == "chi1" else math.sqrt(chi1 * chi2) for chi1, chi2 in (chi(graph, n) for n in sizes)]
    return _fit_exponent(sizes, values)


@statistic(paired=False)
def communication_exponent(_evidence: Evidence, *, graph: str, sizes: Sequence[int]) -> Effect:
    """Return the exponent in n of the communications that A²CiD² needs, relative to accelerated synchronous methods.

    The slope and its interval are as in `graph_exponent`.
    """
    return _fit_exponent(sizes, [count_accelerated(graph, n) / count_synchronous(graph, n) for n in sizes])


def _fit_exponent(sizes: Sequence[int], values: Sequence[float]) -> Effect:
    fit = scipy.stats.linregress(np.log(sizes), np.log(values))
    freedom = len(sizes) - 2
    error = max(float(fit.stderr), ROUNDING)
    low, high = scipy.stats.t.interval(CONFIDENCE, freedom, loc=fit.slope, scale=error)
    numbers = (float(fit.slope), float(low), float(high), len(sizes))
    return Effect(*numbers, "interval of a fit; seeds: graph sizes", error=error, freedom=freedom)


@statistic(paired=False)
def synchronous_time(
    _evidence: Evidence,
    *,
    workers: Sequence[int],
    seeds: int,
    clock: Settings | None = None,
    overlap: float = cluster.BACKWARD,
) -> Effect:
    """Return the time that all-reduce needs for the gradients of a training, relative to asynchronous workers.

    It follows from a time model, by default that of the paper's cluster, and is the geometric mean over the numbers of
    `workers`. The all-reduce can run during the share `overlap` of the slowest gradient.
    """
    model = cluster.CLUSTER if clock is None else build(clocks.Clock, clock)
    times = [[(_minutes(model, n, seed, overlap), _minutes(model, n, seed)) for n in workers] for seed in range(seeds)]
    return dataclasses.replace(summarise([*map(average_ratios, times)], log=True), note="from a model of time")


@statistic(paired=False)
def pairing_unevenness(
    _evidence: Evidence, *, quantity: str, clock: Settings, graph: str, workers: int, gradients: int, seeds: int
) -> Effect:
    """Return how unevenly neighbours are paired first come, first served, during `gradients` of each worker.

    `quantity` is `chi1`, that constant of the edges' counts relative to evenly spread counts, or `spread`, the
    deviation of the counts relative to that of independent uniform draws (the root of χ² per degree of freedom).
    """
    choose("claim: quantity", quantity, ("chi1", "spread"))
    model = build(clocks.Clock, clock)
    values = [_simulate_pairings(model, graph, workers, gradients, seed)[quantity] for seed in range(seeds)]
    return dataclasses.replace(summarise(values, log=True), note="from simulated pairings")


@functools.cache
def _simulate_pairings(clock: clocks.Clock, graph: str, workers: int, gradients: int, seed: int) -> dict[str, float]:
    built = topology.build(graph, workers)
    counts = schedules.availability(built, 1.0, workers * gradients, seed, clock).communications_per_edge()
    rates = topology.edge_rates(built)
    counted = np.array([counts.get(edge, 0) for edge in rates], dtype=float)
    expected = counted.sum() * np.array([*rates.values()]) / sum(rates.values())
    incidence = nx.incidence_matrix(built, range(workers), list(rates), oriented=True).toarray()
    even, uneven = (np.linalg.eigvalsh(incidence * weights @ incidence.T)[1] for weights in (expected, counted))
    spread = math.sqrt(scipy.stats.chisquare(counted, expected).statistic / (len(rates) - 1))
    return {"chi1": float(even / uneven), "spread": spread}

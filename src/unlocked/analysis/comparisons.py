"""Computes the effect of a claim's part from pairs of cells: in the same way for printed values and for our runs."""

import math
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import networkx as nx
import pandas as pd

from unlocked.analysis.inference import FEWEST, Effect, summarise
from unlocked.items import measures
from unlocked.items.cell import TableCell
from unlocked.items.frames import Frames
from unlocked.planning.schema import Pair, Part
from unlocked.vision.data import DATASETS

type Values = Mapping[Hashable, tuple[Hashable, float]]  # of a cell by seed, each with the run that it is from


@dataclass(frozen=True)
class Observation:
    """What was measured in one pair of cells with one seed."""

    values: tuple[float, ...]  # one for each cell
    runs: tuple[Hashable, ...]  # that they are from
    seed: Hashable = None
    pair: Pair = ()
    case: str = ""  # in place of a pair: what was computed, e.g. `64 workers`

    def compare(self, part: Part) -> float:
        """Return the difference of the values, or the logarithm of their ratio. A single value is its own effect."""
        first, *others = map(math.log if part.unit == "ratio" else float, self.values)
        return first - sum(others)


def compare_cells(pairs: Iterable[Pair], read: Callable[[TableCell], Values]) -> list[Observation]:
    """Return an observation for each pair and each seed that both of its cells have. The same runs count once."""
    observations: dict[Hashable, Observation] = {}
    for pair in pairs:
        first, *others = sides = [read(cell) for cell in pair]
        for seed in (seed for seed in first if all(seed in other for other in others)):
            runs, values = zip(*(side[seed] for side in sides), strict=True)
            if len({*runs}) == len(runs):  # `set` can give two curves the same run
                observations.setdefault(runs, Observation(values, runs, seed, pair))
    return [*observations.values()]


def number_groups(observations: Sequence[Observation]) -> list[int]:
    """Return the group of each observation, counted from 1. Those that share a run are in one group."""
    shared = nx.utils.UnionFind()
    for observation in observations:
        shared.union(*observation.runs)
    numbers: dict[Hashable, int] = {}
    return [numbers.setdefault(shared[one.runs[0]], len(numbers) + 1) for one in observations]


def average(part: Part, observations: Sequence[Observation], has_papers_setting: bool = False) -> Effect:
    """Return the mean effect, with an interval that counts groups.

    With too few groups at the paper's own setting, the interval is borrowed from the deviations that the paper prints.
    """
    effect = summarise([one.compare(part) for one in observations], number_groups(observations))
    if effect.n < FEWEST:
        effect = Effect(effect.value, n=effect.n)
        cells = [cell for observation in observations for cell in observation.pair]
        if has_papers_setting and cells and all(cell.deviation and cell.repeats for cell in cells):
            freedom = min(cell.repeats or 0 for cell in cells) - 1
            effect = effect.with_error(_estimate_error(observations), freedom)
    return effect.exponentiate() if part.unit == "ratio" else effect


def _estimate_error(observations: Sequence[Observation]) -> float:
    """Return the standard error of the mean effect if each run varies as the paper's runs of its cell do."""
    spreads: Counter[Hashable] = Counter()
    for observation in observations:
        for sign, cell, run in zip((1, -1), observation.pair, observation.runs, strict=False):
            spreads.update({run: sign * float(cell.deviation)})
    return math.hypot(*spreads.values()) / len(observations)


def read_printed(cell: TableCell) -> Values:
    """Return the value that the paper prints in a cell; none for a curve."""
    return {0: ((cell.item, *cell.settings.items()), float(cell.value))} if cell.value else {}


def _read_accuracy(frames: Frames) -> pd.Series:
    """Return each run's test accuracy in percent. One that diverged has that of guessing."""
    guessing = frames.column("data.name").map(lambda name: 100 / DATASETS[name].classes)
    return (100 * frames.column("test_accuracy").astype(float)).mask(frames.column("diverged").astype(bool), guessing)


MEASURES: dict[str, Callable[[Frames], pd.Series]] = {
    "accuracy": _read_accuracy,
    "train_loss": lambda frames: frames.column("train_loss").astype(float),
    "consensus_distance": measures.consensus,
    "probe_loss_growth": partial(measures.last_to_first_ratio, metric="probe_train_loss"),
    "cosine": partial(measures.mean_of_second_half, metric="cosine"),
    "cosine_rise": partial(measures.rise_in_second_half, metric="cosine"),
}


def observe_runs(part: Part, pairs: Sequence[Pair], frames: Frames) -> list[Observation]:
    """Return the observations in our finished runs. Of a run that diverged, only the accuracy counts."""
    names = {name for pair in pairs for cell in pair for name in cell.possible}
    frames = frames.where(frames.runs.index.isin(names))
    if frames.runs.empty:
        return []
    values = MEASURES[part.measure](frames)
    if part.measure != "accuracy":
        values = values.mask(frames.column("diverged").astype(bool))
    lowest = 0 if part.unit == "ratio" else -math.inf
    usable = {name: value for name, value in values.items() if lowest < value < math.inf}
    seeds = frames.runs["seed"].to_dict()

    def read(cell: TableCell) -> Values:
        return {seeds[name]: (name, usable[name]) for name in cell.possible if name in usable}

    return compare_cells(pairs, read)

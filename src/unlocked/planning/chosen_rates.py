"""Reads the learning rates in `configs/pilot/<scale>.yaml`, which runs get unless they set one. Run ids depend on them.

The `pilot` section of a scale file names training setups (`regimes`) and methods, and the file has a rate for each
combination. Nothing writes such a file: new rates are tuned by a study.
"""

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.papers.run import PaperScale, PilotRegime, Run
from unlocked.settings import Settings, build, flatten, prefixing_errors, setting


@dataclass(frozen=True)
class _Entry(Settings):
    """One entry of the file."""

    lr: float | None = setting(None, "the chosen learning rate", above=0)
    settled: bool = setting(False, "whether all runs were finished and the best rate was not at an end of the grid")
    grid: dict[str, Any] = setting(None, "mean test accuracy in percent by learning rate", empty=dict)


@dataclass(frozen=True)
class ChosenRate:
    """The learning rate of a method in a training setup, and the runs from which it was chosen."""

    name: str  # `setup/method`
    choice: _Entry | None
    applies_to: Mapping[str, tuple[Any, ...]]  # allowed values by setting; None allows runs that lack the setting
    tried_with: Mapping[str, Any]  # settings of the tried runs, except rate and seed
    tried_rates: tuple[float, ...]
    seed_count: int

    def fits(self, settings: Mapping[str, Any]) -> bool:
        """Return whether the rate applies to a run with these settings, keyed by dotted name."""
        return all(settings.get(key) in allowed for key, allowed in self.applies_to.items())

    def list_points(self, seeds: Sequence[int]) -> Iterator[dict[str, Any]]:
        """Yield the settings of the tried runs: each rate with all seeds before the next rate."""
        for rate, seed in itertools.product(self.tried_rates, seeds[: self.seed_count]):
            yield {**self.tried_with, "optim.lr": rate, "seed": seed}


def list_rates(scale: PaperScale, entries: Mapping[str, Any]) -> list[ChosenRate]:
    """Return a paper's rates in the order in which runs are matched. `entries` are its part of the file."""
    regimes = {name: build(PilotRegime, values) for name, values in scale.pilot.regimes.items()}
    return [
        _read_rate(scale, name, method, regime, entries)
        for name, regime in regimes.items()
        for method in regime.methods or scale.pilot.methods
    ]


def _read_rate(
    scale: PaperScale, setup: str, method: str, regime: PilotRegime, entries: Mapping[str, Any]
) -> ChosenRate:
    name = f"{setup}/{method}"
    settings = read_regime(scale, setup)
    values = flatten(scale.pilot.methods[choose("pilot.methods", method, scale.pilot.methods)])
    allowed = {key: tuple(value) if isinstance(value, (list, tuple)) else (value,) for key, value in values.items()}
    applies_to = {key: (settings[key],) for key in scale.pilot.by if key in settings} | allowed
    tried_with = settings | {key: values[0] for key, values in allowed.items()}
    with prefixing_errors(name):
        choice = build(_Entry, entries[name]) if name in entries else None
    rates = {*(regime.rates or scale.pilot.rates), *map(float, choice.grid if choice else ())}
    return ChosenRate(name, choice, applies_to, tried_with, tuple(sorted(rates)), regime.seeds)


def read_regime(scale: PaperScale, name: str) -> dict[str, Any]:
    """Return the settings of a training setup by dotted name; none if the scale defines no setups."""
    if not scale.regimes:
        return {}
    return flatten(scale.regimes[choose("regime", name, scale.regimes)])


def apply_rate(run: Run, rates: Iterable[ChosenRate]) -> Run:
    """Return the run with the first stored rate that fits it, or unchanged if there is none."""
    settings = flatten(run.identity())
    choice = next((rate.choice for rate in rates if rate.choice and rate.fits(settings)), None)
    if choice is None or choice.lr is None or "optim.lr" not in settings:
        return run
    return replace(run, **{"optim": replace(run["optim"], lr=choice.lr)})


def check_seeds(pilot: Iterable[int], counted: Iterable[int]) -> None:
    """Raise `SettingError` if results use seeds that chose the rates, because they would be biased."""
    if shared := sorted({*pilot} & {*counted}):
        raise SettingError("pilot_seeds", shared, "must have none of the seeds that items and claims use")

"""Learning-rate sweeps (`pilot`), which choose a learning rate for each method, with seeds that no result uses.

The `pilot` section of a scale file names training setups (`regimes`) and methods. Each combination of the two is a
`Cell`: a few runs at each rate of a grid, and a rule that picks the best rate. The chosen rates are stored in
`configs/pilot/<scale>.yaml` and used by all runs that do not set a learning rate. Until this file exists, those runs
use the scale's default rate.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.papers.run import PaperScale, PilotRegime, Run
from unlocked.settings import Settings, build, flatten, inside, setting

RULE = (
    "The highest mean test accuracy of the average over the pilot's seeds; a rate at which a run diverged is out. The "
    "best must not lie at an end of the grid: else the grid is extended there."
)


@dataclass(frozen=True)
class Choice(Settings):
    """The result of the sweep for one cell."""

    lr: float | None = setting(None, "the chosen learning rate", above=0)
    settled: bool = setting(False, "whether all runs are finished and the best rate is not at an end of the grid")
    grid: dict[str, Any] = setting(
        None, "mean accuracy in percent by learning rate; null: diverged or not finished", empty=dict
    )


@dataclass(frozen=True)
class Cell:
    """A method in a training setup, with the learning rate chosen for it.

    `fits` maps settings to their allowed values. Runs that match all of them use the chosen rate.
    """

    name: str
    point: Mapping[str, Any]  # settings of the sweep's runs, except rate and seed
    fits: Mapping[str, tuple[Any, ...]]
    rates: tuple[float, ...]
    choice: Choice | None
    seeds: int = 1  # number of the sweep's seeds that are used

    def has(self, settings: Mapping[str, Any]) -> bool:
        """Return whether a run with these settings, keyed by dotted name, matches `fits`.

        An allowed value of None matches runs that lack the setting.
        """
        return all(settings.get(key) in allowed for key, allowed in self.fits.items())

    def points(self, seeds: Sequence[int]) -> Iterator[dict[str, Any]]:
        """Yield the settings of the sweep's runs: each rate with all seeds before the next rate."""
        for rate, seed in itertools.product(self.rates, seeds[: self.seeds]):
            yield {**self.point, "optim.lr": rate, "seed": seed}


def list_cells(own: PaperScale, chosen: Mapping[str, Any]) -> list[Cell]:
    """Return the cells of a paper's sweep, in the order in which `with_chosen_rate` tries them.

    `chosen` is the paper's part of `configs/pilot/<scale>.yaml`.
    """
    regimes = {name: build(PilotRegime, values) for name, values in own.pilot.regimes.items()}
    return [
        build_cell(own, name, method, regime, chosen)
        for name, regime in regimes.items()
        for method in regime.methods or own.pilot.methods
    ]


def build_cell(own: PaperScale, called: str, method: str, regime: PilotRegime, chosen: Mapping[str, Any]) -> Cell:
    """Return the cell of a method in the training setup named `called`, with the stored choice if there is one."""
    name = f"{called}/{method}"
    settings = regime_of(own, called)
    values = flatten(own.pilot.methods[choose("pilot.methods", method, own.pilot.methods)])
    allowed = {key: tuple(value) if isinstance(value, (list, tuple)) else (value,) for key, value in values.items()}
    fits = {key: (settings[key],) for key in own.pilot.by if key in settings} | allowed
    point = {**settings, **{key: values[0] for key, values in allowed.items()}}
    with inside(name):
        choice = build(Choice, chosen[name]) if name in chosen else None
    rates = {*(regime.rates or own.pilot.rates), *map(float, choice.grid if choice else ())}
    return Cell(name, point, fits, tuple(sorted(rates)), choice, regime.seeds)


def regime_of(own: PaperScale, name: str) -> dict[str, Any]:
    """Return the settings of a training setup, keyed by dotted name.

    They are empty if the scale defines no setups, as in version 0.1.0.
    """
    if not own.regimes:
        return {}
    return flatten(own.regimes[choose("regime", name, own.regimes)])


def with_chosen_rate(run: Run, of_paper: Iterable[Cell]) -> Run:
    """Return the run with the learning rate chosen for its method.

    The first matching cell with a stored choice decides. If there is none, the run is returned unchanged.
    """
    settings = flatten(run.identity())
    cell = next((cell for cell in of_paper if cell.choice and cell.has(settings)), None)
    if cell is None or cell.choice is None or cell.choice.lr is None or "optim.lr" not in settings:
        return run
    optim: Any = getattr(run, "optim")  # noqa: B009 - kinds of run that have it
    return replace(run, **{"optim": replace(optim, lr=cell.choice.lr)})


def check_seeds(pilot: Iterable[int], claims: Iterable[int]) -> None:
    """Raise `SettingError` if results use seeds of the sweep, because they would be biased."""
    if shared := sorted({*pilot} & {*claims}):
        raise SettingError("pilot_seeds", shared, "must have none of the seeds that items and claims use")

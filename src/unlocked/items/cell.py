"""A cell of one of the papers' tables. Imports nothing large, because the workflow plans its runs from cells."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class TableCell:
    """An experiment of a paper, the value that the paper prints for it, and our runs of it."""

    item: str  # where the paper prints it, e.g. table_4
    settings: Mapping[str, Any]  # of the paper's experiment, named like the settings of runs
    metric: str  # `accuracy` is the test accuracy in percent after the last epoch
    value: str  # as printed; empty for a curve of a figure
    deviation: str = ""  # standard deviation, as printed; empty if the paper gives none
    repeats: int | None = None  # number of the paper's runs, if it gives one
    runs: tuple[str, ...] = ()  # ids of our runs, one per seed; empty if the scale leaves the experiment out
    possible: tuple[str, ...] = ()  # ids of all runs that can be asked for, also those that the scale leaves out
    refusal: str = ""  # why there are none, if the scale's settings do not allow the experiment

    @property
    def printed(self) -> str:
        """The value with its deviation, as the paper prints it."""
        return " ± ".join(filter(None, (self.value, self.deviation)))


def matches(settings: Mapping[str, Any], wanted: Mapping[str, Any]) -> bool:
    """Return whether settings have the `wanted` values. A list has alternatives; None stands for a missing setting."""
    return all(settings.get(key) in (value if isinstance(value, list) else [value]) for key, value in wanted.items())

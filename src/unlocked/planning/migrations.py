"""Converts the settings files of earlier releases.

Every stored file contains the number of its `format`; a file without one has format 1, that of release 0.1.0. Files are
converted when they are read, and never changed on disk. A format newer than this version's is refused with a message.
What trainings wrote is converted by `store.migrations`.
"""

import functools
from collections.abc import Container, Mapping
from pathlib import Path
from typing import Any

from unlocked.errors import DataError, RemovedSettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.settings import list_dotted_names, list_fields

FORMAT = 2  # current format of checkpoints, tables of runs and settings files
RECORD_FORMAT = 4  # current format of the summaries of records; 3 added the pieces of their code, 4 their legs

# In 0.1.0 every run of a paper had all of the paper's settings, and both papers had the same settings in these groups.
GROUPS = ("data.", "model.", "optim.", "evaluation.", "runtime.")
# Removed settings, with the values that are equivalent to what this version does. None: any value is.
REMOVED: dict[str, tuple[Any, ...] | None] = {
    **dict.fromkeys(f"quadratic.{name}" for name in ("dimension", "horizon", "noise", "heterogeneous")),
    "owed": ("poisson",),
    "clock.trace": (None,),
    "clock.away_share": (0,),
    "clock.away_time": None,
    "norm": ("batch",),
    "per_sample_method": ("auto", "tangents"),
}
REMOVED_VALUES = {  # removed values of existing settings; one paper still has large_batch, the other one step
    "clock.law": ["trace"],
    "data.augmentation": ["crop"],
    "optim.schedule": ["large_batch", "step"],
}
RENAMED = {("runtime.execution", "one_by_one"): "loop"}  # new names of values, by setting and old name


class NewerFormatError(DataError):
    """Raised for data that a later version has stored."""


def check_format(values: Mapping[str, Any], where: Path | str, newest: int = FORMAT) -> dict[str, Any]:
    """Return a stored mapping without its `format` entry. Raises `NewerFormatError` for an unknown format."""
    number = values.get("format", 1)
    if type(number) is not int or not 1 <= number <= newest:
        raise NewerFormatError(f"{where}: has format {number!r}, and this version reads 1 to {newest}: update unlocked")
    return {key: value for key, value in values.items() if key != "format"}


def drop_study(flat: Mapping[str, Any]) -> dict[str, Any]:
    """Return stored settings without `study`. Raises `RemovedSettingError` unless they are those of a training."""
    if (study := flat.get("study", "training")) != "training":
        raise RemovedSettingError("study", study)
    return {key: value for key, value in flat.items() if key != "study"}


@functools.cache
def legacy_setting_names(paper: str) -> frozenset[str]:
    """Return the dotted names of the settings that release 0.1.0 accepted for every run of a paper."""
    declared = ((key, *pair) for key, other in PAPERS.items() for kind in other.kinds for pair in list_fields(kind))
    first = {name for key, name, spec in declared if not spec.rule.later and (key == paper or name.startswith(GROUPS))}
    return frozenset(first | REMOVED.keys())


def without_idle(kind: type[Run], flat: Mapping[str, Any], typed: Container[str]) -> tuple[dict[str, Any], list[str]]:
    """Remove stored settings that a kind of run does not have, but that release 0.1.0 accepted for every run.

    Returns the remaining settings, in which renamed values have their new names, and the names of the removed settings.
    Settings that the user has `typed`, and unknown ones, remain, so that they are refused later.
    """
    idle = [
        key
        for key in flat
        if key not in list_dotted_names(kind) and key in legacy_setting_names(kind.paper) and key not in typed
    ]
    refuse_removed(kind, {key: flat[key] for key in idle})
    kept = {key: RENAMED.get((key, str(value)), value) for key, value in flat.items() if key not in idle}
    return kept, idle


def refuse_removed(kind: type[Run], flat: Mapping[str, Any]) -> None:
    """Raise `RemovedSettingError` for the first removed setting or value that had an effect."""
    for key, value in flat.items():
        is_removed = key in REMOVED and (same := REMOVED[key]) is not None and value not in same
        if not is_removed and value in REMOVED_VALUES.get(key, ()) and key in list_dotted_names(kind):
            is_removed = value not in (dict(list_fields(kind))[key].rule.allowed() or ())
        if is_removed:
            raise RemovedSettingError(key, value)

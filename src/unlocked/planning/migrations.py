"""The door for what people wrote for earlier releases: settings, scale files and published values.

Every stored file contains the number of its `format`; a file without one has format 1, that of release 0.1.0. Files are
converted when they are read, and never changed on disk. A format newer than this version's is refused with a message.
What trainings wrote enters by `store.migrations`.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Any

from unlocked.errors import DataError, SettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.settings import Settings, dotted, flatten, names, nest, specs

FORMAT = 2  # current format of checkpoints, tables of runs, settings files and chosen learning rates
RECORD_FORMAT = 4  # current format of the summaries of records; 3 added the pieces of their code, 4 their legs
SCALE_FORMAT = 3  # current format of scale files; since 3, the numbers of figures and tables are the papers' own
SINCE = "was removed in 0.2.0, see CHANGELOG.md"

# In 0.1.0 every run of a paper had all of the paper's settings, and both papers had the same settings in these groups.
GROUPS = ("data.", "model.", "optim.", "evaluation.", "runtime.")
# Removed settings, with the values that are equivalent to what this version does. None: any value is.
REMOVED: dict[str, tuple[Any, ...] | None] = {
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
TRAINING: dict[str, dict[str, Any]] = {  # what 0.1.0 had where the papers' settings have something else since
    "acid": {"optim.clip": None},
    "forward_gradient": {"model.init": "default", "model.auxiliaries": "default"},
}
# By paper: today's names of the figures and tables that had another's number in scale files of formats 1 and 2.
RENUMBERED = {
    "acid": {
        "figure_1": "doubled_rate",
        "figure_3": "graphs",
        "figure_4": "complete_graph",
        "figure_5": "ring_curves",
        "figure_6": "larger_setting",
        "table_1": "time_scales",
        "table_2": "graph_constants",
        "table_3": "training_time",
        "table_6": "larger_setting_statistics",
    }
}
# By paper: today's numbered items, each with the item of formats 1 and 2 that had its kind of runs. They follow that
# item's `OF_RUNS`, so that a scale which replaced a data set there does not suddenly need it.
SAME_RUNS = {
    "acid": {
        "figure_1": "figure_6",
        "figure_3": "figure_4",
        "figure_4": "figure_5",
        "figure_5": "figure_6",
        "table_6": "table_6",
    }
}
OF_RUNS = ("needs", "regimes", "seeds", "note")
# By paper and table: a pattern for `row | column` that only fits the table which had this number before.
EARLIER_LABELS = {
    "acid": {
        "table_1": r", n = \d+$",
        "table_2": r"χ|averagings$",
        "table_3": r"equal gradients|spread of|measured",
        "table_6": r"com/∇|virtual minutes|averagings|communications",
    }
}


class NewerFormatError(DataError):
    """Raised for data that a later version has stored."""


class RemovedSettingError(SettingError):
    """Raised for a removed setting, or value, that had an effect in an earlier release."""


def check_format(values: Mapping[str, Any], where: Path | str, newest: int = FORMAT) -> dict[str, Any]:
    """Return a stored mapping without its `format` entry. Raises `NewerFormatError` for an unknown format."""
    number = values.get("format", 1)
    if type(number) is not int or not 1 <= number <= newest:
        raise NewerFormatError(f"{where}: has format {number!r}, and this version reads 1 to {newest}: update unlocked")
    return {key: value for key, value in values.items() if key != "format"}


@functools.cache
def legacy_setting_names(paper: str) -> frozenset[str]:
    """Return the dotted names of the settings that release 0.1.0 accepted for every run of a paper."""
    specs = ((key, *own) for key, other in PAPERS.items() for kind in other.kinds for own in names(kind))
    own = {name for key, name, spec in specs if not spec.rule.later and (key == paper or name.startswith(GROUPS))}
    return frozenset(own | REMOVED.keys())


def without_idle(kind: type[Run], flat: Mapping[str, Any], typed: Container[str]) -> tuple[dict[str, Any], list[str]]:
    """Remove stored settings that a kind of run does not have, but that release 0.1.0 accepted for every run.

    Returns the remaining settings, in which renamed values have their new names, and the names of the removed settings.
    Settings that the user has `typed`, and unknown ones, remain, so that they are refused later.
    """
    idle = [
        key for key in flat if key not in dotted(kind) and key in legacy_setting_names(kind.paper) and key not in typed
    ]
    refuse_removed(kind, {key: flat[key] for key in idle})
    kept = {key: RENAMED.get((key, str(value)), value) for key, value in flat.items() if key not in idle}
    return kept, idle


def refuse_removed(kind: type[Run], flat: Mapping[str, Any]) -> None:
    """Raise `RemovedSettingError` for the first removed setting or value that had an effect."""
    for key, value in flat.items():
        gone = key in REMOVED and (same := REMOVED[key]) is not None and value not in same
        if not gone and value in REMOVED_VALUES.get(key, ()) and key in dotted(kind):
            gone = value not in (dict(names(kind))[key].rule.allowed() or ())
        if gone:
            raise RemovedSettingError(key, value, SINCE)


def renumber_items(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of a scale file with its changes to figures and tables under today's names of their content."""
    if values.get("format", 1) not in (1, 2):
        return dict(values)
    own: dict[str, Any] = _renumber_references(values)
    for paper, today in RENUMBERED.items():
        if isinstance(part := own.get(paper), dict) and isinstance(items := part.get("items"), dict):
            part["items"] = {today.get(name, name): changes for name, changes in items.items()}
            for name, earlier in SAME_RUNS[paper].items():
                if isinstance(changes := items.get(earlier), dict):
                    part["items"][name] = {key: changes[key] for key in OF_RUNS if key in changes}
    return own


def _renumber_references(value: Any) -> Any:
    """Return a copy of nested values in which references like `${acid.items.figure_4.seeds}` have today's names."""
    if isinstance(value, Mapping):
        return {key: _renumber_references(entry) for key, entry in value.items()}
    if isinstance(value, list):
        return [_renumber_references(entry) for entry in value]
    if not isinstance(value, str):
        return value
    reference = r"(\$\{(?:scale\.)?(\w+)\.items\.)(\w+)"
    return re.sub(reference, lambda found: found[1] + RENUMBERED.get(found[2], {}).get(found[3], found[3]), value)


def renumber_value(paper: str, value: Mapping[str, str]) -> dict[str, str]:
    """Return a published value that a user added, with today's name of the table that has its row and column.

    Labels once named our data, as in `CIFAR-10 (ours: scikit-learn digits)`; they lose that part.
    """
    earlier = EARLIER_LABELS.get(paper, {}).get(value["item"])
    if earlier and re.search(earlier, f"{value['row']} | {value['column']}"):
        return {**value, "item": RENUMBERED[paper][value["item"]]}
    return {**value, **{key: re.sub(r" \(ours: [^)]*\)", "", value[key]) for key in ("row", "column")}}


def upgrade_scale(values: Mapping[str, Any], where: Path) -> tuple[dict[str, Any], list[str]]:
    """Convert the values in a scale file to the current format.

    Returns the values, and the names of those that no longer have an effect. In 0.1.0 all papers had the same values,
    `runs_per_job` set the number of runs in a job, and values that are lists were wrapped in a second list. Only files
    of 0.1.0 have `runs_per_job`; to these, its defaults for trainings apply.
    """
    own = check_format(values, where, SCALE_FORMAT)
    is_first = own.pop("runs_per_job", None) is not None
    idle = ["runs_per_job"] * is_first
    for key, paper in PAPERS.items():
        if is_first:
            values = own.get(key) or {}
            own[key] = {**values, "training": nest(TRAINING[key] | flatten(values.get("training") or {}))}
        if isinstance(part := own.get(key), Mapping):
            own[key], more = upgrade_scale_part(paper.scale, part, [other.scale for other in PAPERS.values()])
            idle += [f"{key}.{name}" for name in more]
    return own, idle


def upgrade_scale_part(
    cls: type[Settings], values: Mapping[str, Any], others: Iterable[type[Settings]]
) -> tuple[dict[str, Any], list[str]]:
    """Convert one paper's part of a scale. Returns its values, and the names of those that only `others` have."""
    known = {spec.name: spec for spec in specs(cls)}
    theirs = {spec.name: spec for other in others for spec in specs(other)}
    idle = [name for name in values if name not in known and name in theirs]
    kept = {}
    for name, value in values.items():
        if name in known and known[name].nested and isinstance(value, Mapping):
            nested = [spec.kind for other in others for spec in specs(other) if spec.name == name]
            kept[name], more = upgrade_scale_part(known[name].kind, value, nested)
            idle += [f"{name}.{one}" for one in more]
        elif name not in idle:
            kept[name] = value[0] if isinstance(value, list) and [type(one) for one in value] == [list] else value
    return kept, idle

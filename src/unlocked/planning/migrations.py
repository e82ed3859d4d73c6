"""Converts what people wrote for earlier releases: settings, scale files and published values.

Every stored file contains the number of its `format`; a file without one has format 1, that of release 0.1.0. Files are
converted when they are read, and never changed on disk. A format newer than this version's is refused with a message.
What trainings wrote is converted by `store.migrations`.
"""

import copy
import functools
import re
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Any

from unlocked._utils.console import say
from unlocked.errors import DataError, RemovedSettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.settings import Settings, flatten, list_dotted_names, list_fields, list_specs, nest

FORMAT = 2  # current format of checkpoints, tables of runs, settings files and chosen learning rates
RECORD_FORMAT = 4  # current format of the summaries of records; 3 added the pieces of their code, 4 their legs
SCALE_FORMAT = 3  # current format of scale files; since 3, the numbers of figures and tables are the papers' own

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
# By paper: the figures and tables whose numbers meant something else in formats 1 and 2. They are read as
# `former_figure_1` and so on, and were removed.
RENUMBERED = {
    "acid": ("figure_1", "figure_3", "figure_4", "figure_5", "figure_6", "table_1", "table_2", "table_3", "table_6")
}
FORMER = "former_"
OF_NO_ITEM = ("headline", "label_checked")  # former settings of items
REMOVED_ITEMS = {
    "acid": (
        *("doubled_rate", "graphs", "complete_graph", "ring_curves", "larger_setting", "time_scales"),
        *("graph_constants", "training_time", "larger_setting_statistics", "networks", "conditions", "length"),
        *("quadratic", "equivalent_rate", "pure_gossip", "exponents", "stragglers", "heterogeneous_data"),
        *("learning_rate_conditions", "batch_norm", "disagreement", "strength_theory", "stability"),
    ),
    "forward_gradient": (
        *("taxonomy", "accuracy_8_blocks", "accuracy_16_blocks", "accuracy_imagenet32", "noise", "aligned_auxiliary"),
        *("auxiliary_cost", "hyperparameters", "alignment", "alignment_same_weights", "learning_curves", "norms"),
        *("width", "estimator_error", "forward_mode_cost", "batchnorm_coupling"),
    ),
}
REMOVED_SCALE_SETTINGS = {  # with their defaults, to which a scale file can refer
    "acid.rates": [1.0, 2.0, 4.0],
    "acid.deep_disagreement": 1024,
    "acid.variations": [0.1, 0.5, 1.0],
    "acid.horizon": 1000.0,
    "forward_gradient.auxiliaries": ["cnn", "mlp", "linear"],
    "forward_gradient.cost_width": 1.0,
    "forward_gradient.large.auxiliaries": ["cnn", "mlp", "linear"],
    "forward_gradient.large.guesses": ["ntk", "fixed_ntk", "local"],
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


def check_format(values: Mapping[str, Any], where: Path | str, newest: int = FORMAT) -> dict[str, Any]:
    """Return a stored mapping without its `format` entry. Raises `NewerFormatError` for an unknown format."""
    number = values.get("format", 1)
    if type(number) is not int or not 1 <= number <= newest:
        raise NewerFormatError(f"{where}: has format {number!r}, and this version reads 1 to {newest}: update unlocked")
    return {key: value for key, value in values.items() if key != "format"}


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


def renumber_items(values: Mapping[str, Any]) -> dict[str, Any]:
    """Prepare a scale file for overrides and references, which use today's numbers of figures and tables.

    Removed settings to which the file refers get their former defaults.
    """
    is_renumbered = values.get("format", 1) in (1, 2)
    scale: dict[str, Any] = _renumber_references(values) if is_renumbered else copy.deepcopy(dict(values))
    for name, default in REMOVED_SCALE_SETTINGS.items():
        if f"${{scale.{name}" in str(values):
            *groups, key = name.split(".")
            functools.reduce(lambda group, inner: group.setdefault(inner, {}), groups, scale).setdefault(key, default)
    for paper in RENUMBERED if is_renumbered else ():
        if isinstance(part := scale.get(paper), dict) and isinstance(items := part.get("items"), dict):
            part["items"] = {_rename_item(paper, name): changes for name, changes in items.items()}
            for name, earlier in SAME_RUNS[paper].items():
                if isinstance(changes := items.get(earlier), dict):
                    part["items"][name] = {key: changes[key] for key in OF_RUNS if key in changes}
    return scale


def _rename_item(paper: str, name: str) -> str:
    return FORMER + name if name in RENUMBERED.get(paper, ()) else name


def _renumber_references(value: Any) -> Any:
    """Return a copy of nested values in which references like `${acid.items.figure_4.seeds}` have today's names."""
    if isinstance(value, Mapping):
        return {key: _renumber_references(entry) for key, entry in value.items()}
    if isinstance(value, list):
        return [_renumber_references(entry) for entry in value]
    if not isinstance(value, str):
        return value
    reference = r"(\$\{(?:scale\.)?(\w+)\.items\.)(\w+)"
    return re.sub(reference, lambda match: match[1] + _rename_item(match[2], match[3]), value)


def is_removed_item(paper: str, name: str) -> bool:
    """Return whether a figure or table existed in an earlier release, and is gone."""
    return name in REMOVED_ITEMS.get(paper, ()) or name in [FORMER + number for number in RENUMBERED.get(paper, ())]


def refuse_removed_item(name: str) -> None:
    """Raise `RemovedSettingError` for a target that is gone, e.g. `acid_ring_curves`."""
    if name == "pilot":
        raise RemovedSettingError("target", name, "was removed in 0.2.0: a study tunes rates, see docs/studies.md")
    if any(name == f"{paper}_{item}" for paper, items in REMOVED_ITEMS.items() for item in items):
        raise RemovedSettingError("item", name)


def upgrade_values(path: Path, rows: Iterable[tuple[int, dict[str, str]]]) -> list[tuple[int, dict[str, str]]]:
    """Convert the numbered rows of `configs/published/<paper>.csv`. One line names those of removed tables."""
    paper = path.stem
    upgraded = [(number, _upgrade_value(paper, value)) for number, value in rows]
    if removed := sorted({value["item"] for _, value in upgraded if is_removed_item(paper, value["item"])}):
        say(f"{path}: the values for these removed tables no longer have an effect: {', '.join(removed)}")
    return [(number, value) for number, value in upgraded if value["item"] not in removed]


def _upgrade_value(paper: str, value: dict[str, str]) -> dict[str, str]:
    """Return a published value with today's labels, and with the name of the table that has them.

    Labels once named our data, as in `CIFAR-10 (ours: scikit-learn digits)`, and had `AR-SGD` for all-reduce.
    """
    labels = {
        key: re.sub(r" \(ours: [^)]*\)", "", value[key]).replace("AR-SGD", "all-reduce") for key in ("row", "column")
    }
    earlier = EARLIER_LABELS.get(paper, {}).get(value["item"])
    if earlier and re.search(earlier, " | ".join(labels.values())):
        return value | {"item": FORMER + value["item"]}
    return value | labels


def upgrade_scale(values: Mapping[str, Any], where: Path) -> tuple[dict[str, Any], list[str]]:
    """Convert the values in a scale file to the current format.

    Returns the values, and the names of those that no longer have an effect. In 0.1.0 all papers had the same values,
    `runs_per_job` set the number of runs in a job, and values that are lists were wrapped in a second list. Only files
    of 0.1.0 have `runs_per_job`; to these, its defaults for trainings apply.
    """
    scale = check_format(values, where, SCALE_FORMAT)
    is_first = scale.pop("runs_per_job", None) is not None
    idle = ["runs_per_job"] if is_first else []
    for key, paper in PAPERS.items():
        if is_first:
            part = scale.get(key) or {}
            scale[key] = {**part, "training": nest(TRAINING[key] | flatten(part.get("training") or {}))}
        if not isinstance(part := scale.get(key), Mapping):
            continue
        scale[key], unused = _upgrade_group(paper.scale, part, "")
        if isinstance(items := scale[key].get("items"), Mapping):
            scale[key]["items"] = {name: items[name] for name in items if not is_removed_item(key, name)}
            unused += [f"items.{name}" for name in items if is_removed_item(key, name)]
            for name, changes in scale[key]["items"].items():
                if isinstance(changes, Mapping):
                    scale[key]["items"][name] = {field: changes[field] for field in changes if field not in OF_NO_ITEM}
                    unused += [f"items.{name}.{field}" for field in changes if field in OF_NO_ITEM]
        idle += [f"{key}.{name}" for name in unused]
    return scale, idle


def _upgrade_group(kind: type[Settings], values: Mapping[str, Any], prefix: str) -> tuple[dict[str, Any], list[str]]:
    """Convert a group in a paper's part of a scale. Returns its values, and the dotted names of those left out."""
    fields = {spec.name: spec for spec in list_specs(kind)}
    accepted = {name.partition(".")[2] for name in REMOVED_SCALE_SETTINGS}
    accepted = accepted.union(*(list_dotted_names(paper.scale) for paper in PAPERS.values()))
    kept = {}
    idle = []
    for name, value in values.items():
        if name not in fields and f"{prefix}{name}" in accepted:
            idle.append(f"{prefix}{name}")
        elif name in fields and fields[name].nested and isinstance(value, Mapping):
            kept[name], idle_inside = _upgrade_group(fields[name].kind, value, f"{prefix}{name}.")
            idle += idle_inside
        else:
            is_wrapped = isinstance(value, list) and [type(entry) for entry in value] == [list]
            kept[name] = value[0] if is_wrapped else value
    return kept, idle

"""Converts what people wrote for earlier releases: settings and published values.

Every stored file contains the number of its `format`; a file without one has format 1, that of release 0.1.0. Files are
converted when they are read, and never changed on disk. A format newer than this version's is refused with a message.
What trainings wrote is converted by `store.migrations`.
"""

import functools
import re
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Any

from unlocked._utils.console import say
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
# By paper: the figures and tables whose numbers meant something else in formats 1 and 2. They are read as
# `former_figure_1` and so on, and were removed.
RENUMBERED = {
    "acid": ("figure_1", "figure_3", "figure_4", "figure_5", "figure_6", "table_1", "table_2", "table_3", "table_6")
}
FORMER = "former_"
REMOVED_ITEMS = {
    "acid": (
        *("doubled_rate", "graphs", "complete_graph", "ring_curves", "larger_setting", "time_scales"),
        *("graph_constants", "training_time", "larger_setting_statistics", "networks", "conditions", "length"),
        *("quadratic", "equivalent_rate", "pure_gossip", "exponents", "stragglers", "heterogeneous_data"),
        *("learning_rate_conditions", "batch_norm", "disagreement", "strength_theory", "stability", "strength"),
    ),
    "forward_gradient": (
        *("taxonomy", "accuracy_8_blocks", "accuracy_16_blocks", "accuracy_imagenet32", "noise", "aligned_auxiliary"),
        *("auxiliary_cost", "hyperparameters", "alignment", "alignment_same_weights", "learning_curves", "norms"),
        *("width", "estimator_error", "forward_mode_cost", "batchnorm_coupling"),
    ),
}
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

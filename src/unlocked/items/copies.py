"""Tells apart runs on different copies of one data set, such as CIFAR-10 and JPEG copies of it."""

from collections.abc import Container

import pandas as pd

from unlocked._utils.units import plural
from unlocked.vision.data import DATASETS

MARK = "†"
NAMED = 3  # most runs that a sentence names
# What decides the checksum.
_READING = ["data.name", "data_copies", "data.size", "data.train_limit", "data.test_limit", "data.validation"]


def name_copies(runs: pd.DataFrame) -> pd.Series:
    """Return the name of each run's copy, for the runs whose data set occurs in several copies."""
    if "data_checksum" not in runs or runs["data_checksum"].nunique() < 2:
        return pd.Series(dtype=object)
    readings = runs.reindex(columns=[*_READING, "data_checksum"]).astype(object).fillna("")
    is_ambiguous = readings.groupby(_READING, sort=False)["data_checksum"].transform("nunique") > 1
    rows = zip(readings["data.name"], readings["data_copies"], readings["data_checksum"], is_ambiguous, strict=True)
    names = [
        f"{DATASETS[name].title}, {copies or 'original'}" + (f" {digest[:8]}" if ambiguous else "")
        for name, copies, digest, ambiguous in rows
    ]
    labels = pd.Series(names, readings.index, dtype=object)
    return labels[labels.groupby(readings["data.name"]).transform("nunique") > 1]


def find_other_copies(runs: pd.DataFrame, groups: pd.Series, own: Container[str]) -> pd.Series:
    """Return the runs trained on another copy of the data than the rest of their group, with that copy's name.

    A group keeps the copy of most of its `own` runs or, without any, of most of its runs.
    """
    names = name_copies(runs)
    others = []
    for _, group in names.groupby(groups[names.index]):
        deciding = group[[name for name in group.index if name in own] or group.index]
        others += [*group.index[group != deciding.mode()[0]]]
    return names[others]


def mark_copies(runs: pd.DataFrame) -> dict[str, str]:
    """Return a footnote mark for each copy of a data set, except the one that most runs use."""
    names = name_copies(runs)
    by_data = names.groupby(runs.loc[names.index, "data.name"]) if len(names) else ()
    rare = [name for _, copies in by_data for name in copies.value_counts().index[1:]]
    return {name: MARK * count for count, name in enumerate(rare, 1)}


def note_copies(runs: pd.DataFrame, left_out: pd.Series | None = None) -> str:
    """Return sentences on which copies of the data the runs used; empty if all used the same."""
    sentences = {
        "Results on different copies of the data stand side by side": name_copies(runs),
        "Left out, because the other seeds have another copy": () if left_out is None else left_out,
    }
    return "".join(f" {start}: {_describe_copies(names)}." for start, names in sentences.items() if len(names))


def _describe_copies(names: pd.Series) -> str:
    """Return copies with their runs, or with the number of these: `CIFAR-10, JPEG copies (12 runs); …`."""
    runs = {name: members.index for name, members in names.groupby(names, sort=False)}
    return "; ".join(
        f"{name} ({', '.join(members) if len(members) <= NAMED else plural(len(members), 'run')})"
        for name, members in runs.items()
    )

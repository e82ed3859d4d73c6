"""Compares a run with the published experiment of its cell. Every label of a result comes from `list_differences`.

The published experiments are those of `configs/<paper>/cells.csv` and `items.yaml`, completed by `recipe.yaml`. Neither
a sheet nor `training.yaml` moves them.
"""

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from unlocked.errors import SettingError
from unlocked.items.cell import TableCell, matches
from unlocked.papers import PAPERS
from unlocked.planning.config import CONFIGS, read_yaml
from unlocked.planning.published import read_cells
from unlocked.settings import list_fields
from unlocked.vision.data import DATASETS
from unlocked.vision.networks import NETWORKS

COPIES = "data_copies"  # a record's description of how its images differ from the original ones
# Settings that say where a run belongs, how it is executed, or what is measured beside its result.
WITHOUT_EFFECT = (
    *("scale", "seed", "runtime.", "measure.", "probes"),
    *(f"evaluation.{name}" for name in ("points", "workers", "worker_images", "train_limit", "disagreement")),
)


@dataclass(frozen=True)
class Difference:
    """A setting in which a run is not the published experiment."""

    setting: str
    ours: Any
    published: Any


@functools.cache
def read_recipe(paper: str) -> dict[str, Any]:
    """Return a paper's `recipe.yaml`: the settings that are `defining`, the `rules`, and the `words` for captions."""
    return read_yaml(CONFIGS / paper / "recipe.yaml")


def _apply_rules(paper: str, printed: Mapping[str, Any]) -> dict[str, Any]:
    """Return a cell's settings with those that the recipe gives it."""
    rules = (rule for rule in read_recipe(paper)["rules"] if matches(printed, rule.get("when", {})))
    return {name: value for rule in rules for name, value in rule["use"].items()} | dict(printed)


def complete_experiment(paper: str, cell: TableCell) -> Mapping[str, Any]:
    """Return all settings of a cell's published experiment that have an effect on its result."""
    return _complete_experiment(paper, tuple(cell.settings.items()))


@functools.cache
def _complete_experiment(paper: str, printed: tuple[tuple[str, Any], ...]) -> dict[str, Any]:
    given = _apply_rules(paper, dict(printed))
    fields = list_fields(PAPERS[paper].kind_of(given))
    return _normalise(
        {name: given.get(name, spec.default) for name, spec in fields if not name.startswith(WITHOUT_EFFECT)}
    )


def _normalise(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings in one spelling. A table's NaN becomes None, and None the value that it stands for."""
    values = {name: tuple(value) if isinstance(value, list) else value for name, value in settings.items()}
    values = {name: value if value == value else None for name, value in values.items()}
    if (data := str(values.get("data.name"))) in DATASETS:
        about = DATASETS[data]
        values["data.augmentation"] = values.get("data.augmentation") or about.augmentation
        values["data.size"] = None if values.get("data.size") == about.size else values.get("data.size")
    if "model.auxiliary_width" in values:
        has_width = values.get("auxiliary") in ("cnn", "mlp")
        values["model.auxiliary_width"] = has_width and (values["model.auxiliary_width"] or values["model.width"])
    return values


def list_differences(paper: str, cell: TableCell, settings: Mapping[str, Any]) -> list[Difference]:
    """Return all that a run has other than the published experiment. Only without any is it the paper's own setting.

    `settings` are the run's by dotted name. With a record's row, its copy of the images is compared too.
    """
    ours = _normalise({"model.auxiliary_width": None, **settings})
    published = {**complete_experiment(paper, cell), COPIES: ""}
    ours[COPIES] = ours.get(COPIES) or ""
    return [Difference(name, ours[name], value) for name, value in published.items() if ours.get(name, value) != value]


def find_nearest(paper: str, settings: Mapping[str, Any]) -> tuple[TableCell, list[Difference]] | None:
    """Return the published accuracy whose experiment is most like a run, with the differences, if it has its method."""
    accuracies = (cell for cell in read_cells(paper) if cell.metric == "accuracy")
    alike = (cell for cell in accuracies if not _find_contradiction(paper, cell.settings, settings))
    compared = ((cell, list_differences(paper, cell, settings)) for cell in alike)
    return min(compared, key=lambda pair: len(pair[1]), default=None)


def define_row(paper: str, cells: Sequence[TableCell], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a sheet's row, with what defines its cells where it is empty.

    Raises `SettingError` if a run with these settings would be no run of one of the cells.
    """
    defining = read_recipe(paper)["defining"]
    filled = {name: cell.settings[name] for cell in cells for name in defining if name in cell.settings}
    filled |= settings
    for cell in cells:
        published = _apply_rules(paper, cell.settings)
        name = _find_contradiction(paper, published, filled)
        if name in settings:
            right = f"its cell of {paper}_{cell.item} has {published[name]}: leave it empty"
            raise SettingError(name, filled[name], f"{right}, or compare other methods in a study (docs/studies.md)")
        if name:
            right = f"selects {name} = {published[name]} and {filled[name]}: give each cell a row of its own"
            raise SettingError("cells", f"{paper}_{cell.item}", right)
    return filled


def _find_contradiction(paper: str, published: Mapping[str, Any], settings: Mapping[str, Any]) -> str:
    """Return the first defining setting that both have, with different values; empty if there is none."""
    shared = (name for name in read_recipe(paper)["defining"] if name in published and name in settings)
    return next((name for name in shared if not _is_same(name, settings[name], published[name])), "")


def _is_same(name: str, ours: Any, published: Any) -> bool:
    """Return whether two values define the same cell. Any net may stand for another with as many blocks."""
    if name == "model.name" and ours in NETWORKS:
        return NETWORKS[ours].blocks == NETWORKS[published].blocks
    return bool(ours == published)

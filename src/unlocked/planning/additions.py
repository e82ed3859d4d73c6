"""Plans the runs that the setting `compare` adds to the papers' tables and figures.

`forward_gradient_table_3 guess=local with guess=mine` selects cells as `cells` does, and repeats their runs with the
changes after `with`. Each further `with` adds another method, and a semicolon starts another comparison.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from unlocked import registry
from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import config
from unlocked.planning.item import Addition, Planned
from unlocked.planning.selection import select_cells
from unlocked.planning.words import parse_words
from unlocked.settings import flatten, list_dotted_names, prefixing_errors

_EXAMPLE = "'acid_table_4 method=acid graph=ring with strength=0.25'"


def plan_additions(plan: Planned, text: str, item_names: list[str]) -> Iterator[tuple[str, Addition]]:
    """Add the runs of all comparisons to the plan's possible ones. Yield each addition after the name of its item.

    `item_names` are those of all items, of which the plan may hold only some.
    """
    for comparison in filter(str.strip, text.split(";")):
        selection, *methods = re.split(r"\s+with\s+", comparison.strip())
        names, _ = parse_words(selection)
        if not methods or len(names) != 1 or names[0] not in item_names:
            raise SettingError("compare", comparison, f"must be a table or figure, cells, and changes: {_EXAMPLE}")
        for method in methods if names[0] in plan.items else ():
            with prefixing_errors("compare"):
                yield names[0], _plan_addition(plan, selection, method)


def _plan_addition(plan: Planned, selection: str, method: str) -> Addition:
    words = re.split(r"\s+(?![^\[]*\])", re.sub(r"\s*=\s*", "=", method))
    changes = flatten(config.from_dotlist(words))
    refuse_unpaired(changes)
    cells = select_cells(plan, selection)
    runs = {}
    for selected in cells:
        if not selected.runs:
            raise SettingError("cells", selected.words, f"has no trainings here. {selected.cell.refusal}".strip())
        for name in selected.runs:
            run = change_run(plan, plan.possible_runs[name], changes)
            if run.id == name:
                raise SettingError("with", method, f"changes nothing in {selected.words!r}: select other cells")
            runs[name] = plan.possible_runs.setdefault(run.id, run).id
    looks = [registry.find_look(key, value) for key, value in changes.items()]
    colour = next((colour for _, colour in looks if colour), "")
    places = tuple(selected.item.experiments.index(selected.cell) for selected in cells)
    return Addition(" ".join(words), ", ".join(" ".join(label.split()) for label, _ in looks), colour, places, runs)


def refuse_unpaired(changes: Mapping[str, Any]) -> None:
    """Raise `SettingError` for a setting that compared runs must share, or that the workflow sets."""
    for key, value in changes.items():
        if key.partition(".")[0] in ("seed", "scale", "study", "runtime") or key == "data.validation":
            raise SettingError(key, value, "cannot differ between compared runs: set it for the whole comparison")


def change_run(plan: Planned, run: Run, changes: Mapping[str, Any]) -> Run:
    """Return a run with some changes. Settings that only its new kind has are those of the sheet."""
    kept = flatten(run.settings())
    if "space" in changes:  # the run has derived this from its own space
        kept.pop("averaged", None)
    settings = plan.find_shared_settings(run.paper) | kept
    kind = PAPERS[run.paper].kind_of(settings | dict(changes))
    settings = {key: value for key, value in settings.items() if key in list_dotted_names(kind)}
    return config.build_run_dropping_unused(kind, settings | dict(changes), changes)[0].with_local_data()

"""What the target `check` trains: the start of a run of forward gradients whose curves are published."""

from collections.abc import Mapping, Sequence
from typing import Any

from unlocked.errors import SettingError
from unlocked.papers.forward_gradient import plotted
from unlocked.planning.plan import Plan
from unlocked.planning.resources import has_bfloat16
from unlocked.planning.selection import Selected
from unlocked.settings import flatten

CHECK = {"cells": "forward_gradient_figure_4 auxiliary=cnn seed=0", "until": 0.5, "again": True}  # default settings
FAST = "bfloat16_backward"  # gives the verdicts of float32 on three seeds of the default check


def complete_check(config: Mapping[str, Any], is_local: bool) -> dict[str, Any]:
    """Add the defaults of `check` to a call's settings. The default check is faster on a processor with bfloat16."""
    is_default = config.get("device", "cpu") == "cpu" and config.keys().isdisjoint(["cells", "set", "compile"])
    precision = {"precision": FAST} if is_default and is_local and has_bfloat16("cpu") else {}
    return {**CHECK, **precision, **config, "scale": "paper"}


def refuse_unplotted(plan: Plan, cells: Sequence[Selected]) -> None:
    """Raise `SettingError` if the paper shows no curve for one of the cells."""
    for cell in cells:
        sizes = (plotted.has_papers_size(flatten(plan.possible_runs[name].identity())) for name in cell.runs)
        if cell.item.name not in plotted.FIGURES or not all(sizes):
            right = "select curves of forward_gradient_figure_3 to 6, 8 or 9, at the size of scale=paper"
            raise SettingError("cells", cell.words, f"has no published curve with these settings: {right}")

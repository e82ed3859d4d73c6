"""What the target `check` trains: the start of a run of forward gradients whose curves are published."""

from __future__ import annotations

from collections.abc import Sequence

from unlocked.errors import SettingError
from unlocked.papers.forward_gradient import plotted
from unlocked.planning.plan import Plan
from unlocked.planning.selection import Selected
from unlocked.settings import flatten

CHECK = {"cells": "forward_gradient_figure_4 auxiliary=cnn seed=0", "until": 0.5, "again": True}  # default settings


def refuse_unplotted(plan: Plan, cells: Sequence[Selected]) -> None:
    """Raise `SettingError` if the paper shows no curve for one of the cells."""
    for cell in cells:
        sizes = (plotted.has_papers_size(flatten(plan.possible_runs[name].identity())) for name in cell.runs)
        if cell.item.name not in plotted.FIGURES or not all(sizes):
            right = "select curves of forward_gradient_figure_3 to 6, 8 or 9, at the size of scale=paper"
            raise SettingError("cells", cell.words, f"has no published curve with these settings: {right}")

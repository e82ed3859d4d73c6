"""What the target `check` trains: the start of a run of forward gradients whose curves are published."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.papers.forward_gradient import plotted
from unlocked.papers.run import Run
from unlocked.planning.resources import has_bfloat16
from unlocked.settings import flatten
from unlocked.workflow.choice import Choice, choose_work
from unlocked.workflow.setup import Setup, read_setup

CHECK = {"cells": "forward_gradient_figure_4 auxiliary=cnn seed=0", "until": 0.5, "again": True}  # default settings
FAST = "bfloat16_backward"  # gives the verdicts of float32 on three seeds of the default check


@dataclass(frozen=True)
class Check:
    """The runs that one job trains, one after the other, and then compares with the published curves."""

    setup: Setup
    choice: Choice
    runs: list[Run]

    def format_training(self, started: float) -> str:
        """Return the arguments of `unlocked train`, in a call that began at the Unix time `started`."""
        words = ["--runs", *(run.id for run in self.runs), self.setup.format_options(), "--alone"]
        if self.choice.threads > 1:
            words.append(f"--runtime threads={self.choice.threads}")
        return " ".join(words + self.setup.list_deadline_options(started))

    def format_comparison(self) -> str:
        """Return the arguments of `unlocked curves`."""
        return f"{shlex.quote(self.setup.settings.cells)} {self.setup.format_options(without=['until'])}"


def complete_check(config: Mapping[str, Any], is_local: bool) -> dict[str, Any]:
    """Add the defaults of `check` to a call's settings. The default check is faster on a processor with bfloat16."""
    if study := config.get("study"):
        raise SettingError("study", study, "has no published curves: leave out the target check")
    is_default = config.get("device", "cpu") == "cpu" and config.keys().isdisjoint(["cells", "set", "compile"])
    precision = {"precision": FAST} if is_default and is_local and has_bfloat16("cpu") else {}
    return {**CHECK, **precision, **config, "scale": choose("scale", config.get("scale", "paper"), ["paper"])}


def plan_check(config: Mapping[str, Any], cores: int | None) -> Check:
    """Return the check for so many `cores` of this machine, or without any for a cluster.

    Raises `SettingError` if the paper shows no curve for one of the cells.
    """
    setup = read_setup(complete_check(config, is_local=cores is not None))
    choice = choose_work(setup, cores=cores or 1)
    runs = {name: setup.plan.possible_runs[name] for cell in choice.cells for name in cell.runs}
    for cell in choice.cells:
        sizes = (plotted.has_papers_size(flatten(runs[name].identity())) for name in cell.runs)
        if cell.item.name not in plotted.FIGURES or not all(sizes):
            right = "select curves of forward_gradient_figure_3 to 6, 8 or 9, at the size of scale=paper"
            raise SettingError("cells", cell.words, f"has no published curve with these settings: {right}")
    if setup.plan.runtime.get("precision") == FAST:
        note = f"the check runs with precision={FAST}; precision=float32 takes a quarter longer"
        choice = replace(choice, notes=[note, *choice.notes])
    return Check(setup, choice, [*runs.values()])

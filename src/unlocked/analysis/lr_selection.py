"""Chooses learning rates from the learning-rate sweep: for every method in every training setup the most accurate one.

The choices are written to a file that the scale reads. If the best rate is at an end of the grid, the file extends the
grid there, and the next `pilot` trains the additional rate.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import yaml

from unlocked._utils import paths
from unlocked._utils.units import plural
from unlocked.errors import DataError, SettingError
from unlocked.items.frames import Frames
from unlocked.items.output import write_text
from unlocked.items.table import NONE
from unlocked.planning import config, migrations
from unlocked.planning.lr_sweep import RULE, Cell
from unlocked.planning.plan import Plan
from unlocked.settings import plain

HEAD = "# Written by `{program} pilot --config scale={scale}`.\n# {rule}\n"


def choose_rate(cell: Cell, names: list[str], frames: Frames) -> dict[str, Any]:
    """Return the file's entry for one cell, which is a method in a training setup.

    `names` are the cell's runs, ordered by learning rate and then by seed. The entry is not settled while runs are
    missing or the best rate is at an end of the grid.
    """
    shape = len(cell.rates), -1
    runs = frames.runs.reindex(names)
    there = runs["status"].notna().to_numpy().reshape(shape).all(axis=1)
    lost = runs["status"].eq("diverged").to_numpy().reshape(shape).any(axis=1)
    means = 100 * runs["test_accuracy"].astype(float).to_numpy().reshape(shape).mean(axis=1)
    means = np.where(there & ~lost, means, np.nan)
    grid: dict[float, Any] = {
        rate: "diverged" if gone else None if np.isnan(mean) else round(float(mean), 2)
        for rate, mean, gone in zip(cell.rates, means, lost, strict=True)
    }
    if np.isnan(means).all():
        return {"lr": None, "settled": False, "grid": grid}
    best = int(np.nanargmax(means))
    further = next_rate(cell.rates, best)
    return {
        "lr": cell.rates[best],
        "settled": bool(there.all()) and further is None,
        "grid": dict(sorted((grid | ({} if further is None else {further: None})).items())),
    }


def renew_choice(cell: Cell, names: list[str], frames: Frames) -> dict[str, Any]:
    """Return a cell's entry as `choose_rate` does, but keep a settled entry if some of its runs are missing here."""
    if cell.choice and cell.choice.settled and frames.runs.index.isin(names).sum() != len(names):
        return plain(cell.choice)
    return choose_rate(cell, names, frames)


def next_rate(rates: tuple[float, ...], best: int) -> float | None:
    """Return the learning rate to try next if the best one is at an end of the grid, otherwise None.

    It continues the grid with the ratio of the last two rates.
    """
    if 0 < best < len(rates) - 1:
        return None
    if len(rates) == 1:
        raise SettingError("pilot.rates", list(rates), "must be two or more")
    end, neighbour = (rates[0], rates[1]) if best == 0 else (rates[-1], rates[-2])
    return float(f"{end * end / neighbour:.2g}")


def write(plan: Plan, frames: Frames) -> tuple[Path, str]:
    """Write the file with the chosen learning rates; returns its path and a report for the user."""
    refuse_without_runs(plan, frames)
    made: dict[str, Any] = {
        paper: {cell.name: renew_choice(cell, plan.pilot[paper][cell.name], frames) for cell in cells}
        for paper, cells in plan.scale.cells.items()
        if cells
    }
    head = HEAD.format(program=paths.PROGRAM, scale=plan.scale.name, rule=RULE)
    text = head + yaml.safe_dump({"format": migrations.FORMAT} | made, sort_keys=False, width=1000)
    return write_text(paths.writable_path(config.pilot_file(plan.scale.name)), text), format_choices(made)


def refuse_without_runs(plan: Plan, frames: Frames) -> None:
    """Raise `DataError` if no run of the sweep is recorded, so that earlier choices are not overwritten.

    Raises `SettingError` if the scale has no learning-rate sweep.
    """
    if not (wanted := {*plan.runs_of_pilot}):
        raise SettingError("scale", plan.scale.name, "has no pilot: its runs have the rates that it names")
    if wanted.isdisjoint(frames.runs.index):
        call = f"{paths.PROGRAM} pilot --config scale={plan.scale.name}"
        raise DataError(f"none of the {len(wanted)} runs that choose learning rates is recorded: {call}")


def format_choices(made: dict[str, dict[str, Any]]) -> str:
    """Return a table of the choices, followed by a sentence on those that are not settled yet."""
    rows = []
    open_cells = []
    for paper, cells in made.items():
        for name, choice in cells.items():
            grid = ", ".join(f"{rate:g}: {NONE if value is None else value}" for rate, value in choice["grid"].items())
            rows.append((paper, name, choice["lr"], grid))
            open_cells += [] if choice["settled"] else [f"{paper}/{name}"]
    table = pd.DataFrame(rows, columns=["paper", "method", "rate", "accuracy (%) by rate"]).to_markdown(index=False)
    if not open_cells:
        return f"{table}\n\nall {plural(len(rows), 'choice')} are settled"
    waiting = "runs are missing, or the best rate is at an end of the grid, which is now longer: run the pilot again"
    names = ", ".join(open_cells)
    return f"{table}\n\n{len(open_cells)} of {plural(len(rows), 'choice')} not settled ({waiting}): {names}"

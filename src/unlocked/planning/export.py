"""Writes the plan of a scale file as a sample sheet, which later versions read in its place."""

import csv
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import config
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.planning.selection import Selected
from unlocked.settings import flatten, list_dotted_names, list_fields

type Row = dict[str, str]
REMOVED = "acid_strength"  # a figure that later versions lack


def list_rows(plan: Plan, with_claims: bool = True) -> list[Row]:
    """Return a row for each experiment. Runs that only claims need stand for no cell."""
    rows: dict[Any, tuple[dict[str, None], set[str], Run, list[int], list[int]]] = {}
    shown = set()
    for item in plan.items.values():
        if item.paper != CLAIMS and item.name != REMOVED and not item.config.cells_of:
            shown.update(item.possible_runs)
            for words, named, runs in _list_experiments(plan, item):
                seeds = [run.seed for run in runs if run.id in item.runs and not item.config.on_request]
                more = [run.seed for run in runs if run.seed not in seeds]
                key = replace(runs[0], seed=0).hash, *seeds, None, *more, item.name if words == item.name else ""
                rows.setdefault(key, ({}, set(), runs[0], seeds, more))[0][words] = None
                rows[key][1].update(named)
    for runs in _group(run for name, run in plan.runs.items() if with_claims and name not in shown):
        rows[runs[0].id] = {runs[0].paper: None}, set(), runs[0], [run.seed for run in runs], []
    return [
        {
            "cells": "; ".join(_join_alternatives(words)),
            "seeds": " ".join(map(str, seeds)),
            "more_seeds": " ".join(map(str, more)),
        }
        | {key: _format_value(value) for key, value in _find_settings(run, named).items()}
        for words, named, run, seeds, more in rows.values()
    ]


def _join_alternatives(selections: Iterable[str]) -> list[str]:
    """Join selections that differ in one setting: `a x=1` and `a x=2` become `a x=1,2`."""
    split = [selection.split() for selection in selections]
    for first, second in itertools.combinations(split, 2):
        pairs = [(a.partition("="), b.partition("=")) for a, b in zip(first, second, strict=False) if a != b]
        if len(first) == len(second) and len(pairs) == 1 and pairs[0][0][:2] == pairs[0][1][:2]:
            old = "".join(pairs[0][0])
            first[first.index(old)] = f"{old},{pairs[0][1][2]}"
            return _join_alternatives(" ".join(words) for words in split if words is not second)
    return [" ".join(words) for words in split]


def _group(runs: Iterable[Run]) -> list[list[Run]]:
    groups: dict[str, list[Run]] = {}
    for run in runs:
        groups.setdefault(replace(run, seed=0).hash, []).append(run)
    return [*groups.values()]


def _list_experiments(plan: Plan, item: Item) -> Iterator[tuple[str, Iterable[str], Sequence[Run]]]:
    for cell in item.experiments:
        for runs in _group(plan.possible_runs[name] for name in cell.possible):
            yield Selected(item, cell, ()).words, cell.settings, runs
    in_cells = {name for cell in item.experiments for name in cell.possible}
    for runs in _group(plan.possible_runs[name] for name in item.runs if name not in in_cells):
        yield item.name, ("method", "graph", "workers", "rate", "target", "guess", "space", "auxiliary"), runs


def _find_settings(run: Run, named: set[str]) -> dict[str, Any]:
    """Return the settings that are `named`, and the fewest others that give a run its id."""
    base = flatten(config.read_yaml(config.CONFIGS / run.paper / "training.yaml"))
    defaults = {name: spec.default for name, spec in list_fields(type(run))}
    own = {key: value for key, value in flatten(run.settings()).items() if key not in ("paper", "scale", "seed")}

    def is_enough(settings: Mapping[str, Any]) -> bool:
        try:
            kind = PAPERS[run.paper].kind_of(base | dict(settings))
            given = {key: value for key, value in base.items() if key in list_dotted_names(kind)} | dict(settings)
            built, _ = config.build_run_dropping_unused(kind, given | {"seed": run.seed, "scale": run.scale}, settings)
        except SettingError:
            return False
        return built.with_local_data().id == run.id

    kept = {
        key: value
        for key, value in own.items()
        if key in named or _format_value(value) != _format_value((defaults | base).get(key))
    }
    if not is_enough(kept):
        kept = {key: value for key, value in own.items() if key in kept or not key.startswith("runtime.")}
    for key in [key for key in kept if key not in named and not key.startswith("runtime.")]:
        if is_enough(fewer := {name: value for name, value in kept.items() if name != key}):
            kept = fewer
    assert is_enough(kept), run.id
    return kept


def _format_value(value: Any) -> str:
    if isinstance(value, (list, tuple)):
        return f"[{' '.join(map(_format_value, value))}]"
    if value is None or isinstance(value, bool):
        return "null" if value is None else str(value).lower()
    return repr(value).removesuffix(".0") if isinstance(value, float) else str(value)


def write_sheet(rows: Sequence[Row], path: Path) -> None:
    """Write rows, with the settings that have no group before the others."""
    columns = dict.fromkeys(key for row in rows for key in row)
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.DictWriter(file, sorted(columns, key=lambda key: key.rpartition(".")[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)

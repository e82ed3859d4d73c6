"""What the finished runs of a study say: its numbers, and the texts of its table."""

import functools
import math
from collections.abc import Mapping
from typing import Any

import pandas as pd
from tabulate import tabulate

from unlocked._utils.units import plural
from unlocked.analysis.inference import Effect, summarise
from unlocked.items.copies import find_other_copies
from unlocked.items.frames import Frames
from unlocked.items.table import NONE
from unlocked.planning.study import Arm, Candidate, Study
from unlocked.planning.study_measures import TO_TARGET, is_percentage
from unlocked.report.study_tuning import score_runs
from unlocked.report.study_values import (
    ACCURACY,
    add_costs,
    format_like,
    format_value,
    get_title,
    list_rates,
    measure_runs,
)

NOT_RECORDED = "not recorded"
RATE_TOLERANCE = 0.05  # a table shows the rates of gossip if one has missed its setting by more than this share


class Results:
    """The results of a study so far. `numbers` has a row for each method in each column."""

    def __init__(self, study: Study, frames: Frames) -> None:
        self.study = study
        self.frames = add_costs(frames)
        measures = dict.fromkeys([ACCURACY, *study.file.measures])
        self._values = {measure: measure_runs(self.frames, measure, study.file.target) for measure in measures}
        self.scores = score_runs(study.file, self.frames)  # of all finished runs
        columns = pd.Series({name: str(arm.column) for arm in study.arms for name in self._list_chosen(arm)}, dtype=str)
        self.other_copies = find_other_copies(frames.runs[frames.runs.index.isin(columns.index)], columns, ())
        self._compared = {
            (arm.method, arm.column, measure): self._compare(arm, measure) for arm in study.arms for measure in measures
        }
        self.numbers = pd.DataFrame(map(self._summarise, study.arms))

    def _list_chosen(self, arm: Arm) -> tuple[str, ...]:
        chosen = arm.choose(self.scores)
        return chosen.runs if chosen else ()

    def list_runs(self, arm: Arm) -> list[str]:
        """Return the runs that count: those of the chosen values, on the copy of the data that most of a column has."""
        return [name for name in self._list_chosen(arm) if name not in self.other_copies]

    def list_missing(self) -> list[str]:
        """Return the trials and the chosen runs that have no record."""
        wanted = [*self.study.trials, *(name for arm in self.study.arms for name in self._list_chosen(arm))]
        return [name for name in dict.fromkeys(wanted) if name not in self.scores]

    @property
    def curves(self) -> Mapping[str, list[str]]:
        """The metrics that are drawn, each with the costs that it is drawn against."""
        logged = {ACCURACY, *self.frames.history["metric"]}
        usual = (metric for metric in (ACCURACY, "train_loss", "consensus_distance") if metric in logged)
        return self.study.file.curves or {metric: ["epochs"] for metric in usual}

    def name_column(self, value: Any) -> str:
        return f"{get_title(self.study.varied)} = {format_value(value)}" if self.study.varied else ""

    def label_rows(self, arm: Arm) -> dict[str, Any]:
        return {"method": arm.method, **({self.study.varied: arm.column} if self.study.varied else {})}

    def measure_trials(self, candidate: Candidate) -> dict[str, Any]:
        """Return the means of finished trials. The tuned measure has none if one of them has missed the target."""
        accuracy, tuned = (
            self._values[name].loc[[*candidate.trials]] for name in (ACCURACY, self.study.file.tuned_measure)
        )
        means = {"validation_accuracy": accuracy["value"].mean(skipna=False), "missed": int(tuned["missed"].sum())}
        return means | {"tuned_measure": tuned["value"].mask(tuned["missed"]).mean(skipna=False)}

    def _measure_rate(self, arm: Arm) -> dict[str, float]:
        """Return the averagings per worker and gradient that were asked for and made; nothing without gossip."""
        runs = self.frames.runs.reindex(
            self.list_runs(arm), columns=["rate", "counts.communications", "counts.gradients"]
        )
        rate, communications, gradients = runs.astype(float).dropna().mean()
        return {} if math.isnan(rate) else {"asked_rate": rate, "reached_rate": 2 * communications / gradients}

    @functools.cached_property
    def misses_rates(self) -> bool:
        """Whether a method made fewer averagings than were asked for. Poisson clocks do so only by chance."""
        arms = (
            arm for arm in self.study.arms if self.study.runs[arm.candidates[0].runs[0]].get("pairing") != "poisson"
        )
        rates = filter(None, map(self._measure_rate, arms))
        return any(rate["reached_rate"] < (1 - RATE_TOLERANCE) * rate["asked_rate"] for rate in rates)

    def _measure(self, arm: Arm, measure: str) -> pd.DataFrame:
        """Return the result of `measure_runs` for the finished runs that count, by seed."""
        names = [name for name in self.list_runs(arm) if name in self.scores]
        return self._values[measure].loc[names].set_axis([self.study.runs[name].seed for name in names])

    def _compare(self, arm: Arm, measure: str) -> dict[str, Any]:
        """Return mean, deviation and paired difference. If a run has missed the target, the mean is only a bound."""
        place = self.study.file.baseline, arm.column
        baseline = next(other for other in self.study.arms if (other.method, other.column) == place)
        own, theirs = (self._measure(one, measure) for one in (arm, baseline))
        values = own["value"]
        missed = int(own["missed"].sum())
        is_paired = arm is not baseline and not missed and not theirs["missed"].any()
        differences = (values - theirs["value"]).dropna().tolist() if is_paired else []
        effect = summarise(differences) if differences else Effect()
        row = {"mean": values.mean(), "deviation": values.std(), "seeds": values.count()}
        if measure.endswith(TO_TARGET):
            bound = values.fillna(0).mean() if missed else math.nan
            row |= {"missed": missed, "more_than": bound, "seeds": (values.notna() | own["missed"]).sum()}
            row |= {"mean": math.nan, "deviation": math.nan} if missed else {}
        interval = {"difference_low": effect.low, "difference_high": effect.high}
        return row | {"difference": effect.value, **interval, "pairs": effect.n}

    def _summarise(self, arm: Arm) -> dict[str, Any]:
        """Return a row of the CSV file."""
        file = self.study.file
        row = self.label_rows(arm)
        for measure in self._values:
            prefix = "" if measure == ACCURACY else f"{measure} "
            found = self._compared[arm.method, arm.column, measure]
            row |= {measure if key == "mean" else prefix + key: value for key, value in found.items()}
        row["diverged"] = len({*self.frames.diverged}.intersection(self.list_runs(arm)))
        row |= self._measure_rate(arm)
        row["trials"] = sum(len(candidate.trials) for candidate in arm.candidates)
        chosen = arm.choose(self.scores)
        for key in file.get_grid(arm.method):
            row[key] = chosen and chosen.values[key]
            row[f"{key} at edge"] = bool(chosen and file.is_at_edge(arm.method, key, row[key]))
        if chosen:
            row |= {f"{when}_rate": rate for when, rate in list_rates(self.study.runs[chosen.runs[0]]).items()}
        return row | ({"published": float(arm.published.value)} if arm.published else {})

    # The table

    def _format_mean(self, arm: Arm, measure: str) -> str:
        found = self._compared[arm.method, arm.column, measure]
        seeds, planned = found["seeds"], len(self.study.file.seeds)
        diverged = len({*self.frames.diverged}.intersection(self.list_runs(arm)))
        if missed := found.get("missed"):
            bound = format_like(found["more_than"], found["more_than"], measure)
            text = "not reached" if missed == seeds else f"> {bound} ({seeds - missed} of {seeds} reached)"
        elif seeds:
            numbers = (found["mean"], found["deviation"])[: 1 + (seeds > 1)]
            text = " ± ".join(format_like(number, found["mean"], measure) for number in numbers)
        elif len(self._measure(arm, measure)) > diverged:
            return NOT_RECORDED
        else:
            is_lost = not arm.choose(self.scores) and arm.is_tuned(self.scores)
            return "diverged" if diverged or is_lost else "unfinished"
        lost = f", {diverged} diverged" if diverged else ""
        return text + (f" ({seeds} of {planned} seeds{lost})" if seeds < planned else "")

    def _format_difference(self, arm: Arm, measure: str) -> str:
        found = self._compared[arm.method, arm.column, measure]
        if not (pairs := found["pairs"]):
            return NONE
        size = max(abs(found["mean"]), abs(found["difference"]))
        text, low, high = (format_like(found[f"difference{end}"], size, measure, "+") for end in ("", "_low", "_high"))
        text += "" if math.isnan(found["difference_low"]) else f" [{low}, {high}]"
        planned = len(self.study.file.seeds)
        return text + (f" ({pairs} of {planned} pairs)" if pairs < planned else "")

    def name_measure(self, measure: str) -> str:
        if not measure.endswith(TO_TARGET):
            return get_title(measure)
        ((metric, threshold),) = self.study.file.target.items()
        threshold = f"{threshold:g} %" if is_percentage(metric) else f"{get_title(metric)} {threshold:g}"
        return f"{get_title(measure.removesuffix(TO_TARGET))} to {threshold}"

    def _format_cells(self, arm: Arm) -> dict[str, str]:
        """Return the texts of a method in one column, by what they show."""
        file = self.study.file
        first, *others = file.measures
        cells = {self.name_measure(first): self._format_mean(arm, first)}
        if len(file.methods) > 1:
            cells[f"difference to {file.baseline}"] = self._format_difference(arm, first)
        if file.published:
            cells["published accuracy (%)"] = arm.published.printed if arm.published else NONE
        cells |= {self.name_measure(measure): self._format_mean(arm, measure) for measure in others}
        if self.misses_rates:
            rate = self._measure_rate(arm)
            cells["averagings made per gradient"] = (
                "{reached_rate:.2g} of {asked_rate:g}".format(**rate) if rate else NONE
            )
        chosen = arm.choose(self.scores)
        for key in file.tuned_settings:
            cells[get_title(key)] = NONE
            if chosen and key in chosen.values:
                value = chosen.values[key]
                cells[get_title(key)] = format_value(value) + "*" * file.is_at_edge(arm.method, key, value)
        return cells

    def tabulate(self) -> dict[str, Any]:
        """Return the header of the table, and its blocks of rows by title. With columns, each quantity is a block."""
        study = self.study
        cells = {(arm.method, arm.column): self._format_cells(arm) for arm in study.arms}
        quantities = list(next(iter(cells.values())))
        trials = {row["method"]: plural(row["trials"], "trial") for row in self.numbers.to_dict("records")}
        labels = {name: f"{name}, {count}" if study.file.is_tuned else name for name, count in trials.items()}
        if not study.varied:
            body = [[labels[method], *texts.values()] for (method, _), texts in cells.items()]
            return {"header": ["method", *quantities], "blocks": {"": body}}
        blocks: dict[str, list[list[str]]] = {}
        for quantity in quantities:
            rows = {name: [cells[name, column][quantity] for column in study.columns] for name in study.file.methods}
            body = [[name if blocks else labels[name], *row] for name, row in rows.items() if {*row} != {NONE}]
            blocks |= {quantity: body} if body else {}
        return {"header": [get_title(study.varied), *map(format_value, study.columns)], "blocks": blocks}

    def format_table(self) -> str:
        """Return the table for a terminal."""
        table = self.tabulate()
        rows = [row for title, body in table["blocks"].items() for row in ([[f"{title}:"], *body] if title else body)]
        return tabulate(rows, table["header"], disable_numparse=True)

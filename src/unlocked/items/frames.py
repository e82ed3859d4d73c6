"""Finished runs as two tidy pandas tables, which figures, tables and claims select from, group and average."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import pandas as pd


@dataclass(frozen=True)
class Frames:
    """Runs and their histories.

    Attributes:
        runs: One row per run, indexed by run id. Its columns are settings by dotted name (missing if a kind of run does
            not have one), final metrics by name, `counts.<name>`, `diverged`, cost and provenance.
        history: One row per measured value. Its columns are run, step, epoch, virtual_time, wall_time, metric, index
            (worker or block, -1 for metrics of the whole run) and value.
    """

    runs: pd.DataFrame
    history: pd.DataFrame

    def select(self, **settings: Any) -> Frames:
        """Return the runs with these settings, e.g. `select(graph="ring", optim__lr=[0.1, 0.3])`.

        Dots in names are written as double underscores. A list contains alternatives. None selects runs that lack the
        setting.
        """
        chosen = pd.Series(True, index=self.runs.index)
        for key, value in settings.items():
            column = self.column(key.replace("__", "."))
            allowed = value if isinstance(value, (list, tuple)) else [value]
            present = [choice for choice in allowed if choice is not None]
            chosen &= column.isin(present) | (column.isna() & (None in allowed))
        return self.where(chosen)

    def where(self, chosen: pd.Series) -> Frames:
        """Return the runs selected by a series of booleans with one entry per run."""
        runs = self.runs[chosen]
        return Frames(runs, self.history[self.history["run"].isin(runs.index)])

    def column(self, name: str) -> pd.Series:
        """Return a column of the runs. All its values are missing if no run has it."""
        return self.runs[name] if name in self.runs else pd.Series(None, index=self.runs.index, dtype=object)

    def values(self, name: str) -> list[Any]:
        """Return the distinct values of a column, sorted."""
        return sorted(self.column(name).dropna().unique().tolist())

    @property
    def diverged(self) -> list[str]:
        """The ids of the runs that diverged."""
        return self.runs.index[self.column("diverged").eq(True)].tolist()

    @property
    def completed(self) -> Frames:
        """The runs that did not diverge."""
        return self.where(~self.column("diverged").astype(bool))

    def assign(self, **columns: Any) -> Frames:
        """Return a copy with more columns of the runs: series with one entry per run, or single values."""
        return Frames(self.runs.assign(**columns), self.history)

    def labelled(self, cases: Mapping[str, Mapping[str, Any]]) -> Frames:
        """Return the runs of each case, one case after the other, with the name of the case in a new column `row`.

        Each case consists of settings for `select`. No run may belong to two cases.
        """
        runs = [self.select(**case).runs.assign(row=row) for row, case in cases.items()]
        return Frames(pd.concat(runs), self.history)

    def summary(self, by: Sequence[str], *metrics: str, **columns: str) -> pd.DataFrame:
        """Group runs and return the mean and the standard deviation of columns for each group.

        Groups keep the order of their first run, and diverged runs are left out of the means.

        Args:
            by: Columns that define the groups.
            metrics: Columns to average.
            columns: More columns to average, as `new_name="column"`.

        Returns:
            One row per group with `by`, `<name>`, `<name>_deviation` (0 for a single run), and the numbers of runs that
            did not diverge (`runs`) and that did (`diverged`).
        """
        lost = self.runs["diverged"]
        columns = {name: name for name in metrics} | columns
        kept = {name: self.column(column).mask(lost).astype(float) for name, column in columns.items()}
        groups = self.runs[list(by)].assign(**kept, runs=~lost, diverged=lost)
        wanted = {name + end: (name, how) for name in columns for end, how in (("", "mean"), ("_deviation", "std"))}
        wanted |= {"runs": ("runs", "sum"), "diverged": ("diverged", "sum")}
        table = groups.groupby(list(by), dropna=False, sort=False).agg(**wanted).reset_index()
        return table.fillna({f"{name}_deviation": 0.0 for name in columns})

    def rows(self, metric: str) -> pd.DataFrame:
        """Return the history of one metric, without the values of single workers or blocks."""
        return self.history[(self.history["metric"] == metric) & (self.history["index"] == -1)]

    def curve(self, metric: str, by: Sequence[str], x: str = "epoch") -> pd.DataFrame:
        """Return a metric over time for every group of runs, with the mean and the range over the runs.

        The columns are metric, those of `by` (which may include `index`), step, `x` (mean over the runs), mean, low,
        high, and runs (their number). An unfinished run is a curve of its own, described in the column `unfinished`.
        """
        runs = self.runs
        if self.column("unfinished").notna().any():
            runs = runs.assign(unfinished="seed " + runs["seed"].astype(str) + " at " + runs["unfinished"])
            by = [*by, "unfinished"]
        rows = self.history[self.history["metric"] == metric]
        rows = rows.join(runs[[name for name in by if name != "index"]], on="run")
        groups = rows.groupby(["metric", *by, "step"], dropna=False, sort=False)
        value = {x: (x, "mean"), "mean": ("value", "mean"), "low": ("value", "min"), "high": ("value", "max")}
        return groups.agg(**value, runs=("value", "count")).reset_index()

    def curves(self, metrics: Sequence[str], by: Sequence[str]) -> pd.DataFrame:
        """Return the curves of several metrics, without their values at the start and without diverged runs.

        The column `diverged` has the number of diverged runs in a group. A group in which all diverged has one row
        without values.
        """
        frames = self.assign(**{name: self.column(name) for name in by})  # all-reduce, for example, has no rate
        lost = frames.runs.groupby(list(by), dropna=False, sort=False)["diverged"].sum().reset_index()
        drawn = pd.concat([frames.completed.curve(metric, by) for metric in metrics])
        return drawn[drawn["step"] > 0].merge(lost, how="right", on=list(by))

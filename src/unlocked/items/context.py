"""Defines what the function of a figure or table receives, and describes in words how the results were made."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import pandas as pd

from unlocked._utils.units import human_bytes, human_time, plural
from unlocked.items.cell import TableCell
from unlocked.items.frames import Frames
from unlocked.items.table import NONE
from unlocked.vision.data import DATASETS


@dataclass(frozen=True)
class Context:
    """Everything that the function of a figure or table receives: its texts and its runs."""

    name: str  # e.g. acid_figure_5
    title: str
    caption: str
    scale: str
    frames: Frames
    seeds: tuple[int, ...] = ()
    claims: Mapping[str, Any] = field(default_factory=dict)  # the plan's claims, for items that test them
    planned: int = 0  # number of runs that the item needs
    rates: str = "the scale's own"  # how the learning rates were chosen
    label: str | None = None  # the paper's number, e.g. "Figure 5", with which the title begins
    cells: tuple[TableCell, ...] = ()  # the published cells that the item shows, each with our runs
    source: str = ""  # the edition of the paper that the cells are from, and how it was read
    unfinished: Mapping[str, str] = field(default_factory=dict)  # how far such runs have come, by id

    def learning_rates(self, frames: Frames, *by: str) -> str:
        """Return a note for a table: the learning rates of its rows, and how they were chosen.

        `by` names the columns of the runs that identify a row.
        """
        each = frames.runs.groupby(list(by), sort=False, dropna=False)["optim.lr"].unique()
        texts = {key: ", ".join(f"{rate:g}" for rate in sorted(rates)) for key, rates in each.items()}
        if len({*texts.values()}) == 1:
            return f"Learning rate ({self.rates}): {next(iter(texts.values()))}."
        names = (", ".join(map(str, key)) if isinstance(key, tuple) else str(key) for key in texts)
        listed = "; ".join(f"{name}: {text}" for name, text in zip(names, texts.values(), strict=True))
        return f"Learning rates ({self.rates}): {listed}."

    @property
    def footer(self) -> str:
        """One line with the scale, the data, the numbers of seeds and runs, and the commit."""
        runs = self.frames.runs
        if runs.empty:
            return f"scale {self.scale} · " + ("not run" if self.planned else "computed without training")
        commits = sorted({str(commit)[:8] for commit in runs["commit"].astype(object).fillna("unknown")})
        dirty = " (modified)" if runs["dirty"].any() else ""
        return (
            f"scale {self.scale} · {data_titles(runs)} · {plural(runs['seed'].nunique(), 'seed')} · "
            f"{plural(len(runs), 'run')}{format_incomplete(runs)} · commit {', '.join(commits[:3])}{dirty}"
        )

    @property
    def unnumbered(self) -> str:
        """The title for LaTeX, which numbers tables itself. It ends with the paper's number, if there is one."""
        title = self.title.removeprefix(f"{self.label}: ")
        return f"{title[:1].upper()}{title[1:]}" + (f" ({self.label} of the paper)" if self.label else "")

    @property
    def facts(self) -> dict[str, str]:
        """Scale, data, seeds, number of runs and their cost, as texts for reports."""
        if not self.planned:
            return {"Scale": self.scale, "Runs": "none: computed without training"}
        runs = self.frames.runs
        count = str(self.planned) if len(runs) == self.planned else f"{len(runs)} of {self.planned} recorded"
        facts = {"Scale": self.scale, "Data": NONE, "Seeds": NONE, "Runs": count + format_incomplete(runs)}
        if len(runs):
            memory = human_bytes(runs["memory_mb"].max() * 2**20)
            facts |= {"Data": data_titles(runs), "Seeds": ", ".join(map(str, sorted(runs["seed"].unique())))}
            seconds = runs["wall_seconds"].sum(skipna=False)  # unknown for some records
            facts["Cost"] = f"{human_time(seconds)} in all, at most {memory} of memory" if seconds > 0 else NONE
        return facts


def data_titles(runs: pd.DataFrame) -> str:
    """Return the titles of the runs' data sets, as in captions. Copies that differ from the original are described."""
    pairs = runs.reindex(columns=["data.name", "data_copies"]).astype(object).fillna("").drop_duplicates()
    titles = sorted((DATASETS[name].title, copies) for name, copies in pairs.itertuples(index=False))
    separator = "; " if any(copies for _, copies in titles) else ", "
    return separator.join(", ".join(filter(None, words)) for words in titles)


def note_learning_rate(runs: pd.DataFrame) -> str:
    """Return a sentence for captions with the learning rate; empty unless all runs share one."""
    rates = runs.get("optim.lr", pd.Series(dtype=float)).dropna().unique()
    if len(rates) != 1:
        return ""
    if set(runs.get("optim.schedule", pd.Series(dtype=str)).dropna()) != {"large_batch"}:
        return f" Learning rate: {rates[0]:g}."
    images = (runs["workers"] * runs["optim.batch_size"]).dropna().unique()
    peak = f"{rates[0] * images[0] / 256:.3g}" if len(images) == 1 else f"{rates[0]:g} × workers × batch size / 256"
    return f" Learning rate after the warm-up: {peak}."


def note_of_copies(runs: pd.DataFrame) -> str:
    """Return a sentence for captions if runs were trained on modified copies of a data set, else an empty text."""
    copied = runs[[isinstance(copies, str) and copies != "" for copies in runs.get("data_copies", [""] * len(runs))]]
    return f" Trained on {data_titles(copied)}." if len(copied) else ""


def format_incomplete(runs: pd.DataFrame) -> str:
    """Return ` (2 diverged, 1 unfinished)`; empty if all runs are completed."""
    counts = {name: int(runs[name].dropna().astype(bool).sum()) for name in ("diverged", "unfinished") if name in runs}
    text = ", ".join(f"{count} {name}" for name, count in counts.items() if count)
    return f" ({text})" if text else ""

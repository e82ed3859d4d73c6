"""Writes the results of a study: its table, its figures, and a LaTeX page of them. The texts are in workflow/study/."""

import csv
import html
import math
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import jinja2
import pandas as pd
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from tabulate import tabulate

from unlocked._utils import paths
from unlocked._utils.units import join_words
from unlocked.analysis.inference import Effect, summarise
from unlocked.items import latex, output, style
from unlocked.items.context import note_of_copies
from unlocked.items.copies import find_other_copies, note_copies
from unlocked.items.frames import Frames
from unlocked.items.networks import describe_network
from unlocked.items.table import NONE
from unlocked.papers import PAPERS
from unlocked.planning import study_files
from unlocked.planning.captions import describe_data
from unlocked.planning.study import Arm, Study

TITLES = {
    "optim.lr": "learning rate",
    "optim.weight_decay": "weight decay",
    "optim.momentum": "momentum",
    "model.width": "width",
}
METRICS = {
    "test_accuracy": "test accuracy (%)",
    "train_loss": "training loss",
    "consensus_distance": "consensus distance",
}
COLOURS = (style.BLACK, style.BLUE, style.RED, style.GREEN, style.ORANGE, style.PURPLE, style.SKY)
DASHES = ("-", "--", "-.", ":")
FIGURES = ("curves", "tuning")


def format_value(value: Any) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)


def format_settings(settings: Mapping[str, Any]) -> str:
    """Return e.g. `workers = 16, optim.lr = 0.1 / 0.3`."""
    lists = {key: value if isinstance(value, list) else [value] for key, value in settings.items()}
    return ", ".join(f"{key} = {' / '.join(map(format_value, values))}" for key, values in lists.items())


def get_title(key: str) -> str:
    return TITLES.get(key, key)


def escape_markdown(text: str) -> str:
    """Return Markdown that shows a text as it is. Brackets make a link only before a parenthesis."""
    return re.sub(r"[\\`*_|~$]|(?<=\])\(", r"\\\g<0>", html.escape(text, quote=False))


TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(paths.ROOT / "workflow" / "study"),
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    keep_trailing_newline=True,
)
TEMPLATES.filters.update(tex=latex.escape_text, md=escape_markdown, value=format_value, settings=format_settings)
TEMPLATES.filters.update({"title_of": get_title, "and": lambda words: join_words([*words] or [""])})


class Results:
    """What the finished runs of a study say."""

    def __init__(self, study: Study, frames: Frames) -> None:
        self.study = study
        self.frames = frames
        percent = 100 * frames.completed.column("test_accuracy").astype(float)
        self.accuracies = percent.reindex(frames.runs.index).to_dict()  # NaN if diverged
        columns = pd.Series({name: str(arm.column) for arm in study.arms for name in self._list_chosen(arm)}, dtype=str)
        self.other_copies = find_other_copies(frames.runs[frames.runs.index.isin(columns.index)], columns, ())
        self.numbers = pd.DataFrame(map(self._summarise, study.arms))

    def _list_chosen(self, arm: Arm) -> tuple[str, ...]:
        chosen = arm.choose(self.accuracies)
        return chosen.runs if chosen else ()

    def list_runs(self, arm: Arm) -> list[str]:
        """Return the runs that count: those of the chosen values, on the copy of the data that most of a column has."""
        return [name for name in self._list_chosen(arm) if name not in self.other_copies]

    def name_column(self, value: Any) -> str:
        return f"{get_title(self.study.varied)} = {format_value(value)}" if self.study.varied else ""

    def _list_accuracies(self, arm: Arm) -> pd.Series:
        by_seed = {self.study.runs[name].seed: self.accuracies.get(name) for name in self.list_runs(arm)}
        return pd.Series(by_seed, dtype=float)

    def _summarise(self, arm: Arm) -> dict[str, Any]:
        """Return a row of the CSV file."""
        study = self.study
        baseline = next(
            other for other in study.arms if (other.method, other.column) == (study.file.baseline, arm.column)
        )
        accuracies = self._list_accuracies(arm)
        row = self._label_rows(arm)
        row |= {"test_accuracy": accuracies.mean(), "deviation": accuracies.std(), "seeds": accuracies.count()}
        row["diverged"] = len({*self.frames.diverged}.intersection(self.list_runs(arm)))
        differences = [] if arm is baseline else (accuracies - self._list_accuracies(baseline)).dropna().tolist()
        effect = summarise(differences) if differences else Effect()
        row |= {"difference": effect.value, "difference_low": effect.low, "difference_high": effect.high}
        row["pairs"] = effect.n
        chosen = arm.choose(self.accuracies)
        for key in study.file.tune:
            row[key] = chosen and chosen.values[key]
            row[f"{key} at edge"] = bool(chosen and study.is_at_edge(key, row[key]))
        return row

    # The table

    def _format_cells(self, arm: Arm, row: Mapping[str, Any]) -> dict[str, str]:
        """Return the texts of a method in one column, by what they show."""
        file = self.study.file
        chosen = arm.choose(self.accuracies)
        accuracy = "diverged" if row["diverged"] or (not chosen and arm.is_tuned(self.accuracies)) else "unfinished"
        if row["seeds"]:
            accuracy = f"{row['test_accuracy']:.1f}" + (f" ± {row['deviation']:.1f}" if row["seeds"] > 1 else "")
        if 0 < row["seeds"] < len(file.seeds):
            lost = f", {row['diverged']} diverged" if row["diverged"] else ""
            accuracy += f" ({row['seeds']} of {len(file.seeds)} seeds{lost})"
        difference = f"{row['difference']:+.1f}" if row["pairs"] else NONE
        if not math.isnan(row["difference_low"]):
            difference += f" [{row['difference_low']:+.1f}, {row['difference_high']:+.1f}]"
        if 0 < row["pairs"] < len(file.seeds):
            difference += f" ({row['pairs']} of {len(file.seeds)} pairs)"
        cells = {METRICS["test_accuracy"]: accuracy}
        if len(file.methods) > 1:
            cells[f"difference to {file.baseline}"] = difference.replace("-", "−")
        for key in file.tune:
            mark = "*" if row[f"{key} at edge"] else ""
            cells[get_title(key)] = format_value(chosen.values[key]) + mark if chosen else NONE
        return cells

    def tabulate(self) -> dict[str, Any]:
        """Return the header of the table, and its blocks of rows by title. With columns, each quantity is a block."""
        study = self.study
        rows = zip(study.arms, self.numbers.to_dict("records"), strict=True)
        cells = {(arm.method, arm.column): self._format_cells(arm, row) for arm, row in rows}
        quantities = list(next(iter(cells.values())))
        if not study.varied:
            body = [[method, *texts.values()] for (method, _), texts in cells.items()]
            return {"header": ["method", *quantities], "blocks": {"": body}}
        blocks = {}
        for quantity in quantities:
            body = [[name, *(cells[name, column][quantity] for column in study.columns)] for name in study.file.methods]
            blocks[quantity] = [row for row in body if row[0] != study.file.baseline or {*row[1:]} != {NONE}]
        return {"header": [get_title(study.varied), *map(format_value, study.columns)], "blocks": blocks}

    def format_table(self) -> str:
        """Return the table for a terminal."""
        table = self.tabulate()
        rows = [row for title, body in table["blocks"].items() for row in ([[f"{title}:"], *body] if title else body)]
        return tabulate(rows, table["header"], disable_numparse=True)

    def write_captions(self) -> dict[str, str]:
        """Return the captions of the table and the figures by their names."""
        study = self.study
        file = study.file
        runs = [study.runs[arm.candidates[0].runs[0]] for arm in study.arms]

        def list_values(key: str) -> str:
            values = file.tune.get(key) or [run[key] for run in runs]
            return " or ".join(dict.fromkeys(map(format_value, values)))

        keys = dict.fromkeys([*study.like.cell.settings, "optim.lr", *file.settings])
        told = {"data.name", "model.name", "model.width", "optim.epochs", "optim.batch_size", *file.tune, *file.vary}
        shared = {key: values for key in keys if key not in told and (values := self._list_trained_values(key))}
        counted = self.frames.runs[self.frames.runs.index.isin([n for arm in study.arms for n in self.list_runs(arm)])]
        captions = TEMPLATES.get_template("captions.j2").make_module(
            {
                "file": file,
                "like": study.like,
                "paper": PAPERS[runs[0].paper],
                "scale": runs[0].scale,
                "data": describe_data(runs),
                "networks": " or ".join(
                    dict.fromkeys(describe_network(run["model.name"], run["model.width"]) for run in runs)
                ),
                "epochs": list_values("optim.epochs"),
                "batches": list_values("optim.batch_size"),
                "shared": shared,
                "has_edges": self.numbers.filter(like=" at edge").any(axis=None),
                "copies": note_of_copies(counted) + note_copies(counted, self.other_copies),
            }
        )
        return {name: " ".join(getattr(captions, name).split()) for name in ("table", *FIGURES)}

    def _list_trained_values(self, key: str) -> list[Any]:
        """Return a setting of the runs of the methods that do not change it: its values, each once."""
        study = self.study
        arms = [arm for arm in study.arms if key not in study.file.methods[arm.method]]
        values = dict.fromkeys(study.runs[one.runs[0]].get(key) for arm in arms for one in arm.candidates)
        return [value for value in values if value is not None]

    # The figures

    def _get_look(self, method: str) -> dict[str, Any]:
        place = list(self.study.file.methods).index(method)
        return {"color": COLOURS[place % len(COLOURS)], "linestyle": DASHES[place % len(DASHES)]}

    def _add_panels(self, quantities: Iterable[str]) -> tuple[Figure, dict[tuple[str, Any], Any]]:
        """Return a figure with a legend, and its axes by quantity and column."""
        study = self.study
        places = [(quantity, column) for quantity in quantities for column in study.columns]
        across = len(study.columns) if study.varied else len(places)
        down = len(places) // across
        size = {"width": style.PAGE if across > 1 else style.COLUMN, "height": 0.55 + 1.1 * down}
        figure, axes = style.new(down, across, **size, sharey="row" if study.varied else False, squeeze=False)
        for ax, column in zip(axes[0], study.columns, strict=False):
            ax.set_title(self.name_column(column), parse_math=False)
        names = list(study.file.methods)
        handles = [Line2D([], [], **self._get_look(name)) for name in names]
        style.legend_below(figure, handles, [" "] * len(names), 4 if across > 1 else 3)
        for text, name in zip(figure.legends[0].get_texts(), names, strict=True):
            text.set(text=name, parse_math=False)  # as a label, a name could be read as a formula, or be hidden
        return figure, dict(zip(places, axes.flat, strict=True))

    def draw_curves(self) -> output.Figure:
        logged = {*self.frames.history["metric"], "test_accuracy"}
        metrics = [metric for metric in METRICS if metric in logged]
        figure, axes = self._add_panels(metrics)
        drawn = []
        for arm in self.study.arms:
            frames = self.frames.where(self.frames.runs.index.isin(self.list_runs(arm))).completed
            for metric in metrics:
                ax = axes[metric, arm.column]
                curve = frames.curve(metric, []).query("step > 0 and mean > 0")
                if metric == "test_accuracy":
                    curve[["mean", "low", "high"]] *= 100
                marker = "o" if len(curve) == 1 else ""
                style.draw_curve(ax, curve["epoch"], curve, self._get_look(arm.method) | {"marker": marker})
                ax.set(xlabel="epoch" if ax.get_subplotspec().is_last_row() else "", ylabel=METRICS[metric])
                if metric != "test_accuracy" and len(curve):
                    ax.set_yscale("log")
                drawn.append(curve.assign(**self._label_rows(arm)))
        return self._finish(figure, pd.concat(drawn))

    def draw_tuning(self) -> output.Figure:
        grid = self.study.file.tune
        methods = list(self.study.file.methods)
        figure, axes = self._add_panels(grid)
        drawn = []
        for arm in self.study.arms:
            look = self._get_look(arm.method)
            chosen = arm.choose(self.accuracies)
            finished = [one for one in arm.candidates if all(name in self.accuracies for name in one.trials)]
            for key, values in grid.items():
                ax = axes[key, arm.column]
                values = sorted(values) if any(self.study.is_at_edge(key, value) for value in values) else values
                places = [values.index(candidate.values[key]) for candidate in finished]
                scores = pd.Series([candidate.score(self.accuracies) for candidate in finished], places, dtype=float)
                best = scores.groupby(level=0).max()
                ax.plot(best.index, best, marker="o", markersize=2.5, **look)
                lost = best.index[best.isna()] + 0.08 * (methods.index(arm.method) - (len(methods) - 1) / 2)
                on_axis = {"transform": ax.get_xaxis_transform(), "clip_on": False, "in_layout": False}
                ax.plot(lost, [0] * len(lost), "x", color=look["color"], **on_axis)
                if chosen:
                    ax.plot(values.index(chosen.values[key]), best.max(), "*", color=look["color"], markersize=8)
                ax.set_xticks(range(len(values)), [*map(format_value, values)], parse_math=False)
                ax.set(xlabel=get_title(key), ylabel="validation accuracy (%)", xlim=(-0.3, len(values) - 0.7))
            for candidate in finished:
                score = {"validation_accuracy": candidate.score(self.accuracies), "chosen": candidate is chosen}
                drawn.append(self._label_rows(arm) | dict(candidate.values) | score)
        return self._finish(figure, pd.DataFrame(drawn, columns=None if drawn else ["method", "validation_accuracy"]))

    def _label_rows(self, arm: Arm) -> dict[str, Any]:
        return {"method": arm.method, **({self.study.varied: arm.column} if self.study.varied else {})}

    def _finish(self, figure: Figure, numbers: pd.DataFrame) -> output.Figure:
        for place, ax in enumerate(figure.axes):
            if place % len(self.study.columns):
                ax.set_ylabel("")
        style.label_log_axes(figure)
        return output.Figure(figure, numbers)


def _write_numbers(numbers: pd.DataFrame, path: Path) -> None:
    """Write a CSV file. A name that a spreadsheet would compute gets an apostrophe in front."""
    numbers = numbers.replace({"method": r"^(?=[-=+@])"}, {"method": "'"}, regex=True)
    output.write_text(path, numbers.to_csv(index=False, quoting=csv.QUOTE_NONNUMERIC))


def write_results(results: Results, folder: Path) -> None:
    """Write `table`, `curves`, `tuning` and `page` into a folder, each in its formats."""
    captions = results.write_captions()
    figures = {"curves": results.draw_curves()}
    if results.study.file.tune:
        figures["tuning"] = results.draw_tuning()
    else:
        study_files.delete_tuning(folder)
    _write_numbers(results.numbers, folder / "table.csv")  # first, as it tells whose the other files are
    label = re.sub(r"[^A-Za-z0-9]+", "-", results.study.path.stem)
    texts = results.tabulate() | {"caption": captions["table"], "figures": {name: captions[name] for name in figures}}
    for name in ("table.tex", "table.md", "page.tex"):
        output.write_text(folder / name, TEMPLATES.get_template(f"{name}.j2").render(texts, label=label))
    for name, figure in figures.items():
        _write_numbers(figure.numbers, folder / f"{name}.csv")
        box = output.lay_out(figure.canvas)
        for kind, (_, dates) in output.METADATA.items():
            output.draw_picture(figure.canvas, kind, dates, folder / f"{name}.{kind}", box)

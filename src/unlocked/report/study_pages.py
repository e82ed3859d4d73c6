"""Writes the files of a study: its table, its figures, and a LaTeX page of them. The texts are in workflow/study/."""

import csv
import html
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import jinja2
import pandas as pd

from unlocked import registry
from unlocked._utils import paths
from unlocked._utils.units import join_words
from unlocked.items import latex, output
from unlocked.items.context import note_of_copies
from unlocked.items.copies import note_copies
from unlocked.items.networks import describe_network
from unlocked.options import parse_options
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import study_files
from unlocked.planning.captions import describe_data
from unlocked.report.study import Results
from unlocked.report.study_figures import draw_curves, draw_tuning
from unlocked.report.study_values import TITLES, format_value, get_title
from unlocked.settings import flatten

TOLD = ("paper", "scale", "seed", "study", "data.augmentation")  # settings that their table has in words
GROUPS = {  # of settings, by the first part of their names: the row of the table of settings that has the shared ones
    "data": "data",
    "model": "network",
    "optim": "optimiser",
    "clock": "clock",
    "evaluation": "evaluation",
    "measure": "evaluation",
}


def format_settings(settings: Mapping[str, list[Any]], group: str = "") -> str:
    """Return e.g. `workers = 16, learning rate = 0.1 / 0.3`. What a user has registered is named by its label."""
    return ", ".join(
        f"{TITLES.get(key) or get_title(key.removeprefix(f'{group}.'))} = "
        + " / ".join(registry.find_look(key, value)[0] or format_value(value) for value in values)
        for key, values in settings.items()
    )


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
TEMPLATES.filters.update(digits=lambda number: f"{float(f'{number:.3g}'):g}")
TEMPLATES.filters.update({"title_of": get_title, "and": lambda words: join_words([*words] or [""])})


def _sort_settings(runs: Sequence[tuple[str, Run]]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the values of the settings that methods agree on, by group, and those of the others, by method."""
    values: dict[str, dict[str, list[Any]]] = defaultdict(lambda: defaultdict(list))
    for method, run in runs:
        settings = flatten(run.identity() | {"options": parse_options(run.get("options", ()))})
        for key, value in settings.items():
            if key not in TOLD and value not in (None, *values[key][method]):
                values[key][method].append(value)
    shared: dict[str, Any] = defaultdict(dict)
    own: dict[str, Any] = {method: {} for method, _ in runs}
    for key, by_method in values.items():
        first, *others = by_method.values()
        is_common = (others or len(own) == 1) and not key.startswith("options.")
        if first and is_common and all(other == first for other in others):
            shared[GROUPS.get(key.partition(".")[0], "method")][key] = first
        else:
            for method in filter(by_method.get, by_method):
                own[method][key] = by_method[method]
    return shared, own


def write_texts(results: Results) -> tuple[dict[str, str], list[list[str]]]:
    """Return the captions by the names of the table and the figures, and the rows of the table of settings."""
    study = results.study
    runs = [study.runs[(arm.choose(results.scores) or arm.candidates[0]).runs[0]] for arm in study.arms]
    shared, own = _sort_settings([(arm.method, run) for arm, run in zip(study.arms, runs, strict=True)])
    frames = results.frames.runs
    counted = frames[frames.index.isin([name for arm in study.arms for name in results.list_runs(arm)])]
    rates = results.numbers.set_index("method").filter(regex="^(first|warm|last)_rate$").dropna(how="all")
    values = {
        "results": results,
        "file": study.file,
        "like": study.like,
        "paper": PAPERS[study.start.paper],
        "runs": runs,
        "data": [*dict.fromkeys(describe_data([run]) for run in runs)],
        "networks": [*dict.fromkeys(describe_network(run["model.name"], run["model.width"]) for run in runs)],
        "values": lambda key: [value for value in dict.fromkeys(run.get(key) for run in runs) if value is not None],
        "shared": shared,
        "own": own,
        "rates": {name: [rows[when].dropna().tolist() for when in rows] for name, rows in rates.groupby(level=0)},
        "has_edges": results.numbers.filter(like=" at edge").eq(True).any(axis=None),
        "has_misses": results.numbers.filter(like=" missed").any(axis=None),
        "modified": note_of_copies(counted),
        "copies": note_copies(counted, results.other_copies),
    }
    captions, settings = (TEMPLATES.get_template(f"{name}.j2").make_module(values) for name in ("captions", "settings"))
    rows = [[name, " ".join(text.split())] for name, text in vars(settings)["rows"] if text.strip()]
    return {name: " ".join(getattr(captions, name).split()) for name in ("table", "curves", "tuning")}, rows


def _write_numbers(numbers: pd.DataFrame, path: Path) -> None:
    """Write a CSV file. A name that a spreadsheet would compute gets an apostrophe in front."""
    numbers = numbers.replace({"method": r"^(?=[-=+@])"}, {"method": "'"}, regex=True)
    output.write_text(path, numbers.to_csv(index=False, quoting=csv.QUOTE_NONNUMERIC))


def write_results(results: Results, folder: Path) -> None:
    """Write `table`, `curves`, `tuning` and `page` into a folder, each in its formats."""
    captions, settings = write_texts(results)
    figures = {"curves": draw_curves(results)}
    if results.study.file.is_tuned:
        figures["tuning"] = draw_tuning(results)
    else:
        study_files.delete_tuning(folder)
    _write_numbers(results.numbers, folder / "table.csv")  # first, as it tells whose the other files are
    label = re.sub(r"[^A-Za-z0-9]+", "-", results.study.path.stem)
    texts = results.tabulate() | {"caption": captions["table"], "figures": {name: captions[name] for name in figures}}
    for name in ("table.tex", "table.md", "page.tex"):
        output.write_text(
            folder / name, TEMPLATES.get_template(f"{name}.j2").render(texts, label=label, settings=settings)
        )
    for name, figure in figures.items():
        _write_numbers(figure.numbers, folder / f"{name}.csv")
        box = output.lay_out(figure.canvas)
        for kind, (_, dates) in output.METADATA.items():
            output.draw_picture(figure.canvas, kind, dates, folder / f"{name}.{kind}", box)

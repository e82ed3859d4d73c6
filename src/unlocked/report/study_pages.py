"""Writes the files of a study: its table, its figures, and a LaTeX page of them. The texts are in workflow/study/."""

import csv
import html
import re
from collections.abc import Mapping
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
from unlocked.papers import PAPERS
from unlocked.planning import study_files
from unlocked.planning.captions import describe_data
from unlocked.report.study import Results
from unlocked.report.study_figures import draw_curves, draw_tuning
from unlocked.report.study_values import format_value, get_title

# settings that a caption has in words
TOLD = ("data.name", "data.augmentation", "model.name", "model.width", "optim.epochs", "optim.batch_size")


def format_settings(settings: Mapping[str, Any]) -> str:
    """Return e.g. `workers = 16, optim.lr = 0.1 / 0.3`. What a user has registered is named by its label."""
    lists = {key: value if isinstance(value, list) else [value] for key, value in settings.items()}
    return ", ".join(
        f"{key} = {' / '.join(registry.find_look(key, value)[0] or format_value(value) for value in values)}"
        for key, values in lists.items()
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


def write_captions(results: Results) -> dict[str, str]:
    """Return the captions of the table and the figures by their names."""
    study = results.study
    file = study.file
    runs = [study.runs[(arm.choose(results.accuracies) or arm.candidates[0]).runs[0]] for arm in study.arms]

    def list_values(key: str) -> list[Any]:
        return [value for value in dict.fromkeys(run.get(key) for run in runs) if value is not None]

    def list_unchanged(key: str) -> list[Any]:
        changed = (file.get_changes(arm.method) | file.get_grid(arm.method) for arm in study.arms)
        own = (run for run, changes in zip(runs, changed, strict=True) if key not in changes)
        return [value for value in dict.fromkeys(run.get(key) for run in own) if value is not None]

    keys = [*study.like.cell.settings, "optim.lr", "optim.momentum", "optim.weight_decay", "optim.clip", *file.settings]
    frames = results.frames.runs
    counted = frames[frames.index.isin([name for arm in study.arms for name in results.list_runs(arm)])]
    rates = results.numbers.set_index("method").filter(regex="^(first|warm|last)_rate$").dropna(how="all")
    nets = (describe_network(run["model.name"], run["model.width"]) for run in runs)
    values = {
        "file": file,
        "like": study.like,
        "paper": PAPERS[study.start.paper],
        "runs": runs,
        "data": describe_data(runs),
        "networks": " or ".join(dict.fromkeys(nets)),
        "values": list_values,
        "shared": {key: own for key in keys if key not in (*TOLD, *file.vary) and (own := list_unchanged(key))},
        "rates": {
            name: [own[when].dropna().tolist() for when in own] for name, own in rates.groupby(level=0, sort=False)
        },
        "has_edges": results.numbers.filter(like=" at edge").eq(True).any(axis=None),
        "has_misses": results.numbers.filter(like=" missed").any(axis=None),
        "copies": note_of_copies(counted) + note_copies(counted, results.other_copies),
    }
    captions = TEMPLATES.get_template("captions.j2").make_module(values)
    return {name: " ".join(getattr(captions, name).split()) for name in ("table", "curves", "tuning")}


def _write_numbers(numbers: pd.DataFrame, path: Path) -> None:
    """Write a CSV file. A name that a spreadsheet would compute gets an apostrophe in front."""
    numbers = numbers.replace({"method": r"^(?=[-=+@])"}, {"method": "'"}, regex=True)
    output.write_text(path, numbers.to_csv(index=False, quoting=csv.QUOTE_NONNUMERIC))


def write_results(results: Results, folder: Path) -> None:
    """Write `table`, `curves`, `tuning` and `page` into a folder, each in its formats."""
    captions = write_captions(results)
    figures = {"curves": draw_curves(results)}
    if results.study.file.is_tuned:
        figures["tuning"] = draw_tuning(results)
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

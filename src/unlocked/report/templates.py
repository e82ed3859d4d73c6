"""Loads the templates in `workflow/report/`, which hold all sentences of the reports."""

import base64
import functools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import jinja2

from unlocked._utils import paths
from unlocked._utils.units import human_time, join_words, plural
from unlocked.analysis import claims
from unlocked.papers import PAPERS
from unlocked.planning.shipped_files import PARTIAL

FOLDER = paths.ROOT / "workflow" / "report"
DISTANCES = PARTIAL / "paper" / "distances.csv"  # of the shipped runs from the published curves
IN_CLONE = "python3 reproduce.py"  # the manual's commands are the same wherever it is written
_MEDIA = {".png": "image/png", ".pdf": "application/pdf", ".csv": "text/csv;charset=utf-8", ".tex": "application/x-tex"}


def data_uri(path: Path) -> str:
    """Return the content of a file as a `data:` URI."""
    return f"data:{_MEDIA[path.suffix]};base64,{base64.b64encode(path.read_bytes()).decode()}"


def pick(row: Sequence[str], places: Sequence[int]) -> list[str]:
    """Return the cells of a row at some indices."""
    return [row[place] for place in places]


def format_measured(value: float, unit: str) -> str:
    """Format a value of an observation, with enough digits that the effect follows from it."""
    return (f"{value:.2f}" if unit == "percentage points" else f"{value:.5g}").replace("-", "−")


@functools.cache
def load_template(name: str) -> jinja2.Template:
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(FOLDER),
        autoescape=jinja2.select_autoescape(["html.j2"]),
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    filters = (human_time, join_words, plural, claims.format_interval, format_measured, data_uri, pick)
    environment.filters |= {function.__name__: function for function in filters}
    environment.globals |= {"papers": PAPERS, "in_clone": IN_CLONE, "verdicts": claims.VERDICTS}
    return environment.get_template(name)


def render_passage(name: str, *arguments: Any, **context: Any) -> str:
    """Return the Markdown of a macro in `passages.md.j2`. Raises `AttributeError` if there is none of that name."""
    return str(getattr(load_template("passages.md.j2").make_module(context), name)(*arguments)).strip()

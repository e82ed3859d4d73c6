"""Writes figures and tables to files.

Besides the pictures or texts, there is a CSV file with their numbers and a JSON file with all that reports show.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pandas as pd
from matplotlib import figure
from matplotlib.transforms import Bbox
from PIL import Image

from unlocked._utils.atomic import write_atomically
from unlocked.items import latex, style
from unlocked.items.context import Context
from unlocked.items.table import Table

DOTS = 200  # dots per inch in PNG files
MARGIN = 0.1  # inches around a figure
SCREEN = 120  # CSS pixels per inch of a figure
METADATA: dict[str, tuple[str, dict[str, None]]] = {  # by format: the field for a description, and dates to leave out
    "pdf": ("Subject", {"CreationDate": None}),
    "png": ("Description", {}),
    "svg": ("Description", {"Date": None}),
}


Canvas = figure.Figure


@dataclass(frozen=True)
class Figure:
    """A drawn figure and the numbers in it, one row per point."""

    canvas: Canvas
    numbers: pd.DataFrame


def save(item: Figure | Table, stem: Path, context: Context) -> list[Path]:
    """Write all files of a figure or table and return their paths.

    A figure has `<stem>.{pdf,png,svg,csv,json}`, a table has `<stem>.{md,tex,csv,json}`.
    """
    about = {key: getattr(context, key) for key in ("name", "title", "caption", "footer", "facts")}
    about |= _write_pictures(item, stem, context) if isinstance(item, Figure) else _write_texts(item, stem, context)
    write_text(stem.with_suffix(".json"), json.dumps(about, indent=1, ensure_ascii=False) + "\n")
    write_atomically(stem.with_suffix(".csv"), partial(item.numbers.to_csv, index=False, float_format="%.6g"))
    return sorted(stem.parent.glob(f"{stem.name}.*"))


def write_text(path: Path, text: str) -> Path:
    """Write a text file atomically."""
    return write_atomically(path, lambda temporary: temporary.write_text(text, encoding="utf-8"))


def _write_pictures(item: Figure, stem: Path, context: Context) -> dict[str, Any]:
    """Write a figure in all formats and return its part of the JSON file: its size on a screen, in CSS pixels.

    The files' metadata contain scale, data, seeds and commit.
    """
    box = lay_out(item.canvas)
    for kind, (place, dates) in METADATA.items():
        metadata = {"Title": context.title, place: context.footer, **dates}
        write_atomically(stem.with_suffix(f".{kind}"), partial(draw_picture, item.canvas, kind, metadata, box=box))
    with Image.open(stem.with_suffix(".png")) as image:
        width, height = (round(dots * SCREEN / DOTS) for dots in image.size)
    return {"kind": "figure", "picture": {"width": width, "height": height}}


def lay_out(canvas: Canvas) -> Bbox:
    """Fix the ticks and places of a figure's parts, and return the box around them in inches.

    Otherwise matplotlib would compute both again for every format, which takes longer than drawing.
    """
    for ax in canvas.axes:
        style.label_log_axis(ax.xaxis)
        style.label_log_axis(ax.yaxis)
    canvas.set_dpi(DOTS)
    canvas.draw_without_rendering()
    canvas.set_layout_engine(None)
    return canvas.get_tightbbox().padded(MARGIN)


def draw_picture(
    canvas: Canvas, kind: str, metadata: Mapping[str, str | None], path: Path, box: Bbox | str = "tight"
) -> None:
    """Write a figure to one file."""
    canvas.savefig(path, format=kind, metadata=metadata, bbox_inches=box, dpi=DOTS)


def _write_texts(item: Table, stem: Path, context: Context) -> dict[str, Any]:
    """Write a table as Markdown and LaTeX and return its part of the JSON file: the table as plain values.

    Both files include title, caption and footer, so that they can be read on their own.
    """
    title = context.title
    caption = context.caption
    footer = context.footer
    write_text(stem.with_suffix(".md"), f"**{title}.** {caption}\n\n{item.markdown()}\n\n*{footer}*\n")
    body = latex.render(item, f"{context.unnumbered}. {caption}", context.name)
    write_text(stem.with_suffix(".tex"), f"% needs {latex.PREAMBLE}\n% {footer}\n{body}")
    return {"kind": "table", "table": item.to_json()}

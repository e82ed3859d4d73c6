"""Prepares figures for the HTML report: smaller files, cut into tiles that narrow screens show below each other."""

from __future__ import annotations

import base64
import io
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import numpy as np
from numpy.typing import NDArray
from PIL import Image

COLORS = 256  # colours of a figure: it looks the same, and the file has a third of the size
SMALL = (288, 160)  # size limit of a preview in pixels, twice its size on the page
INK = 250  # grey value below which something is drawn
DARK = 90  # below which it can be an axis
AXIS = 0.12  # shortest length of an axis, relative to the figure's width
TICK = 16  # upper limit of the length of ticks, in pixels


@dataclass(frozen=True)
class Tile:
    """A part of a figure with the attributes of its `img` element; `exact` is the width in CSS pixels, not rounded."""

    source: str
    width: int
    height: int
    exact: float


def tiles(path: Path, width: int) -> list[list[Tile]]:
    """Cut a figure into rows of tiles: its panels, and below them what belongs to all panels, such as a legend.

    Panels that share an axis stay in one tile. `width` is the width of the whole figure in CSS pixels.
    """
    whole = Image.open(path).convert("RGB")
    grey = np.asarray(whole.convert("L"))
    ink = grey < INK
    columns, row = cuts(grey)
    rows = [(0, row, [0, *columns, whole.width])]
    if row < whole.height:
        rows.append((row, whole.height, [0, *middle(ink[row:].max(axis=0)), whole.width]))
    small = with_few_colors(whole)
    made = []
    for top, bottom, places in rows:
        drawn = np.flatnonzero(ink[top:bottom].any(axis=0))
        if len(rows) > 1:  # cut off the margins, so that text stays legible on narrow screens
            places[0] = int(drawn[0])
            places[-1] = int(drawn[-1]) + 1
        made.append(
            [tile(small.crop((left, top, right, bottom)), width / whole.width) for left, right in pairwise(places)]
        )
    return made


def tile(part: Image.Image, scale: float) -> Tile:
    return Tile(encoded(part), round(part.width * scale), round(part.height * scale), part.width * scale)


def middle(drawn: NDArray[np.bool_]) -> list[int]:
    """Return a list with the column at which to cut a wide legend: of its widest gaps, the one closest to the middle.

    The list is empty if the legend is narrow or has no gap.
    """
    ends = edges(drawn)
    gaps = [(right - left, (left + right) // 2) for left, right in zip(ends[1:-1:2], ends[2::2], strict=True)]
    wide = [place for size, place in gaps if size > 0.8 * max(gaps)[0]]
    if not wide or ends[-1] - ends[0] < len(drawn) / 2:
        return []
    return [min(wide, key=lambda place: abs(place - len(drawn) // 2))]


def preview(path: Path) -> str:
    """Return a small version of a figure as a `data:` URI."""
    whole = Image.open(path).convert("RGB")
    whole.thumbnail(SMALL)
    return encoded(with_few_colors(whole))


def with_few_colors(image: Image.Image) -> Image.Image:
    return image.quantize(COLORS, Image.Quantize.FASTOCTREE, dither=Image.Dither.NONE)


def encoded(image: Image.Image) -> str:
    """Return an image as a `data:` URI."""
    content = io.BytesIO()
    image.save(content, "PNG")
    return f"data:image/png;base64,{base64.b64encode(content.getvalue()).decode()}"


def cuts(grey: NDArray[np.uint8]) -> tuple[list[int], int]:
    """Return the columns at which to cut between panels, and the row below the panels' labels and own legends.

    Panels can be separated if the columns between them are empty down to that row, and if each has its own axis labels.
    If some panels share an axis, the figure is not cut: there are no columns, and the row is the figure's height.
    """
    height, width = grey.shape
    ink = grey < INK
    dark = grey < DARK
    lengths = dark.sum(axis=1)
    axis = int(np.flatnonzero(lengths >= 0.9 * lengths.max())[-1])  # row of the lowest x axis
    below = edges(ink[axis:].max(axis=1))  # ticks, tick labels, axis label; then what belongs to all panels
    if len(below) < 6:
        return [], height
    row = axis + sum(below[5:7]) // 2 if len(below) > 6 else height
    ends = edges(dark[axis])
    found = []
    spans = [(left, right) for left, right in zip(ends[::2], ends[1::2], strict=True) if right - left > AXIS * width]
    for (_, left), (right, _) in pairwise(spans):
        empty = edges(~ink[:row, left:right].max(axis=0))
        column = left + empty[1] - 1 if empty else right  # next to the labels of the right panel
        if not ink[:axis, column : right - TICK].any():
            return [], height
        found.append(column)
    return found, row if found and not own_legends(ink[row:].max(axis=0, initial=False), found, spans) else height


def own_legends(drawn: NDArray[np.bool_], columns: list[int], spans: list[tuple[int, int]]) -> bool:
    """Return whether each panel has its own legend: one that is centred below its x axis and that no cut crosses."""
    for (left, right), span in zip(pairwise([0, *columns, len(drawn)]), spans, strict=True):
        ends = edges(drawn[left:right])
        if drawn[left] or not ends or abs(left + (ends[0] + ends[-1]) / 2 - sum(span) / 2) > TICK:
            return False
    return True


def edges(there: NDArray[np.bool_]) -> list[int]:
    """Return the indices at which stretches of true values start and end, alternately."""
    return [int(place) for place in np.flatnonzero(np.diff(np.pad(there, 1).astype(int)))]

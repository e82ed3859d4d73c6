"""Keeps what README and manual quote of the shipped results up to date: marked passages, the gallery, pictures.

A passage stands between `<!-- name words -->` and `<!-- end name -->`, and is written by the function `name` of
`docs_blocks.WRITERS`. `unlocked docs` lists what is out of date, `unlocked docs --write` updates it.
"""

from __future__ import annotations

import functools
import hashlib
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pandas as pd
from PIL import Image

from unlocked._utils import paths
from unlocked.errors import DataError
from unlocked.items.output import Canvas, draw_picture, write_text
from unlocked.papers.forward_gradient.items._first_steps import draw_first_steps, list_points
from unlocked.planning.plan import Plan
from unlocked.planning.shipped_files import PARTIAL, TABLE
from unlocked.report import _check, _full_size, gallery
from unlocked.report.docs_blocks import DATA, WRITERS, Scales
from unlocked.report.sources import FIGURES, SUMS, Sources
from unlocked.store.record import to_frames

PICTURE = paths.ROOT / "docs" / "overview.png"
PASSAGE = re.compile(r"^<!-- (?!end )(\w+)(.*?) -->\n(?s:.*?)^<!-- end \1 -->", re.MULTILINE)
_MARKER = re.compile(r"^<!-- (?!end )\w+.* -->$", re.MULTILINE)
_POINTS = "Points"  # field of the picture's metadata with a checksum of what it shows


@functools.cache
def _plan_scale(scale: str) -> Plan:
    return Plan(scale)


def read_shipped(sources: Sources) -> Scales:
    """Return the shipped scales without local run records, from the figures of `sources` where it has them."""
    scales = {}
    for name in DATA:
        plan = sources.plan if sources.plan.scale.name == name else _plan_scale(name)
        scales[name] = Sources(plan, Path(os.devnull), sources.figures if sources.found(name).is_dir() else FIGURES)
    return scales


def fill_passages(text: str, scales: Scales) -> str:
    """Return a page with all its marked passages written again. Raises `DataError` for an unknown or open marker."""

    def fill(passage: re.Match[str]) -> str:
        name, words = passage.groups()
        if name not in WRITERS:
            raise DataError(f"<!-- {name}{words} --> is no marker: use one of {', '.join(WRITERS)}")
        try:
            return f"<!-- {name}{words} -->\n\n{WRITERS[name](scales, *words.split())}\n\n<!-- end {name} -->"
        except (KeyError, FileNotFoundError) as error:
            raise DataError(f"the shipped results lack what <!-- {name}{words} --> quotes: {error}") from None

    filled, count = PASSAGE.subn(fill, text)
    if count != len(markers := _MARKER.findall(text)):
        raise DataError(f"one of the markers {', '.join(markers)} lacks its <!-- end ... -->")
    return filled


def list_checksums(scales: Scales) -> str:
    """Return the checksums by which reports recognise shipped runs and verdicts, in the format of `sha256sum`."""
    files = {}
    for scale, sources in scales.items():
        for name in (f"{scale}/claims/verdicts.csv", f"{scale}/{TABLE}"):
            if not (path := sources.found(name)).is_file():
                raise DataError(f"{path} is not there: README and docs are made from scales that are built")
            files[name] = path
    files |= {path.relative_to(PARTIAL.parent).as_posix(): path for path in sorted(PARTIAL.glob(f"*/{TABLE}"))}
    return "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {name}\n" for name, path in files.items())


def render_pages(sources: Sources) -> dict[Path, str]:
    """Return the up-to-date text of the checksums, the gallery, and every page with marked passages."""
    scales = read_shipped(sources)
    texts = {SUMS: list_checksums(scales), gallery.MANUAL: gallery.render_gallery(scales[gallery.MANUAL_SCALE])}
    for path in (paths.ROOT / "README.md", *sorted((paths.ROOT / "docs").glob("*.md"))):
        if _MARKER.search(text := read_page(path)):
            texts[path] = fill_passages(text, scales)
    return texts


def read_page(path: Path) -> str:
    """Return the present text of a page, or an empty string if the file does not exist."""
    path = paths.current_path(path)
    return path.read_text(encoding="utf-8") if path.is_file() else ""


def _list_stale_pictures() -> Iterator[tuple[Path, Callable[[], Canvas], str]]:
    """Yield the pictures that are out of date, each with a function that draws it and a checksum of its points."""
    points = list_points(to_frames(_check.load_shipped()).select(model__name="resnet18_8", auxiliary=["cnn", None]))
    pictures: list[tuple[Path, Callable[[pd.DataFrame], Canvas], pd.DataFrame]] = [(PICTURE, draw_first_steps, points)]
    if full := _full_size.load_full_size():
        pictures.append((_full_size.PICTURE, full.draw, full.list_points()))
    for path, draw, points in pictures:
        if not _is_drawn(path, checksum := hashlib.sha256(points.to_csv().encode()).hexdigest()):
            yield path, functools.partial(draw, points), checksum


def _is_drawn(path: Path, checksum: str) -> bool:
    if not (path := paths.current_path(path)).is_file():
        return False
    with Image.open(path) as image:
        return bool(image.info.get(_POINTS) == checksum)


def list_stale(sources: Sources) -> list[Path]:
    """Return the files that do not match the shipped results."""
    stale = [path for path, text in render_pages(sources).items() if read_page(path) != text]
    return [*stale, *(path for path, _, _ in _list_stale_pictures())]


def update_files(sources: Sources) -> list[Path]:
    """Update all files that are out of date; returns their paths."""
    written = []
    for path, draw, checksum in _list_stale_pictures():
        written.append(paths.writable_path(path))
        written[-1].parent.mkdir(parents=True, exist_ok=True)
        draw_picture(draw(), "png", {_POINTS: checksum}, written[-1])
    texts = {path: text for path, text in render_pages(sources).items() if read_page(path) != text}
    return written + [write_text(paths.writable_path(path), text) for path, text in texts.items()]

"""Keeps what README and manual quote of the shipped results up to date: marked passages, the gallery, the picture.

A passage stands between `<!-- name words -->` and `<!-- end name -->`, and is written by the macro `name` of
`workflow/report/passages.md.j2`. `unlocked docs` lists what is out of date, `unlocked docs --write` updates it.
"""

import hashlib
import io
import os
import re
from pathlib import Path
from typing import Any

import jinja2
import pandas as pd
from PIL import Image

from unlocked._utils import paths
from unlocked.errors import DataError
from unlocked.items.agreement import rate_agreement
from unlocked.items.output import draw_picture, write_text
from unlocked.planning.shipped_files import PARTIAL, TABLE
from unlocked.report import costs, gallery, overview
from unlocked.report.check_report import measure_shipped, measure_whole_curves
from unlocked.report.evidence import SHIPPED_SCALES, EvidenceTable, gather_evidence, plan_scale
from unlocked.report.sources import FIGURES, SUMS, Sources
from unlocked.report.templates import DISTANCES, render_passage

PASSAGE = re.compile(r"^<!-- (?!end )(\w+)(.*?) -->\n(?s:.*?)^<!-- end \1 -->", re.MULTILINE)
_MARKER = re.compile(r"^<!-- (?!end )\w+.* -->$", re.MULTILINE)
_POINTS = "Points"  # field of the picture's metadata with a checksum of what it shows


def gather_shipped(sources: Sources) -> EvidenceTable:
    """Return the evidence of the shipped runs alone, from the figures of `sources` where it has them."""
    folders = {name: sources.figures if sources.found(name).is_dir() else FIGURES for name in SHIPPED_SCALES}
    folders["paper"] = PARTIAL  # its usual folder is the user's
    plans = {name: plan_scale(name, reuse="same_config") for name in SHIPPED_SCALES}  # whatever code was edited
    return gather_evidence([Sources(plans[name], Path(os.devnull), folders[name]) for name in SHIPPED_SCALES])


def guess_ranks(paper: str, cells: pd.DataFrame) -> tuple[str, pd.Series]:
    """Return a baseline that ranks a paper's cells without training: its description, and each cell's score."""
    if paper == "acid":
        return "fewer workers are better", -cells["workers"]
    return "backpropagation > local > NTK and random", cells["guess"].map({"global": 2, "local": 1}).fillna(0)


def fill_passages(text: str, **context: Any) -> str:
    """Return a page with all its marked passages written again. Raises `DataError` for a wrong or open marker."""

    def fill(passage: re.Match[str]) -> str:
        name, words = passage.groups()
        try:
            return f"<!-- {name}{words} -->\n\n{render_passage(name, *words.split(), **context)}\n\n<!-- end {name} -->"
        except (AttributeError, FileNotFoundError, jinja2.UndefinedError) as error:
            raise DataError(f"<!-- {name}{words} --> is no passage of the shipped results: {error}") from None

    filled, count = PASSAGE.subn(fill, text)
    if count != len(markers := _MARKER.findall(text)):
        raise DataError(f"one of the markers {', '.join(markers)} lacks its <!-- end ... -->")
    return filled


def _list_checksums(scales: dict[str, Sources]) -> str:
    """Return the checksums by which reports recognise shipped runs and verdicts, in the format of `sha256sum`."""
    files = {}
    for name in ("photographs/claims/verdicts.csv", f"photographs/{TABLE}"):
        if not (path := scales["photographs"].found(name)).is_file():
            raise DataError(f"{path} is not there: README and docs are made from scales that are built")
        files[name] = path
    files[f"{PARTIAL.name}/paper/{TABLE}"] = PARTIAL / "paper" / TABLE
    return "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {name}\n" for name, path in files.items())


def _render_changed(evidence: EvidenceTable) -> dict[Path, str]:
    """Return the new text of each file that is out of date."""
    scales = {sources.plan.scale.name: sources for sources in evidence.scales}
    distances = measure_shipped(scales["paper"].plan).to_csv(index=False, float_format="%.5g", lineterminator="\n")
    texts = {
        SUMS: _list_checksums(scales),
        DISTANCES: distances,
        gallery.MANUAL: gallery.render_gallery(scales[gallery.MANUAL_SCALE]),
    }
    context: dict[str, Any] = {"evidence": evidence, "scales": scales, "distances": pd.read_csv(io.StringIO(distances))}
    context |= {"cost_by_kind": costs.tabulate_by_kind, "rate_agreement": rate_agreement}
    context |= {"guess_ranks": guess_ranks, "measure_whole_curves": measure_whole_curves}
    for path in (paths.ROOT / "README.md", *sorted((paths.ROOT / "docs").glob("*.md"))):
        if _MARKER.search(text := _read_text(path)):
            texts[path] = fill_passages(text, **context)
    return {path: text for path, text in texts.items() if _read_text(path) != text}


def _read_text(path: Path) -> str:
    path = paths.current_path(path)
    return path.read_text(encoding="utf-8") if path.is_file() else ""


def _list_overview_points(evidence: EvidenceTable) -> tuple[pd.DataFrame, str]:
    """Return what the picture shows, and a checksum of it."""
    points = overview.list_training_points(evidence.trainings)
    return points, hashlib.sha256(points.to_csv().encode()).hexdigest()


def _is_drawn(checksum: str) -> bool:
    if not (path := paths.current_path(overview.PICTURE)).is_file():
        return False
    with Image.open(path) as image:
        return bool(image.info.get(_POINTS) == checksum)


def list_stale(sources: Sources) -> list[Path]:
    """Return the files that do not match the shipped results."""
    evidence = gather_shipped(sources)
    _, checksum = _list_overview_points(evidence)
    return [*_render_changed(evidence), *([] if _is_drawn(checksum) else [overview.PICTURE])]


def update_files(sources: Sources) -> list[Path]:
    """Update all files that are out of date; returns their paths."""
    evidence = gather_shipped(sources)
    written = [write_text(paths.writable_path(path), text) for path, text in _render_changed(evidence).items()]
    points, checksum = _list_overview_points(evidence)
    if not _is_drawn(checksum):
        picture = paths.writable_path(overview.PICTURE)
        picture.parent.mkdir(parents=True, exist_ok=True)
        draw_picture(overview.draw_overview(points), "png", {_POINTS: checksum}, picture)
        written.append(picture)
    return written

"""Writes the gallery: a Markdown page with the built tables and figures of one scale."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from urllib.parse import quote

from unlocked._utils import paths
from unlocked.items.output import write_text
from unlocked.papers import PAPERS
from unlocked.planning.plan import Item
from unlocked.planning.shipped_files import OWN, PARTIAL
from unlocked.report.sources import Sources
from unlocked.report.templates import IN_CLONE, load_template

MANUAL = paths.ROOT / "docs" / "gallery.md"
MANUAL_SCALE = "photographs"
FROM_MANUAL = "../paper_figures"  # address of the shipped results in the manual


def sort_items(items: Iterable[Item]) -> list[Item]:
    """Return a paper's tables, then its figures, each in the order of their numbers, then our own items."""

    def rank(item: Item) -> tuple[int, int]:
        if not item.config.label:
            return 2, 0
        return int(item.config.kind == "figure"), int(item.config.label.split()[-1])

    return sorted(items, key=rank)


def find_shown_runs(item: Item, sources: Sources) -> set[str]:
    """Return the runs that an item shows: the finished ones and, among curves, those that have begun."""
    begun = sources.catalogue.known.intersection(item.possible_runs)
    return begun if item.config.over_time else begun - sources.catalogue.unfinished.keys()


def has_results(item: Item, sources: Sources) -> bool:
    """Return whether there is something of ours for an item to show: runs, or values that need no training."""
    return bool(find_shown_runs(item, sources)) or not (item.possible_runs or item.left_out)


def link_item(item: Item, sources: Sources, figures: str = FROM_MANUAL) -> str:
    """Return the address of an item's files without suffix, given that of the folder of all figures."""
    scale = sources.plan.scale.name
    stem = sources.find_stem(item)
    if stem.is_relative_to(sources.results / OWN):
        return f"{figures}/{quote(os.path.relpath(stem, sources.found(scale).parent))}"
    folder = PARTIAL.name if stem.parents[2].name == PARTIAL.name else ""
    return f"{figures}/{item.stem(Path(folder), scale).as_posix()}"


def _describe_item(item: Item, sources: Sources, figures: str) -> dict[str, Any]:
    built = sources.read_built(item)
    nearer = item.stem(Path(PARTIAL.name), "paper").with_suffix(".md" if item.config.kind == "table" else ".png")
    return {
        "item": item,
        "built": built,
        "has_results": bool(built) and has_results(item, sources),
        "link": link_item(item, sources, figures),
        "nearer": f"{figures}/{nearer.as_posix()}" if sources.found(nearer).is_file() else "",
    }


def render_gallery(sources: Sources, figures: str = FROM_MANUAL) -> str:
    """Return the page. `figures` is the address of the folder of all figures, as seen from the page."""
    by_paper = {
        paper: [_describe_item(item, sources, figures) for item in sort_items(sources.items(paper))] for paper in PAPERS
    }
    command = sources.command("TARGET", program=IN_CLONE)
    return load_template("gallery.md.j2").render(scale=sources.plan.scale.name, by_paper=by_paper, command=command)


def write_gallery(sources: Sources, out: Path) -> Path:
    """Write the page, with links relative to its folder; returns its path."""
    folder = sources.found(sources.plan.scale.name).parent
    return write_text(out, render_gallery(sources, quote(Path(os.path.relpath(folder, out.parent)).as_posix())))

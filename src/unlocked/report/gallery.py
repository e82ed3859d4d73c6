"""Writes the gallery: a Markdown page with the papers' tables and figures in the order of their numbers, then ours.

It shows the files that the workflow has built and computes nothing, so its numbers are theirs.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import quote

from unlocked._utils import paths
from unlocked.items.comparison import NOT_RUN
from unlocked.items.output import write_text
from unlocked.items.table import OURS
from unlocked.papers import PAPERS
from unlocked.planning.plan import Item
from unlocked.planning.shipped_files import OWN, PARTIAL
from unlocked.report import _full_size
from unlocked.report.markdown import format_item, format_table
from unlocked.report.sources import Sources, show

MANUAL = paths.ROOT / "docs" / "gallery.md"
MANUAL_SCALE = "photographs"
FROM_MANUAL = "../paper_figures"  # address of the shipped results in the manual
INTRODUCTION = """# Gallery

The {count} tables and figures of both papers, at the scale `{scale}`. Each caption begins with our setting and the
paper's. In a cell, our value stands above the published one, which is *in italics*.
[Our own tables and figures](#beyond-the-papers) follow apart.

Each command trains what is missing.{shipped} `{command}` writes this page."""


def sort_numbered(items: Iterable[Item]) -> list[Item]:
    """Return those items that are a paper's own: its tables, then its figures, each in the order of their numbers."""
    numbered = [item for item in items if item.config.label]
    return sorted(numbered, key=lambda item: (item.config.kind != "table", len(_label(item)), _label(item)))


def _label(item: Item) -> str:
    return item.config.label or ""


def link_item(item: Item, sources: Sources, figures: str = FROM_MANUAL) -> str:
    """Return the address of an item's files without suffix, given that of the folder of all figures."""
    scale = sources.plan.scale.name
    stem = sources.found(item.stem(Path(), scale).with_suffix(".json")).with_suffix("")
    if stem.is_relative_to(sources.results / OWN):
        return f"{figures}/{quote(os.path.relpath(stem, sources.found(scale).parent))}"
    folder = PARTIAL.name if stem.parents[2].name == PARTIAL.name else ""
    return f"{figures}/{item.stem(Path(folder), scale).as_posix()}"


def render_gallery(sources: Sources, figures: str = FROM_MANUAL) -> str:
    """Return the page. `figures` is the address of the folder of all figures, as seen from the page."""
    scale = sources.plan.scale
    numbered = {paper: sort_numbered(sources.items(paper)) for paper in PAPERS}
    is_shipped = scale.name == scale.head.shipped
    parts = [
        INTRODUCTION.format(
            count=sum(map(len, numbered.values())),
            scale=scale.name,
            shipped=" With `reuse=shipped` at its end, it draws from the shipped runs instead." * is_shipped,
            command=_format_command("gallery", sources),
        ),
        format_table(["paper", "tables", "figures"], (_list_contents(*pair, sources) for pair in numbered.items())),
    ]
    for paper, items in numbered.items():
        parts += [f"## {PAPERS[paper].short}", f"*{PAPERS[paper].title}*, {PAPERS[paper].venue}."]
        parts += [_render_item(item, sources, figures) for item in items]
    parts += ["## Beyond the papers", f"To build one: `{_format_command('TARGET', sources)}`."]
    for paper in PAPERS:
        parts += [f"### Ours on {PAPERS[paper].short}", _list_ours(paper, sources, figures)]
    return "\n\n".join(parts) + "\n"


def _format_command(target: str, sources: Sources) -> str:
    """Return the command that builds a target in a clone, so that the page is the same wherever it is written."""
    return sources.command(target).replace(paths.PROGRAM, "python3 reproduce.py", 1)


def _anchor(item: Item) -> str:
    return item.name.replace("_", "-")


def _list_contents(paper: str, items: list[Item], sources: Sources) -> list[str]:
    """Return a paper's row in the table of contents: links by number, those without our results apart."""
    row = [PAPERS[paper].short]
    for kind in ("table", "figure"):
        links: dict[bool, list[str]] = {True: [], False: []}
        for item in (item for item in items if item.config.kind == kind):
            links[_has_results(item, sources)].append(f"[{_label(item).split()[-1]}](#{_anchor(item)})")
        missing = f"{NOT_RUN}: {', '.join(links[False])}" * bool(links[False])
        row.append("<br>".join(filter(None, [", ".join(links[True]), missing])))
    return row


def _has_results(item: Item, sources: Sources) -> bool:
    """Return whether an item is built and shows something of ours: runs, or values that need no training."""
    shown = show(item, sources)
    if not shown["built"]:
        return False
    if table := shown["table"]:
        ours = [row[place] for row in table.rows for place, name in enumerate(table.columns) if name.endswith(OURS)]
        return NOT_RUN not in ours or any(re.search(r"\d", cell) for cell in ours)
    is_begun = item.config.over_time and not sources.catalogue.unfinished.keys().isdisjoint(item.runs)
    return bool(shown["runs"]) or is_begun or not (item.runs or item.left_out)


def _render_item(item: Item, sources: Sources, figures: str) -> str:
    """Return the section of a numbered item. The published values of a table without runs are folded."""
    shown = show(item, sources)
    link = link_item(item, sources, figures)
    parts = [f'<a id="{_anchor(item)}"></a>', f"### {item.title}", shown["caption"]]
    if _has_results(item, sources):
        parts.append(format_item(shown, link))
    else:
        parts.append("**Not run at this scale.**")
        if shown["table"]:
            parts += ["<details markdown><summary>Published values</summary>", format_item(shown, link), "</details>"]
    if shown["table"] and shown["table"].notes:
        parts.append(f"<sub>{' '.join(shown['table'].notes)}</sub>")
    files = {"CSV": "csv", "LaTeX": "tex"} if item.config.kind == "table" else {"CSV": "csv", "PDF": "pdf"}
    links = [f"[{name}]({link}.{suffix})" for name, suffix in files.items() if shown["built"]]
    parts.append(" · ".join([f"`{_format_command(item.name, sources)}`", *links]))
    if item.name == _full_size.ITEM and (full := _full_size.load_full_size()):
        parts.append(f"**{_full_size.TITLE}.** {full.describe()}")
        if sources.found(picture := _full_size.PICTURE.relative_to(paths.FIGURES)).is_file():
            parts.append(f"![its accuracy over the epochs]({figures}/{picture.as_posix()})")
    return "\n\n".join(parts)


def _list_ours(paper: str, sources: Sources, figures: str) -> str:
    """Return a table of the items that go beyond a paper, with links to those that are built."""
    rows = []
    for item in (item for item in sources.items(paper) if not item.config.label):
        suffix = "md" if item.config.kind == "table" else "png"
        shipped = item.stem(Path(PARTIAL.name), "paper").with_suffix(f".{suffix}")
        if _has_results(item, sources):
            title = f"[{item.title}]({link_item(item, sources, figures)}.{suffix})"
        elif sources.found(shipped).is_file():
            title = f"[{item.title}]({figures}/{shipped.as_posix()}) (at `scale=paper`)"
        else:
            title = f"{item.title} ({NOT_RUN})"
        rows.append((title, item.config.kind, f"`{item.name}`"))
    return format_table(["title", "kind", "target"], rows)


def write_gallery(sources: Sources, out: Path) -> Path:
    """Write the page, with links relative to its folder; returns its path."""
    folder = sources.found(sources.plan.scale.name).parent
    return write_text(out, render_gallery(sources, quote(Path(os.path.relpath(folder, out.parent)).as_posix())))

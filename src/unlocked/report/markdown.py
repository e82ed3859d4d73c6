"""Writes tables and figures as Markdown that a git host renders, for the gallery and the manual."""

from __future__ import annotations

import html
from collections.abc import Iterable, Mapping
from typing import Any

from unlocked.items.table import NONE, OURS, PUBLISHED, Table


def format_table(header: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a Markdown table without padding. Bars in cells are escaped."""
    heads = [*header]
    lines = ("|".join(cell.replace("|", r"\|") for cell in cells) for cells in (heads, ["---"] * len(heads), *rows))
    return "\n".join(f"|{line}|" for line in lines)


def stack_published(table: Table) -> str:
    """Return a table with each published value below ours in the same cell, so that it has the paper's width."""
    columns: dict[str, list[int]] = {}
    for place, name in enumerate(table.columns):
        stem = name.removesuffix(OURS).removesuffix(PUBLISHED)
        is_paired = {stem + OURS, stem + PUBLISHED} <= {*table.columns}
        columns.setdefault(stem if is_paired else name, []).append(place)
    rows = [
        [_stack([cells[place] for place in places]) for places in columns.values()]
        for cells in table.emphasised("*{}*")
    ]
    return format_table(columns, rows)


def _stack(cells: list[str]) -> str:
    if {*cells} == {NONE}:
        return NONE
    return "<br>".join(cell.replace(" ± ", "\N{NO-BREAK SPACE}±\N{NO-BREAK SPACE}") for cell in cells)


def format_item(shown: Mapping[str, Any], link: str) -> str:
    """Return the table or picture of a built item.

    Args:
        shown: The item, as `sources.show` returns it.
        link: Address of the item's files, without suffix.
    """
    if shown["table"]:
        return stack_published(shown["table"])
    return f'<img src="{link}.png" width="{shown["picture"]["width"]}" alt="{html.escape(shown["title"])}">'

"""Parses the words that name cells and settings, on the command line and in spreadsheets."""

import re
from typing import Any


def parse_setting(text: str) -> Any:
    """Return the number, truth value or name that a spreadsheet's cell stands for."""
    try:
        number = float(text.replace(",", "."))
    except ValueError:
        return {"true": True, "false": False}.get(text.lower(), text)
    return int(number) if number.is_integer() else number


def parse_words(text: str) -> tuple[list[str], dict[str, list[Any]]]:
    """Return the names in a selection, and the alternatives for each of its settings."""
    names: list[str] = []
    wanted: dict[str, list[Any]] = {}
    for word in re.sub(r"\s*([=,])\s*", r"\1", re.sub(r"""[\[\]"']""", "", text)).replace(";", " ").split():
        key, is_setting, values = word.partition("=")
        if is_setting:
            parsed = [None if value == "null" else parse_setting(value) for value in values.lower().split(",")]
            wanted.setdefault(key, []).extend(parsed)
        else:
            names += filter(None, word.split(","))
    return names, wanted

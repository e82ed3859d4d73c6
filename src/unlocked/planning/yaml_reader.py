"""Reads YAML, and refuses what it would read otherwise than its author meant, or not in reasonable time."""

import functools
import pickle
import re
from collections import Counter
from pathlib import Path
from typing import Any

import yaml

from unlocked.errors import SettingError, format_one_line

MOST_BYTES = 1_000_000
MOST_LEVELS = 30
MOST_VALUES = 100_000  # with every alias counted as what it stands for
LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
OTHER_BASE = re.compile(r"[-+]?(0[0-9_]+|[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?)")  # 010 is 8, and 1:30 is 90


def read_yaml(path: Path) -> dict[str, Any]:
    """Return the mapping in a YAML file. Raises `SettingError` if it has none, or cannot be read."""
    try:
        if path.stat().st_size > MOST_BYTES:
            raise ValueError(f"has more than {MOST_BYTES} bytes")
        values = pickle.loads(_parse(path.read_text(encoding="utf-8")))
    except (OSError, ValueError, yaml.YAMLError) as error:
        raise SettingError("config file", str(path), format_one_line(error)) from None
    if not isinstance(values, dict):
        raise SettingError("config file", str(path), "must be a mapping of settings")
    return values


@functools.lru_cache(maxsize=32)
def _parse(text: str) -> bytes:
    """Return the values of a document, pickled so that every caller gets its own copy."""
    check_yaml(text)
    return pickle.dumps(yaml.load(text, LOADER))


def check_yaml(text: str) -> None:
    """Raise `ValueError` for a text past a limit, with a number in another base, or with a setting given twice."""
    count = 0
    sizes: dict[str | None, int] = {}  # by anchor
    unclosed: list[tuple[str | None, int]] = []  # the anchors of collections, with the count at their start
    for event in yaml.parse(text, LOADER):
        if isinstance(event, yaml.CollectionStartEvent):
            unclosed.append((event.anchor, count))
            sizes[event.anchor] = MOST_VALUES  # if it contains itself
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, start = unclosed.pop()
            sizes[anchor] = count - start
        elif isinstance(event, yaml.ScalarEvent) and event.implicit[0] and OTHER_BASE.fullmatch(event.value):
            raise ValueError(f"YAML reads {event.value} in another base: write a plain number, or quote it as text")
        count += sizes.get(event.anchor, 1) if isinstance(event, yaml.AliasEvent) else 1
        if len(unclosed) > MOST_LEVELS or count > MOST_VALUES:
            raise ValueError(f"may have {MOST_LEVELS} levels and {MOST_VALUES} values, with those of aliases")
    _list_names(yaml.compose(text, LOADER))


def _list_names(node: yaml.Node | None) -> list[str]:
    """Return the dotted names of the values in a mapping. Raises `ValueError` if it has one twice, at any level."""
    for entry in node.value if isinstance(node, yaml.SequenceNode) else ():
        _list_names(entry)
    if not isinstance(node, yaml.MappingNode):
        return []
    below = [(str(key.value), _list_names(value)) for key, value in node.value]
    below = [(key, inner) for key, inner in below if key != "<<"]  # merged values are there to be changed
    names = [name for key, inner in below for name in [f"{key}.{leaf}" for leaf in inner] or [key]]
    for counted in (Counter(key for key, _ in below), Counter(names)):
        if repeated := [name for name, count in counted.items() if count > 1]:
            raise ValueError(f"sets {repeated[0]} twice in the block from line {node.start_mark.line + 1}: keep one")
    return names

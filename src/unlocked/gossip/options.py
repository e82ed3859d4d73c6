"""A gossip rule's own settings: the keyword arguments of its constructor that have a default."""

from collections.abc import Iterable
from typing import Any

from unlocked import options
from unlocked.gossip.rules import RULES


def parse_options(rule: str, texts: Iterable[str]) -> dict[str, Any]:
    """Return the arguments of a rule that texts like `beta=0.5` stand for."""
    return options.check_options(options.parse_options(texts), options.read_defaults(RULES[rule], 4), rule)

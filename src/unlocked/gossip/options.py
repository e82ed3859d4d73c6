"""A gossip rule's own settings: the keyword arguments of its constructor that have a default."""

import json
from collections.abc import Iterable
from typing import Any

from unlocked._utils.signatures import read_signature
from unlocked.errors import SettingError
from unlocked.gossip.rules import RULES
from unlocked.settings import Rule, Spec


def parse_options(rule: str, options: Iterable[str]) -> dict[str, Any]:
    """Return the arguments that texts like `beta=0.5` stand for. Each must have the type of its default."""
    parameters = [*read_signature(RULES[rule]).parameters.values()][4:]
    defaults = {
        parameter.name: parameter.default for parameter in parameters if parameter.default is not parameter.empty
    }
    arguments = {}
    for name, _, text in (option.partition("=") for option in options):
        if name not in defaults:
            raise SettingError(f"options.{name}", text, f"{rule} takes {', '.join(defaults) or 'no options'}")
        try:
            arguments[name] = json.loads(text)
        except ValueError:
            arguments[name] = text
        if (kind := type(defaults[name])) in (bool, int, float, str):
            arguments[name] = Spec(f"options.{name}", kind, False, False, None, Rule()).checked(arguments[name])
    return arguments

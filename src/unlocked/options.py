"""The own settings of a user's gossip rule, guess or target: the arguments of its function that have a default."""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from unlocked._utils.signatures import read_signature
from unlocked.errors import SettingError
from unlocked.settings import Rule, Spec


def read_defaults(function: Callable[..., Any], positional: int) -> dict[str, Any]:
    """Return the options of a function with their defaults. Its first arguments, `positional` many, are no options."""
    try:
        parameters = [*read_signature(function).parameters.values()][positional:]
    except ValueError:  # a function in C, such as `torch.sign`
        return {}
    return {parameter.name: parameter.default for parameter in parameters if parameter.default is not parameter.empty}


def parse_options(texts: Iterable[str]) -> dict[str, Any]:
    """Return the options that texts like `beta=0.5` stand for. A run holds them in this form."""
    options = {}
    for name, _, text in (option.partition("=") for option in texts):
        try:
            options[name] = json.loads(text)
        except ValueError:
            options[name] = text
    return options


def check_options(options: Mapping[str, Any], defaults: Mapping[str, Any], owner: str) -> dict[str, Any]:
    """Return the options in the types of their defaults. Raises `SettingError` for one that `owner` does not take."""
    checked = dict(options)
    for name, value in options.items():
        if name not in defaults:
            raise SettingError(f"options.{name}", value, f"{owner} takes {', '.join(defaults) or 'no options'}")
        if (kind := type(defaults[name])) in (bool, int, float, str):
            checked[name] = Spec(f"options.{name}", kind, False, False, None, Rule()).checked(value)
    return checked

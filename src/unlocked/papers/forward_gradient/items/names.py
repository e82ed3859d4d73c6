"""Names of spaces and methods, for tables, figures and reports. Loads no torch."""

from collections.abc import Mapping
from typing import Any

from unlocked.forward_gradient.method import Method
from unlocked.vision.networks import NETWORKS

SPACES = {"activity": "activities", "weight": "weights"}


def name_method(settings: Mapping[str, Any]) -> str:
    """Return e.g. `local guess, cnn, activities, 8 blocks`."""
    parts = [Method(settings["target"], settings["guess"]).label, settings.get("auxiliary")]
    parts += [SPACES.get(settings.get("space", "")), f"{NETWORKS[settings['model.name']].blocks} blocks"]
    return ", ".join(part for part in parts if isinstance(part, str))

"""Names networks in captions and in the titles of figures."""

from unlocked._utils.units import format_fraction
from unlocked.vision.networks import NETWORKS


def describe_network(name: str, width: float) -> str:
    """Return a network's title with its width, e.g. `ResNet-18, 1/8 of the width`."""
    factor = f"{format_fraction(width)} of" if width < 1 else f"{width:g} ×"
    return NETWORKS[name].title + (f", {factor} the width" if width != 1 else "")

"""Tells which graphs exist for a number of workers."""

from unlocked.errors import SettingError
from unlocked.gossip import topology


def fits(graph: str, workers: int) -> bool:
    """Return whether a graph exists for this number of workers."""
    try:
        topology.check(graph, workers)
    except SettingError:
        return False
    return True

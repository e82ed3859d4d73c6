"""Decentralised training by gossip, with the A²CiD² method of Nabli et al. 2023.

`AsyncGossip` trains with one process per worker. `simulate` trains many workers in one process, in simulated time.
`Engine` is the simulator behind it, and `replay` a simple reference implementation.

Names are imported on first use, so that settings modules can import this package without loading torch or scipy.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from unlocked.gossip.distributed.async_gossip import AsyncGossip
    from unlocked.gossip.reference import replay
    from unlocked.gossip.simulator import Engine
    from unlocked.gossip.virtual import simulate

__all__ = ["AsyncGossip", "Engine", "replay", "simulate"]
_PLACES = {
    "AsyncGossip": "distributed.async_gossip",
    "Engine": "simulator",
    "replay": "reference",
    "simulate": "virtual",
}


def __getattr__(name: str) -> Any:
    if name not in _PLACES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_PLACES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

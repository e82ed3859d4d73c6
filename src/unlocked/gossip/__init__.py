"""Decentralised training by gossip, with the A²CiD² method of Nabli et al. 2023.

`AsyncGossip` trains with one process per worker. `simulate` trains many workers in one process, in simulated time.
`Engine` is the simulator behind it, and `replay` a simple reference implementation.

Names are imported on first use, so that settings modules can import this package without loading torch or scipy.
"""

lazy from unlocked.gossip.distributed.async_gossip import AsyncGossip
lazy from unlocked.gossip.reference import replay
lazy from unlocked.gossip.simulator import Engine
lazy from unlocked.gossip.virtual import simulate

__all__ = ["AsyncGossip", "Engine", "replay", "simulate"]

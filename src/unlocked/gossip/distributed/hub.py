"""The central process of a star of connections: tracks which members are connected and handles their messages.

Every member has one connection, which a thread serves. When the connection ends, the member is lost.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from typing import Any

from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, Channel


class Hub:
    """Base class of the central process. Subclasses put a handler for each type of message into `answers`.

    A handler is called under the lock, with the rank of the member that sent the message and the message's values.
    """

    def __init__(self) -> None:
        self.changed = threading.Condition()  # its lock guards all attributes
        self.channels: dict[int, Channel] = {}  # by rank, including lost members
        self.here: set[int] = set()  # ranks of the connected members
        self.heard: dict[int, float] = {}  # time of each member's last message, by `time.monotonic`
        self.answers: dict[str, Callable[..., None]] = {}  # handlers by type of message

    def join(self, rank: int, channel: Channel) -> None:
        """Add a member that has connected."""
        with self.changed:
            self.channels[rank] = channel
            self.here.add(rank)
            self.heard[rank] = time.monotonic()
            self.changed.notify_all()

    def serve(self, rank: int) -> None:
        """Handle a member's messages until its connection ends. A message of unknown type ends the connection."""
        channel = self.channels[rank]
        with contextlib.suppress(*CONNECTION_ERRORS):
            while True:
                word, *values = channel.receive()
                if word not in self.answers:
                    break
                with self.changed:
                    self.heard[rank] = time.monotonic()
                    if rank in self.here:
                        self.answers[word](rank, *values)
        with self.changed:
            if self.channels[rank] is channel:  # otherwise the member has already connected again
                self.lose(rank, "lost its connection")
            channel.close()
            self.changed.notify_all()

    def say(self, rank: int, *message: Any) -> None:
        """Send a message to a member. If the connection is lost, do nothing: `serve` handles that."""
        with contextlib.suppress(*CONNECTION_ERRORS):
            self.channels[rank].send(*message)

    def lose(self, rank: int, reason: str) -> None:
        """Remove a member and call `lost`, unless it was removed before. The caller must hold the lock."""
        if rank in self.here:
            self.here.remove(rank)
            self.lost(rank, reason)

    def lost(self, rank: int, reason: str) -> None:
        """React to the loss of a member. Called under the lock."""
        raise NotImplementedError

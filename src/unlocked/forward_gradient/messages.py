"""Messages between the stages of a net, by the point-to-point calls of a gloo group.

A message is a kind and any tensors or plain values, serialised into one tensor of bytes. Gloo transfers it only once
the receiver has offered a buffer, so a stage offers the next one as soon as it has read a message. Both sides know its
size: that of the largest message so far. A larger one is announced first.

If a message fails, the stage notes in the group's store whom it was waiting for. Following these notes leads every
stage to the one that has caused the failure.
"""

from __future__ import annotations

import io
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.utils._pytree import tree_map_only

from unlocked.errors import MachineError

_TAG = 0x5747  # keeps these messages apart from the script's own
_HEAD = 8  # bytes with the length of a message
_SMALLEST = 4096  # bytes of the first buffer
_SETTLING = 1.0  # seconds in which a stage that has failed writes its note


class Messages:
    """One stage's connections to the others. At most `queue` messages to a stage are under way."""

    def __init__(self, group: dist.ProcessGroup, queue: int, timeout: float) -> None:
        self.rank: int = group.rank()
        self.size: int = group.size()
        self.is_open = True
        self._group = group
        self._store = dist.distributed_c10d._get_process_group_store(group)
        self._queue = queue
        self._timeout = timedelta(seconds=timeout)
        self._sending: dict[int, deque[Any]] = defaultdict(deque)
        self._room_there: dict[int, int] = defaultdict(lambda: _SMALLEST)
        self._buffers: dict[int, Tensor] = defaultdict(lambda: torch.empty(_SMALLEST, dtype=torch.uint8))
        self._offers: dict[int, Any] = {}

    def send(self, peer: int, kind: str, content: Any = None) -> None:
        """Queue a copy of the content, after waiting for room in the queue."""
        file = io.BytesIO(bytes(_HEAD))
        file.seek(_HEAD)
        torch.save((kind, tree_map_only(Tensor, _compact, content)), file)
        file.getbuffer()[:_HEAD] = file.tell().to_bytes(_HEAD, "little")
        frame = torch.frombuffer(file.getbuffer(), dtype=torch.uint8)
        parts = [frame[:_HEAD], frame] if len(frame) > self._room_there[peer] else [frame]
        self._room_there[peer] = max(self._room_there[peer], len(frame))
        self._drain(peer, self._queue - 1)
        with self._blaming(peer):
            self._sending[peer].append([self._group.send([part], peer, _TAG) for part in parts])

    def _drain(self, peer: int, left: int) -> None:
        with self._blaming(peer):
            while len(self._sending[peer]) > left:
                for work in self._sending[peer].popleft():
                    work.wait(self._timeout)

    def receive(self, peer: int, *kinds: str, device: torch.device | str = "cpu") -> tuple[str, Any]:
        """Return kind and content of a stage's next message, which must be of one of these `kinds`."""
        with self._blaming(peer):
            (self._offers.pop(peer, None) or self._offer(peer)).wait(self._timeout)
            length = int.from_bytes(self._buffers[peer][:_HEAD].numpy(), "little")
            if length > len(self._buffers[peer]):
                self._buffers[peer] = torch.empty(length, dtype=torch.uint8)
                self._offer(peer).wait(self._timeout)
        file = io.BytesIO(self._buffers[peer][_HEAD:length].numpy())
        kind, content = torch.load(file, map_location=device, weights_only=True)
        if kind not in kinds:
            raise MachineError(
                f"stage {peer} is at {kind}, stage {self.rank} at {kinds[0]}: all must make the same calls"
            )
        if kind not in ("start", "close"):  # after these, there may be no other message
            with self._blaming(peer):
                self._offers[peer] = self._offer(peer)
        return kind, content

    def _offer(self, peer: int) -> Any:
        return self._group.recv([self._buffers[peer]], peer, _TAG)

    def exchange(self, kind: str, content: Any = None) -> list[Any]:
        """Return the contents of all stages, once all earlier messages have arrived."""
        peers = [peer for peer in range(self.size) if peer != self.rank]
        for peer in peers:
            self.send(peer, kind, content)
        contents = {peer: self.receive(peer, kind)[1] for peer in peers}
        for peer in peers:
            self._drain(peer, 0)
        return [contents.get(stage, content) for stage in range(self.size)]

    @contextmanager
    def _blaming(self, peer: int) -> Iterator[None]:
        if not self.is_open:
            raise MachineError(f"stage {self.rank} is closed")
        try:
            yield
        except RuntimeError:
            self._hang_up(str(peer))
            line = self._find_cause(peer)
            self._leave()
            raise MachineError(line) from None

    def abort(self, reason: str) -> None:
        """End the other stages, which give this reason."""
        if self.is_open:
            self._hang_up(f"stage {self.rank} has failed: {reason}")
            self._leave()

    def _hang_up(self, note: str) -> None:
        self.is_open = False
        with suppress(RuntimeError):
            self._store.set(f"stages/{self.rank}", note)
        for peer in {*range(self.size)} - {self.rank}:
            with suppress(RuntimeError):  # gloo closes its connections after a timeout, which wakes the other stages
                self._group.recv([torch.empty(1)], peer, _TAG + 1).wait(timedelta(milliseconds=1))

    def _find_cause(self, stage: int) -> str:
        time.sleep(_SETTLING)
        try:
            for _ in range(self.size):
                if not self._store.check([f"stages/{stage}"]):
                    break
                if not (note := self._store.get(f"stages/{stage}").decode()).isdigit():
                    return str(note)
                stage = int(note)
        except RuntimeError:  # the store was in the process of rank 0
            stage = 0 if dist.get_global_rank(self._group, 0) == 0 else stage
        return f"stage {stage} has died, or has not answered for {self._timeout.total_seconds():g} s"

    def _leave(self) -> None:
        """Keep rank 0, which may hold the store, until the stages that live have read the notes."""
        end = time.monotonic() + min(self._timeout.total_seconds() / 2, 5 * _SETTLING)
        with suppress(RuntimeError):
            self._store.add("stages/left", 1)
            while dist.get_rank() == 0 and self._store.add("stages/left", 0) < self.size and time.monotonic() < end:
                time.sleep(0.05)


def _compact(tensor: Tensor) -> Tensor:
    """Return a tensor without a graph, and without the rest of the memory of which it is a view."""
    return tensor.detach() if tensor.untyped_storage().nbytes() == tensor.nbytes else tensor.detach().clone()

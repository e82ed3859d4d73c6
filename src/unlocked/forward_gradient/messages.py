"""Messages between the stages of a net, by the point-to-point calls of a gloo group.

A message is a kind and any content, pickled as by `torch.distributed.send_object_list`. Its length is sent first,
because gloo on macOS and Windows needs a buffer of exactly that size. Gloo transfers nothing before the receiver has
offered a buffer, so threads read ahead while the stage computes.

Stages count their progress in the group's store, and wait as long as any of them makes some. If a message fails, the
stage notes there whom it was waiting for. Following these notes leads every stage to the one that has caused the
failure.
"""

import io
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from unlocked._utils.torch_internals import tree_map_only
from unlocked.errors import MachineError

_TAG = 0x5747  # keeps these messages apart from the script's own
_MESSAGES_PER_BATCH = 2  # the batch itself, and the activations
_POLLS_PER_TIMEOUT = 4  # of the progress counter
_GRACE_SECONDS = 1.0  # in which a stage that has failed writes its note
_FOREVER = timedelta(days=365)  # gloo closes its connections after a timeout of its own


class _WaitingThread(Thread):
    """Runs functions that wait for gloo, in order. A daemon, so that a stage that is not closed lets its process end.

    Attributes:
        outcomes: What each function has returned, or the `RuntimeError` that it has raised.
        pending: The number of functions whose outcomes have not been taken.
        has_ended: Whether it has read a message after which there may be no other.
    """

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.outcomes: SimpleQueue[Any] = SimpleQueue()
        self.pending = 0
        self.has_ended = False
        self._functions: SimpleQueue[Callable[[], Any] | None] = SimpleQueue()
        self.start()

    def submit(self, function: Callable[[], Any]) -> None:
        self.pending += 1
        self._functions.put(function)

    def run(self) -> None:
        while not self.has_ended and (function := self._functions.get()):
            try:
                self.outcomes.put(function())
            except RuntimeError as error:
                self.outcomes.put(error)

    def stop(self) -> None:
        """Wait for the end of the thread: if gloo woke it while the interpreter ends, the process would abort."""
        self._functions.put(None)
        self.join(_GRACE_SECONDS)


class Messages:
    """One stage's connections to the others. The messages of at most `queue` batches to a stage are under way.

    Copies of a stage share them. Those of a pickled stage are closed.
    """

    def __init__(self, group: dist.ProcessGroup, queue: int, timeout: float) -> None:
        self.rank: int = group.rank()
        self.size: int = group.size()
        self.is_open = True
        self._group = group
        self._store = group.get_group_store()
        self._queue = queue
        self._timeout = timeout
        self._progress_noted_at = time.monotonic()
        self._senders: dict[int, _WaitingThread] = defaultdict(_WaitingThread)
        self._readers: dict[int, _WaitingThread] = defaultdict(_WaitingThread)

    def __deepcopy__(self, memo: dict[int, Any]) -> Messages:
        return self

    def __getstate__(self) -> dict[str, Any]:
        return {"rank": self.rank, "size": self.size, "is_open": False}

    def send(self, peer: int, kind: str, content: Any = None) -> None:
        """Queue a copy of the content, after waiting for room in the queue."""
        torch.save((kind, tree_map_only(Tensor, _compact, content)), file := io.BytesIO())
        body = torch.frombuffer(file.getbuffer(), dtype=torch.uint8)
        header = torch.tensor([len(body), kind in ("start", "close")])  # after these, there may be no other message
        with self._reporting_failure(peer):
            self._drain(peer, _MESSAGES_PER_BATCH * self._queue - 1)
            works = [self._group.send([part], peer, _TAG) for part in (header, body)]
            self._senders[peer].submit(lambda: [work.wait(_FOREVER) for work in works])

    def _drain(self, peer: int, most_pending: int) -> None:
        while self._senders[peer].pending > most_pending:
            self._wait(self._senders[peer])

    def receive(self, peer: int, *kinds: str, device: torch.device | str = "cpu") -> tuple[str, Any]:
        """Return kind and content of a stage's next message, which must be of one of these `kinds`."""
        with self._reporting_failure(peer):
            self._read_ahead(peer)
            body, is_final = self._wait(self._readers[peer])
            if is_final:
                self._readers.pop(peer).stop()
            else:
                self._read_ahead(peer)
        kind, content = torch.load(io.BytesIO(body.numpy()), map_location=device, weights_only=False)
        if kind not in kinds:
            raise MachineError(
                f"stage {peer} is at {kind}, stage {self.rank} at {kinds[0]}: all must make the same calls"
            )
        return kind, content

    def _read_ahead(self, peer: int) -> None:
        thread = self._readers[peer]
        while thread.pending < _MESSAGES_PER_BATCH:
            thread.submit(partial(self._read, peer, thread))

    def _read(self, peer: int, thread: _WaitingThread) -> tuple[Tensor, bool]:
        """Return the bytes of the next message, and whether it may be the last."""
        header = torch.empty(2, dtype=torch.long)
        self._group.recv([header], peer, _TAG).wait(_FOREVER)
        body = torch.empty(int(header[0]), dtype=torch.uint8)
        self._group.recv([body], peer, _TAG).wait(_FOREVER)
        thread.has_ended = bool(header[1])
        return body, thread.has_ended

    def _wait(self, thread: _WaitingThread) -> Any:
        """Return the thread's next result. Raises its `RuntimeError`, or one if no stage makes progress."""
        progress: deque[int] = deque(maxlen=_POLLS_PER_TIMEOUT + 2)  # a stage notes its progress up to one poll late
        while len(progress) != progress.maxlen or progress[0] != progress[-1]:
            try:
                outcome = thread.outcomes.get(timeout=self._timeout / _POLLS_PER_TIMEOUT)
            except Empty:
                progress.append(self._store.add("stages/progress", 0))
                continue
            thread.pending -= 1
            if isinstance(outcome, RuntimeError):
                raise outcome
            return outcome
        raise RuntimeError("no progress")

    def exchange(self, kind: str, content: Any = None) -> list[Any]:
        """Return the contents of all stages, once all earlier messages have arrived."""
        peers = [peer for peer in range(self.size) if peer != self.rank]
        for peer in peers:
            self.send(peer, kind, content)
        contents = {peer: self.receive(peer, kind)[1] for peer in peers}
        for peer in peers:
            with self._reporting_failure(peer):
                self._drain(peer, 0)
            self._senders.pop(peer).stop()
        return [contents.get(stage, content) for stage in range(self.size)]

    @contextmanager
    def _reporting_failure(self, peer: int) -> Iterator[None]:
        if not self.is_open:
            raise MachineError(f"stage {self.rank} is closed")
        if time.monotonic() > self._progress_noted_at + self._timeout / _POLLS_PER_TIMEOUT:
            self._progress_noted_at = time.monotonic()
            with suppress(RuntimeError):  # rank 0, which may hold the store, can be the first to close
                self._store.add("stages/progress", 1)
        try:
            yield
        except RuntimeError:
            self._disconnect(str(peer))
            line = self._find_cause(peer)
            self._wait_for_readers()
            raise MachineError(line) from None

    def abort(self, reason: str) -> None:
        """End the other stages, which give this reason."""
        if self.is_open:
            self._disconnect(f"stage {self.rank} has failed: {reason}")
            self._wait_for_readers()

    def _disconnect(self, note: str) -> None:
        self.is_open = False
        with suppress(RuntimeError):
            self._store.set(f"stages/{self.rank}", note)
        for peer in {*range(self.size)} - {self.rank}:
            with suppress(RuntimeError):  # gloo closes its connections after a timeout, which wakes the other stages
                self._group.recv([torch.empty(1)], peer, _TAG + 1).wait(timedelta(milliseconds=1))
        for thread in (*self._senders.values(), *self._readers.values()):
            thread.stop()

    def _find_cause(self, stage: int) -> str:
        time.sleep(_GRACE_SECONDS)
        try:
            for _ in range(self.size):
                if not self._store.check([f"stages/{stage}"]):
                    break
                if not (note := self._store.get(f"stages/{stage}").decode()).isdigit():
                    return str(note)
                stage = int(note)
        except RuntimeError:  # the store was in the process of rank 0
            stage = 0 if dist.get_global_rank(self._group, 0) == 0 else stage
        return f"stage {stage} has died, or has not answered for {self._timeout:g} s"

    def _wait_for_readers(self) -> None:
        """Keep rank 0, which may hold the store, until the stages that live have read the notes."""
        end = time.monotonic() + min(self._timeout / 2, 5 * _GRACE_SECONDS)
        with suppress(RuntimeError):
            self._store.add("stages/left", 1)
            while dist.get_rank() == 0 and self._store.add("stages/left", 0) < self.size and time.monotonic() < end:
                time.sleep(0.05)


def _compact(tensor: Tensor) -> Tensor:
    """Detach a tensor, and copy it if it is a view of a larger storage, which would be pickled whole."""
    return tensor.detach() if tensor.untyped_storage().nbytes() <= tensor.nbytes else tensor.detach().clone()

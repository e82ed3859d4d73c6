"""Averagings with a neighbour on another host: chunk by chunk, in both directions at once, on all links at once.

The lower rank of a link offers chunks of its x, a few ahead. The higher rank answers each with its own chunk and
averages; the lower one averages when it has the answer. An averaging is complete when every chunk has had its turn.

Between an offer and its answer, the worker's other links wait for that chunk, and only for that one (`Turns`). So for
each entry of x the result is as if the averagings had happened one after the other, each in an instant. A chunk only
ever waits for a higher rank, so workers cannot wait for each other in a circle.

A message is a `HEAD` (type, chunk, two numbers, a flag). The bytes of the chunk follow an `OFFER` and an `ANSWER`.

- `STATUS` (`weights_version`, or `AWAY` if it takes no part; averagings that it has asked for). It is sent when it
  changes and after a silence, so a link on which no byte arrives within the timeout is broken, however long an
  averaging takes.
- `OFFER` (`weights_version`; answers applied so far; whether the chunk is uncompressed).
- `ANSWER` (microseconds that the offer had to wait), or `REFUSAL` if the status has changed meanwhile.
- `APPLIED` (answers applied so far; whether this completes an averaging; whether the higher rank asked for that).
"""

import contextlib
import select
import socket
import struct
import threading
import time
from collections import defaultdict
from typing import Any, NamedTuple, Protocol

import numpy as np

from unlocked.gossip.distributed.ledger import Ledger
from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, hang_up, start_thread

STATUS = b"s"
OFFER = b"o"
ANSWER = b"a"
REFUSAL = b"r"
APPLIED = b"p"
HEAD = struct.Struct("<cIqq?")
AWAY = -1
WAKE_BYTES = 2**15  # bytes for which the receiving thread is woken, unless a message ends sooner
POLLS_PER_TIMEOUT = 8  # times per timeout at which it also takes fewer
MIN_WINDOW = 4  # chunks under way, at least
QUEUED = 4  # how many of them should be waiting in the network's queues


class Offer(NamedTuple):
    """An offer that has not been answered yet."""

    data: np.ndarray
    exact: bool
    weights_version: int
    time: float  # when it was sent or received


class Turns:
    """A queue for each chunk of the streams that wait to average it."""

    def __init__(self) -> None:
        self._lines: defaultdict[int, list[Stream]] = defaultdict(list)

    def claim(self, chunk: int, stream: Stream) -> None:
        self._lines[chunk].append(stream)

    def has(self, chunk: int, stream: Stream) -> bool:
        return self._lines[chunk][0] is stream

    def release(self, chunk: int, stream: Stream) -> None:
        self._lines[chunk].remove(stream)
        if self._lines[chunk]:
            self._lines[chunk][0].wake.set()


class Owner(Protocol):
    """What a stream needs of its worker's `Averaging`."""

    is_paused: bool
    timeout: float
    turns: Turns
    useful_cpu: float

    def cuda_stream_context(self) -> contextlib.AbstractContextManager[Any]: ...
    def count_stream_averaging(self, peer: int, distance: float, seconds: float | None) -> None: ...
    def fail(self, error: Exception) -> None: ...


class Stream:
    """One end of a connection. One thread receives and another sends, so that neither direction delays the other.

    The lock of the vectors guards the attributes. It is never held while bytes are sent or received.
    """

    def __init__(self, owner: Owner, peer: int, sock: socket.socket, ledger: Ledger, pulse: float) -> None:
        """`pulse`: seconds of silence after which the status is sent again."""
        self.due = 0  # averagings that this worker has still to make on this link
        self.wake = threading.Event()  # tells the sending thread to look for work
        self._owner = owner
        self._peer = peer
        self._sock = sock
        self._ledger = ledger
        self._pulse = pulse
        self._vectors = ledger.vectors
        self._sent_status: tuple[int, int] | None = None  # the status that was sent last
        self._peer_status = AWAY, 0
        self._completed = [0, 0]  # averagings on this connection that this worker asked for, and that the other one did
        self._since = 0.0  # when the next of `due` was asked for
        self._distance = 0.0  # squared, so far
        self._sending = self._ended = False
        self._poll = select.poll()
        self._poll.register(sock, select.POLLIN)

    @property
    def is_open(self) -> bool:
        """Whether both ends take part in averagings, with the same version of the weights."""
        return self._peer_status[0] == self._status()[0] != AWAY

    @property
    def busy(self) -> bool:
        """Whether one end may have applied a chunk that the other has not."""
        raise NotImplementedError

    def ask(self) -> None:
        """Make one more averaging due."""
        if not self.due:
            self._since = time.monotonic()
        self.due += 1
        self.wake.set()

    def announce_status(self) -> None:
        """Tell the other end if the worker's status has changed."""
        if self._status() != self._sent_status:
            self.wake.set()

    def serve(self) -> None:
        """Make averagings until the connection ends (`CONNECTION_ERRORS`) or makes no progress (`TimeoutError`)."""
        self._sock.settimeout(None)
        sender = start_thread(self._send_all)
        try:
            while True:
                self._receive()
        finally:
            self._ended = True
            self.wake.set()
            hang_up(self._sock)
            sender.join()
            with self._vectors.changed:
                self._abandon()

    def _status(self) -> tuple[int, int]:
        return AWAY if self._owner.is_paused else self._vectors.weights_version, self._completed[0] + self.due

    def _send_all(self) -> None:
        try:
            with self._owner.cuda_stream_context():
                while not self._ended:
                    if not self._send() and not self._ended and not self.wake.wait(self._pulse):
                        self._sent_status = None
        except CONNECTION_ERRORS:
            hang_up(self._sock)
        except Exception as error:
            self._owner.fail(error)
            hang_up(self._sock)

    def _send(self) -> bool:
        """Send the next message. Return False if there is none."""
        self.wake.clear()
        begun = time.thread_time()
        with self._vectors.locked():
            if (status := self._status()) != self._sent_status:
                self._sent_status = status
                message = HEAD.pack(STATUS, 0, *status, False)
            else:
                message = self._next_message()
            self._sending = bool(message)
            self._owner.useful_cpu += time.thread_time() - begun
            if self._owner.is_paused:
                self._vectors.changed.notify_all()
        if message:
            self._sock.sendall(message)
        return bool(message)

    def _receive(self) -> None:
        word, chunk, first, second, flag = HEAD.unpack(self._read(HEAD.size).data)
        if chunk >= len(self._ledger.spans):
            raise KeyError(chunk)
        data = self._read(self._ledger.size(chunk, flag) if word in (OFFER, ANSWER) else 0)
        begun = time.thread_time()
        with self._vectors.locked():
            if word == STATUS:
                self._peer_status = first, second
            else:
                self._handle_message(word, chunk, first, second, flag, data)
            self._owner.useful_cpu += time.thread_time() - begun
            self._vectors.changed.notify_all()
        self.wake.set()

    def _read(self, size: int) -> np.ndarray:
        data = np.empty(size, np.uint8)
        rest = data.data
        while rest:
            rest = rest[self._read_some(rest) :]
        return data

    def _read_some(self, into: memoryview) -> int:
        """Receive at least one byte and return their number. The thread sleeps until a batch of them has arrived.

        On a slow link it would otherwise wake for every packet, and take the interpreter from the training each time.
        """
        seconds = self._owner.timeout
        with contextlib.suppress(OSError):  # not on all systems
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, min(len(into), WAKE_BYTES))
        for _ in range(POLLS_PER_TIMEOUT):
            self._poll.poll(1000 * seconds / POLLS_PER_TIMEOUT)
            with contextlib.suppress(BlockingIOError):
                if not (count := self._sock.recv_into(into, 0, socket.MSG_DONTWAIT)):
                    raise EOFError("the other end is gone")
                return count
        raise TimeoutError(f"nothing received within {seconds:g} s")

    def _complete(self, is_ours: bool) -> None:
        """Count an averaging. `is_ours`: whether this worker asked for it."""
        now = time.monotonic()
        self._completed[not is_ours] += 1
        self._owner.count_stream_averaging(self._peer, self._distance, now - self._since if is_ours else None)
        self._distance = 0.0
        if is_ours:
            self.due = max(0, self.due - 1)
            self._since = now

    def _next_message(self) -> bytes:
        """Return the next message other than a status, or b"" if there is none."""
        raise NotImplementedError

    def _handle_message(self, word: bytes, chunk: int, first: int, second: int, flag: bool, data: np.ndarray) -> None:
        """Handle a message other than a status. Raise `KeyError` if it is not expected."""
        raise NotImplementedError

    def _abandon(self) -> None:
        """Release all chunks after the end of the connection."""
        raise NotImplementedError


class Offering(Stream):
    """The end of the lower rank."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._is_ours: bool | None = None  # whether this worker asked for the averaging under way; None without one
        self._was_ours = False
        self._claimed: list[int] = []  # chunks that wait for their turn
        self._offered: dict[int, Offer] = {}
        self._confirmed = self._ledger.answers  # number of applied answers that the other end has been told
        self._window = MIN_WINDOW  # chunks under way at most
        self._fastest = float("inf")  # seconds of a round trip

    @property
    def busy(self) -> bool:
        return bool(self._offered) or self._sending or self._confirmed < self._ledger.answers

    def _next_message(self) -> bytes:
        ledger = self._ledger
        if self._is_ours is not None and not (ledger.todo or self._claimed or self._offered):
            is_own = self._is_ours
            self._is_ours = None
            self._confirmed = ledger.answers
            self._complete(is_own)
            return HEAD.pack(APPLIED, 0, ledger.answers, True, not is_own)
        if not self.is_open:
            self._put_back(self._claimed)
        elif (self._is_ours is not None or self._begin()) and (offer := self._offer()):
            return offer
        if self._confirmed < ledger.answers and not self._offered:
            self._confirmed = ledger.answers
            return HEAD.pack(APPLIED, 0, ledger.answers, False, False)
        return b""

    def _begin(self) -> bool:
        """Begin an averaging if one is due at either end; if at both, they take turns. Return whether one has begun."""
        is_due_at_peer = self._peer_status[1] > self._completed[1]
        if not (self.due or is_due_at_peer):
            return False
        self._is_ours = self._was_ours = bool(self.due) and not (is_due_at_peer and self._was_ours)
        if not self._ledger.todo:  # otherwise it is the rest of an averaging that a broken connection has left
            self._ledger.todo.extend(self._ledger.order)
        return True

    def _offer(self) -> bytes:
        ledger = self._ledger
        turns = self._owner.turns
        while ledger.todo and len(self._claimed) + len(self._offered) < self._window:
            self._claimed.append(ledger.todo.popleft())
            turns.claim(self._claimed[-1], self)
        chunk = next((chunk for chunk in self._claimed if turns.has(chunk, self)), None)
        if chunk is None:
            return b""
        exact = ledger.is_exact(chunk)
        parcel = self._offered[chunk] = Offer(ledger.pack(chunk, exact), exact, self._peer_status[0], time.monotonic())
        self._claimed.remove(chunk)
        self._confirmed = ledger.answers
        return HEAD.pack(OFFER, chunk, parcel.weights_version, ledger.answers, exact) + parcel.data.data

    def _handle_message(self, word: bytes, chunk: int, first: int, second: int, flag: bool, data: np.ndarray) -> None:
        if word not in (ANSWER, REFUSAL) or flag != self._offered[chunk].exact:
            raise KeyError(word)
        parcel = self._offered.pop(chunk)
        if word == REFUSAL:
            self._put_back([chunk])
            return
        self._owner.turns.release(chunk, self)
        self._distance += self._ledger.apply(chunk, parcel.exact, parcel.data, data, answering=False)
        if chunk < len(self._ledger.spans) - 1:  # the last chunk is shorter
            self._adapt_window(max(1e-6, time.monotonic() - parcel.time - first / 1e6))

    def _adapt_window(self, seconds: float) -> None:
        """Keep as many chunks under way as fill the link, given the time of a round trip, as TCP Vegas does.

        More would only wait in queues, and keep the other links from them meanwhile.
        """
        self._fastest = min(self._fastest, seconds)
        queued = self._window * (1 - self._fastest / seconds)
        if queued > QUEUED:
            self._window = max(MIN_WINDOW, self._window - 1)
        elif queued < QUEUED / 2:
            self._window = min(len(self._ledger.spans), self._window + 1)

    def _put_back(self, chunks: list[int]) -> None:
        """Empty a list of claimed chunks; they are offered later."""
        while chunks:
            self._ledger.todo.appendleft(chunk := chunks.pop())
            self._owner.turns.release(chunk, self)

    def _abandon(self) -> None:
        for chunk in self._offered:
            self._ledger.forget_base(chunk)
        self._put_back([*self._offered, *self._claimed])


class Answering(Stream):
    """The end of the higher rank."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._waiting: dict[int, Offer] = {}  # offers by chunk

    @property
    def busy(self) -> bool:
        return bool(self._ledger.unconfirmed)

    def _next_message(self) -> bytes:
        turns = self._owner.turns
        version = self._sent_status and self._sent_status[0]
        ready = (
            chunk
            for chunk, parcel in self._waiting.items()
            if parcel.weights_version != version or turns.has(chunk, self)
        )
        if (chunk := next(ready, None)) is None:
            return b""
        parcel = self._waiting.pop(chunk)
        turns.release(chunk, self)
        if parcel.weights_version != version:
            return HEAD.pack(REFUSAL, chunk, 0, 0, parcel.exact)
        waited = int(1e6 * (time.monotonic() - parcel.time))
        packed = self._ledger.pack(chunk, parcel.exact)
        self._distance += self._ledger.apply(chunk, parcel.exact, packed, parcel.data, answering=True)
        return HEAD.pack(ANSWER, chunk, waited, 0, parcel.exact) + packed.data

    def _handle_message(self, word: bytes, chunk: int, first: int, second: int, flag: bool, data: np.ndarray) -> None:
        if word == OFFER and chunk not in self._waiting:
            self._ledger.confirm(second)
            self._waiting[chunk] = Offer(data, flag, first, time.monotonic())
            self._owner.turns.claim(chunk, self)
        elif word == APPLIED:
            self._ledger.confirm(first)
            if second:
                self._complete(flag)
        else:
            raise KeyError(word)

    def _abandon(self) -> None:
        for chunk in self._waiting:
            self._owner.turns.release(chunk, self)

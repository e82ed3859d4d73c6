"""A worker's part in a mean over workers: arrays pass along a chain of them, chunk by chunk.

Each worker adds its own chunk to the running mean and passes that on. The last one has the result. If all want it, it
returns along the chain while later chunks are still on their way. So a worker sends at most two vectors and receives
two, however many workers there are, and all get the same bits. `means` describes how the chain is agreed on.
"""

import contextlib
import math
import socket
import struct
import threading
from concurrent.futures import Future
from queue import Empty, SimpleQueue

import numpy as np

from unlocked.gossip.distributed.means import Plan
from unlocked.gossip.distributed.wire import (
    CONNECTION_ERRORS,
    accept_connections,
    handshake,
    hang_up,
    read,
    recv_exact,
    send,
    start_thread,
)

COUNT = struct.Struct("<I")  # before a chunk: workers in its mean
SPREAD = struct.Struct("<d")  # after all chunks
CHUNKS = 256  # of a vector, unless they would have fewer entries than SMALLEST or more than LARGEST
MIN_CHUNK = 2**11
MAX_CHUNK = 2**17


def merge_(mean: np.ndarray, count: int, values: np.ndarray) -> tuple[int, float]:
    """Add a worker's values to a mean over `count` workers, in place, unless they are not finite.

    Returns the new count, and by how much the sum of squared distances from the mean has grown. Welford's method is
    accurate even if the values are nearly equal. Bytes have no mean: those of the first worker stay.
    """
    if not np.isfinite(values).all() or (count and values.dtype == np.uint8):
        return count, 0.0
    if not count:
        mean[:] = values
        return 1, 0.0
    with np.errstate(over="ignore"):
        difference = values - mean
        mean += difference / (count + 1)
        return count + 1, float(np.square(difference).sum(dtype=np.float64)) * count / (count + 1)


class Reduction:
    """One attempt at a mean. One thread calls `run`; any other may call `abort`."""

    def __init__(self, host: str, key: bytes, timeout: float) -> None:
        """Listen at `host` for the worker before this one. `timeout`: seconds without progress until `run` fails."""
        self.plans: SimpleQueue[Plan | None] = SimpleQueue()  # gets None if the attempt is over
        self._arrivals: SimpleQueue[socket.socket | None] = SimpleQueue()  # the worker before, or None likewise
        self._key = key
        self._timeout = timeout
        self._listener = socket.create_server((host, 0))
        self.place = host, int(self._listener.getsockname()[1])
        self._sockets = [self._listener]
        self._aborted = False
        self._lock = threading.Lock()

    def abort(self) -> None:
        """End all connections, so that `run` fails unless it has finished."""
        self.plans.put(None)
        self._arrivals.put(None)
        with self._lock:
            self._aborted = True
            for sock in self._sockets:
                hang_up(sock)
            self._listener.close()

    def close(self) -> None:
        """Close all connections. What has been sent still arrives."""
        with self._lock:
            hang_up(self._listener)
            while self._sockets:
                self._sockets.pop().close()

    def run(self, plan: Plan, arrays: list[np.ndarray], counts: bool) -> float:
        """Add this worker's arrays to the mean if it `counts`. If it gets the result, that replaces their values.

        Returns the sum of squared distances of the first array from its mean, over the workers up to this one. Raises
        one of `CONNECTION_ERRORS` if a connection fails.
        """
        if plan.position % 2:  # neighbours in the chain take opposite orders, so that all connect in two steps
            before = self._accept(plan)
            after = self._connect(plan)
        else:
            after = self._connect(plan)
            before = self._accept(plan)
        size = min(max(len(arrays[0]) // CHUNKS, MIN_CHUNK), MAX_CHUNK)
        chunks = [array[start : start + size] for array in arrays for start in range(0, len(array), size)]
        returned: Future[None] = Future()
        if plan.back and after is not None:
            start_thread(self._pass_back, chunks, before, after, returned)
        else:
            returned.set_result(None)
        spread = 0.0
        for number, chunk in enumerate(chunks):
            grown = self._pass_on(chunk, counts, before, after, plan.back)
            spread += grown if number < math.ceil(len(arrays[0]) / size) else 0.0
        if before is not None:
            spread += SPREAD.unpack(read(before, SPREAD.size))[0]
        if after is not None:
            send(after, SPREAD.pack(spread))
        returned.result()
        return spread

    def _pass_on(
        self, values: np.ndarray, counts: bool, before: socket.socket | None, after: socket.socket | None, back: bool
    ) -> float:
        """Receive a chunk of the running mean, add the own one, and send it on. Return the growth of the spread."""
        mean = values.copy()
        count = 0
        grown = 0.0
        if before is not None:
            (count,) = COUNT.unpack(read(before, COUNT.size))
            recv_exact(before, mean.view(np.uint8).data)
        if counts:
            count, grown = merge_(mean, count, values)
        if after is not None:
            send(after, COUNT.pack(count) + mean.tobytes())
            return grown
        values[:] = mean
        if back and before is not None:
            send(before, values.view(np.uint8).data)
        return grown

    def _pass_back(
        self, chunks: list[np.ndarray], before: socket.socket | None, after: socket.socket, returned: Future[None]
    ) -> None:
        """Receive the result into the chunks, each of which has been sent by then, and send it further back."""
        try:
            for chunk in chunks:
                recv_exact(after, chunk.view(np.uint8).data)
                if before is not None:
                    send(before, chunk.view(np.uint8).data)
        except CONNECTION_ERRORS as error:
            self.abort()
            returned.set_exception(error)
        else:
            returned.set_result(None)

    def _connect(self, plan: Plan) -> socket.socket | None:
        if plan.following is None:
            return None
        host, port = plan.following
        return self._greet(socket.create_connection((host, port), timeout=self._timeout), server=False)

    def _accept(self, plan: Plan) -> socket.socket | None:
        if plan.position == 0:
            return None

        def welcome(sock: socket.socket) -> None:
            try:
                self._arrivals.put(self._greet(sock, server=True))
            except CONNECTION_ERRORS:  # e.g. from somebody without the key
                sock.close()

        self._listener.settimeout(1.0)  # not on all systems does `close` end a wait for connections
        start_thread(accept_connections, self._listener, welcome)
        with contextlib.suppress(Empty):
            if sock := self._arrivals.get(timeout=self._timeout):
                return sock
        raise TimeoutError(f"the worker before it has not connected within {self._timeout:g} s")

    def _greet(self, sock: socket.socket, server: bool) -> socket.socket:
        with self._lock:
            self._sockets.append(sock)
            if self._aborted:
                raise EOFError("the attempt is over")
        handshake(sock, self._key, server=server, seconds=self._timeout)
        sock.settimeout(self._timeout)
        return sock

"""The averagings of one worker with its neighbours, which run in parallel with its gradients.

Each gradient makes Poisson(rate / 2) averagings due. The worker starts them, each with a neighbour drawn in proportion
to the edge weights. On average, its neighbours start as many with it. So each edge is used at the rate that the theory
assumes (`topology.edge_rates`), whether workers are fast or slow, and no central process has to pair workers.

The regular schedule mixes better with as many averagings. With `fixed_count`, each gradient makes exactly rate / 2 due.
With `in_turn`, the partner is the neighbour whose last averaging with this worker, whoever started it, is the oldest.
So a worker on a ring alternates between left and right, without a common clock and without waiting for either.

If the links cannot deliver so many, averagings beyond a small backlog are dropped, and `share` says which part of the
rate is achieved. A `paced` worker drops none; its gradients wait instead.

Averagings between hosts are described in `streams`. On one host, a worker puts its x into shared memory. The neighbour
averages its current x with it and returns the x that it had before; then the first worker averages, too. A separate
thread for each connection answers requests, so that they need not wait for a gradient. The sums over all workers stay
the same even if an x changes between its sending and its averaging (`Vectors.average`).

While a worker waits for an answer, the requests from its host have to wait. The result is therefore the same as if
these averagings had happened one after the other, each in an instant. To prevent workers from waiting for each other in
a circle, a worker that waits for a lower rank replies `BUSY` to lower ranks, which retry after a moment.
Averagings on one host and those between hosts do not wait for each other.

On one host, messages have five bytes: the type, and the number of a pair of vectors in `exchange.Memory`.

- `ASK` requests an averaging.
- `DONE` says that the neighbour has averaged.
- `BUSY` asks to retry after a moment.
- `REFUSED` says that the neighbour takes no part at present. The worker tries another one after its next gradient.
"""

import contextlib
import logging
import math
import secrets
import select
import socket
import threading
import time
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Any

import networkx as nx
import torch
from torch import Tensor

from unlocked import seeding
from unlocked.errors import format_with_type
from unlocked.gossip.distributed.exchange import Memory
from unlocked.gossip.distributed.ledger import Ledger, to_float_array
from unlocked.gossip.distributed.streams import Answering, Offering, Stream, Turns
from unlocked.gossip.distributed.vectors import Vectors
from unlocked.gossip.distributed.wire import (
    CONNECTION_ERRORS,
    PROOF_SECONDS,
    Channel,
    accept_connections,
    handshake,
    hang_up,
    read,
    start_thread,
)
from unlocked.gossip.schedule import BACKLOG, communications_owed, count_evenly

LOG = logging.getLogger("unlocked.gossip")
ASK = b"a"
DONE = b"d"
BUSY = b"b"
REFUSED = b"n"
MAX_PAIRS = 2**16  # the number in an `ASK` is that of the pair plus so many times the sender's `weights_version`
RETRY_MILLISECONDS = 1  # delay before the retry after a `BUSY`
_GIVE_WAY_SECONDS = 0.05  # after an averaging, steps may pause so long for the next; no neighbour holds them longer
MIN_RETRY_SECONDS = 0.05  # seconds between two tries to reach a neighbour, at first
MAX_RETRY_SECONDS = 2.0  # the same, at most
DIAL_SECONDS = 5.0  # limit of one try
COUNT_DECAY = 0.9  # factor on a link's counts of made and dropped averagings, at each one that is made
DROPS_FOR_WARNING = 10  # dropped averagings from which a link's share is worth a warning


@dataclass
class Delivery:
    """Counts the recent averagings that a worker has asked for on one link."""

    made: float = 1.0
    dropped: float = 0.0

    def count(self) -> None:
        """Record a completed averaging and decay the older counts."""
        self.made = COUNT_DECAY * self.made + 1
        self.dropped = COUNT_DECAY * self.dropped

    @property
    def share(self) -> float:
        """The share of the requested averagings that were made; exactly 1 if none was dropped."""
        return self.made / (self.made + self.dropped)


@dataclass(eq=False)
class Link:
    """A connection to one neighbour."""

    peer: int
    sock: socket.socket
    theirs: Memory | None = None  # the neighbour's memory, if it is on this host
    stream: Stream | None = None  # otherwise
    delivery: Delivery = field(default_factory=Delivery)
    crossed: int | None = None  # number in an `ASK` that arrived while this worker's own `ASK` was under way
    busy: bool = False  # whether it has replied `BUSY` and the retry is still to come


@dataclass(frozen=True)
class Request:
    """A request of this worker to a neighbour on its host that has not been answered yet."""

    link: Link
    number: int  # of the pair
    pair: tuple[Tensor, Tensor]  # memory for the vector that is sent and the one that comes back
    begun: float  # by `time.monotonic`


class Averaging:
    """Makes the averagings of one worker, from `connect` to `close`. The training thread calls the public methods.

    Of two neighbours, the higher rank connects to the lower one. Both prove that they know the key. On the same host,
    they map each other's memory. The lock of `changed`, which guards the vectors, also guards all attributes.
    """

    def __init__(
        self,
        vectors: Vectors,
        graph: nx.Graph,
        rank: int,
        *,
        rate: float,
        seed: int,
        key: bytes,
        timeout: float,
        paced: bool = True,
        bits: int | None = None,
        fixed_count: bool = False,
        in_turn: bool = False,
    ) -> None:
        """Prepare the averagings; `connect` and `locate` follow.

        Args:
            timeout: seconds without progress after which a neighbour is disconnected.
            paced: whether all due averagings are made, and the caller waits while `must_wait`.
            bits: per entry of a vector between hosts (see `compression`), or None for exact vectors.
            fixed_count, in_turn: the two parts of the regular schedule, see above.
        """
        self.vectors = vectors
        self.rank = rank
        self.timeout = timeout
        self.changed = vectors.changed
        self.is_paused = True
        self.stop_reason = ""  # why gossip has ended, if so
        self.turns = Turns()
        self.asked: Counter[int] = Counter()  # completed averagings that this worker started, by neighbour
        self.answered: Counter[int] = Counter()  # averagings that a neighbour started, by neighbour
        self.in_vain = 0  # averagings cancelled because the neighbour was lost
        self.failed: dict[int, str] = {}  # why neighbours are disconnected, by rank
        self.seconds = 0.0  # total time from sending a request until having averaged
        self.useful_cpu = 0.0  # CPU seconds of exchanges and updates, including those in the training thread
        self.overhead_cpu = 0.0  # CPU seconds that gossip threads spent waiting for messages
        self.threads: list[threading.Thread] = []
        self.listener: socket.socket | None = None
        self._weights = {peer: edge["weight"] for peer, edge in graph.adj[rank].items()}
        self.key = key
        (self._memory, *self._memory_address) = Memory.allocate(vectors.x, len(self._weights) + 1)
        self._cuda = torch.cuda.Stream(vectors.x.device) if vectors.x.is_cuda else None
        self._paced = paced
        self._bits = bits
        self._seed = seed
        self._owed = 0  # averagings not yet left to a stream
        self._most_owed = int(BACKLOG * max(1.0, rate))
        self._due_counts = (
            count_evenly(rate / 2, rank % 2 / 2) if fixed_count else communications_owed(rate / 2, seed, rank)
        )
        self._draws = seeding.generator(seed, "partners", rank)
        self._partner = -1
        self._last_done = -math.inf  # when the last averaging that this worker started on its host ended
        self._in_turn = in_turn
        # the neighbours in the order of their turns, each as often as its weight says
        self._queue: list[int] = sorted(Counter(self._weights).elements(), key=lambda peer: (peer - rank) % len(graph))
        if len(self._queue) > 2:  # else a dense graph would mix like a ring
            seeding.generator(seed, "turns", rank).shuffle(self._queue)
        self._abandoned_pairs: dict[int, int] = {}  # by lost neighbour: the pair of vectors to which it may still write
        self.links: dict[int, Link] = {}
        self._ledgers: dict[int, Ledger] = {}
        self._places: dict[int, tuple[str, int]] = {}  # of the neighbours to connect to whenever there is no link
        self._dialling: set[int] = set()
        self._greeting = {peer: threading.Lock() for peer in self._weights}  # held during a handshake
        self._waiting: Request | None = None
        self._deferred_requests = 0  # number of neighbours whose requests have to wait
        self._renewing = self._advised = False
        self._stopped = threading.Event()

    @property
    def owed(self) -> int:
        """The number of averagings that are due and not yet made."""
        return self._owed + sum(stream.due for stream in self._streams())

    @owed.setter
    def owed(self, number: int) -> None:
        self._owed = number

    @property
    def share(self) -> float:
        """The share of the target rate that this worker's slowest link has recently delivered."""
        with self.changed:
            return min((link.delivery.share for link in self.links.values()), default=1.0)

    def _streams(self) -> list[Stream]:
        return [link.stream for link in self.links.values() if link.stream is not None]

    def list_sockets(self) -> list[socket.socket]:
        """Return the listener, if there is one yet, and the sockets of all links."""
        return [*filter(None, (self.listener, *(link.sock for link in self.links.values())))]

    # Set-up

    def connect(self, address: str) -> int:
        """Start listening for neighbours at an address and return the port."""
        self.listener = socket.create_server((address, 0), backlog=len(self._weights))
        self.threads.append(
            start_thread(accept_connections, self.listener, lambda sock: self._welcome(sock, server=True))
        )
        return int(self.listener.getsockname()[1])

    def locate(self, peer: int, place: tuple[str, int] | None) -> None:
        """Keep connecting to a neighbour of lower rank at this address whenever there is no link; None ends that."""
        with self.changed:
            if place is None:
                self._places.pop(peer, None)
            elif peer in self._weights and peer < self.rank:
                self._places[peer] = place
                self._start_dialling(peer, 0.0)

    def _start_dialling(self, peer: int, pause: float) -> None:
        """Start a thread that connects to a neighbour after a pause, if there is none. The caller holds the lock."""
        if peer in self._places and peer not in self._dialling:
            self._dialling.add(peer)
            start_thread(self._redial, peer, pause)

    def _redial(self, peer: int, pause: float) -> None:
        while True:
            self._stopped.wait(pause)
            with self.changed:
                if self.stop_reason or peer in self.links or (place := self._places.get(peer)) is None:
                    self._dialling.remove(peer)
                    return
            with contextlib.suppress(*CONNECTION_ERRORS):
                self._welcome(socket.create_connection(place, timeout=DIAL_SECONDS), server=False)
            pause = min(max(MIN_RETRY_SECONDS, 2 * pause), MAX_RETRY_SECONDS)

    def wait_for_neighbours(self, peers: set[int], seconds: float) -> list[int]:
        """Wait up to `seconds` for neighbours among `peers` to connect. Return the missing ones (none after `stop`)."""
        neighbours = peers & self._weights.keys()
        with self.changed:
            self.changed.wait_for(lambda: self.stop_reason or neighbours <= self.links.keys(), seconds)
            return [] if self.stop_reason else sorted(neighbours - self.links.keys())

    def _welcome(self, sock: socket.socket, server: bool) -> None:
        """Make the handshake with a neighbour and start a thread that serves it. Close unauthenticated connections."""
        with self.changed:
            greeting = self._memory_address, self.vectors.layout, self.timeout
        try:
            channel, (peer, where, layout, timeout) = handshake(sock, self.key, self.rank, *greeting, server=server)
            sock.settimeout(max(self.timeout, PROOF_SECONDS))
            with self._greeting[peer]:
                if layout != greeting[1]:
                    with self.changed:  # no warning: workers unfreeze a layer at different times
                        self.failed |= {} if peer in self.links else {peer: "it trains other parameters"}
                    raise EOFError("the vectors do not match")
                self._evict(peer)
                link, greeted = self._greet(channel, peer, where)
                with self.changed:
                    if self.stop_reason or self._renewing or greeting[0] is not self._memory_address:
                        raise EOFError("the handshake is out of date")
                    self._open_link(link, greeted, min(timeout, self.timeout) / 4)
        except (*CONNECTION_ERRORS, ValueError, KeyError):
            sock.close()

    def _evict(self, peer: int) -> None:
        """End the old connection to a neighbour that connects again."""
        with self.changed:
            if peer in self.links:
                hang_up(self.links[peer].sock)
                self.changed.wait_for(lambda: peer not in self.links)

    def _greet(self, channel: Channel, peer: int, where: list[str]) -> tuple[Link, tuple[Ledger, int] | None]:
        """Agree on how vectors are sent. Between hosts, also return the ledger and the peer's count of answers."""
        memory = Memory.map_peer(self.vectors.x, *where)
        channel.send("mapped", memory is not None)
        if channel.receive()[1] and memory is not None:
            return Link(peer, channel.sock, memory), None
        with self.vectors.locked():
            old = self._ledgers.get(peer)
            nonce = secrets.token_hex(8)
            base = to_float_array(self.vectors.x.to("cpu", copy=True)) if self._bits and old is None else None
        checksum = None if base is None else zlib.crc32(base.data)
        channel.send("ledger", old and old.token, old and old.answers, nonce, checksum)
        _, token, answers, their_nonce, their_checksum = channel.receive()
        if old is None or old.token != token:
            order = seeding.integer(self._seed, "chunks", self.rank, peer)
            base = base if checksum == their_checksum else None
            old = Ledger(self.vectors, "".join(sorted([nonce, their_nonce])), self._bits, base, order)
            answers = 0
        return Link(peer, channel.sock), (old, answers)

    def _open_link(self, link: Link, greeted: tuple[Ledger, int] | None, pulse: float) -> None:
        """Start to use a new connection. The caller must hold the lock."""
        link.sock.settimeout(self.timeout)
        if greeted is not None:
            ledger = self._ledgers[link.peer] = greeted[0]
            with self.vectors.locked():
                ledger.reconcile(greeted[1])
            link.stream = (Offering if self.rank < link.peer else Answering)(self, link.peer, link.sock, ledger, pulse)
        self.links[link.peer] = link
        self._abandoned_pairs.pop(link.peer, None)
        if self.failed.pop(link.peer, None):
            LOG.info("workers %d and %d average again", self.rank, link.peer)
        self.threads = [*filter(threading.Thread.is_alive, self.threads), start_thread(self._serve, link)]
        self._start_due_averagings()
        self.changed.notify_all()

    # Called by the training thread

    def skip_draws(self, gradients: int) -> None:
        """Skip the random draws of the gradients that were made before a checkpoint."""
        for _ in range(gradients):
            next(self._due_counts)

    def after_step(self, step: Callable[[], Any]) -> Any:
        """Call `step`, which updates the vectors, and start the averagings that it makes due. Return its result."""
        self._give_way()
        with self.vectors.locked():
            result = step()
            begun = time.thread_time()
            if not self._paced:
                self._drop_backlog()
            self._owed += next(self._due_counts)
            self._start_due_averagings(fresh=True)
            self._announce_status()
            self.useful_cpu += time.thread_time() - begun
        return result

    def _give_way(self) -> None:
        """Pause for a moment if averagings on this host are about to be dropped.

        Their threads need the interpreter and a core, and get neither while steps follow each other without a break.
        """
        with self.changed:
            if self._owed > self._most_owed and not self._paced:
                left = self._last_done + _GIVE_WAY_SECONDS - time.monotonic()
                self.changed.wait_for(lambda: self._owed <= self._most_owed or self.is_paused, left)

    def _drop_backlog(self) -> None:
        """Drop the due averagings that the links have not kept up with."""
        late = max(0, self._owed - self._most_owed)
        self._owed -= late
        for link in self.links.values():
            if link.stream is None:
                link.delivery.dropped += late / len(self.links)
            elif link.stream.due > self._most_owed:
                link.delivery.dropped += link.stream.due - self._most_owed
                link.stream.due = self._most_owed
                self._advise_compression(link)

    def _advise_compression(self, link: Link) -> None:
        """Say once that compression would help, if a link to another host works but delivers little."""
        is_slow = link.delivery.made > 2 and link.delivery.dropped > DROPS_FOR_WARNING and link.delivery.share < 0.5
        if is_slow and self._bits is None and not self._advised:
            self._advised = True
            advice = "compression=8 or compression=4 sends fewer bytes"
            percent = 100 * link.delivery.share
            LOG.warning(
                "rank %d: its link to %d delivers %.0f %% of the rate; %s", self.rank, link.peer, percent, advice
            )

    def must_wait(self) -> bool:
        """Return whether too many averagings are due and one is under way. `changed` signals when this may change."""
        with self.changed:
            if not self._paced or self.stop_reason or self.owed <= self._most_owed:
                return False
            return self._waiting is not None or any(stream.due and stream.is_open for stream in self._streams())

    def pause(self) -> None:
        """Stop taking part in averagings. Between hosts, those under way pause after their current chunks."""
        with self.changed:
            self.is_paused = True
            self._announce_status()

    def wait_until_settled(self) -> bool:
        """After `pause`, wait until nothing is half applied. Return False if that does not happen in time."""
        with self.changed:
            self.changed.wait_for(lambda: not self.is_paused or not any(stream.busy for stream in self._streams()))
            return self.changed.wait_for(lambda: not self._waiting, 2 * self.timeout)

    def hold(self) -> bool:
        """Stop averaging, and wait until nothing is half applied. Return False if that does not happen in time."""
        self.pause()
        return self.wait_until_settled()

    def resume(self) -> None:
        """Take part in averagings again after `hold`, or for the first time."""
        with self.changed:
            self.is_paused = bool(self.stop_reason)
            self._start_due_averagings()
            self._announce_status()

    def _announce_status(self) -> None:
        for stream in self._streams():
            stream.announce_status()

    def forget_unconfirmed(self) -> None:
        """Drop the half-applied chunks of broken links without undoing them, because x is about to be overwritten."""
        with self.changed:
            for ledger in self._ledgers.values():
                ledger.unconfirmed.clear()

    def change_layout(self, change: Callable[[], object]) -> None:
        """Call `change`, which gives the vectors another layout, and start all links anew. `resume` has to follow."""
        self.hold()
        with self.changed:
            self._renewing = True
            for peer in [*self.links]:
                self._evict(peer)
            change()
            self._memory.close()
            self._memory, *self._memory_address = Memory.allocate(self.vectors.x, len(self._weights) + 1)
            self._ledgers = {}
            self._renewing = False

    def close(self) -> None:
        """End the gossip after the averagings under way, and disconnect from all neighbours."""
        self.hold()
        self.disconnect()
        for thread in self.threads:
            thread.join(2 * self.timeout)
        self._memory.close()

    def disconnect(self) -> None:
        """End the gossip and all its connections at once."""
        self.stop("closed")
        with self.changed:
            for sock in self.list_sockets():
                hang_up(sock)
        if self.listener is not None:
            self.listener.close()

    # Called by any thread

    def stop(self, reason: str) -> None:
        """End the gossip at once; `stop_reason` keeps the first reason."""
        with self.changed:
            self.stop_reason = self.stop_reason or reason
            self._stopped.set()
            self._waiting = None
            self.pause()
            self.changed.notify_all()

    def fail(self, error: Exception) -> None:
        """End the gossip because of an unexpected error in one of its threads."""
        self.stop(format_with_type(error))
        LOG.error("the gossip of rank %d has failed", self.rank, exc_info=error)

    def count_stream_averaging(self, peer: int, distance: float, seconds: float | None) -> None:
        """Count an averaging of a stream. `seconds` since this worker asked for it, or None if the neighbour did."""
        self.vectors.count(distance)
        if seconds is None:
            self._count_answered(peer)
        else:
            self._count_own(self.links[peer], seconds)
        self.changed.notify_all()

    def _count_answered(self, peer: int) -> None:
        self.answered[peer] += 1
        self._end_turn(peer)
        if self._in_turn and self._partner == peer and not self._waiting:  # it was `BUSY` asking this worker
            self._partner = -1

    def _end_turn(self, peer: int) -> None:
        self._queue.remove(peer)
        self._queue.append(peer)

    def _choose_partner(self, reachable: Collection[int]) -> int:
        """Return the neighbour whose turn it is, or one that is drawn in proportion to the edge weights."""
        if self._in_turn:
            peer = next(peer for peer in self._queue if peer in reachable)
            self._end_turn(peer)
            return peer
        choices = [peer for peer in sorted(reachable) for _ in range(self._weights[peer])]
        return choices[int(self._draws.integers(len(choices)))]

    def _count_own(self, link: Link, seconds: float) -> None:
        self.asked[link.peer] += 1
        self.seconds += seconds
        link.delivery.count()

    def _start_due_averagings(self, fresh: bool = False) -> None:
        """Draw partners for the due averagings. The caller must hold the lock.

        Those with other hosts are left to their streams; on this host, one at a time is started. `fresh`: x is already
        mixed with x_tilde up to now.
        """
        while self._owed > 0 and not (self._waiting or self._deferred_requests or self.is_paused):
            links = {peer: link for peer, link in self.links.items() if link.stream is None or link.stream.is_open}
            if not links:
                self._owed = min(self._owed, self._most_owed)
                return
            if self._partner not in links:
                self._partner = self._choose_partner(links)
            link = links[self._partner]
            if link.stream is not None:
                link.stream.ask()
                self._owed -= 1
                self._partner = -1
                continue
            number = min({*range(len(self._weights) + 1)} - {*self._abandoned_pairs.values()})
            self._waiting = Request(link, number, self._memory.pair(number), time.monotonic())
            if self._cuda is not None:  # in a thread, because copying x from the GPU waits for the gradient
                start_thread(self._ask, link)
            else:
                self._ask(link, fresh)

    def _ask(self, link: Link, fresh: bool = False) -> None:
        with self.cuda_stream_context(), self.changed:
            if waiting := self._get_request_to(link):  # not cancelled in the meantime
                self.vectors.offer(waiting.pair[0], fresh)
                self._send(link, ASK, waiting.number + MAX_PAIRS * self.vectors.weights_version)

    @contextlib.contextmanager
    def cuda_stream_context(self) -> Iterator[None]:
        """Return a context in which GPU work runs in the gossip's CUDA stream; it does nothing on a CPU."""
        if self._cuda is None:
            yield
            return
        # The stream alone would select a new thread's GPU 0 when it is left, and so create a context there.
        with torch.cuda.device(self.vectors.x.device), torch.cuda.stream(self._cuda):
            yield

    def _get_request_to(self, link: Link) -> Request | None:
        """Return this worker's unanswered request if it was sent to this neighbour, otherwise None."""
        return self._waiting if self._waiting is not None and self._waiting.link is link else None

    def _send(self, link: Link, word: bytes, pair: int) -> None:
        with contextlib.suppress(*CONNECTION_ERRORS):  # the thread that serves the neighbour handles a lost connection
            link.sock.sendall(word + pair.to_bytes(4, "little"))

    # Called by the thread that serves a neighbour

    def _serve(self, link: Link) -> None:
        """Handle a neighbour's messages until its connection or the gossip ends."""
        reason = ""
        poll = select.poll()
        poll.register(link.sock, select.POLLIN)
        try:
            with self.cuda_stream_context():
                if link.stream is not None:
                    link.stream.serve()
                while not self.stop_reason:
                    self._handle_message(link, poll)
        except CONNECTION_ERRORS as error:
            reason = str(error) if isinstance(error, TimeoutError) else ""
        except KeyError:
            reason = "it sent an unknown message"
        except Exception as error:
            self.fail(error)
        self._disconnect(link, reason)

    def _disconnect(self, link: Link, reason: str) -> None:
        """Disconnect a neighbour and continue without it. `reason` is "" if its connection has ended by itself."""
        with self.changed:
            del self.links[link.peer]
            link.sock.close()
            if reason:
                self.failed[link.peer] = reason
                LOG.warning("workers %d and %d have lost their link: %s", self.rank, link.peer, reason)
            if link.stream is not None:
                self.in_vain += link.stream.due > 0
                self._owed += link.stream.due
            elif waiting := self._get_request_to(link):
                self._waiting = None
                self._abandoned_pairs[link.peer] = waiting.number
                self.in_vain += 1
                self.vectors.withdraw(waiting.pair[0])
            self._start_dialling(link.peer, MIN_RETRY_SECONDS)
            self._start_due_averagings()
            self.changed.notify_all()

    def _handle_message(self, link: Link, poll: select.poll) -> None:
        """Wait a limited time for a message and handle it. Raise `TimeoutError` if an answer is overdue."""
        begun = time.thread_time()
        has_message = poll.poll(RETRY_MILLISECONDS if link.busy else 250 * self.timeout)  # a quarter of the timeout
        woken = time.thread_time()
        if has_message:
            message = read(link.sock, 5)
            word = message[:1]
            if word == ASK:
                self._on_request(link, int.from_bytes(message[1:], "little"))
            elif word in (DONE, BUSY, REFUSED):
                self._on_reply(link, word)
            else:
                raise KeyError(word)
        if link.crossed is not None and self._get_request_to(link) is None:
            pair = link.crossed
            link.crossed = None
            self._on_request(link, pair)
        with self.changed:
            self.overhead_cpu += woken - begun
            self.useful_cpu += time.thread_time() - woken
            if (waiting := self._get_request_to(link)) and time.monotonic() > waiting.begun + self.timeout:
                raise TimeoutError(f"no answer within {self.timeout:g} s")
            if link.busy and not has_message:
                link.busy = False
                self._start_due_averagings()

    def _on_request(self, link: Link, number: int) -> None:
        """Handle an `ASK`: answer it as soon as no other averaging is under way."""
        version, pair = divmod(number, MAX_PAIRS)
        with self.changed:
            if self._waiting is not None and max(self._waiting.link.peer, link.peer) < self.rank:
                self._send(link, BUSY, pair)
                return
            if self._get_request_to(link):  # both have sent an `ASK`: the neighbour, of higher rank, will reply `BUSY`
                link.crossed = number
                return
            self._deferred_requests += 1
            idle = self.changed.wait_for(lambda: not self._waiting, self.timeout / 4)
            self._deferred_requests -= 1
            takes_part = not self.is_paused and version == self.vectors.weights_version
            if idle and takes_part and link.theirs is not None:
                self.vectors.answer(*link.theirs.pair(pair))
                self._send(link, DONE, pair)
                self._count_answered(link.peer)
            else:
                self._send(link, BUSY if takes_part else REFUSED, pair)
            self._start_due_averagings()
            self.changed.notify_all()

    def _on_reply(self, link: Link, word: bytes) -> None:
        """End the request that this worker has sent."""
        with self.changed:
            if (waiting := self._get_request_to(link)) is None:  # the gossip has ended
                return
            self._waiting = None
            if word == DONE:
                self.vectors.average(*waiting.pair)
                self._last_done = time.monotonic()
                self._count_own(link, self._last_done - waiting.begun)
                self._owed = max(0, self._owed - 1)
                self._partner = -1
                self._start_due_averagings()
            elif word == BUSY:  # retry after a short delay
                link.busy = True
            else:  # refused: try another neighbour later, and meanwhile drop averagings beyond the backlog
                self._owed = min(self._owed, self._most_owed)
                self._partner = -1
            self.changed.notify_all()

"""Tests the building blocks of gossip between processes: vectors, averagings, messages and the key."""

import io
import json
import pickle
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import networkx as nx
import numpy as np
import psutil
import pytest
import torch
from scipy.stats import chisquare

from unlocked.errors import SettingError
from unlocked.gossip import topology
from unlocked.gossip.distributed import vectors, wire
from unlocked.gossip.distributed.averaging import Averaging
from unlocked.gossip.distributed.exchange import Memory
from unlocked.gossip.distributed.start import _derive_key
from unlocked.gossip.distributed.vectors import Vectors
from unlocked.gossip.distributed.wire import Channel, ProtocolError
from unlocked.gossip.momentum import Constants
from unlocked.gossip.reference import replay


class Clock:
    """A clock whose time the test sets, in place of `time.perf_counter`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(vectors.time, "perf_counter", lambda: self.now)


def meet(one: Vectors, other: Vectors) -> None:
    """Average two workers, with no time passing during the exchange."""
    sent = torch.empty_like(one.x)
    back = torch.empty_like(one.x)
    one.offer(sent)
    other.answer(sent, back)
    one.average(sent, back)


@pytest.mark.parametrize("dynamics", ["exact", "released"])
@pytest.mark.parametrize("constants", [Constants.accelerated(8.0, 0.9), Constants.baseline()])
def test_the_update_is_the_references(monkeypatch: pytest.MonkeyPatch, dynamics: str, constants: Constants) -> None:
    """Random events, with a time unit of 0.25 s, give the same vectors as `replay`."""
    clock = Clock(monkeypatch)
    draws = np.random.default_rng(0)
    start = torch.from_numpy(draws.normal(size=(3, 5)))
    workers = [Vectors(row, constants, dynamics) for row in start]
    for worker in workers:
        worker.begin(0.25, 0.0)
    events: list[tuple] = []
    for _ in range(60):
        clock.now += draws.exponential(0.1)
        i, j = draws.choice(3, 2, replace=False).tolist()
        if draws.random() < 0.5:
            gradient = torch.from_numpy(draws.normal(size=5))
            workers[i].descend(gradient, 0.1, torch.zeros(5, dtype=torch.float64), 0.0)
            events.append(("gradient", clock.now / 0.25, i, gradient.numpy()))
        else:
            meet(workers[i], workers[j])
            events.append(("communication", clock.now / 0.25, i, j))
    x, x_tilde = replay(events, start, constants, 0.1, dynamics)
    for k, worker in enumerate(workers):
        torch.testing.assert_close(worker.x, x[k])
        if constants.momentum:
            torch.testing.assert_close(worker.x_tilde, x_tilde[k])


def test_what_happens_meanwhile_changes_no_sum(monkeypatch: pytest.MonkeyPatch) -> None:
    """A gradient step during an exchange does not disturb it: the sum of all x + x̃ changes by that step alone."""
    clock = Clock(monkeypatch)
    draws = torch.Generator().manual_seed(0)
    one, other = (
        Vectors(torch.randn(50, generator=draws, dtype=torch.float64), c, "exact")
        for c in [Constants.accelerated(20.0, 0.9)] * 2
    )
    for worker in (one, other):
        worker.x_tilde += torch.randn(50, generator=draws, dtype=torch.float64)
        worker.begin(1.0, 0.0)
    before = one.x + one.x_tilde + other.x + other.x_tilde
    clock.now = 0.7
    sent = torch.empty_like(one.x)
    back = torch.empty_like(one.x)
    one.offer(sent)
    clock.now = 1.9
    step = torch.ones(50, dtype=torch.float64)
    one.descend(step, 0.5, torch.zeros(50, dtype=torch.float64), 0.0)
    other.answer(sent, back)
    clock.now = 2.3
    one.average(sent, back)
    torch.testing.assert_close(one.x + one.x_tilde + other.x + other.x_tilde, before - 2 * 0.5 * step)


def test_looking_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Copies hold the vectors as of the last event, and `age` is the time since then.

    Without momentum the copy of x̃ is that of x.
    """
    clock = Clock(monkeypatch)
    worker = Vectors(torch.zeros(3), Constants(0.5, 0.5, 1.0), "exact")
    worker.x_tilde += 2.0
    worker.begin(2.0, 1.0)
    clock.now = 1.0
    x, x_tilde, m, age = worker.copy_to_cpu()
    assert (x.tolist(), x_tilde.tolist(), m.tolist(), age) == ([0.0] * 3, [2.0] * 3, [0.0] * 3, 1.5)
    x += 1.0
    assert worker.x.tolist() == [0.0] * 3
    x, x_tilde, *_ = Vectors(torch.zeros(3), Constants.baseline(), "exact").copy_to_cpu()
    assert x is x_tilde


@contextmanager
def together(graph: nx.Graph, rate: float = 2.0, length: int = 50, **options) -> Iterator[list[Averaging]]:
    """Start one worker for each node of a graph, all in this process, and wait until they are connected.

    Their vectors are in float64 and start with different values.
    """
    draws = torch.Generator().manual_seed(0)
    starts = [torch.randn(length, generator=draws, dtype=torch.float64) for _ in graph]
    constants = Constants.accelerated(*topology.chi(graph, rate))
    workers = [
        Averaging(Vectors(x, constants, "exact"), graph, k, rate=rate, seed=0, key=b"key", timeout=5.0, **options)
        for k, x in enumerate(starts)
    ]
    places = {k: ("127.0.0.1", worker.connect("127.0.0.1")) for k, worker in enumerate(workers)}
    try:
        for worker in workers:
            for peer, place in places.items():
                worker.locate(peer, place)
            worker.vectors.begin(0.001, 0.0)
            worker.resume()
        assert not any(worker.wait_for_neighbours({*places}, 5.0) for worker in workers)
        yield workers
    finally:
        for worker in workers:
            worker.close()


def total(workers: list[Averaging]) -> torch.Tensor:
    return torch.stack([worker.vectors.x + worker.vectors.x_tilde for worker in workers]).sum(0)


def drive(worker: Averaging, steps: int) -> None:
    """Make steps that do not change the vectors, and the averagings that these steps make due."""
    for _ in range(steps):
        with worker.changed:
            assert worker.changed.wait_for(lambda: not worker.must_wait(), 20)
        time.sleep(0.002)
        worker.after_step(lambda: None)


def drive_all(workers: list[Averaging], steps: int) -> None:
    """Drive all workers at the same time, then stop their averagings."""
    threads = [threading.Thread(target=drive, args=(worker, steps)) for worker in workers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert all(worker.hold() for worker in workers)


@pytest.mark.parametrize("far", [False, True])
def test_averagings_conserve_the_sum(monkeypatch: pytest.MonkeyPatch, far: bool) -> None:
    """Averagings conserve the sum of all vectors, through shared memory and over sockets as between different hosts.

    No worker waits for ever, both workers of a pair count the same averagings, and the vectors converge.
    """
    if far:
        monkeypatch.setattr(Memory, "map_peer", lambda *_: None)
    with together(topology.build("complete", 4), rate=8.0) as workers:
        before = total(workers)
        for _ in range(60):  # on a busy machine gossip falls behind
            drive_all(workers, 60)
            if min(worker.asked.total() for worker in workers) >= 20:
                break
            for worker in workers:
                worker.resume()
        torch.testing.assert_close(total(workers), before, rtol=0, atol=1e-12)
        assert max(float((w.vectors.x - workers[0].vectors.x).abs().max()) for w in workers) < 0.1
        for one in workers:
            assert one.asked.total() >= 20
            assert all(workers[peer].answered[one.rank] == count for peer, count in one.asked.items())
            assert (one.failed, one.in_vain) == ({}, 0)


@pytest.mark.parametrize("library", [True, False])
def test_memory_with_and_without_memfd_create(monkeypatch: pytest.MonkeyPatch, library: bool) -> None:
    """Only a C library with this function shares memory. Either way, unused pairs take up none."""
    if not library:
        monkeypatch.setattr("ctypes.CDLL", lambda _: None)
    like = torch.empty(2**23)
    before = psutil.Process().memory_info().rss
    memory, where, mark = Memory.allocate(like, 8)
    memory.pair(7)[1][-1] = 3.0
    assert psutil.Process().memory_info().rss - before < 2**27  # of 2**29 bytes
    theirs = Memory.map_peer(like, where, mark)
    assert (theirs is not None) == (library and sys.platform == "linux")
    assert (theirs or memory).pair(7)[1][-1] == 3.0
    memory.close()


def test_an_edge_that_counts_twice_is_used_twice_as_often() -> None:
    """Workers choose neighbours in proportion to the edges' weights.

    A chi-square test compares the averagings on each edge with the graph's edge rates.
    """
    graph = nx.Graph()
    graph.add_weighted_edges_from([(0, 1, 3), (1, 2, 1), (0, 2, 1)])
    with together(graph, length=3) as workers:
        drive_all(workers, 400)
        counts = Counter({(min(w.rank, p), max(w.rank, p)): 0 for w in workers for p in w.asked})
        for worker in workers:
            counts.update({(min(worker.rank, p), max(worker.rank, p)): n for p, n in worker.asked.items()})
    rates = topology.edge_rates(graph)
    seen = np.array([counts[edge] for edge in rates])
    wanted = np.array(list(rates.values()))
    assert chisquare(seen, wanted / wanted.sum() * seen.sum()).pvalue > 1e-4, counts


def test_a_peer_that_is_gone_or_silent_is_not_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker goes on without a neighbour that has closed its connection and one that never answers.

    It records a reason only for the one that does not answer.
    """
    with together(topology.build("star", 3)) as (hub, gone, silent):
        gone.close()
        silent.locate(0, None)
        hub.timeout = 0.2
        monkeypatch.setattr(silent, "_on_request", lambda *_: None)
        deadline = time.monotonic() + 20
        while hub.links and time.monotonic() < deadline:
            hub.after_step(lambda: None)
            time.sleep(0.01)
        with hub.changed:  # the link is removed before the reason is recorded, both under this lock
            assert hub.failed == {2: "no answer within 0.2 s"}
            assert hub.in_vain <= 2
        assert hub.hold()


def test_neighbours_out_of_reach_are_missed() -> None:
    """`missing` returns exactly the neighbours that could not be reached, and none once the gossip has ended."""
    vectors = Vectors(torch.zeros(3), Constants.baseline(), "exact")
    alone = Averaging(vectors, topology.build("ring", 5), 1, rate=1.0, seed=0, key=b"key", timeout=0.2)
    alone.connect("127.0.0.1")
    nobody = socket.create_server(("127.0.0.1", 0))
    port = nobody.getsockname()[1]
    nobody.close()
    alone.locate(0, ("127.0.0.1", port))
    assert alone.wait_for_neighbours({0, 2, 3}, 0.2) == [0, 2]
    alone.close()
    assert alone.wait_for_neighbours({0, 2, 3}, 0.2) == []


def test_who_does_not_know_the_key_is_no_peer() -> None:
    """A connection that sends nonsense, nothing or a wrong key is not accepted and does not disturb the others."""
    with together(topology.build("path", 2)) as workers:
        port = workers[0].listener.getsockname()[1]
        silent = socket.create_connection(("127.0.0.1", port))
        with socket.create_connection(("127.0.0.1", port)) as loud:
            loud.sendall(pickle.dumps(print) * 1000)
        with socket.create_connection(("127.0.0.1", port)) as wrong, pytest.raises((ProtocolError, OSError)):
            wire.authenticate(wrong, b"wrong", server=False)
        drive_all(workers, 20)
        assert workers[0].asked.total() + workers[0].answered.total() > 5
        silent.close()


# Messages


def test_messages_are_plain_data() -> None:
    """Plain values, dataclasses and arrays arrive as they were sent; other objects are refused.

    Hanging up wakes a thread that is blocked in `receive`.
    """
    here, there = map(Channel, socket.socketpair())
    arrays = [np.arange(6.0).reshape(2, 3), torch.tensor(7), np.zeros((0, 2), np.int8)]
    there.send("word", {"x": arrays}, Constants(0.5, float("inf"), 1.0), None)
    word, values, constants, nothing = here.receive()
    assert (word, constants, nothing) == ("word", {"eta": 0.5, "alpha": float("inf"), "alpha_tilde": 1.0}, None)
    for sent, got in zip(arrays, values["x"], strict=True):
        np.testing.assert_array_equal(np.asarray(sent), got)
        assert np.asarray(sent).dtype == got.dtype
    with pytest.raises(ValueError, match="allow_pickle"):
        there.send("word", print)
    heard: list[str] = []

    def listen() -> None:
        try:
            here.receive()
        except EOFError:
            heard.append("the end")

    waiting = threading.Thread(target=listen)
    waiting.start()
    wire.hang_up(here.sock)
    waiting.join(10)
    assert heard == ["the end"]
    with pytest.raises(OSError):  # noqa: PT011 - EPIPE or ECONNRESET
        there.send("word")
    wire.hang_up(here.sock)


def pack_array(array: np.ndarray, missing: int = 0) -> bytes:
    """Return a message of one array, pickled if need be, without its last `missing` bytes."""
    np.save(file := io.BytesIO(), array)
    text, data = json.dumps([wire.ARRAY]).encode(), file.getvalue()[: file.tell() - missing]
    return wire.SIZES.pack(len(text), len(data)) + text + data


@pytest.mark.parametrize(
    "data",
    [
        wire.SIZES.pack(2**31, 0),
        wire.SIZES.pack(2, 2**60),
        wire.SIZES.pack(4, 0) + b"\xff\xfe\x00{",
        pack_array(np.zeros(9), missing=8),
        pack_array(np.array([print])),
    ],
)
def test_what_is_no_message_ends_a_connection(data: bytes) -> None:
    """Sizes above the limits, invalid JSON, missing array data and arrays of objects all end the connection."""
    here, there = socket.socketpair()
    there.sendall(data)
    there.close()
    with pytest.raises(EOFError):
        Channel(here).receive()
    here.close()


def test_the_key_is_the_users_alone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The key comes from the environment, or else from a file that is created once and only the user can read.

    A file that others can read is refused.
    """
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv(wire.KEY, raising=False)
    first = wire.shared_key()
    path = tmp_path / ".unlocked_key"
    assert path.stat().st_mode & 0o777 == 0o600
    assert first == wire.shared_key() != wire.shared_key(b"other")
    assert list(tmp_path.iterdir()) == [path]
    path.chmod(0o640)
    with pytest.raises(SettingError, match="chmod 600"):
        wire.shared_key()
    monkeypatch.setenv(wire.KEY, "secret")
    assert wire.shared_key() == wire.shared_key(b"other") != first


def test_interfaces() -> None:
    """`lo` is the loopback address; a network interface that does not exist is refused."""
    assert wire.interface_address("lo") == "127.0.0.1"
    assert wire.interface_name("eth7") == "eth7"
    with pytest.raises(SettingError, match="lo"):
        wire.interface_address("nosuch0")


@pytest.mark.gpu
def test_a_trace_shows_gossip_beside_gradients(tmp_path: Path) -> None:
    """On a GPU the copies and updates of gossip overlap in time with the computation of gradients."""
    rounds = 30
    worker = Vectors(torch.zeros(2**24, device="cuda"), Constants.accelerated(20.0, 0.9), "exact")
    worker.begin(1.0, 0.0)
    sent, back = (torch.zeros(2**24, pin_memory=True) for _ in range(2))
    matrix = torch.randn(4096, 4096, device="cuda")
    computed = threading.Event()  # the first product loads cuBLAS, which can outlast any fixed number of averagings

    def gossip() -> None:
        with torch.cuda.stream(torch.cuda.Stream()):
            while not computed.is_set():
                worker.offer(sent)
                worker.average(sent, back)

    activities = [torch.profiler.ProfilerActivity.CPU, torch.profiler.ProfilerActivity.CUDA]
    with torch.profiler.profile(activities=activities) as profile:
        beside = threading.Thread(target=gossip, daemon=True)
        beside.start()
        for _ in range(rounds):
            worker.start_gradient()
            matrix = torch.nn.functional.normalize(matrix @ matrix)
            torch.cuda.current_stream().synchronize()
        computed.set()
        beside.join()
        torch.cuda.synchronize()
    profile.export_chrome_trace(str(tmp_path / "trace.json"))
    events = json.loads((tmp_path / "trace.json").read_text())["traceEvents"]
    work = [e for e in events if e.get("cat") in ("kernel", "gpu_memcpy")]
    spans = [(e["ts"], e["ts"] + e["dur"], e["args"]["stream"]) for e in work]
    assert len({stream for _, _, stream in spans}) > 1
    assert any(a[2] != b[2] and a[0] < b[1] and b[0] < a[1] for a in spans for b in spans)


def step_and_finish(worker):
    worker.after_step(lambda: None)
    with worker.changed:
        assert worker.changed.wait_for(lambda: not worker.owed, 60)


def test_the_regular_schedule_alternates_between_left_and_right():
    with together(topology.build("ring", 5), 1.0, fixed_count=True, in_turn=True) as workers:
        for worker in workers * 20:
            step_and_finish(worker)
            for one in workers:
                with one.changed:
                    made = one.asked + one.answered
                assert abs(made[(one.rank - 1) % 5] - made[(one.rank + 1) % 5]) <= 1
        assert [worker.asked.total() for worker in workers] == [10] * 5


def test_the_regular_schedule_needs_no_step_of_a_neighbour_and_skips_a_lost_one():
    with together(topology.build("ring", 3), fixed_count=True, in_turn=True) as (first, _, last):
        for _ in range(6):
            step_and_finish(first)
        assert first.asked == {1: 3, 2: 3}
        last.close()
        for _ in range(6):
            step_and_finish(first)
        assert first.asked == {1: 9, 2: 3}


def test_steps_without_a_break_leave_room_for_averagings(monkeypatch):
    monkeypatch.setattr("unlocked.gossip.distributed.averaging._GIVE_WAY_SECONDS", 60.0)  # however busy the machine is
    with together(topology.build("path", 2), paced=False, fixed_count=True) as (first, _):
        step_and_finish(first)
        for _ in range(400):
            first.after_step(lambda: None)
        with first.changed:
            assert first.asked.total() + first.owed == 401


def test_every_training_has_a_key_of_its_own(monkeypatch):
    without_secret = _derive_key(b"first")
    monkeypatch.setenv("UNLOCKED_KEY", "secret")
    assert len({without_secret, _derive_key(b"first"), _derive_key(b"second"), wire.shared_key()}) == 4


def test_the_first_of_several_interfaces_is_used():
    assert wire.interface_address("lo,other") == "127.0.0.1"

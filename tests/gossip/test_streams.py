"""Tests averagings between hosts: conserved sums, slow and broken links, compression, the achieved rate."""

import math
import random
import socket
from types import SimpleNamespace

import pytest
import torch
from links import hosts

from unlocked.gossip import topology
from unlocked.gossip.distributed.averaging import Delivery
from unlocked.gossip.distributed.streams import Stream
from unlocked.gossip.distributed.vectors import Vectors
from unlocked.gossip.momentum import Constants

PAIR = topology.build("path", 2)
RING = topology.build("ring", 4)


def assert_same(one: torch.Tensor, other: torch.Tensor) -> None:
    torch.testing.assert_close(one, other, rtol=0, atol=1e-11)


@pytest.mark.parametrize(("bits", "near"), [(None, False), (16, False), (8, True), (4, False)])
def test_workers_converge_and_keep_their_sum(bits: int | None, near: bool) -> None:
    """They get far closer than the rounding of a single transfer, also if two of them share a host."""
    with hosts(RING, near=near, bits=bits) as ring:
        before = ring.total()
        ring.step_until(lambda: ring.spread() < 1e-4)
        ring.hold()
        assert_same(ring.total(), before)
        assert all(ring.made(i, j) == ring.made(j, i) > 0 for i, j in ring.cables)


def test_chunks_are_averaged_one_after_the_other() -> None:
    """The centre of a star has 1 and the others 0. Averagings that overlapped would each take half of the same 1."""
    with hosts(topology.build("star", 5), equal=True, momentum=False, rate=8.0) as star:
        for worker in star.workers:
            worker.vectors.reset_to(torch.full((20_000,), float(worker.rank == 0)))
        lowest = []
        star.step_until(lambda: lowest.append(float(star.workers[0].vectors.x.min())) or star.spread() < 1e-3)
        assert min(lowest) > 0


@pytest.mark.parametrize("bits", [None, 4])
def test_lost_answers_are_taken_back(bits: int | None) -> None:
    """The sum is off while one end has averaged chunks that the other has not, and right again on a new connection."""
    with hosts(PAIR, equal=True, bits=bits) as pair:
        before = pair.total()
        cable = pair.cables[0, 1]
        (lower, higher) = pair.workers
        with lower.changed:
            assert lower.changed.wait_for(lambda: lower._streams()[0].is_open, 100)
        higher.vectors.reset_to(higher.vectors.x + 1)
        before += 2
        cable.allow(down=0)
        while not lower.owed:
            lower.after_step(lambda: None)
        pair.step_until(lambda: higher._ledgers[0].unconfirmed)
        with higher.changed:
            assert (pair.total() - before).abs().max() > 0.5
        cable.cut()
        pair.average(8)
        assert_same(pair.total(), before)
        assert pair.spread() < 0.01


@pytest.mark.parametrize("bits", [None, 8])
def test_cuts_at_any_byte_keep_the_sum(bits: int | None) -> None:
    """After the cuts, both ends of each link have the same base again."""
    draws = random.Random(0)
    with hosts(RING, bits=bits) as ring:
        before = ring.total()
        for _ in range(12):
            cable = ring.cables[draws.choice([*ring.cables])]
            way = draws.choice(["up", "down"])
            wanted = cable.carried[way] + draws.randrange(40_000)
            ring.step_until(lambda cable=cable, way=way, wanted=wanted: cable.carried[way] >= wanted)
            cable.cut()
        ring.average(2)
        assert_same(ring.total(), before)
        for i, j in ring.cables:
            assert (ring.workers[i]._ledgers[j]._base == ring.workers[j]._ledgers[i]._base).all()


def test_a_blocked_link_delays_no_step_and_builds_no_debt() -> None:
    with hosts(PAIR) as pair:
        pair.average(8)
        pair.resume()
        pair.step_until(lambda: all(stream.is_open for worker in pair.workers for stream in worker._streams()))
        pair.cables[0, 1].allow(up=0, down=0)
        for worker in pair.workers:
            for _ in range(200):
                worker.after_step(lambda: None)
                assert not worker.must_wait()
            assert worker.owed < 12
            assert worker.share < 0.1


def test_the_advice_comes_once(caplog: pytest.LogCaptureFixture) -> None:
    with hosts(PAIR) as pair:
        pair.step_until(lambda: pair.workers[0].asked[1] > 2)
        pair.cables[0, 1].allow(up=0, down=0)
        for _ in range(200):
            pair.workers[0].after_step(lambda: None)
    (advice,) = (message for message in caplog.messages if message.startswith("rank 0"))
    assert "its link to 1 delivers" in advice
    assert "compression=8" in advice


def test_a_paced_worker_makes_all_averagings() -> None:
    with hosts(PAIR, paced=True) as pair:
        lower = pair.workers[0]
        with lower.changed:
            assert lower.changed.wait_for(lambda: lower._streams()[0].is_open, 100)
        pair.cables[0, 1].allow(up=0)
        for _ in range(20):
            lower.after_step(lambda: None)
        due = lower.owed
        assert due > 10
        assert lower.must_wait()
        pair.cables[0, 1].allow(up=math.inf)
        with lower.changed:
            assert lower.changed.wait_for(lambda: not lower.owed, 100)
        assert (lower.asked[1], lower.share) == (due, 1.0)


def test_other_links_go_on_beside_a_blocked_one() -> None:
    """Only the few chunks that are under way on the blocked link wait for it."""
    with hosts(topology.build("star", 3), length=130_000, momentum=False) as star:
        star.cables[0, 1].allow(up=2000)
        one, other = (star.workers[k].vectors.x for k in (0, 2))
        star.step_until(lambda: ((one - other).abs() < 1e-9).float().mean() > 0.1)
        assert star.made(0, 1) == 0


def test_a_silent_link_is_given_up_and_comes_back() -> None:
    with hosts(PAIR, timeout=0.2) as pair:
        before = pair.total()
        cable = pair.cables[0, 1]
        cable.allow(up=0, down=0)
        reasons = set()
        pair.step_until(lambda: reasons.update(*({**one.failed}.values() for one in pair.workers)) or reasons)
        for worker in pair.workers:
            worker.timeout = 100.0
        assert reasons == {"nothing received within 0.2 s"}
        cable.cut()
        pair.average(2)
        assert not any(worker.failed for worker in pair.workers)
        assert_same(pair.total(), before)


def test_fewer_bytes_than_a_batch_are_progress() -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    with listener, socket.create_connection(listener.getsockname()) as far, listener.accept()[0] as near:
        stream = Stream(SimpleNamespace(timeout=0.08), 1, near, SimpleNamespace(vectors=None), 1.0)
        far.sendall(b"few")
        near.recv(1, socket.MSG_PEEK)  # they have arrived
        assert stream._read_some(memoryview(bytearray(1000))) == 3
        with pytest.raises(TimeoutError):
            stream._read_some(memoryview(bytearray(1000)))


@pytest.mark.long
def test_a_transfer_may_take_longer_than_the_timeout() -> None:
    """The link carries 40 kB per second, so 400 kB take five times the timeout."""
    with hosts(PAIR, length=50_000, momentum=False, timeout=2.0) as pair:
        pair.cables[0, 1].pause = 0.1
        pair.average(1)
        assert pair.spread() < 1e-12
        assert not any(worker.failed or worker.in_vain for worker in pair.workers)


def test_compression_sends_fewer_bytes_until_weights_are_replaced() -> None:
    """New weights are sent exactly once, because their difference to the base is too large to be rounded."""
    with hosts(PAIR, equal=True, momentum=False, bits=4) as pair:
        cable = pair.cables[0, 1]
        draws = torch.Generator().manual_seed(1)
        pair.average(3)
        assert cable.carried["up"] < 0.55 * 20_000 * (pair.made(0, 1) + 1) + 4000
        new = 100 * torch.randn(20_000, generator=draws, dtype=torch.float64)
        for worker in pair.workers:
            worker.vectors.parameters[0].copy_(new + 0.01 * torch.randn(20_000, generator=draws))
            worker.vectors.accept(worker.vectors.find_change())
            worker.vectors.step()
        before = pair.total()
        pair.average(2)
        assert_same(pair.total(), before)
        assert pair.spread() < 1e-6


@pytest.mark.parametrize("bits", [None, 4])
def test_nan_does_not_cross_a_link(bits: int | None) -> None:
    with hosts(PAIR, equal=True, bits=bits) as pair:
        healthy, ill = (worker.vectors for worker in pair.workers)
        before = healthy.x.clone()
        ill.reset_to(torch.full_like(before, math.nan))
        pair.average(2)
        assert torch.equal(healthy.x, before)
        ill.reset_to(before + 1)
        pair.resume()
        pair.step_until(lambda: pair.spread() < 1e-3)


@pytest.mark.parametrize("dynamics", ["exact", "released"])
def test_chunks_have_clocks_of_their_own(monkeypatch: pytest.MonkeyPatch, dynamics: str) -> None:
    """A chunk that is averaged alone ends as if it were a vector of its own. Half the rate is half the time."""
    now = 0.0
    monkeypatch.setattr("time.perf_counter", lambda: now)
    whole, averaged, rest = (Vectors(torch.zeros(n), Constants(0.3, 0.5, 2.0), dynamics) for n in (6, 2, 4))
    for own in (whole, averaged, rest):
        own.x_tilde += 1
        own.begin(1.0 if own is whole else 2.0, 0.0)
    whole.share = 0.5
    now = 1.0
    sent = whole.piece(slice(2, 4))
    averaged.offer(torch.empty(2))
    now = 3.0
    whole.shift(slice(2, 4), sent, torch.ones(2))
    averaged.average(sent, torch.ones(2))
    now = 4.0
    for own in (whole, averaged, rest):
        own.start_gradient()
    torch.testing.assert_close(whole.x, torch.cat([rest.x[:2], averaged.x, rest.x[2:]]))


def test_the_share_is_the_part_that_is_made() -> None:
    delivery = Delivery()
    for _ in range(50):
        delivery.count()
    assert delivery.share == 1.0
    for _ in range(50):
        delivery.count()
        delivery.dropped += 6
    assert delivery.share == pytest.approx(1 / 7, rel=0.02)

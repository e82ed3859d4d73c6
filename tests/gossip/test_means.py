"""Tests means over workers: the service's decisions, at times that the test sets, and the reduction along a chain."""

import socket
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from unlocked.gossip.distributed import reduction
from unlocked.gossip.distributed.client import Client
from unlocked.gossip.distributed.means import Mean, Plan, Shown, Verdict
from unlocked.gossip.distributed.reduction import Reduction


class Scene:
    """A mean for `average_` that three workers have requested at time 0, with a timeout of 10."""

    def __init__(self) -> None:
        self.said: list[tuple] = []
        self.mean = Mean(lambda *message: self.said.append(message), sharing=True)
        self.heard = {}
        for rank in range(3):
            self.mean.add(rank, 7, 10.0, 10.0, 0.0)
        self.reply("nothing", [])

    def reply(self, word: str, ranks: Any, now: float = 0.0) -> None:
        for rank in ranks:
            self.heard[rank] = now
            shown = asdict(Shown(("host", rank), "layout", True, {}))
            self.mean.hear(rank, word, {"shown": shown, "done": 6.0, "broken": "cut"}[word])
        self.mean.advance({0, 1, 2}, self.heard, {}, now)

    def verdicts(self) -> dict[int, Verdict]:
        return {rank: rest[1] for rank, word, *rest in self.said if word == "mean"}


def test_nobody_uses_a_result_before_all_have_it() -> None:
    """Workers that answer may take any time."""
    scene = Scene()
    scene.reply("shown", range(3))
    scene.reply("done", [1, 2])
    scene.heard[0] = 1000.0
    scene.reply("nothing", [], now=1000.0)
    assert not scene.verdicts()
    scene.reply("done", [0], now=1001.0)
    assert scene.verdicts() == dict.fromkeys(range(3), Verdict("", scene.mean.attempt, [0, 1, 2], 2.0))


@pytest.mark.parametrize("silent", [False, True])
def test_the_others_start_again_without_a_lost_or_silent_worker(silent: bool) -> None:
    scene = Scene()
    scene.reply("shown", range(3))
    first = scene.mean.attempt
    if not silent:
        scene.mean.drop(0)
    scene.reply("done", [1, 2], now=11.0)
    if not silent:  # both had the result, so it counts
        assert [verdict.attempt for verdict in scene.verdicts().values()] == [first] * 2
        return
    scene.reply("shown", [1, 2], now=32.0)
    scene.reply("done", [1, 2], now=32.0)
    left_out, *others = scene.verdicts().values()
    assert left_out.failure == "it was left out of the mean: no answer within 20 s"
    assert [(one.attempt > first, one.ranks) for one in others] == [(True, [1, 2])] * 2


@pytest.mark.parametrize(
    ("steps_until", "answers_until", "end", "has_mean"),
    [
        (1000, 2000, 1100, False),
        (-5, 2000, 100, False),
        (500, 500, 510, True),
        (-50, 60, 70, True),
        (-50, -50, 10, True),
    ],
)
def test_how_long_a_missing_worker_is_waited_for(
    steps_until: int, answers_until: int, end: int, has_mean: bool
) -> None:
    """It may make no step for 100 s, then the mean fails; or not answer for 10 s, then the mean is without it."""
    said: list[tuple] = []
    mean = Mean(lambda *message: said.append(message), sharing=True)
    mean.add(0, 7, 100.0, 10.0, 0.0)
    for now in range(end + 2):
        assert {message[:2] for message in said} <= {(1, "probe")}
        mean.advance({0, 1}, {0: now, 1: min(now, answers_until)}, {1: min(now, steps_until)}, now)
    assert said[-1][:2] == (0, "show" if has_mean else "mean")
    assert (mean.finished, mean.missed) == ((False, {1}) if has_mean else (True, set()))
    assert len(said) > end / 4


def test_workers_with_different_parameters_have_no_mean() -> None:
    scene = Scene()
    scene.mean.hear(2, "shown", asdict(Shown(("host", 2), "another", True, {})))
    scene.reply("shown", [0, 1])
    assert [bool(scene.verdicts()[rank].failure) for rank in range(3)] == [True] * 3


def test_a_loss_during_the_transfers_costs_one_more_attempt() -> None:
    scene = Scene()
    scene.reply("shown", range(3))
    scene.mean.drop(1)
    for word in ("broken", "shown", "done"):
        scene.reply(word, [0, 2])
    assert {rank: verdict.ranks for rank, verdict in scene.verdicts().items()} == {0: [0, 2], 2: [0, 2]}


def test_all_are_told_if_the_transfers_keep_failing() -> None:
    scene = Scene()
    for _ in range(2):
        scene.reply("shown", range(3))
        scene.reply("done", [2])
        scene.reply("broken", [1])
    failed = Verdict("the transfers for the mean have failed (worker 1: cut)")  # its distance is NaN, so never equal
    assert {rank: repr(verdict) for rank, verdict in scene.verdicts().items()} == dict.fromkeys(range(3), repr(failed))


@pytest.mark.parametrize("back", [True, False])
@pytest.mark.parametrize("workers", [1, 2, 5])
def test_the_chain_computes_the_mean(monkeypatch: pytest.MonkeyPatch, workers: int, back: bool) -> None:
    """All get the same bits. Of five workers the last does not count, and no worker sends more than two vectors."""
    sent: dict[Any, int] = {}

    def send(sock: Any, data: Any, send: Any = reduction.send) -> None:
        sent[sock] = sent.get(sock, 0) + len(data)
        send(sock, data)

    monkeypatch.setattr(reduction, "send", send)
    x = np.random.default_rng(0).normal(size=(workers, 10_001)).astype(np.float32)
    arrays = [[own.copy(), np.full(3, rank + 1, np.uint8)] for rank, own in enumerate(x)]
    chain = [Reduction("127.0.0.1", b"key", 60.0) for _ in x]
    plans = [Plan(k, chain[k + 1].place if k + 1 < workers else None, back, []) for k in range(workers)]
    with ThreadPoolExecutor(workers) as pool:
        spreads = [*pool.map(lambda k: chain[k].run(plans[k], arrays[k], k < 4), range(workers))]
    for one in chain:
        one.close()
    np.testing.assert_allclose(arrays[-1][0], x[:4].mean(0), atol=1e-6)
    assert spreads[-1] == pytest.approx(np.square(x[:4] - x[:4].mean(0)).sum(), rel=1e-5)
    for own, flags in arrays if back else arrays[-1:]:
        assert (own.tobytes(), flags.tolist()) == (arrays[-1][0].tobytes(), [1] * 3)
    assert len(sent) == (1 + back) * (workers - 1)
    assert all(size < 1.01 * x[0].nbytes for size in sent.values())


def test_a_mean_says_once_why_workers_are_missing(caplog: pytest.LogCaptureFixture) -> None:
    own = SimpleNamespace(rank=0)
    client = SimpleNamespace(lost={2: "lost its connection"}, _missing=set(), _apart=set(), _averaging=own)
    for missing in ({1, 2, 3}, {2}, {2}, set(), {2}):
        Client.notice(client, Verdict(absent=[(3, "its weights are not finite")]), missing)
    first, second = (record.getMessage() for record in caplog.records)
    assert first.endswith("1 (out of reach), 2 (lost its connection), 3 (its weights are not finite)")
    assert second == "rank 0 has a mean without workers 2 (lost its connection)"


def test_a_silent_connection_does_not_hold_up_a_mean():
    """The first worker would give up long before the second gave up on the silent one."""
    first, second = (Reduction("127.0.0.1", b"key", timeout) for timeout in (60.0, 600.0))
    values = np.zeros(3), np.ones(3)
    with ThreadPoolExecutor() as pool, socket.create_connection(second.place):
        last = pool.submit(second.run, SimpleNamespace(position=1, following=None, back=True), [values[1]], True)
        first.run(SimpleNamespace(position=0, following=second.place, back=True), [values[0]], True)
        last.result()
    first.close()
    second.close()
    assert np.array(values).tolist() == [[0.5] * 3] * 2

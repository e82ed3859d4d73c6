"""Tests of `AsyncGossip` with real processes: means, dynamics, lost workers, checkpoints, refused settings."""

import math
import random
import re
import signal
import socket
import subprocess
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import gossiping
import networkx as nx
import numpy as np
import psutil
import pytest
import torch
import torch.distributed as dist
from gossiping import network, run
from torch import nn

from unlocked.errors import SettingError
from unlocked.gossip import AsyncGossip, topology
from unlocked.gossip.distributed import server
from unlocked.gossip.distributed.parameters import ModelVectors, list_trained
from unlocked.gossip.distributed.wire import handshake, hang_up, start_thread
from unlocked.gossip.momentum import Constants
from unlocked.gossip.reference import replay

SGD = torch.optim.SGD
EXAMPLE = Path(__file__).parents[2] / "examples" / "own_model_gossip.py"


def train(folder: Path, workers: int, last: int = 0, **options: Any) -> list[Any]:
    return run(folder, workers, partial(gossiping.train, **options), last=last)


def pairs(results: list[Any]) -> Counter[tuple[int, int]]:
    """Return the number of averagings of each pair of workers, as counted by the lower rank."""
    counts = ((i, result["statistics"]["peers"]) for i, result in enumerate(results) if isinstance(result, dict))
    return Counter({(i, j): count for i, peers in counts for j, count in peers.items() if i < j})


@pytest.mark.parametrize(
    ("workers", "options"),
    [
        (2, {"graph": "ring", "optimizer": "Adam"}),
        (3, {"graph": "star", "rate": 2.0, "momentum": False}),
        (4, {"graph": "exponential", "optimizer": "AdamW"}),
        (3, {"graph": "complete", "compression": 4, "far": True}),
        pytest.param(8, {"graph": "torus", "strength": 0.5}, marks=pytest.mark.long),
    ],
)
def test_all_end_with_one_mean(tmp_path: Path, workers: int, options: dict[str, Any]) -> None:
    """All workers start from one model and end with the mean of their parameters and BatchNorm statistics.

    They make different numbers of steps. Both workers of a pair count the same averagings, and only neighbours average.
    """
    results = train(tmp_path, workers, wait=True, **options)
    before = np.array([result["before"] for result in results])
    for rank, result in enumerate(results):
        said = result["statistics"]
        assert result["start"] == results[0]["start"]
        assert result["after"] == results[0]["after"]
        assert (result["workers"], said["steps"], said["failed"]) == (workers, 40 + 5 * rank, {})
        assert all(results[peer]["statistics"]["peers"][rank] == count for peer, count in said["peers"].items())
        assert set(said["lost"].values()) <= {"ended"}
        assert not result["alive"]
    np.testing.assert_allclose(results[0]["after"], before.mean(axis=0), rtol=1e-5, atol=1e-6)
    assert len({tuple(row) for row in before.tolist()}) == workers
    edges = topology.build({"ring": "path"}.get(options["graph"], options["graph"]), workers).edges
    assert set(pairs(results)) <= {tuple(sorted(edge)) for edge in edges}
    assert pairs(results).total() > 5 * workers


def test_a_graph_of_ones_own(tmp_path: Path) -> None:
    own = nx.Graph([(2, 0), (0, 1, {"weight": 2}), (1, 3)])
    results = train(tmp_path, 4, graph=own, wait=True)
    assert set(pairs(results)) == {(0, 2), (0, 1), (1, 3)}
    assert [result["workers"] for result in results] == [4] * 4


@pytest.mark.parametrize(("rank", "number"), [(0, signal.SIGKILL), (2, signal.SIGKILL), (1, signal.SIGSTOP)])
def test_the_others_go_on(tmp_path: Path, rank: int, number: int) -> None:
    """The other workers train on after one, possibly rank 0, was killed or stopped at a random moment.

    The mean at the end is over the workers that still answer.
    """
    stopped = number == signal.SIGSTOP
    hit = (rank, number, random.uniform(0, 0.1))
    timeout = 1.0 if stopped else 10.0
    results = train(tmp_path, 4, last=rank, hit=hit, timeout=timeout, steps=(60, 0), pause=0.003)
    assert results.pop(rank) == (None if stopped else -9)
    for result in results[:3]:
        assert result["statistics"]["lost"].get(rank) == (None if stopped else "lost its connection")
        assert (result["workers"], result["statistics"]["steps"]) == (3, 60)
        assert result["after"] == results[0]["after"]


@pytest.mark.long
def test_thirty_runs_ten_with_kills(tmp_path: Path) -> None:
    """With any graph, optimiser, rate and moment of the kill, all surviving workers finish.

    Workers whose means are over the same number of workers end with equal parameters.
    """
    draw = random.Random(0)
    for number in range(30):
        workers = draw.choice([2, 3, 4, 6])
        hit = (draw.randrange(workers), signal.SIGKILL, draw.uniform(0, 0.2)) if number % 3 == 0 else None
        options = {"graph": draw.choice(["ring", "complete", "star"]), "rate": draw.choice([0.5, 1, 3]), "hit": hit}
        options |= {"optimizer": draw.choice(["SGD", "Adam"]), "steps": (draw.randrange(5, 60), draw.choice([0, 5]))}
        results = train(tmp_path / str(number), workers, last=hit[0] if hit else 0, **options)
        alive = [result for result in results if isinstance(result, dict)]
        assert len(alive) >= workers - bool(hit), (options, results)
        for count in (workers, workers - 1):
            assert len({tuple(r["after"]) for r in alive if r["workers"] == count}) <= 1
        assert {result["workers"] for result in alive} <= {workers, workers - bool(hit)}


def test_who_ends_early(tmp_path: Path) -> None:
    """A worker that fails does not disturb the others. Afterwards the same model can be used for gossip again."""
    results = run(tmp_path, 3, gossiping.leave)
    assert [(result["alive"], result["workers"]) for result in results] == [(False, 3)] * 3
    assert results[0]["lost"][1] == results[2]["lost"][1] == "ended"
    assert results[0]["services"]
    assert not any(map(psutil.pid_exists, results[0]["services"]))


def test_the_mean_waits_for_a_worker_that_makes_steps(tmp_path: Path) -> None:
    fast, slow = run(tmp_path, 2, gossiping.lag)
    assert fast["workers"] == slow["workers"] == 2
    assert fast["after"] == slow["after"]
    np.testing.assert_allclose(fast["after"], np.mean([fast["before"], slow["before"]], axis=0), atol=1e-6)


@pytest.mark.parametrize("has_outer", [False, True])
def test_a_mean_that_fails_changes_neither_the_model_nor_the_next_mean(tmp_path: Path, has_outer: bool) -> None:
    first, second = run(tmp_path / "failed", 2, gossiping.idle, True, has_outer)
    expected, _ = run(tmp_path / "undisturbed", 2, gossiping.idle, False, has_outer)
    assert "worker 1" in first["error"]
    assert first["is_unchanged"]
    assert first["workers"] == second["workers"] == 2
    assert first["after"] == second["after"] == pytest.approx(expected["after"], abs=1e-6)


def test_who_was_left_behind_gets_no_mean_of_its_own(tmp_path: Path) -> None:
    workers, (error, is_unchanged) = run(tmp_path, 2, gossiping.wake_too_late)
    assert (workers, is_unchanged) == (1, True)
    assert "rank 1 has no mean" in error


def test_without_the_service_gossip_goes_on_and_means_fail(tmp_path: Path) -> None:
    """Without its averagings, a worker does not train on."""
    for result in run(tmp_path, 2, gossiping.lose_the_service):
        assert ["service is lost" in error for error in result["errors"]] == [True, True]
        assert result["is_unchanged"]
        assert result["statistics"]["steps"] == 20
        assert result["statistics"]["averagings"] > 10
        assert result["statistics"]["gossip"] == "the gossip service is lost"
        assert "MemoryError" in result["step"]


def test_a_graph_that_lacks_a_link_is_refused_on_all_ranks(tmp_path: Path) -> None:
    assert ["GLOO_SOCKET_IFNAME" in said for said in run(tmp_path, 3, gossiping.start_apart)] == [True] * 3


def test_a_broken_connection_to_the_service_is_made_again(tmp_path: Path) -> None:
    for result in run(tmp_path, 2, gossiping.lose_the_connection):
        assert result == {"workers": 2, "gossip": "runs", "lost": {}}


def in_order(one: list[tuple], other: list[tuple]) -> list[tuple]:
    """Merge the events of both ranks for `replay`, in an order that is consistent with both.

    Each request of one rank is matched with the next answer of the other.
    """
    result: list[tuple] = []
    rest = [list(one), list(other)]
    while any(rest):
        for rank, events in enumerate(rest):
            while events and events[0][0] == "gradient":
                _, time, direction = events.pop(0)
                result.append(("gradient", time, rank, direction))
        if any(rest):
            (kind, time, _), (other_kind, *_) = (events.pop(0) for events in rest)
            assert {kind, other_kind} == {"asks", "answers"}
            result.append(("communication", time, 0, 1))
    return result


@pytest.mark.parametrize(
    ("lockstep", "dtype", "close"),
    [(True, torch.float64, 1e-12), (True, torch.float32, 1e-6), (False, torch.float64, 1e-12)],
)
def test_the_dynamics_are_the_references(tmp_path: Path, lockstep: bool, dtype: torch.dtype, close: float) -> None:
    """The final vectors agree with `replay` of the recorded events.

    With momentum the test sets the clock; without it the ranks run at their real speed, gradients and averagings in
    parallel.
    """
    results = run(tmp_path, 2, gossiping.record, lockstep, dtype)
    events = in_order(*(result["events"] for result in results))
    if not lockstep:
        events = [(kind, float(k), *rest) for k, (kind, _, *rest) in enumerate(events)]
    constants = Constants.baseline()
    if lockstep:
        constants = Constants.accelerated(*topology.chi(topology.build("path", 2)), strength=4.0)
    x, x_tilde = replay(events, [result["start"] for result in results], constants, 1.0)
    assert sum(kind == "communication" for kind, *_ in events) >= 10
    for rank, result in enumerate(results):
        np.testing.assert_allclose(result["x"], x[rank], rtol=0, atol=close)
        if lockstep:
            np.testing.assert_allclose(result["x_tilde"], x_tilde[rank], rtol=0, atol=close)


def test_the_mean_without_waiting(tmp_path: Path) -> None:
    """One worker can load the mean of all into a copy of the model; no worker's own model changes."""
    results = run(tmp_path, 3, gossiping.look)
    before = np.array([result["before"] for result in results])
    for result in results:
        assert result["after"] == result["before"]
    np.testing.assert_allclose(results[1]["mean"], before.mean(axis=0), rtol=1e-5, atol=1e-6)
    trained_ones = before[:, : sum(p.numel() for p in network(0).parameters())]
    distance = np.square(trained_ones - trained_ones.mean(axis=0)).sum() / 3
    assert results[1]["distance"] == pytest.approx(distance, rel=1e-4)


@pytest.mark.parametrize("kind", ["DistributedDataParallel", "FSDP"])
def test_a_worker_of_several_ranks(tmp_path: Path, kind: str) -> None:
    """Gradients are averaged within a worker, parameters between workers.

    With DistributedDataParallel the first rank of each worker gossips; with FSDP each rank does, for its shard.
    """
    results = run(tmp_path, 4, gossiping.nodes, kind)
    assert all(result["workers"] == 2 for result in results)
    assert results[0]["averagings"] == results[2]["averagings"] > 0
    for one, other in ((0, 2), (1, 3)):
        assert results[one]["after"] == results[other]["after"]
        assert results[one]["before"] != results[other]["before"]
    if kind != "FSDP":
        assert results[0]["before"] == results[1]["before"]
        assert results[0]["after"] == results[1]["after"]


@pytest.mark.parametrize("options", [{}, {"compression": 8, "far": True}])
def test_who_comes_later(tmp_path: Path, options: dict[str, Any]) -> None:
    """A process can join in place of a worker that has left or never came.

    It starts with the mean of the other workers and has the neighbours of the worker that it replaces.
    """
    results = run(tmp_path, 3, gossiping.come_later, options)
    before = np.array([result["before"] for result in results[:2]])
    np.testing.assert_allclose(results[2]["joined"], before.mean(axis=0), rtol=1e-4, atol=1e-5)
    assert "rank = 0: must be a worker's that is not there" in results[2]["refused"]
    assert [result["workers"] for result in results] == [[4], [4], [4, 4]]
    peers = [peers for result in results for peers in result["peers"]]
    assert all(set(met) <= {(rank - 1) % 4, (rank + 1) % 4} for rank, met in enumerate(peers))
    assert peers[3]
    assert all(after == results[0]["after"][0] for result in results for after in result["after"])


def test_who_comes_too_late() -> None:
    """Joining a training whose service has ended is refused.

    The address in the invitation is a local port that this test has opened and closed again.
    """
    with socket.create_server(("127.0.0.1", 0)) as closed:
        port = closed.getsockname()[1]
    model = network(0)
    with pytest.raises(SettingError, match=f"invitation = '127.0.0.1:{port}': nobody answers"):
        AsyncGossip.join(f"127.0.0.1 {port} 00", 1, model, SGD(model.parameters(), lr=0.1))


def test_a_state_is_loaded_as_it_was_saved(tmp_path: Path) -> None:
    """A loaded state has the same vectors, counts, time since the last event, and next communications due."""
    for result in run(tmp_path, 2, gossiping.save_and_load):
        state = result["state"]
        again = result["again"]
        assert again.pop("age") == pytest.approx(state.pop("age"), abs=20)
        del state["model_norm"]  # the saved model lacks averagings since its last step; the loaded one is x
        assert again.pop("model_norm") == pytest.approx(torch.tensor(state["x"]).norm().item(), rel=1e-5)
        assert state == again
        assert state["x"] != state["x_tilde"]
        assert state["counts"]["steps"] == 20
        assert result["due"] == result["due_again"]
        assert result["weight"] == state["x"][: len(result["weight"])]


def test_nobody_averages_with_who_has_not_begun(tmp_path: Path) -> None:
    """A worker that has not made its first step, e.g. because it still loads a checkpoint, refuses all averagings.

    Later a model whose parameters were converted to another type is refused.
    """
    for result in run(tmp_path, 2, gossiping.begin_late):
        assert result["averagings"] == 0
        assert result["later"] > 0
        assert "must stay where AsyncGossip found them" in result["moved"]


def test_a_killed_workers_data_loader_keeps_nobody_waiting(tmp_path: Path) -> None:
    """The others notice that a worker was killed even while a process that it has forked is still running."""
    assert run(tmp_path, 2, gossiping.leave_a_loader, str(tmp_path / "done")) == [
        {"lost": {1: "lost its connection"}, "peers": []},
        -signal.SIGKILL,
    ]


def test_what_is_no_number_in_a_buffer(tmp_path: Path) -> None:
    """Models with a buffer that contains -inf, such as a decoder's mask, take part in the mean and keep that buffer.

    A call of `mean()` right after `average_` returns the same parameters.
    """
    first, second = run(tmp_path, 2, gossiping.masked)
    assert first["workers"] == second["workers"] == 2
    assert first["weight"] == second["weight"] == first["mean"] == second["mean"]
    assert first["mask"] == second["mask"] == [0.0, -math.inf]


def test_who_reads_nothing_keeps_nobody_waiting() -> None:
    """A worker that does not read its messages does not delay the others, even when its connection is full."""
    service = server.Service(b"key")
    channels = []
    for rank in range(2):
        here, there = socket.socketpair()
        start_thread(service.welcome, there)
        channels.append(handshake(here, b"key", rank, server=False)[0])
        here.settimeout(20)
    with service.changed:
        assert service.changed.wait_for(lambda: len(service.here) == 2, 20)
        service.say(1, "much", np.ones(4_000_000, np.float32))
    channels[0].send("ping")
    assert channels[0].receive() == ["pong"]
    for channel in channels:
        hang_up(channel.sock)


def test_the_model_keeps_its_memory() -> None:
    """The model's parameters keep their memory, values and strides, and are updated in place when x changes."""
    model = network(0)
    like = network(0)
    memory = [p.data_ptr() for p in model.parameters()]
    worker = ModelVectors(list(model.parameters()), Constants.baseline())
    worker.copy_to_model()
    for mine, before, where in zip(model.parameters(), like.parameters(), memory, strict=True):
        assert (mine.data_ptr(), mine.stride()) == (where, before.stride())
        assert torch.equal(mine, before)
    worker.reset_to(torch.zeros_like(worker.x))
    assert all(not p.any() for p in model.parameters())


def test_ranks_that_disagree_all_say_so(tmp_path: Path) -> None:
    assert ["differs from rank 0" in said for said in run(tmp_path, 2, gossiping.disagree)] == [True, True]


@pytest.mark.parametrize(
    ("options", "workers", "word"),
    [
        ({"graph": "nosuch"}, 4, "graph = 'nosuch': must be one of"),
        ({"graph": "hypercube"}, 6, "workers = 6: must be a power of two"),
        ({"graph": "nosuch"}, 1, "graph = 'nosuch': must be one of"),
        ({"graph": nx.path_graph(3)}, 4, "graph = 'of 3 nodes': must connect the workers 0 to 3"),
        ({"graph": nx.grid_2d_graph(2, 2), "momentum": False}, 4, "workers 0 to 3"),
        ({"graph": nx.Graph([(0, 1), (2, 3)]), "momentum": False}, 4, "must connect"),
        ({"graph": nx.Graph([(0, 1, {"weight": 0.5})])}, 2, "weights are whole"),
        ({"momentum": 0.9}, 4, "momentum = 0.9: must be True or False"),
        ({"rate": "1"}, 4, "rate = '1': must be a number"),
        ({"compression": 2}, 4, "compression = 2: must be None, or the bits per value: 16, 8 or 4"),
        ({"wait": "no"}, 4, "wait = 'no': must be True or False"),
        ({"log_every": 0}, 4, "log_every = 0"),
        ({"every": "2"}, 4, "every = '2': must be a whole number"),
        ({"seed": -1}, 4, "seed = -1: must be a whole number, at least 0"),
        ({"seed": None}, 4, "seed = None"),
        ({"workers": "4"}, 4, "workers = '4'"),
        ({"workers": 3}, 4, "workers = 3: must be at least the 4 that start"),
        ({"rate": 0}, 4, "rate = 0"),
        ({"rate": float("nan"), "momentum": False}, 4, "rate = nan"),
        ({"strength": -1}, 4, "strength = -1"),
        ({"timeout": 0}, 4, "timeout = 0: must be a number of seconds"),
        ({"timeout": float("inf")}, 4, "timeout = inf"),
    ],
)
def test_refuses(monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], workers: int, word: str) -> None:
    """Each invalid setting is refused with a one-line message, before any communication with other ranks."""
    monkeypatch.setattr(dist, "is_initialized", lambda: True)
    monkeypatch.setattr(dist, "get_rank", lambda _: 0)
    monkeypatch.setattr(dist, "get_world_size", lambda _: workers)
    model = network(0)
    with pytest.raises(SettingError, match=word) as refusal:
        AsyncGossip(model, SGD(model.parameters(), lr=0.1), **options)
    assert "\n" not in str(refusal.value)


def test_refuses_to_begin_without_a_process_group() -> None:
    model = network(0)
    with pytest.raises(SettingError, match="init_process_group"):
        AsyncGossip(model, SGD(model.parameters(), lr=0.1))


@pytest.mark.parametrize(
    ("change", "word"),
    [
        (
            lambda m: m.register_parameter("odd", nn.Parameter(torch.eye(3).to_sparse())),
            "'odd': must be a dense",
        ),
        (lambda m: m[3].to("meta"), "has no values yet"),
        (lambda m: m.requires_grad_(False), "nothing to train"),
        (lambda m: m.append(nn.LazyLinear(3)), "run a batch through the model first"),
    ],
)
def test_refuses_parameters(change: Any, word: str) -> None:
    model = network(0)
    change(model)
    with pytest.raises(SettingError, match=word):
        list_trained(model, SGD(model.parameters(), lr=0.1))


@pytest.mark.long
def test_the_example() -> None:
    """Both all-reduce and gossip learn under torchrun; with gossip the fast worker computes more gradients."""
    command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node", "2", str(EXAMPLE)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    assert all(float(accuracy) > 0.9 for accuracy in re.findall(r"accuracy (\S+)", done.stdout)), done.stdout
    gradients = [int(count) for count in re.findall(r"(\d+) gradients", done.stdout)]
    allreduce = gradients[:2]
    (slow, fast) = gradients[2:]
    assert allreduce == [150] * 2
    assert fast > slow

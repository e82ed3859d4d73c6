"""Tests calls that earlier releases offered and `AsyncGossip` no longer makes."""

from __future__ import annotations

import contextlib

import numpy as np
import pytest
import torch
from torch import nn

from unlocked.errors import SettingError
from unlocked.gossip import topology
from unlocked.gossip.distributed import rendezvous, server
from unlocked.gossip.distributed.averaging import Averaging
from unlocked.gossip.distributed.client import Client
from unlocked.gossip.distributed.parameters import Watch
from unlocked.gossip.distributed.vectors import Vectors
from unlocked.gossip.momentum import Constants

KEY = b"key"
HOST = "127.0.0.1"
PATIENCE = 60.0  # seconds after which a test gives up


@pytest.fixture
def pair():
    graph = topology.build("path", 2)
    vectors = [Vectors(torch.zeros(3), Constants.baseline(), "exact") for _ in graph]
    workers = [Averaging(own, graph, k, rate=1.0, seed=0, key=KEY, timeout=PATIENCE) for k, own in enumerate(vectors)]
    yield workers
    for worker in workers:
        worker.close()


def test_a_late_worker_connects_to_higher_ranks(pair):
    pair[0].meet({1: (HOST, pair[1].connect(HOST))}, late=True)
    assert not pair[0].missing({1}, PATIENCE)
    assert not pair[1].missing({0}, PATIENCE)


def test_a_client_for_means_of_one_array(pair, caplog):
    def received(rank):
        with pair[rank].changed:
            assert pair[rank].changed.wait_for(lambda: clients[rank].mean, PATIENCE)
        ranks, distance, array = clients[rank].mean
        return ranks, distance, array.tolist()

    port = server.start(2, HOST, KEY)
    with contextlib.ExitStack() as stack:
        clients = [Client(rendezvous.connect(HOST, port, KEY, own.rank), own, lambda: np.full(2, 8.0)) for own in pair]
        for client in clients:
            stack.callback(client.close)
            stack.callback(client.leave)
            client.report(1, 1.0)
        for worker in pair:  # the reply shows that the service knows the worker
            with worker.changed:
                assert worker.changed.wait_for(lambda own=worker: own.vectors.unit == 1.0, PATIENCE)
        for rank, client in enumerate(clients):
            client.ask("share", np.full(2, 2.0 * rank), 2, PATIENCE)
        assert received(0) == received(1) == ([0, 1], 2.0, [1.0, 1.0])
        clients[0].ask("ask", np.zeros(2), 2, PATIENCE)
        assert received(0) == ([0, 1], 32.0, [4.0, 4.0])
        clients[0].notice_missing({1}, 5.0)
    assert "without workers 1" in caplog.text


def test_a_watch_refuses_new_parameters():
    model = nn.Linear(2, 2)
    model.bias.requires_grad_(False)
    watch = Watch(model, torch.optim.SGD([model.weight], lr=0.1), [model.weight])
    watch.check()
    model.bias.requires_grad_(True)
    with pytest.raises(SettingError, match="must be those that it had"):
        watch.check()


def test_the_services_mean_of_arrays():
    from unlocked.gossip.distributed.server import Mean

    mean = Mean(wanted=None, length=1)
    for rank, values in enumerate([[1.0, 0.0], [3.0, 8.0], [np.nan, 0.0]]):
        mean.add(rank, array=np.array(values))
    assert (mean.ranks, mean.mean.tolist(), mean.spread) == ([0, 1], [2.0, 4.0], 2.0)


def test_a_guest_agrees_without_a_model():
    from unlocked.gossip.distributed.start import Guest

    guest = object.__new__(Guest)
    guest._length = 3
    guest.agree(_model=None, parameters=[torch.zeros(3)], _settings=None)
    with pytest.raises(ValueError, match="which trains 3"):
        guest.agree(None, [torch.zeros(2)], None)

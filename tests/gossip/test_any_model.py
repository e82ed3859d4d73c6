"""Tests that `AsyncGossip` trains and averages whatever a torch optimiser trains, with buffers of any kind."""

from pathlib import Path

import numpy as np
import pytest
import strangers
import torch
from gossiping import run

from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed.parameters import ModelVectors
from unlocked.gossip.momentum import Constants


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize("direct", [False, True])
@pytest.mark.parametrize("name", strangers.TRAININGS)
def test_alone_any_model_trains_as_without_gossip(name: str, direct: bool) -> None:
    ends = []
    for gossips in (True, False):
        torch.manual_seed(0)
        model, optimizer, loss = strangers.TRAININGS[name]()
        gossip = AsyncGossip(model, optimizer) if gossips else None
        for _ in range(4):
            optimizer.zero_grad()
            loss().backward()
            if direct or gossip is None:
                optimizer.step()
            if gossip is not None:
                gossip.step()
        if gossip is not None:
            torch.testing.assert_close(gossip.mean(), model.state_dict(), rtol=0, atol=0)
            gossip.average_()
            gossip.close()
        ends.append(strangers.numbers(optimizer))
    assert ends[0] == ends[1]


def test_all_that_is_trained_is_averaged(tmp_path: Path) -> None:
    first, second = run(tmp_path, 2, strangers.train_all)
    for name in strangers.TRAININGS:
        (start, before, workers, after) = first[name]
        (other_start, other_before, _, other_after) = second[name]
        assert (start, workers, after) == (other_start, 2, other_after), name
        assert before != other_before, name
        assert np.isfinite(after).all(), name
        assert np.mean(np.array(after) != np.array(start)) > 0.8, name


@pytest.mark.parametrize("far", [False, True])
def test_workers_unfreeze_a_weight_at_different_times(tmp_path: Path, far: bool) -> None:
    first, second = run(tmp_path, 2, strangers.unfreeze, far)
    assert first == second
    assert (first["workers"], first["failed"], len(first["values"])) == (2, {}, 5)
    assert max(first["values"]) < 0


@pytest.mark.parametrize("constants", [Constants(0.3, 0.5, 1.0), Constants.baseline()])
def test_what_a_narrow_weight_cannot_hold_stays_in_x(constants: Constants) -> None:
    """Averagings too small for bfloat16 add up until the model shows them, so the workers' sum loses nothing."""
    narrow = torch.ones(2, dtype=torch.bfloat16)
    wide = torch.ones(2)
    worker = ModelVectors([narrow, wide], constants)
    for _ in range(64):
        worker.average(torch.zeros(4), torch.full((4,), 2**-10))
        for _ in range(2):
            worker.step()
            worker.copy_to_model()
    assert worker.x.tolist() == [1 + 2**-5] * 4 == narrow.tolist() + wide.tolist()


def test_buffers_and_frozen_weights_end_equal_or_are_named(tmp_path: Path) -> None:
    """Numbers get their mean, integers and flags the first worker's value. A cache stays, together with its length."""
    results = run(tmp_path, 2, strangers.keep_buffers)
    equal = {
        "weight": [[0.5]],
        "plain.positions": [0, 0],
        "plain.short": [0],
        "plain.inferred": [1.0],
        "plain.flag": [True, False],
        "plain.count": 2**60 + 1,
        "plain.phase": [1j],
        "plain.broken": [3.0],
        "plain.empty": [],
    }
    for rank, result in enumerate(results):
        own = {"cache.table": [0.0] * (2 + rank), "cache.length": 2 + rank, **({"lazy.seen": [1.0]} if rank else {})}
        assert result["values"] == equal | own | {"graph.edges": ((1 + rank) * np.eye(2)).tolist()}
        assert (result["started"], result["mean"], result["workers"]) == ([0, 0, 0], 0.5, [2, 2])
        assert len(result["said"]) == 2 - rank  # rank 0 has named the cache at the start, too
        assert "different values of cache.length, cache.table, graph.edges, lazy.seen: " in result["said"][-1]


def test_an_error_in_the_service_ends_it_with_a_message(tmp_path: Path) -> None:
    """All workers learn the reason, also one that waits for a mean, and train on."""
    for result in run(tmp_path, 2, strangers.upset_the_service):
        assert "TypeError" in result["error"]
        assert result["left"] == 0
        assert result["state"].startswith("the gossip service has failed: TypeError")


@pytest.mark.long
def test_lora_on_a_pretrained_model(tmp_path: Path) -> None:
    """Two workers fine-tune DistilBERT, and their mean classifies sentences that neither has seen."""
    first, second = run(tmp_path, 2, strangers.fine_tune, seconds=800)
    assert first["types"] == ["torch.bfloat16", "torch.float32"]
    assert first["sums"] == second["sums"]
    for result in (first, second):
        assert (result["workers"], result["predicted"]) == (2, [0, 1, 0, 1])
        assert result["averagings"] > 0
        assert result["losses"][-1] < result["losses"][0] / 2

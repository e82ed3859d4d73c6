"""Tests gossip on links that take time: the time of a rule's messages, the graph that is left, and the revisions."""

import dataclasses

import numpy as np
import pytest
import torch

from scales import read_plan
from unlocked import registry, revision
from unlocked.gossip import rules
from unlocked.papers.acid import rule_training, settings
from unlocked.training import runner
from unlocked.vision import models, networks

BYTES = 4 * 8970  # of the parameters of the tiny run's net
SLOW = {"pairing": "availability", "clock.law": "gamma", "clock.gradient_seconds": 0.1, "clock.bandwidth": BYTES / 0.4}


class Growing(rules.Rule):
    """Sends `step` more entries with every message."""

    def __init__(self, x, graph, rate, rank, first=100, step=0):
        self.x, self.count, self.step = x, first - step, step

    def send(self):
        self.count += self.step
        return self.x[: self.count]

    def receive(self, message):
        self.x[: len(message)].lerp_(message, 0.5)


@pytest.fixture(autouse=True)
def _register(monkeypatch):
    for name, rule in (("growing", Growing), ("own_acid", rules.Acid)):
        monkeypatch.setitem(rules.RULES, name, rule)
        monkeypatch.setitem(registry.ORIGINS, ("gossip rule", name), __file__)


@pytest.fixture
def train(tiny_run, data_of):
    def build_and_train(changes, spans=None):
        run = tiny_run({"optim.epochs": 1, "optim.batch_size": 8, "evaluation.points": 2} | SLOW | changes)
        training = runner.build_training(run, data_of(run))
        for span in range(training.spans if spans is None else spans):
            assert len([*training.advance(span, 0)]) == training.length(span)
        return training

    return build_and_train


@pytest.mark.parametrize("changes", [{}, {"wait": True, "schedule_count": "global"}, {"clock.bandwidth": 1e7}])
def test_a_rule_that_sends_all_equals_the_engine(changes, train):
    engine, rule = (train(changes | {"method": name}) for name in ("acid", "own_acid"))
    assert rule.counts() == engine.counts()
    assert rule.engine.last.tolist() == engine.engine.last.tolist()
    torch.testing.assert_close(rule.engine.x, engine.engine.x, rtol=0, atol=0)


@pytest.mark.parametrize(("first", "step"), [(8000, 0), (4000, 0), (3000, 100)])
def test_workers_that_wait_take_the_time_of_their_bytes(first, step, train):
    training = train({"method": "growing", "options.first": first, "options.step": step, "wait": True})
    *_, sent = training.counts()["traffic"][-1]
    assert 0.1 * training.engine.last.max() == pytest.approx(sent / 4 / SLOW["clock.bandwidth"], rel=0.05)


def test_workers_that_do_not_wait_average_as_often_as_their_bytes_allow(train):
    large, small = (train({"method": "growing", "options.first": first}) for first in (8970, 4485))
    assert large.engine.last.max() == small.engine.last.max()
    rates = [2 * training.counts()["communications"] / training.counts()["gradients"] for training in (large, small)]
    assert rates == pytest.approx([1 / 4, 1 / 2], rel=0.15)


def test_the_momentum_follows_the_rate_that_the_link_allows(train):
    slow, free = train({}, 0), train({"rate": 0.25, "clock.bandwidth": None}, 0)
    assert dataclasses.astuple(slow.engine.constants) == pytest.approx(dataclasses.astuple(free.engine.constants))


def test_messages_of_changing_size_survive_a_checkpoint(train, tmp_path):
    changes = {"method": "growing", "options.first": 2000, "options.step": 150, "wait": True}
    whole, paused, resumed = train(changes), train(changes, 1), train(changes, 0)
    list(zip(range(7), paused.advance(1, 0), strict=False))
    torch.save(paused.state(), tmp_path / "state")
    resumed.restore(torch.load(tmp_path / "state"))
    list(resumed.advance(1, 7))
    assert resumed.counts() == whole.counts()
    assert resumed.engine.last.tolist() == whole.engine.last.tolist()
    assert torch.equal(resumed.engine.x, whole.engine.x)


@dataclasses.dataclass(slots=True)
class Quantised:
    levels: np.ndarray
    scale: float


@pytest.mark.parametrize(
    ("message", "size"),
    [
        (None, 0),
        ({"values": torch.ones(100)[:3].half(), "indices": [1, 2, 3]}, 6 + 24),
        (torch.tensor([0.0, 1, 0, 2]).to_sparse(), 2 * (8 + 4)),
        ((Quantised(np.ones(5, np.int8), 0.5), b"abc"), 5 + 8 + 3),
    ],
)
def test_the_bytes_of_a_message(message, size):
    assert rule_training._count_bytes(message) == size


@pytest.mark.parametrize(
    ("changes", "is_changed"),
    [
        ({"method": "baseline"}, True),
        ({"method": "baseline", "in_turn": True}, False),
        ({"method": "baseline", "clock.bandwidth": None, "clock.latency": 0.1}, True),
        ({"method": "acid", "in_turn": True}, True),
        ({"method": "acid", "clock.bandwidth": 1e7}, False),
        ({"method": "growing", "clock.bandwidth": 1e7}, True),
        ({"method": "growing", "clock.bandwidth": None}, False),
    ],
)
def test_only_runs_that_a_link_limits_have_a_new_revision(changes, is_changed, tiny_run):
    assert bool(revision.count_changes(tiny_run(SLOW | changes))) == is_changed


@pytest.mark.parametrize("scale", ["quick", "photographs", "paper"])
def test_no_link_changes_a_run_of_the_papers(scale):
    slow = [run for run in read_plan(scale).possible_runs.values() if getattr(run, "may_have_slow_link", False)]
    assert all(run.in_turn and run.method == "baseline" for run in slow)


@pytest.mark.parametrize("name", ["mlp", "conv", "resnet18"])
def test_the_estimate_of_a_slow_link_has_margin(name):
    shape = {"classes": 10, "channels": 3, "size": 8, "width": 0.0625}
    parameters = sum(map(torch.numel, models.build(name, **shape).parameters()))
    assert parameters <= settings.ESTIMATE_MARGIN * networks.cost(name, **shape).parameters

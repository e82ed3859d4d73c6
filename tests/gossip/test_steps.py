"""Tests how `AsyncGossip`, alone in one process, follows changes of the model and different kinds of training loops."""

import copy
import io
import math
from collections.abc import Callable
from typing import Any

import pytest
import torch
import torch.distributed as dist
from torch import nn

from unlocked.errors import SettingError
from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed import parameters
from unlocked.gossip.distributed.parameters import ModelVectors
from unlocked.gossip.distributed.steps import unwrap_model
from unlocked.gossip.momentum import Constants

ACID = Constants(0.3, 0.5, 1.0)
pytestmark = pytest.mark.usefixtures("alone")


def network() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 8), nn.ReLU(), nn.Linear(8, 2))


def backward(model: nn.Module, seed: int = 0) -> torch.Tensor:
    model.zero_grad()
    loss = model(torch.randn(16, 4, generator=torch.Generator().manual_seed(seed))).square().mean()
    loss.backward()
    return loss


def flat(model: nn.Module) -> torch.Tensor:
    return torch.cat([p.detach().flatten() for p in model.parameters()]).clone()


def step_after_change(worker: ModelVectors) -> None:
    """Make a step as `AsyncGossip` does: loads and edits come first."""
    if worker.needs_comparison():
        worker.accept(worker.find_change())
    worker.step()


def loaded(model: nn.Module) -> None:
    model.load_state_dict({name: value + 1 for name, value in model.state_dict().items()})


def swapped(model: nn.Module) -> None:
    """Load averaged weights, as for an evaluation, then restore the original ones."""
    kept = copy.deepcopy(model.state_dict())
    loaded(model)
    model.load_state_dict(kept)


def stepped(model: nn.Module) -> None:
    """Make a step of another optimiser, which trains a part of the model."""
    backward(model)
    torch.optim.Adam(model[2].parameters(), lr=0.1).step()


CHANGES: dict[str, Callable[[nn.Module], Any]] = {
    "nothing": lambda model: None,
    "a checkpoint": loaded,
    "averaged weights and back": swapped,
    "another optimiser": stepped,
    "a layer drawn anew": lambda model: model[2].reset_parameters(),
    "through .data": lambda model: model[0].weight.data.mul_(2),
    "other .data": lambda model: setattr(model[0].weight, "data", torch.ones(8, 4)),
    "clipped": lambda model: [p.detach().clamp_(-0.1, 0.1) for p in model.parameters()],
    "frozen": lambda model: model[0].requires_grad_(False),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_alone_all_is_as_without_gossip(kind: str) -> None:
    """A single worker trains as without gossip, to the last bit, whatever the loop does to its model."""
    ends = []
    for gossips in (True, False):
        model = network()
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
        gossip = AsyncGossip(model, optimizer) if gossips else None
        for step in range(6):
            backward(model, step)
            (gossip or optimizer).step()
            if step == 3:
                CHANGES[kind](model)
        if gossip is not None:
            assert gossip.average_() == 1
            gossip.close()
        ends.append(flat(model))
    assert torch.equal(*ends)


@pytest.mark.parametrize("constants", [ACID, Constants.baseline()])
@pytest.mark.parametrize("kind", CHANGES)
def test_x_moves_as_the_model_does(kind: str, constants: Constants) -> None:
    """A large change replaces x and x̃; others shift them, and so keep an averaging that was made meanwhile."""
    model = network()
    worker = ModelVectors([*model.parameters()], constants)
    sent = worker.x.clone()
    worker.average(sent, sent + 0.5)
    x = worker.x.clone()
    x_tilde = worker.x_tilde.clone()
    before = flat(model)
    CHANGES[kind](model)
    moved = flat(model) - before
    step_after_change(worker)
    is_loaded = torch.cat([part.any().expand_as(part) for part in moved.split([32, 8, 16, 2])]) & bool(
        worker.weights_version
    )
    assert bool(worker.weights_version) == (moved.norm() > 0.1 * before.norm() and ".data" not in kind)
    torch.testing.assert_close(worker.x, torch.where(is_loaded, flat(model), x + moved))
    torch.testing.assert_close(worker.x_tilde, torch.where(is_loaded, flat(model), x_tilde + moved))
    worker.copy_to_model()
    torch.testing.assert_close(flat(model), worker.x, rtol=0, atol=0)
    assert not worker.has_moved()


@pytest.mark.parametrize("shared", [False, True])
def test_long_vectors_give_the_same_bits(monkeypatch: pytest.MonkeyPatch, shared: bool) -> None:
    """They are updated part by part together with the model, also between chunks that were averaged alone."""
    ends = []
    for cached in (1000, 7):
        monkeypatch.setattr("unlocked.gossip.distributed.vectors.CACHE_ENTRIES", cached)
        monkeypatch.setattr(parameters, "FUSED_LENGTH", cached)
        torch.manual_seed(0)
        weights = [torch.randn(3, 5).t(), torch.empty(0), torch.randn(()), torch.randn(4, 6)]
        weights += [weights[0].t()] * shared
        worker = ModelVectors(weights, ACID)
        assert bool(worker._list_flat_parameters()) == (cached == 7 and not shared)
        for span in (slice(10, 20), slice(30, len(worker.x))):
            worker.shift(span, *torch.randn(2, span.stop - span.start))
            for weight in weights:
                weight.mul_(1.5)
            worker.step()
            worker.copy_to_model()
        ends.append([own.tolist() for own in (*weights, worker.x, worker.x_tilde, worker.read)])
    assert ends[0] == ends[1]


def test_replaced_weights_get_a_new_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaced weights get a new version, which expires after a while.

    A loop that changes its model at every step gets only one.
    """
    model = network()
    worker = ModelVectors([*model.parameters()], ACID)
    versions = []
    for change in ("nothing", "clipped", "a layer drawn anew", "a checkpoint", "nothing", "a checkpoint"):
        CHANGES[change](model)
        step_after_change(worker)
        worker.copy_to_model()
        versions.append(worker.weights_version)
    assert versions == [0, 1, 1, 1, 1, 2]
    monkeypatch.setattr(parameters, "VERSION_SECONDS", 0.0)
    assert worker.weights_version == 0


def test_a_diverged_worker_spoils_nobody_and_can_start_anew() -> None:
    """An averaging with a worker whose weights are nan does not change the peer.

    After the worker has loaded a checkpoint, its x and x̃ are exactly the checkpoint's weights.
    """
    model = network()
    good = network().state_dict()
    worker = ModelVectors([*model.parameters()], ACID)
    peer = ModelVectors([*network().parameters()], ACID)
    model[0].weight.detach().fill_(math.nan)
    worker.step()
    sent = worker.x.clone()
    back = torch.empty_like(worker.x)
    peer.answer(sent, back)
    worker.average(sent, back)
    assert peer.x.isfinite().all()
    worker.copy_to_model()
    model.load_state_dict(good)
    step_after_change(worker)
    assert torch.equal(worker.x, flat(model))
    assert torch.equal(worker.x_tilde, flat(model))


# Loops


LOOPS: dict[str, Callable[[Any, AsyncGossip], Any]] = {
    "by habit": lambda optimizer, _: optimizer.step(),
    "both": lambda optimizer, gossip: [optimizer.step(), gossip.step()],
    "both, no gradients between": lambda optimizer, gossip: [optimizer.step(), optimizer.zero_grad(), gossip.step()],
    "both, gradients zeroed between": lambda optimizer, gossip: [
        optimizer.step(),
        optimizer.zero_grad(set_to_none=False),
        gossip.step(),
    ],
    "by a function": lambda optimizer, gossip: gossip.step(lambda: optimizer.step()),
}


@pytest.mark.parametrize("loop", LOOPS)
def test_a_step_is_one_step(loop: str) -> None:
    """Each step counts once, whether it is made by the optimiser, by `gossip.step` or by a call of both."""
    model = network()
    like = network()
    optimizer, plain = (torch.optim.Adam(m.parameters(), lr=0.01) for m in (model, like))
    with AsyncGossip(model, optimizer) as gossip:
        for number in range(5):
            backward(model, number)
            LOOPS[loop](optimizer, gossip)
            backward(like, number)
            plain.step()
        assert gossip.statistics()["steps"] == 5
    assert torch.equal(flat(model), flat(like))
    optimizer.step()  # gossip no longer follows the optimiser
    assert gossip.statistics()["steps"] == 5


def test_the_newest_gossip_counts() -> None:
    """A new `AsyncGossip` takes the optimiser over from an older one that was not closed."""
    model = network()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    older, newer = (AsyncGossip(model, optimizer) for _ in range(2))
    backward(model)
    optimizer.step()
    assert [one.statistics()["steps"] for one in (older, newer)] == [0, 1]
    older.close()
    newer.close()


def test_a_closure_is_the_optimisers() -> None:
    """`gossip.step(closure)` is refused, because it would train nothing: a closure belongs in the optimiser's step.

    A function that makes no step and returns None is accepted, as gradient scalers skip some steps.
    """
    model = network()
    with AsyncGossip(model, torch.optim.LBFGS(model.parameters(), max_iter=3)) as gossip:
        with pytest.raises(SettingError, match=r"step_fn = 'backward': .*optimizer.step\(closure\)"):
            gossip.step(lambda: None) or gossip.step(backward_of(model))
        first = gossip.step(lambda: gossip._steps._optimizer.step(backward_of(model)))
        assert backward(model) < first
        with pytest.raises(SettingError, match=r"step_fn = 0\.5"):
            gossip.step(0.5)  # type: ignore[arg-type]


def backward_of(model: nn.Module) -> Callable[[], torch.Tensor]:
    def backward_() -> torch.Tensor:
        return backward(model)

    backward_.__name__ = "backward"
    return backward_


def assign(model: nn.Module) -> None:
    model.load_state_dict({name: value.clone() for name, value in model.state_dict().items()}, assign=True)


GROWTH: dict[str, Callable[[Any, Any], Any]] = {
    "unfrozen": lambda model, _: model[0].requires_grad_(True),
    "a new layer": lambda model, optimizer: optimizer.add_param_group(
        {"params": model.append(nn.Linear(2, 2))[3].parameters()}
    ),
    "a replaced layer": lambda model, _: model.__setitem__(2, nn.Linear(8, 2)),
    "assigned": lambda model, _: assign(model),
    "outside": lambda _, optimizer: optimizer.add_param_group({"params": [nn.Parameter(torch.zeros(3).double())]}),
}


@pytest.mark.parametrize("kind", GROWTH)
def test_new_parameters_are_followed(kind: str) -> None:
    """A single worker trains as without gossip, and its state covers all that needs a gradient."""
    ends = []
    for gossips in (False, True):
        model = network()
        model[0].requires_grad_(False)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        gossip = AsyncGossip(model, optimizer) if gossips else None
        for step in range(4):
            backward(model, step)
            optimizer.step()
            if step == 1:
                GROWTH[kind](model, optimizer)
        ends.append(flat(model))
    assert torch.equal(*ends)
    assert len(gossip.state_dict()["x"]) == sum(p.numel() for p in parameters.list_trained(model, optimizer)) > 18
    gossip.close()


def test_growing_keeps_the_vectors() -> None:
    old = torch.ones(2)
    new = torch.full((1,), 5.0)
    worker = ModelVectors([old], ACID)
    worker.average(torch.zeros(2), torch.ones(2))
    worker.grow([new, old])
    assert (worker.x.tolist(), worker.x_tilde.tolist()) == ([5.0, 1.5, 1.5], [5.0, 2.0, 2.0])
    worker.step()
    worker.copy_to_model()
    assert new.tolist() + old.tolist() == [5.0, 1.5, 1.5]


@pytest.mark.parametrize(
    ("change", "word"),
    [
        (GROWTH["unfrozen"], "must stay the same with `outer`, `within` or FSDP: before .* average_.* and close"),
        (lambda model, _: model.bfloat16(), "must stay where AsyncGossip found them"),
    ],
)
@pytest.mark.parametrize("by", [AsyncGossip.step, lambda gossip: gossip._steps._optimizer.step()])
def test_refuses_to_train_something_else(change: Any, word: str, by: Any) -> None:
    """A change that gossip cannot follow is refused at the next step, before the model has moved.

    This holds for steps of the gossip and of the optimiser.
    """
    model = network()
    model[0].requires_grad_(False)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    with AsyncGossip(model, optimizer, outer=lambda x: torch.optim.SGD(x, lr=1.0)) as gossip:
        backward(model)
        gossip.step()
        change(model, optimizer)
        before = flat(model)
        with pytest.raises(SettingError, match=word):
            by(gossip)
        assert torch.equal(before, flat(model))


def test_refuses_distributed_data_parallel() -> None:
    """DistributedDataParallel is refused as the model and when it is used around the model.

    A wrapper that exists but is not used is allowed.
    """
    model = network()
    parallel = nn.parallel.DistributedDataParallel(model)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    with pytest.raises(SettingError, match="model = 'DistributedDataParallel': must be the module inside"):
        AsyncGossip(parallel, optimizer)
    with AsyncGossip(model, optimizer) as gossip:
        for _ in range(2):
            backward(model)
            gossip.step()
        with pytest.raises(SettingError, match="DistributedDataParallel"):
            backward(parallel)
    backward(parallel)


def test_what_else_waits_for_all(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    """FSDP's old wrapper is refused, because shards of one model would be averaged; SyncBatchNorm causes a warning."""
    wrapper = type("FullyShardedDataParallel", (nn.Sequential,), {})
    with pytest.raises(SettingError, match="must be cut up by torch's fully_shard"):
        unwrap_model(wrapper(network()), None)
    monkeypatch.setattr(dist, "get_world_size", lambda: 2)
    unwrap_model(nn.Sequential(nn.SyncBatchNorm(3)), None)
    assert "SyncBatchNorm waits for all ranks" in caplog.text


def test_a_part_is_saved_in_its_own_size() -> None:
    """The saved state of a part of the model has the same size before, during and after gossip.

    While it gossips, the whole model can be copied and pickled.
    """
    model = nn.Sequential(nn.Linear(50, 500), nn.Linear(500, 2))
    sizes = []

    def save() -> None:
        torch.save(model[1].state_dict(), file := io.BytesIO())
        sizes.append(len(file.getvalue()))

    save()
    with AsyncGossip(model, torch.optim.SGD(model.parameters(), lr=0.1)):
        save()
        torch.save(copy.deepcopy(model), file := io.BytesIO())
    save()
    assert len({*sizes}) == 1
    file.seek(0)
    assert torch.equal(flat(torch.load(file, weights_only=False)), flat(model))


def test_what_was_stored() -> None:
    """A state of the first format, which has no version, can be loaded; one of a later release is refused."""
    model = network()
    stored = network()
    loaded(stored)
    counts = {"steps": 7, "timed": 6, "seconds": 0.6, "owed": 1}
    state = {
        "x": flat(stored),
        "x_tilde": flat(stored),
        "age": 0.1,
        "counts": counts,
        "peers": {"asked": {1: 3}, "answered": {}},
    }
    with AsyncGossip(model, torch.optim.SGD(model.parameters(), lr=0.1)) as gossip:
        gossip.load_state_dict(state)
        assert torch.equal(flat(model), flat(stored))
        assert (gossip.statistics()["steps"], gossip.statistics()["averagings"]) == (7, 3)
        again = gossip.state_dict()
        assert again["version"] == 2
        with pytest.raises(SettingError, match="version = 3: comes from a later release"):
            gossip.load_state_dict(again | {"version": 3})
        with pytest.raises(SettingError, match="must be those of this model"):
            gossip.load_state_dict(again | {"x": torch.zeros(3)})
        with pytest.raises(SettingError, match=r"state = '0\.weight, 0\.bias, 2\.weight': must be what"):
            gossip.load_state_dict(model.state_dict())


def test_a_workers_own_statistics_come_back() -> None:
    """A state restores the worker's own BatchNorm statistics; without it all workers start with those of rank 0.

    A buffer that is not part of state dicts stays as it is.
    """
    models = [nn.Sequential(nn.BatchNorm1d(4), network()) for _ in range(2)]
    first, second = (AsyncGossip(model, torch.optim.SGD(model.parameters(), lr=0.1)) for model in models)
    for length, model in enumerate(models):
        model.register_buffer("mask", torch.zeros(length), persistent=False)
    backward(models[0])
    first.step()
    second.load_state_dict(first.state_dict())
    assert models[0][0].running_mean.any()
    assert torch.equal(models[0][0].running_mean, models[1][0].running_mean)
    for gossip in (first, second):
        gossip.close()


def test_a_logger_gets_numbers() -> None:
    model = network()
    heard = []
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    with AsyncGossip(model, optimizer, log=heard.append, log_every=2):
        for _ in range(5):
            backward(model)
            optimizer.step()
    assert [numbers["steps"] for numbers in heard] == [2, 4]
    assert {"averagings", "consensus_distance", "peer_distance"} <= heard[0].keys()


def test_an_outer_optimiser_moves_x() -> None:
    """With `every=3` the outer optimiser moves x every third step, by how far the model has moved since.

    Saving and loading a state in between changes nothing.
    """
    model = network()
    like = network()
    optimizer, plain = (torch.optim.SGD(m.parameters(), lr=0.1) for m in (model, like))
    lead = nn.Parameter(flat(like))
    options = {"lr": 0.7, "momentum": 0.9, "nesterov": True}
    outer = torch.optim.SGD([lead], **options)
    state = None
    for half in range(2):
        with AsyncGossip(model, optimizer, every=3, outer=lambda p: torch.optim.SGD(p, **options)) as gossip:
            if state is not None:
                gossip.load_state_dict(state)
            for step in range(4 + half):
                backward(model, 4 * half + step)
                gossip.step()
            state = gossip.state_dict()
    for step in range(9):
        backward(like, step)
        plain.step()
        if step % 3 == 2:
            lead.grad = lead.data - flat(like)
            outer.step()
            nn.utils.vector_to_parameters(lead.detach().clone(), like.parameters())
    torch.testing.assert_close(flat(model), flat(like))


def test_refuses_no_steps_and_no_maker_of_an_optimiser() -> None:
    model = network()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    with pytest.raises(SettingError, match="every = 0: must be a whole number"):
        AsyncGossip(model, optimizer, every=0)
    with pytest.raises(SettingError, match="outer = 'SGD': must be a function that makes one"):
        AsyncGossip(model, optimizer, every=2, outer=optimizer)

"""Tests that `AsyncGossip` averages under any optimiser, however it is stepped, or else says that it cannot."""

import copy
import io
from functools import partial

import pytest
import torch
import torch.distributed as dist
from gossiping import run
from torch import nn
from torch.testing import assert_close

from unlocked.errors import SettingError
from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed.steps import MAX_OTHER_STEPS

OPTIMISERS = [
    name
    for name, kind in sorted(vars(torch.optim).items())
    if isinstance(kind, type) and issubclass(kind, torch.optim.Optimizer) and kind is not torch.optim.Optimizer
]
pytestmark = pytest.mark.usefixtures("alone")
STEPS = 10
REGULAR = {"rate": 2.0, "schedule": "regular", "wait": True}  # each step makes one averaging due, and none is dropped


class Loop:
    """A table of weights that each worker pulls towards its own rank. The `step_*` methods are ways to train it."""

    def __init__(self, kind, rank=0, **options):
        torch.manual_seed(0)
        self.rank = rank
        self.kind = kind
        self.model = nn.Embedding(4, 6, sparse=kind is torch.optim.SparseAdam)
        self.optimizer = self.make_optimizer()
        self.replacement = self.make_optimizer()
        self.scaler = torch.amp.GradScaler("cpu", init_scale=4.0)
        self.gossip = AsyncGossip(self.model, self.optimizer, **options)

    def make_optimizer(self):
        return self.kind(self.model.parameters(), lr=0.05)

    def backward(self, scale=lambda loss: loss):
        self.model.zero_grad()
        loss = (self.model(torch.arange(4)) - self.rank).square().sum()
        scale(loss).backward()
        return loss

    def update(self, optimizer):
        return optimizer.step(self.backward) if self.kind is torch.optim.LBFGS else optimizer.step()

    def step_directly(self):
        self.backward()
        self.update(self.optimizer)

    def step_by_gossip(self):
        self.backward()
        self.gossip.step(partial(self.update, self.optimizer) if self.kind is torch.optim.LBFGS else None)

    def step_by_both(self):
        self.step_directly()
        self.gossip.step()

    def step_with_closure(self):
        self.optimizer.step(self.backward)

    def step_with_closure_by_gossip(self):
        self.gossip.step(lambda: self.optimizer.step(self.backward))

    def step_with_scaler(self):
        if self.kind is torch.optim.LBFGS:  # which torch's scaler does not support
            return self.step_directly()
        self.backward(self.scaler.scale)
        self.scaler.step(self.optimizer)
        return self.scaler.update()

    def step_replacement(self):
        self.backward()
        self.update(self.replacement)

    def step_new_optimizer(self):
        self.backward()
        self.update(self.make_optimizer())

    def step_sharply(self):
        """Step another optimiser with the gradient of perturbed weights, as in a sharpness-aware method."""
        self.backward()
        ascent = 0.01 * self.model.weight.grad.to_dense()
        self.model.weight.detach().add_(ascent)
        self.backward()
        self.model.weight.detach().sub_(ascent)
        self.update(self.replacement)


WAYS = [name for name in vars(Loop) if name.startswith("step_")]
LATE = ("step_replacement", "step_new_optimizer", "step_sharply")  # followed once they have taken over


def train(loop, step, steps=STEPS):
    """Return how many steps gossip counts meanwhile, and how many averagings this worker starts and completes."""
    gossip = loop.gossip
    steps_before = gossip.statistics()["steps"]
    averagings_before = gossip._averaging.asked.total()
    for _ in range(steps):
        step()
    assert gossip._wait(lambda: not gossip.statistics()["owed"], 100)
    return gossip.statistics()["steps"] - steps_before, gossip._averaging.asked.total() - averagings_before


def begin_together(loop):
    """Make steps until both workers take part in averagings, and none is due."""
    for _ in range(2):
        loop.step_directly()
        dist.barrier()
    train(loop, loop.step_directly, 1)


def step_in_all_ways(rank):
    counts = {}
    for name in OPTIMISERS:
        loop = Loop(getattr(torch.optim, name), rank, **REGULAR)
        with loop.gossip:
            begin_together(loop)
            for way in WAYS:
                train(loop, loop.step_directly, 1)  # ends the turn of any other optimiser
                counts[name, way] = train(loop, getattr(loop, way), 2 + MAX_OTHER_STEPS * (way in LATE))
            assert not loop.gossip.state_dict()["copies"]
            dist.barrier()  # or a worker that has ended would refuse the other's averagings
            assert loop.gossip.average_() == 2
    return counts


def test_every_optimiser_of_torch_averages_in_each_way_of_stepping(tmp_path):
    for counts in run(tmp_path, 2, step_in_all_ways):
        assert len(counts) == len(OPTIMISERS) * len(WAYS) > 100
        assert counts == dict.fromkeys(counts, (2, 2))


def step_compiled(rank, names, backend):
    """Only rank 0 compiles, as that takes long."""
    compile_ = (lambda function: function) if rank else partial(torch.compile, backend=backend)
    counts = {}
    for name in names:
        torch.compiler.reset()
        loop = Loop(getattr(torch.optim, name), rank, **REGULAR)

        def whole_step(loop=loop):
            loop.gossip.refresh_()
            loop.step_by_gossip()

        update = compile_(partial(loop.update, loop.optimizer))
        with loop.gossip:
            begin_together(loop)
            counts[name, "update"] = train(loop, lambda loop=loop, update=update: (loop.backward(), update()))
            counts[name, "whole"] = train(loop, compile_(whole_step))
            dist.barrier()  # or a worker that has ended would refuse the other's averagings
            assert loop.gossip.average_() == 2
    return counts


@pytest.mark.parametrize(
    ("names", "backend"), [(["SGD"], "eager"), pytest.param(OPTIMISERS, "aot_eager", marks=pytest.mark.long)]
)
def test_compiled_steps_average(tmp_path, names, backend):
    for counts in run(tmp_path, 2, step_compiled, names, backend):
        assert len(counts) == 2 * len(names)
        assert counts == dict.fromkeys(counts, (STEPS, STEPS))


# Updates that are not the given optimiser's


@pytest.fixture
def loop():
    loop = Loop(torch.optim.SGD)
    with loop.gossip:
        yield loop


def update_by_hand(loop):
    (gradient,) = torch.autograd.grad(loop.model.weight.square().sum(), loop.model.weight)
    loop.model.weight.data -= 0.01 * gradient


@pytest.mark.parametrize("steps_before", [0, 3])
def test_updates_by_hand_raise_unless_gossip_makes_them(loop, steps_before):
    train(loop, loop.step_directly, steps_before)
    with pytest.raises(SettingError, match=r"gossip\.step\(update\)"):
        train(loop, partial(update_by_hand, loop))
    assert train(loop, lambda: loop.gossip.step(partial(update_by_hand, loop)), 20)[0] == 20


@pytest.mark.parametrize("habit", ["accumulation", "perturbation", "checkpoints", "refresh"])
def test_many_gradients_without_an_update_are_no_error(loop, habit):
    weight = loop.model.weight.detach()
    for _ in range(20):
        loop.backward()
        if habit == "perturbation":
            weight += (noise := 0.1 * torch.randn_like(weight))
            loop.backward()
            weight -= noise
        elif habit == "checkpoints":
            loop.model.load_state_dict({"weight": torch.randn_like(weight)})
        elif habit == "refresh":
            loop.gossip._vectors.average(*torch.randn(2, weight.numel()))
            loop.gossip.refresh_()
    assert train(loop, loop.step_directly, 1)[0] == 1


def test_a_critics_steps_are_part_of_the_next_step(loop):
    def step():
        train(loop, loop.step_replacement, MAX_OTHER_STEPS)
        loop.step_directly()

    assert train(loop, step, 3)[0] == 3


def test_the_last_of_several_new_optimisers_ends_a_step():
    """They train parameters that the model did not have at the start."""
    model = nn.ParameterList([torch.ones(1)])
    with AsyncGossip(model, torch.optim.SGD(model.parameters())) as gossip:
        model.extend([torch.ones(2), torch.ones(3)])
        first, last = (torch.optim.SGD([p]) for p in model[1:])
        for step in range(1, STEPS + 1):
            sum(p.sum() for p in model).backward()
            first.step()
            assert gossip.statistics()["steps"] == max(0, step - 1 - MAX_OTHER_STEPS)
            last.step()
        assert torch.equal(gossip.state_dict()["x"], torch.cat([*model]))


def test_gossip_makes_no_second_step_with_a_replaced_optimiser(loop):
    loop.step_replacement()
    before = loop.model.weight.clone()
    with pytest.raises(SettingError, match="these gradients again"):
        loop.gossip.step()
    assert torch.equal(loop.model.weight, before)


def test_an_unclosed_gossip_leaves_a_new_ones_model_alone(loop):
    with AsyncGossip(loop.model, loop.replacement):
        assert train(loop, loop.step_replacement)[0] == 0


def change_without_gradients(rank):
    loop = Loop(torch.optim.SGD, rank)
    with loop.gossip:
        loop.model.weight.data += 1
        status = loop.gossip.statistics()["gossip"]
        loop.gossip.step(lambda: None)
        dist.barrier()
        return status, loop.gossip.statistics()["gossip"]


def test_the_status_tells_of_weights_that_change_before_any_step(tmp_path):
    for before, after in run(tmp_path, 2, change_without_gradients):
        assert before != after == "runs"


# Optimisers that keep a copy of the weights


class Master(torch.optim.Optimizer):
    """SGD on a copy, which is made at the first step and replaced at each, and overwrites the weights."""

    key = "master"

    def __init__(self, parameters, lr):
        super().__init__(parameters, {"lr": lr, "steps": 0})

    @torch.no_grad()
    def step(self):
        (group,) = self.param_groups
        group["steps"] += 1
        for p in group["params"]:
            state = self.state[p]
            state["velocity"] = 0.5 * state.get("velocity", 0.0) + p.grad
            self.move(p, state, group["lr"] * state["velocity"], group["steps"])

    def move(self, p, state, change, _steps):
        state[self.key] = state.get(self.key, p) - change
        p.copy_(state[self.key])

    def eval(self):
        pass


class ScheduleFree(Master):
    """The model holds 0.9 x + 0.1 z, where z makes the steps and x is their running mean."""

    def move(self, p, state, change, steps):
        z = state.setdefault("z", p.clone())
        x = (p - 0.1 * z) / 0.9
        z -= change
        p.copy_(0.9 * x.lerp(z, max(0.2, 1 / steps)) + 0.1 * z)

    @torch.no_grad()
    def eval(self):
        for p, state in self.state.items():
            p.copy_((p - 0.1 * state["z"]) / 0.9)


class Lookahead(Master):
    """Its slow weights exist before gossip gives the model those of rank 0."""

    def __init__(self, parameters, lr):
        super().__init__(parameters, lr)
        for p in self.param_groups[0]["params"]:
            self.state[p]["slow"] = p.detach().add_(dist.get_rank()).clone()

    def move(self, p, state, change, steps):
        p -= change
        if steps % 3 == 0:
            p.copy_(state["slow"].lerp_(p, 0.5))


COPYING = (Master, ScheduleFree, Lookahead)


def train_with_copies(rank):
    """Return the weights for evaluation after `average_`, and the copy."""
    results = []
    for kind in COPYING:
        loop = Loop(kind, rank, **REGULAR)
        with loop.gossip:
            begin_together(loop)  # which includes new links, once the copy is found
            for _ in range(40):
                train(loop, loop.step_directly, 1)
                dist.barrier()
            state = loop.optimizer.state[loop.model.weight]
            (key,) = loop.gossip.state_dict()["copies"]
            loop.gossip.average_()
            loop.optimizer.eval()
            results.append((loop.model.weight.tolist(), state[key].tolist()))
    return results


def test_copies_of_the_weights_are_averaged_with_them(tmp_path):
    """The workers pull towards 0 and 1."""
    first, second = run(tmp_path, 2, train_with_copies)
    assert first == second
    assert_close(torch.tensor(first), torch.full((3, 2, 4, 6), 0.5), rtol=0, atol=0.1)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("kind", COPYING)
def test_single_worker_with_copies_resumes_as_plain_training(kind, order):
    plain, saved, resumed = (Loop(kind) for _ in range(3))
    plain.gossip.close()
    train(plain, plain.step_directly, 10)
    with saved.gossip, resumed.gossip:
        train(saved, saved.step_directly, 5)
        names = ["model", "optimizer", "gossip"][::order]
        torch.save({name: getattr(saved, name).state_dict() for name in names}, file := io.BytesIO())
        for name, state in torch.load(io.BytesIO(file.getvalue())).items():
            getattr(resumed, name).load_state_dict(state)
        train(resumed, resumed.step_directly, 5)
        assert resumed.gossip.state_dict()["copies"] == saved.gossip.state_dict()["copies"] != []
    assert torch.equal(resumed.model.weight, plain.model.weight)


def test_a_state_that_comes_near_the_weights_later_is_no_copy():
    """Other workers would not take it for one, and have other vectors."""
    loop = Loop(torch.optim.SGD)
    state = loop.optimizer.state[loop.model.weight]
    with loop.gossip:
        for step in range(STEPS):
            state["statistic"] = loop.model.weight.detach() * (1 if step else -1)
            loop.step_directly()
        assert not loop.gossip.state_dict()["copies"]


@pytest.mark.parametrize(("key", "options"), [("x0", {}), ("master", {"outer": torch.optim.SGD})])
def test_refuses_copies_that_it_cannot_average(key, options):
    loop = Loop(type("Copying", (Master,), {"key": key}), **options)
    with loop.gossip, pytest.raises(SettingError, match=key):
        train(loop, loop.step_directly, 2)


def test_hooks_do_not_follow_a_copy_of_the_model(loop):
    loop.model = copy.deepcopy(loop.model)
    assert train(loop, partial(update_by_hand, loop), 20) == (0, 0)

"""Tests the guide's laws on steps, loads and looks, with seeded random sequences of what training scripts do."""

import copy
import io
import itertools
import random
import subprocess
import sys
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from gossiping import run
from torch import nn
from torch.testing import assert_close

from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed.exchange import Memory


def nesterov(x):
    return torch.optim.SGD(x, lr=0.7, momentum=0.9, nesterov=True)


def flatten(state):
    return torch.cat([value.flatten() for value in state.values()])


class Script:
    """One worker's training script. All ranks make the same `draws`."""

    def __init__(self, seed, **options):
        self.draws = random.Random(seed)
        self.refreshes = itertools.cycle([False])
        self.options = options
        self.start()

    def start(self):
        self.model = nn.Sequential(nn.Linear(4, 3), nn.Linear(3, 2)).double()
        self.optimizers = [torch.optim.SGD(layer.parameters(), lr=1.0) for layer in self.model]
        self.gossip = AsyncGossip(self.model, self.optimizers[-1], timeout=100, **self.options)

    @property
    def weights(self):
        return flatten(self.model.state_dict())

    def split(self, vector):
        parts = zip(self.model.state_dict().items(), vector.split([12, 3, 6, 2]), strict=True)
        return {name: part.view_as(like).clone() for (name, like), part in parts}

    def noise(self, size):
        return torch.tensor([self.draws.gauss(0, size) for _ in range(23)], dtype=torch.float64)

    def descend(self, gradient):
        if next(self.refreshes):
            self.gossip.refresh_()
        for p, part in zip(self.model.parameters(), self.split(gradient).values(), strict=True):
            p.grad = part
        for optimizer in self.optimizers:
            optimizer.step()

    def write(self, vector, how="load_state_dict"):
        if how == "load_state_dict":
            self.model.load_state_dict(self.split(vector))
            return
        for p, part in zip(self.model.parameters(), self.split(vector).values(), strict=True):
            (p.data if how == ".data" else p.detach()).copy_(part)

    def look(self):
        before = self.weights
        self.gossip.mean(), self.gossip.state_dict(), self.gossip.statistics()
        assert torch.equal(self.weights, before)

    def swap_and_back(self):
        kept = self.weights
        how = self.draws.choice(["load_state_dict", "copy_", ".data"])
        self.write(kept + self.noise(self.draws.choice([1e-3, 9.0])), how)
        self.look()
        self.write(kept, how)

    def save_and_resume(self):
        torch.save({"model": self.model.state_dict(), "gossip": self.gossip.state_dict()}, file := io.BytesIO())
        dist.barrier()
        self.gossip.close()
        self.start()
        states = torch.load(io.BytesIO(file.getvalue()))
        for name in self.draws.sample([*states], 2):
            getattr(self, name).load_state_dict(states[name])


class Alone(Script):
    """A single worker, beside the laws written out for one vector."""

    def __init__(self, seed, **options):
        super().__init__(seed, **options)
        self.steps = 0
        self.expect(self.weights)

    def expect(self, weights):
        self.x = weights.clone()
        self.outer = (self.options["outer"] or (lambda x: torch.optim.SGD(x, lr=1.0)))([self.x])
        self.gradients = []

    def flush(self):
        if self.gradients:
            self.x.grad = sum(self.gradients)
            self.outer.step()
        self.gradients = []

    def step(self):
        self.gradients.append(self.noise(0.1))
        self.descend(self.gradients[-1])
        self.steps += 1
        if self.steps % self.options["every"] == 0:
            self.flush()

    def load(self):
        self.write(self.weights + self.noise(self.draws.choice([1e-3, 1.0])))
        self.expect(self.weights)
        assert torch.equal(flatten(self.gossip.mean()), self.x)

    def edit(self):
        self.step()
        self.x += (shift := self.noise(1e-3))
        self.write(self.weights + shift, self.draws.choice(["copy_", ".data"]))
        self.step()

    def average(self):
        self.gossip.average_()
        self.flush()


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize("outer", [None, nesterov])
@pytest.mark.parametrize("every", [1, 3])
def test_single_worker_follows_the_laws(outer, every):
    torch.manual_seed(0)
    script = Alone(every, outer=outer, every=every)
    actions = {"step": 12, "load": 2, "edit": 2, "look": 3, "swap_and_back": 4, "save_and_resume": 1, "average": 3}
    history = script.draws.choices([*actions], [*actions.values()], k=400)
    for number, action in enumerate(history):
        getattr(script, action)()
        assert torch.allclose(script.weights, script.x - sum(script.gradients)), history[: number + 1][-8:]
    script.gossip.close()


class Together(Script):
    """A worker whose averagings really run, so that only what holds for any timing can be checked."""

    def step(self):
        for _ in range(self.draws.choices([1, 2, 7], k=3)[dist.get_rank()]):  # some end early, and are still asked
            self.descend(0.01 * torch.randn(23, dtype=torch.float64))

    def vectors(self):
        vectors = self.gossip._vectors
        states = vectors.outer.state.values() if vectors.outer else ()
        return torch.cat([vectors.x + vectors.x_tilde, vectors.read, *(state["momentum_buffer"] for state in states)])

    def swap_at_rest(self):
        self.step()
        self.gossip._averaging.hold()
        dist.barrier()
        before = self.vectors()
        self.swap_and_back()
        dist.barrier()
        self.gossip._steps.begin()
        assert_close(self.vectors(), before)

    def load(self):
        """All load rank 0's own weights, or some near them, or far ones."""
        self.step()
        dist.broadcast(best := self.weights + self.noise(self.draws.choice([0.0, 1e-3, 1.0])), 0)
        self.write(best)
        dist.barrier()
        assert_close(flatten(self.gossip.mean()), best)
        for _ in range(self.draws.choice([0, 7])):
            self.descend(0 * best)
            assert_close(self.weights, best)
        dist.barrier()
        assert self.gossip.average_() == 3
        assert_close(self.weights, best)

    def average(self):
        dist.barrier()
        self.gossip.average_()
        dist.broadcast(first := self.weights, 0)
        self.gossip.average_()
        assert_close(self.weights, first)


def act_together(_rank, seed):
    choices = {"outer": [None, nesterov], "every": [1, 3], "momentum": [False, True], "compression": [None, 4]}
    averagings = 0
    for number, values in enumerate(itertools.product(*choices.values())):
        if (number.bit_count() + seed) % 2:  # each half has all combinations of any three options
            continue
        options = dict(zip(choices, values, strict=True))
        with mock.patch.object(Memory, "map_peer", (lambda *_: None) if options["compression"] else Memory.map_peer):
            script = Together(100 * seed + number, graph="path", rate=4.0, **options)
            script.refreshes = itertools.cycle([False, True])
            actions = ["step", "load", "swap_and_back", "swap_at_rest", "average"] * 2 + ["save_and_resume"]
            for action in script.draws.sample(actions, len(actions)):
                getattr(script, action)()
            averagings += script.gossip.statistics()["averagings"]
            dist.barrier()
            script.gossip.close()
    return averagings > 8


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_three_workers_follow_the_laws(tmp_path, seed):
    assert all(result is True for result in run(tmp_path, 3, act_together, seed))


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize("how", ["copy_", "load_state_dict"])
def test_clipping_at_every_step_keeps_the_averagings(how):
    script = Script(0)
    zero = script.noise(0.0)
    for _ in range(12):
        script.gossip._vectors.average(zero, zero + 0.02)
        script.write(clipped := script.weights.clamp(-0.1, 0.1), how)
        script.descend(zero)
    assert_close(script.weights, clipped + 0.01)
    script.gossip.close()


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize("outer", [None, nesterov])
def test_refresh_shows_an_averaging_and_counts_it_once(outer):
    script = Script(0, outer=outer)
    zero = script.noise(0.0)
    before = script.weights
    script.gossip._vectors.average(zero, zero + 0.02)
    script.gossip.refresh_()
    assert_close(script.weights, before + 0.01)
    script.descend(zero)
    assert_close(script.weights, before + 0.01)
    script.gossip.close()


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize("how", ["load_state_dict", "copy_", ".data", "a step that is held back"])
def test_refresh_overwrites_no_change(how):
    script = Script(0, every=2)
    shift = script.noise(1e-3)
    script.descend(shift) if "step" in how else script.write(script.weights + shift, how)
    before = script.weights
    script.gossip._vectors.average(shift, shift + 0.02)
    script.gossip.refresh_()
    assert torch.equal(script.weights, before)
    script.gossip.close()


@pytest.mark.usefixtures("alone")
def test_a_copy_of_the_model_knows_nothing_of_gossip():
    script = Script(0)
    copy.deepcopy(script.model).load_state_dict(script.model.state_dict())
    assert not script.gossip._vectors.edits.loads
    torch.save(script.model, file := io.BytesIO())
    assert b"unlocked" not in file.getvalue()
    script.gossip.close()


ENDING = """
import atexit, os, sys, threading
atexit.register(lambda: os.write(1, b"%d " % threading.active_count()))  # called last; one write, so none interleave
import torch
from unlocked.gossip import AsyncGossip
child = os.fork()
torch.distributed.init_process_group("gloo", f"file://{sys.argv[1]}/store", rank=int(not child), world_size=2)
model = torch.nn.Linear(4, 4)
for closes in (True, False):
    gossip = AsyncGossip(model, torch.optim.SGD(model.parameters()))
    gossip.average_()
    closes and gossip.close()
torch.distributed.destroy_process_group()
if sys.platform == "linux":  # gloo's threads would abort the process if they had tensors to free at its end
    assert not any("gloo" in open(f"/proc/self/task/{task}/comm").read() for task in os.listdir("/proc/self/task"))
"""


def test_no_thread_outlives_the_process_group_or_the_program(tmp_path):
    done = subprocess.run([sys.executable, "-c", ENDING, tmp_path], capture_output=True, text=True)
    assert (done.returncode, done.stdout.split()) == (0, ["1", "1"]), done.stderr

"""What the ranks of `test_stage.py` do. Each function runs in a process of its own, in a group that it is given."""

import collections
import contextlib
import copy
import functools
import io
import itertools
import os
import random
import runpy
import sys
import threading
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.functional import cross_entropy

from unlocked.errors import MachineError, SettingError
from unlocked.forward_gradient import ForwardGradient, Guess, Method, Stage, guesses, heads, split

LOCAL = Method("local", "local")
METHODS = {
    "local learning": LOCAL,
    "local target, noise": Method("local", "random", "weight"),
    "local target, ntk": Method("local", "ntk", "activity"),
    "tangents of weights": Method("global", "local", "weight", per_block=True, mode="forward_mode"),
    "tangents of noise": Method("global", "random", "activity", averaged=True, mode="forward_mode"),
}


class Head(nn.Linear):
    """Is redrawn alike in every process."""

    draws = 0

    def reset_parameters(self):
        self.draws += 1
        for parameter in self.parameters():
            nn.init.normal_(parameter, std=0.3, generator=torch.Generator().manual_seed(self.draws))


def build():
    torch.manual_seed(0)
    layers = [nn.Sequential(nn.Linear(k, k + 1), nn.BatchNorm1d(k + 1), nn.Tanh()) for k in range(4, 8)]
    model = nn.Sequential(*layers, nn.Linear(8, 3)).double()
    blocks, classifier = split(model, at=[1, 2, 3, 4])
    return model, blocks, [*(Head(k, 3).double() for k in range(5, 8)), classifier]


def make_noise():
    """Blocks have different shapes, so each draws the same in any process."""
    generator = functools.cache(lambda shape: torch.Generator().manual_seed(sum(shape)))
    return lambda shape, dtype, _: torch.randn(shape, dtype=dtype, generator=generator(tuple(shape)))


def make_batches():
    """25 batches: one is larger than any buffer so far, and the last is shorter."""
    inputs = torch.randn(387, 4, dtype=torch.float64, generator=torch.Generator().manual_seed(1))
    return [(x, x[:, :3].argmax(1)) for x in inputs.split([8, 200, *[8] * 22, 3])]


def make_stage(method=LOCAL, with_model=False, **options):
    model, blocks, auxiliaries = build()
    each = 4 // dist.get_world_size()
    mine = slice(dist.get_rank() * each, (dist.get_rank() + 1) * each)
    return Stage(
        blocks[mine], auxiliaries[mine], method, noise=make_noise(), model=model if with_model else None, **options
    )


def train(net, epochs, optimizer=None):
    optimizer = optimizer or torch.optim.SGD(net.parameters(), 0.003, 0.9, weight_decay=0.01)
    for _ in range(epochs):
        for batch in net.receive(make_batches()) if isinstance(net, Stage) else make_batches():
            net.backward(*batch)
            optimizer.step()
    return optimizer


def train_alone(name):
    net = ForwardGradient(*build()[1:], METHODS[name], noise=make_noise())
    train(net, 2)
    return net


def train_all_methods():
    states = {}
    for name, method in METHODS.items():
        with make_stage(method, queue=1) as stage:
            train(stage, 2)
            states[name] = stage.gather_state_dict()
    return states


Mixed = collections.namedtuple("Mixed", "first second share")


def mixed_loss(logits, labels):
    first, second, share = labels if isinstance(labels, Mixed) else (labels, labels, 1)
    return share * cross_entropy(logits, first) + (1 - share) * cross_entropy(logits, second)


WALKS = [
    lambda batches: batches,
    list,
    lambda batches: itertools.islice(batches, 2, None, 2),
    lambda batches: (batch for _, batch in zip(range(3), batches, strict=False)),
    lambda batches: (later for _, later in itertools.pairwise(batches)),
    lambda batches: (batch for batch in batches if batch[0].sum() > 0),
]
STEPS = [
    lambda net, x, y: net.backward(x, y),
    lambda net, x, y: None,
    lambda net, x, y: net.backward(x.flip(1) / 2, (y + 1) % 3),
    lambda net, x, y: [net.backward(x[part], y[part], accumulate=True) for part in (slice(4), slice(4, None))],
    lambda net, x, y: net.backward(0.75 * x + 0.25 * x.flip(0), Mixed(y, y.flip(0), np.float64(0.75))),
    lambda net, x, y: net.predict(x) if isinstance(net, Stage) else net(x),
]
LOOPS = 16


def run_loop(number):
    """Return the weights after a generated loop, which runs in generated stages if there are ranks."""
    draws = random.Random(number)
    method = draws.choice([*METHODS.values()])
    bounds = [0, *sorted(draws.sample([1, 2, 3], 2)), 4]
    _, blocks, auxiliaries = build()
    with contextlib.ExitStack() as stack:
        if dist.is_initialized():
            mine = slice(*bounds[dist.get_rank() :][:2])
            net = Stage(blocks[mine], auxiliaries[mine], method, mixed_loss, make_noise(), queue=1 + number % 2)
            stack.enter_context(net)
        else:
            net = ForwardGradient(blocks, auxiliaries, method, mixed_loss, make_noise())
        optimizer = torch.optim.SGD(net.parameters(), 0.01, 0.9)
        for _ in range(3):
            loader = make_batches()[2:8]
            for batch in draws.choice(WALKS)(net.receive(loader) if isinstance(net, Stage) else loader):
                if draws.random() < 0.15:
                    break
                draws.choice(STEPS)(net, *batch)
                optimizer.step()
        return net.gather_state_dict() if isinstance(net, Stage) else dict(net.state_dict())


def run_loops():
    return [run_loop(number) for number in range(LOOPS)]


def run_unlike_loops():
    try:
        with make_stage() as stage:
            for step, batch in enumerate(stage.receive(make_batches())):
                if step or dist.get_rank():
                    stage.backward(*batch)
    except MachineError:
        return stage.last is None
    return None


def divide():
    """Return for generated divisions whether they are right, and whether they are accepted."""
    draws = random.Random(0)
    shares = [range(start, stop) for start, stop in itertools.combinations(range(5), 2)]
    outcomes = []
    for division, with_model in itertools.product(itertools.product(shares, repeat=2), (False, True)):
        model, blocks, auxiliaries = build()
        is_tied, is_frozen = draws.random() < 0.3, draws.random() < 0.5
        if is_tied:
            model[3].tied = model[0][0].weight.requires_grad_(not is_frozen)
            blocks, auxiliaries[-1] = split(model, at=[1, 2, 3, 4])
        mine = [[parts[k] for k in division[dist.get_rank()]] for parts in (blocks, auxiliaries)]
        is_right = [*division[0], *division[1]] == [0, 1, 2, 3] and (is_frozen or not is_tied)
        try:
            Stage(*mine, LOCAL, model=model if with_model else None).close()
            outcomes.append((is_right, True))
        except SettingError:
            outcomes.append((is_right, False))
    return outcomes


class Masked(nn.Module):
    """Makes one mask itself, and is given another."""

    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(9, 4)
        self.layers = nn.ModuleList(nn.TransformerEncoderLayer(4, 2, 8, 0, batch_first=True) for _ in range(2))
        self.last = nn.Linear(4, 3)

    def forward(self, numbers, attention_mask):
        is_even = (numbers % 2 == 0).unsqueeze(-1)
        features = self.embedding(numbers)
        for layer in self.layers:
            features = layer(features, src_key_padding_mask=attention_mask == 0)
        return self.last((features * is_even).sum(1))


def cut_masked(is_hugging_face):
    if not is_hugging_face:
        return split(Masked().double(), ["layers.1", "last"])
    from transformers import LlamaConfig, LlamaForSequenceClassification

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = LlamaConfig(vocab_size=9, pad_token_id=0, num_labels=3, **sizes)
    return split(LlamaForSequenceClassification(config).double())


def train_masked(name, is_hugging_face):
    """Return the weights after training on padded batches, in two stages if there are ranks."""
    torch.manual_seed(0)
    loader = []
    for tokens in (5, 5, 7):
        mask = torch.arange(tokens) < torch.randint(1, tokens, (4, 1))
        loader.append({"inputs": torch.randint(9, (4, tokens)), "attention_mask": mask, "labels": torch.arange(4) % 3})
    blocks, classifier = cut_masked(is_hugging_face)
    auxiliaries = [*heads.linear(heads.shapes(blocks, **loader[0]), 3), classifier]
    if METHODS[name].guess == "random":
        auxiliaries[0] = None
    with contextlib.ExitStack() as stack:
        if dist.is_initialized():
            mine = slice(dist.get_rank(), dist.get_rank() + 1)
            net = stack.enter_context(Stage(blocks[mine], auxiliaries[mine], METHODS[name], noise=make_noise()))
            loader = net.receive(loader)
        else:
            net = ForwardGradient(blocks, auxiliaries, METHODS[name], noise=make_noise())
        optimizer = torch.optim.SGD(net.parameters(), 0.1)
        for batch in loader:
            net.backward(**batch)
            optimizer.step()
        return net.gather_state_dict() if dist.is_initialized() else dict(net.state_dict())


def refuse_hidden(case):
    """Return whether a stage is refused that has a loss that learns, or reads a module of another stage."""
    _, blocks, auxiliaries = build()
    mine = slice(2 * dist.get_rank(), 2 * dist.get_rank() + 2)
    blocks[2].source = [blocks[0]] if case == "module" else []
    try:
        Stage(blocks[mine], auxiliaries[mine], LOCAL, nn.Bilinear(3, 3, 1) if case == "loss" else mixed_loss)
    except (SettingError, MachineError) as error:
        return "SettingError" in f"{error!r}"
    return False


def count_steps(gradient, block):
    block.state["steps"] = block.state.get("steps", block.index) + 1
    return gradient


def use_as_module():
    """Copy, pickle and load a stage. Returns its keys, and the gathered state."""
    guesses.register(Guess("counting", function=count_steps, trains_heads=True, takes_block=True))
    method = Method("local", "counting")
    with make_stage(method) as stage:
        # The release numbered the blocks of every stage from 0, as a `ForwardGradient` of them does.
        earlier = ForwardGradient(*copy.deepcopy(([*stage.blocks], [*stage.auxiliaries])), method)
        for parameter in earlier.parameters():
            nn.init.normal_(parameter)
        earlier.guess_states.states[0]["steps"] = 100
        stage.load_state_dict(earlier.state_dict())
        assert all(map(torch.equal, stage.parameters(), earlier.parameters(), strict=True))
        twin = copy.deepcopy(stage)
        train(twin, 1)
        assert all(map(torch.equal, stage.parameters(), earlier.parameters(), strict=True))
        twin.noise = None  # a local function
        torch.save(twin, file := io.BytesIO())
        stage.load_state_dict(torch.load(io.BytesIO(file.getvalue()), weights_only=False).state_dict())
        assert all(map(torch.equal, stage.parameters(), twin.parameters(), strict=True))
        assert {*dict(stage.named_parameters())} <= {*stage.state_dict()}
        return [*stage.state_dict()], stage.gather_state_dict()


def resume_and_predict():
    with make_stage() as stage:
        torch.save([train(stage, 1).state_dict(), stage.state_dict()], file := io.BytesIO())
    with make_stage(with_model=True) as stage:
        for part, state in zip(
            (optimizer := train(stage, 0), stage), torch.load(io.BytesIO(file.getvalue())), strict=True
        ):
            part.load_state_dict(state)
        train(stage, 1, optimizer)
        return [stage.predict(*batch) for batch in stage.eval().receive(make_batches())], stage.gather_state_dict()


def follow_dropout():
    """Return the block's estimate along a guess, and its true gradient for the masks that the stages have used."""
    torch.manual_seed(0)
    blocks = [nn.Sequential(nn.Linear(4, 4), nn.Dropout(0.3)).double() for _ in range(2)]
    auxiliaries = [nn.Linear(4, 3).double() for _ in blocks]
    rank, (inputs, labels) = dist.get_rank(), make_batches()[0]
    method = Method("global", "random", per_block=True, space="weight", mode="forward_mode")
    with Stage([blocks[rank]], [auxiliaries[rank]], method, noise=lambda shape, *_: inputs.new_ones(shape)) as stage:
        for batch in stage.receive([(inputs, labels)]):
            torch.manual_seed(rank)
            stage.backward(*batch)
    for seed, block in enumerate(blocks):
        torch.manual_seed(seed)
        inputs = block(inputs)
    loss = cross_entropy(auxiliaries[1](inputs), labels)
    gradients = torch.autograd.grad(loss, [*blocks[0].parameters()])
    return blocks[rank][0].bias.grad[0], sum(gradient.sum() for gradient in gradients)


def refuse():
    cases = [
        (Method("local", ("local", "random")[dist.get_rank()]), "guess of stage 1 = 'random': must be that of stage 0"),
        (Method("global", "local"), "needs a gradient from the next stage"),
        (Method("intermediate", "local", mode="forward_mode"), "needs a gradient from the next stage"),
        (Method("global", "local", "weight", mode="forward_mode"), "per_block = False: must be True"),
        (Method("global", "random", mode="forward_mode"), "averaged = None: must be True"),
    ]
    for method, told in cases:
        with pytest.raises(SettingError, match=told):
            make_stage(method)
    return len(cases)


def fail(how, culprit, name):
    """Return how this stage ends if the `culprit` fails at its third batch, and how many batches it has trained."""
    done = 0
    try:
        with make_stage(METHODS[name], timeout=60, queue=3) as stage:
            for batch in stage.receive(make_batches()):
                if done == 2 and how == "hangs" and dist.get_rank() == 0:  # once the next stage has warmed up
                    dist.distributed_c10d._get_default_store().wait(["warm"])
                    stage._messages._timeout /= 30
                if done == 1 and dist.get_rank() == culprit:
                    dist.distributed_c10d._get_default_store().set("warm", "")
                if done == 2 and dist.get_rank() == culprit:
                    {"dies": lambda: os._exit(1), "raises": lambda: 1 / 0, "hangs": threading.Event().wait}[how]()
                stage.backward(*batch)
                done += 1
    except (MachineError, ZeroDivisionError) as error:
        return str(error), done
    return None


def join_both_papers():
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        runpy.run_path(Path(__file__).parents[2] / "examples" / "stages_with_gossip.py")["train"]()
    return printed.getvalue()


def main(rank, size, folder, function, *arguments):
    os.environ["GLOO_SOCKET_IFNAME"] = "lo" if sys.platform == "linux" else "lo0"
    dist.init_process_group("gloo", f"file://{folder}/store", rank=rank, world_size=size)
    torch.save(function(*arguments), folder / str(rank))

"""What the ranks of `test_stage.py` do. Each function runs in a process of its own, in a group that it is given."""

import contextlib
import functools
import io
import os
import runpy
import sys
import threading
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from torch import nn

from unlocked.errors import MachineError, SettingError
from unlocked.forward_gradient import ForwardGradient, Method, Stage, split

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
    heads = [nn.Linear(4, 3).double() for _ in blocks]
    rank, (inputs, labels) = dist.get_rank(), make_batches()[0]
    method = Method("global", "random", per_block=True, space="weight", mode="forward_mode")
    with Stage([blocks[rank]], [heads[rank]], method, noise=lambda shape, *_: torch.ones(shape).double()) as stage:
        for batch in stage.receive([(inputs, labels)]):
            torch.manual_seed(rank)
            stage.backward(*batch)
    for seed, block in enumerate(blocks):
        torch.manual_seed(seed)
        inputs = block(inputs)
    gradients = torch.autograd.grad(nn.functional.cross_entropy(heads[1](inputs), labels), [*blocks[0].parameters()])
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

"""Tests the two libraries on a real GPU."""

import copy

import pytest
import torch
import torch.distributed as dist
import torch.multiprocessing
from torch import nn
from torch.nn.functional import cross_entropy

from unlocked.forward_gradient import ForwardGradient, Method, Stage, estimate
from unlocked.gossip import AsyncGossip

pytestmark = pytest.mark.gpu
METHODS = [Method("local", "local"), Method("global", "local", "weight", per_block=True, mode="forward_mode")]


def join_group(rank, folder, task, arguments):
    dist.init_process_group("gloo", init_method=f"file://{folder}/rendezvous", rank=rank, world_size=2)
    torch.save(task(rank, *arguments), folder / str(rank))
    dist.destroy_process_group()


def run_on_two_ranks(folder, task, *arguments):
    torch.multiprocessing.spawn(join_group, (folder, task, arguments), nprocs=2)
    return [torch.load(folder / str(rank), map_location="cpu") for rank in range(2)]


def draw_batches(seed, count, device):
    inputs = torch.randn(count, 32, 4, generator=torch.Generator().manual_seed(seed)).to(device)
    return [(x, x[:, :3].argmax(1)) for x in inputs]


def gossip_a_classifier(rank, options):
    torch.manual_seed(rank)
    model = nn.Sequential(nn.Linear(4, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Linear(16, 3)).cuda()
    optimizer = torch.optim.SGD(model.parameters(), 0.05, 0.9)
    with AsyncGossip(model, optimizer, graph="complete", **options) as gossip:
        for x, y in draw_batches(rank, 300, "cuda"):
            optimizer.zero_grad()
            cross_entropy(model(x), y).backward()
            gossip.step()
        gossip.average_()
        averagings = sum(gossip.statistics()["peers"].values())
    [(x, y)] = draw_batches(2, 1, "cuda")
    return model.state_dict(), averagings, float(cross_entropy(model.eval()(x), y).detach())


@pytest.mark.parametrize("options", [{}, {"momentum": False, "compression": 8}])
def test_two_workers_learn_by_gossip_and_end_with_one_mean(options, tmp_path):
    (first, averagings, loss), (second, *_) = run_on_two_ranks(tmp_path, gossip_a_classifier, options)
    torch.testing.assert_close(first, second)
    assert averagings > 0
    assert loss < 0.4  # guessing has 1.1


def build_blocks(device):
    torch.manual_seed(0)
    blocks = [nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Tanh()).to(device) for _ in range(4)]
    return blocks, [nn.Linear(4, 3).to(device) for _ in blocks]


def train(net, batches):
    optimizer = torch.optim.SGD(net.parameters(), 0.01, 0.9)
    for batch in batches:
        net.backward(*batch)
        optimizer.step()


def train_stage(rank, method):
    blocks, auxiliaries = (part[2 * rank : 2 * rank + 2] for part in build_blocks("cuda"))
    with Stage(blocks, auxiliaries, method) as stage:
        train(stage, stage.receive(draw_batches(0, 10, "cuda")))
        return stage.gather_state_dict()


@pytest.mark.parametrize("method", METHODS, ids=["local learning", "tangents"])
def test_two_stages_end_with_the_weights_of_one_process_on_the_cpu(method, tmp_path):
    alone = ForwardGradient(*build_blocks("cpu"), method)
    train(alone, draw_batches(0, 10, "cpu"))
    for state in run_on_two_ranks(tmp_path, train_stage, method):
        torch.testing.assert_close(state, dict(alone.state_dict()), rtol=1e-3, atol=1e-4)


class Recurrent(nn.Module):
    def __init__(self, kind):
        super().__init__()
        self.layer = kind(16, 16, batch_first=True)

    def forward(self, inputs):
        return self.layer(inputs)[0]


LAYERS = {
    "attention": lambda: nn.TransformerEncoderLayer(16, 2, 32, dropout=0.0, batch_first=True),
    **{kind.__name__: lambda kind=kind: Recurrent(kind) for kind in (nn.LSTM, nn.GRU, nn.RNN)},
}


@pytest.mark.parametrize("space", ["weight", "activity"])
@pytest.mark.parametrize("layer", LAYERS)
def test_forward_mode_gives_the_projection_of_the_cpu(layer, space):
    """The fused kernels that a GPU would choose for these layers have no forward derivatives."""
    torch.manual_seed(0)
    blocks = nn.ModuleList(LAYERS[layer]() for _ in range(3))
    auxiliaries = nn.ModuleList(nn.Sequential(nn.Flatten(), nn.Linear(80, 3)) for _ in blocks)
    on_cpu = blocks, auxiliaries, torch.randn(6, 5, 16), torch.arange(6) % 3
    on_gpu = [copy.deepcopy(part).cuda() for part in on_cpu]
    expected = estimate(*on_cpu, Method("global", "local", space)).gradients
    found = estimate(*on_gpu, Method("global", "local", space, mode="forward_mode")).gradients
    torch.testing.assert_close(found, expected, rtol=1e-3, atol=1e-5, check_device=False)

"""Both papers at once: a net in two stages that learn without a backward pass, each with two replicas that gossip.

    torchrun --standalone --nproc-per-node 4 examples/stages_with_gossip.py

Ranks 0 and 1 are one copy of the net, ranks 2 and 3 the other. It trains on scikit-learn's digits.
"""

import torch
import torch.distributed as dist
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader

from unlocked.forward_gradient import Method, Stage
from unlocked.gossip import AsyncGossip


def train():
    replica, position = divmod(dist.get_rank(), 2)
    pipeline = [dist.new_group(ranks) for ranks in ([0, 1], [2, 3])][replica]
    replicas = [dist.new_group(ranks) for ranks in ([0, 2], [1, 3])][position]

    images, classes = load_digits(return_X_y=True)
    samples = list(zip(torch.tensor(images / 16).float(), classes, strict=True))
    torch.manual_seed(dist.get_rank())
    block = nn.Sequential(nn.Linear(64, 64), nn.BatchNorm1d(64), nn.ReLU())
    stage = Stage([block], [nn.Linear(64, 10)], Method("local", "local"), process_group=pipeline)
    optimizer = torch.optim.SGD(stage.parameters(), lr=0.05, momentum=0.9)

    with stage, AsyncGossip(stage, optimizer, process_group=replicas) as gossip:
        for _ in range(5):
            for inputs, labels in stage.receive(DataLoader(samples[replica:1500:2], 32, shuffle=True)):
                stage.backward(inputs, labels)
                gossip.step()
        gossip.average_()
        stage.eval()
        right = [stage.predict(x, y).argmax(1) == y for x, y in stage.receive(DataLoader(samples[1500:], 128))]
    if stage.is_last:
        print(f"replica {replica}: test accuracy {torch.cat(right).float().mean():.1%}\n", end="")


if __name__ == "__main__":
    dist.init_process_group("gloo")
    train()
    dist.destroy_process_group()

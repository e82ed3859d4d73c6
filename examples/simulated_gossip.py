"""Simulates gossip between 64 workers in one process, on a ring and on a custom graph, without and with A²CiD².

    python examples/simulated_gossip.py 200      # gradients per worker, by default 200

The workers train a small net on scikit-learn's digits, and each has images of only one or two digits. Prints the final
consensus distance (mean squared distance of the workers from their mean) and the test accuracy of the mean.
"""

import sys

import networkx as nx
import torch
from own_model_forward_gradient import digits
from torch import Tensor, nn
from torch.func import functional_call, vmap
from torch.nn.functional import cross_entropy

from unlocked.gossip import simulate

WORKERS = 64
BATCH = 16
GRAPHS = {"ring": "ring", "ladder": nx.circular_ladder_graph(WORKERS // 2)}

images, labels, test_images, test_labels = digits()
parts = labels.argsort()[: len(labels) // WORKERS * WORKERS].view(WORKERS, -1)  # each worker has one or two digits
torch.manual_seed(0)
net = nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))
parameters = dict(net.named_parameters())


def scores(x: Tensor, inputs: Tensor) -> Tensor:
    """Return the scores of the net with the parameters x (d,)."""
    parts = x.split([p.numel() for p in parameters.values()])
    named = {name: part.view_as(p) for (name, p), part in zip(parameters.items(), parts, strict=True)}
    return functional_call(net, named, (inputs,))


def loss(x: Tensor, workers: Tensor) -> Tensor:
    """Return the losses of k workers with parameters x (k, d), each on a random batch of its own images."""
    chosen = parts[workers[:, None], torch.randint(parts.shape[1], (len(workers), BATCH))]
    return vmap(lambda own, *batch: cross_entropy(scores(own, batch[0]), batch[1]))(x, images[chosen], labels[chosen])


if __name__ == "__main__":
    steps = int(sys.argv[1]) if sys.argv[1:] else 200
    start = nn.utils.parameters_to_vector(net.parameters()).detach().repeat(WORKERS, 1)
    for name, graph in GRAPHS.items():
        for momentum in (False, True):
            x, distances = simulate(loss, start, lr=0.1, steps=steps, graph=graph, momentum=momentum)
            accuracy = (scores(x.mean(0), test_images).argmax(1) == test_labels).double().mean()
            method = "A²CiD²" if momentum else "baseline"
            print(f"{name:<7} {method:<9} distance {distances[-1]:.3f}   accuracy {100 * accuracy:.1f} %")

"""Measures what `AsyncGossip.refresh_` gains on a ring of processes whose loader is slow.

    python benchmarks/refresh.py > benchmarks/results/refresh.md

An MLP with BatchNorm learns scikit-learn's digits, by SGD with momentum 0.9 at a constant rate and with the regular
schedule. The loader sleeps. The loss is the workers' mean over the second half of their steps.
"""

import argparse
import itertools
import tempfile
import time

import numpy as np
import pandas as pd
import torch
import torch.distributed as dist
from scipy import stats
from sklearn.datasets import load_digits
from torch import nn

from unlocked.gossip import AsyncGossip

BATCH = 16


def train(options: argparse.Namespace, lr: float, momentum: bool, seed: int, refreshes: bool) -> float:
    """Train on all ranks, and return the loss."""
    images, labels = map(torch.tensor, load_digits(return_X_y=True))
    torch.manual_seed(seed)
    model = nn.Sequential(nn.Linear(64, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Linear(32, 10))
    optimizer = torch.optim.SGD(model.parameters(), lr=lr, momentum=0.9, weight_decay=5e-4)
    torch.manual_seed(1000 * seed + dist.get_rank())
    losses = []
    with AsyncGossip(model, optimizer, schedule="regular", momentum=momentum, seed=seed) as gossip:
        for batch in torch.randint(len(labels), (options.steps, BATCH)):
            time.sleep(options.loading)
            if refreshes:
                gossip.refresh_()
            optimizer.zero_grad()
            loss = nn.functional.cross_entropy(model(images[batch].float() / 16), labels[batch])
            loss.backward()
            nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            gossip.step()
            losses.append(loss.detach())
        gossip.average_()
    dist.all_reduce(total := torch.stack(losses[options.steps // 2 :]).mean())
    return total.item() / options.workers


def compare(rank: int, options: argparse.Namespace, folder: str) -> None:
    """Train every case with and without `refresh_` in turns. Rank 0 prints the table."""
    dist.init_process_group("gloo", f"file://{folder}/store", rank=rank, world_size=options.workers)
    rows = []
    for lr, momentum in itertools.product(options.rates, (False, True)):
        losses = np.array(
            [[train(options, lr, momentum, seed, on) for on in (False, True)] for seed in range(options.seeds)]
        )
        logs = np.log(losses[:, 1] / losses[:, 0])
        low, high = np.exp(stats.ttest_1samp(logs, 0).confidence_interval())
        rows.append([lr, momentum, *losses.mean(0).round(3), f"{np.exp(logs.mean()):.2f} [{low:.2f}, {high:.2f}]"])
    dist.destroy_process_group()
    if not rank:
        columns = ["learning rate", "momentum of A²CiD²", "loss", "with `refresh_`", "ratio [95 % interval]"]
        print(f"`benchmarks/refresh.py` with `{vars(options)}`, torch {torch.__version__}\n")
        print(pd.DataFrame(rows, columns=columns).to_markdown(index=False), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, default=16)
    parser.add_argument("--steps", type=int, default=80)
    parser.add_argument("--seeds", type=int, default=4)
    parser.add_argument("--rates", type=float, nargs="+", default=[0.2, 1.6])
    parser.add_argument("--loading", type=float, default=0.1, help="seconds for a batch")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    torch.optim.SGD([torch.zeros(1)])  # imports once what every process would
    with tempfile.TemporaryDirectory() as scratch:
        torch.multiprocessing.start_processes(compare, (arguments, scratch), arguments.workers, start_method="fork")

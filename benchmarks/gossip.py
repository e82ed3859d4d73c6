"""Measures the gossip simulator: `python benchmarks/gossip.py`, under ten minutes on one core.

Writes `benchmarks/results/gossip.json` and `gossip.md`: the simulator's overhead over plain gradient computation, time
and memory by number of workers, and trainings over a slow network link.
"""

import argparse
import multiprocessing
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial
from statistics import median
from typing import Any

import numpy as np
import pages
import pandas as pd
import psutil
import torch
from threadpoolctl import threadpool_limits
from torch.nn.functional import cross_entropy

from unlocked.papers.acid.common import build_model
from unlocked.papers.acid.settings import Acid, LargeBatch, Network, PartitionedData, SimulatorRuntime, WorkerEvaluation
from unlocked.papers.acid.training import GossipTraining
from unlocked.papers.base import Measurement
from unlocked.papers.run import Run
from unlocked.planning.config import complete_run
from unlocked.training.runner import build_training, data_key, load_data
from unlocked.vision.data import Dataset


def run_of(settings: dict[str, Any]) -> Run:
    """Return a run of the A²CiD² paper at the quick scale (digits, a multilayer perceptron) with these settings."""
    return complete_run("acid", pages.QUICK | settings)


def measurements(settings: dict[str, Any]) -> Iterator[Measurement]:
    """Train such a run to the end and yield its evaluations."""
    run = run_of(settings)
    training = build_training(run, load_data(data_key(run)))
    for span in range(training.spans):
        for _ in training.advance(span, 0):
            pass
        yield training.measure(span + 1)


# The simulator's overhead, relative to forward and backward passes alone ("bare" gradients)

RING = 64
IMAGES = 4096
SIZE = 14
BATCH = 16
MEANINGS = {
    "engine_overhead": "time of a run's events one worker at a time / of the bare gradients (small convolutional net)",
    "engine_overhead_mlp": "the same, multilayer perceptron",
    "engine_overhead_resnet": "the same, ResNet-18 with BatchNorm as trained on CIFAR-10, 16 workers",
    "batched_speedup_conv_64": "time one worker at a time / with the workers of a level batched, n = 64",
    "batched_speedup_mlp_64": "the same, multilayer perceptron",
    "autograd_slowdown_mlp": "time one worker at a time by autograd / without it, multilayer perceptron",
    "milliseconds_per_gradient_conv": "of the bare gradients",
    "milliseconds_per_gradient_mlp": "of the bare gradients",
    "milliseconds_per_gradient_resnet18": "of the bare gradients",
}
# For networks with BatchNorm, the simulator cannot batch workers.
CIFAR10 = {"data": "cifar10", "size": 32, "channels": 3, "workers": 16, "width": 0.125, "ways": ("loop",)}
SMALL = {"data": "fashion_mnist", "size": SIZE, "channels": 1, "width": 1.0, "ways": ("loop", "batched")}


def ratios(options: pages.Options) -> dict[str, float]:
    """Measure all values in `MEANINGS`, on rings."""
    numbers: dict[str, float] = {}
    for network, suffix in (("conv", ""), ("mlp", "_mlp"), ("resnet18", "_resnet")):
        times = pages.race(contestants(network, options), options.turns)
        numbers[f"engine_overhead{suffix}"] = pages.ratio(times["loop"], times["bare"])
        if "batched" in times:
            numbers[f"batched_speedup_{network}_{RING}"] = pages.ratio(times["loop"], times["batched"])
        if "autograd" in times:
            numbers[f"autograd_slowdown_{network}"] = pages.ratio(times["autograd"], times["loop"])
        numbers[f"milliseconds_per_gradient_{network}"] = 1e3 * median(times["bare"]) / options.gradients
    return numbers


def contestants(network: str, options: pages.Options) -> dict[str, Callable[[], object]]:
    """Return the functions to compare. Each call computes `options.gradients` gradients.

    `bare` only computes gradients. `loop` and `batched` are the simulator with its workers one at a time or batched.
    `autograd` is `loop` with autograd instead of the hand-written gradients that multilayer perceptrons use otherwise.
    """
    torch.set_num_threads(1)
    setup: dict[str, Any] = CIFAR10 if network == "resnet18" else SMALL | {"workers": RING}
    data = pages.noise(IMAGES, setup["size"], setup["channels"], 1)
    turns = options.turns + 1
    run = Acid(
        data=PartitionedData(name=setup["data"], train_limit=IMAGES),  # replaced by the random data
        model=Network(name=network, width=setup["width"]),
        workers=setup["workers"],
        optim=LargeBatch(lr=0.02, batch_size=BATCH, epochs=turns * options.gradients * BATCH / IMAGES),
        evaluation=WorkerEvaluation(points=turns),
    )
    ways = {way: replace(run, runtime=SimulatorRuntime(execution=way)) for way in setup["ways"]}
    trainings = {way: GossipTraining(own, data) for way, own in ways.items()}
    if trainings["loop"].networks.chain is not None:
        trainings["autograd"] = GossipTraining(ways["loop"], data)
        trainings["autograd"].networks.chain = None
    spans = {way: engine_turns(training) for way, training in trainings.items()}
    return {
        name: partial(next, own) for name, own in {"bare": bare_turns(run, data, options.gradients), **spans}.items()
    }


def engine_turns(training: GossipTraining) -> Iterator[None]:
    """Do the part of a training between two evaluations at every `next`."""
    for span in range(training.spans):
        for _ in training.advance(span, 0):
            pass
        yield


def bare_turns(run: Acid, data: Dataset, gradients: int) -> Iterator[None]:
    """Compute `gradients` gradients at every `next`: only forward and backward passes, always on the same batch.

    Every worker has its own network, as in the simulator.
    """
    networks = [build_model(run, data).train() for _ in range(run.workers)]
    images = torch.randn(BATCH, data.channels, data.size, data.size)
    labels = torch.arange(BATCH) % 10
    for _ in range(run.evaluation.points):
        for number in range(gradients):
            network = networks[number % run.workers]
            network.zero_grad()
            cross_entropy(network(images), labels).backward()
        yield


# Time and memory by number of workers

WORKERS = (64, 256, 1024)
GRADIENTS = 10  # per worker


def growth_cell(workers: int) -> dict[str, Any]:
    """Measure time and memory of one run without its evaluation. Must run in a new process to measure its memory."""
    torch.set_num_threads(1)
    threadpool_limits(1)
    run = run_of({"workers": workers, "evaluation.points": 1, "optim.epochs": GRADIENTS * workers / (1437 // 8)})
    data = load_data(data_key(run))
    before = psutil.Process().memory_info().rss
    start = time.process_time()
    training: Any = build_training(run, data)
    prepared = time.process_time()
    for _ in training.advance(0, 0):
        pass
    took = time.process_time() - prepared
    events = training.counts()
    return {
        "workers": workers,
        "gradients": events["gradients"],
        "averagings": events["communications"],
        "seconds to prepare": round(prepared - start, 2),
        "seconds": round(took, 2),
        "microseconds per event": round(1e6 * took / (events["gradients"] + events["communications"]), 1),
        "MB": round((psutil.Process().memory_info().rss - before) / 2**20),
        "MB of all vectors": round(training.engine.x.nbytes * 3 / 2**20),
    }


def growth() -> pages.Rows:
    """Measure a short training on rings of 64 to 1024 workers."""
    rows = []
    for workers in WORKERS:
        with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("spawn")) as own:
            rows.append(own.submit(growth_cell, workers).result())
    return rows


# Trainings over a slow network link

LINKS: dict[str, dict[str, Any]] = {"perfect": {}, "slow link": {"clock.latency": 0.05, "clock.bandwidth": 1e6}}
METHODS = ("allreduce", "baseline", "acid")


def link_cell(method: str, link: str, seed: int) -> pd.DataFrame:
    """Train 16 workers on a ring and return virtual seconds, test accuracy and training loss at every evaluation."""
    settings = {
        "method": method,
        "workers": 16,
        "seed": seed,
        "optim.schedule": "constant",
        "optim.lr": 0.02,
        "optim.epochs": 30,
        "evaluation.points": 60,
        "evaluation.workers": "never",
        "evaluation.train_limit": 500,
        "clock.law": "gamma",
        **LINKS[link],
    }
    if method != "allreduce":
        settings["pairing"] = "availability"
    kept = ("virtual_seconds", "test_accuracy", "average_train_loss")
    rows = [measured.metrics for measured in measurements(settings)]
    return pd.DataFrame([{key: row[key] for key in kept} for row in rows])


def wide_area(seeds: int) -> pages.Rows:
    """Compare the methods for every link: accuracy after equal virtual time, and time to a training loss of 0.5.

    Accuracy is that at the time when the first asynchronous run ends.
    """
    rows = []
    for link in LINKS:
        histories = {m: [link_cell(m, link, seed) for seed in range(seeds)] for m in METHODS}
        until = min(h.virtual_seconds.iloc[-1] for m in ("baseline", "acid") for h in histories[m])
        for method, runs in histories.items():
            accuracy = [h[h.virtual_seconds <= until].test_accuracy.iloc[-1:].mean() for h in runs]
            reached = [h[h.average_train_loss < 0.5].virtual_seconds.min() for h in runs]
            rows.append(
                {
                    "link": link,
                    "method": method,
                    "seeds": seeds,
                    "virtual seconds": round(until, 1),
                    "test accuracy then": round(float(np.nanmean(accuracy)), 3)
                    if np.isfinite(accuracy).any()
                    else None,
                    "virtual seconds to a training loss of 0.5": round(float(np.mean(reached)), 1),
                    "virtual seconds for all gradients": round(np.mean([h.virtual_seconds.iloc[-1] for h in runs]), 1),
                }
            )
    return rows


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    """Measure all tables. Options: `link_seeds` of the trainings over a link."""
    return {
        "engine": pages.meant(ratios(pages.Options()), MEANINGS),
        "growth": growth(),
        "wide_area": wide_area(options.link_seeds),
    }


TEXT = f"""# The simulator, measured

Written by `python benchmarks/gossip.py`. {{environment}}. Times are CPU times of one thread.

## Against bare gradients

Every ratio is the median of turns in which the contestants alternate; `benchmarks/ratios.py gossip`.

{{engine}}

## Growth with the number of workers

Rings; one averaging and one gradient per worker and unit of time, {GRADIENTS} units. The digits, a multilayer
perceptron of 8970 parameters, batch 8, float32.

{{growth}}

## A wide-area link

16 workers on a ring, the digits, 30 epochs in all, gradients of 0.1 s (gamma law, variation 0.3), pairing by
availability. Slow link: 50 ms and 1 MB/s, a message of 36 kB. Accuracy is that of the averaged model at the end of the
faster gossip run.

{{wide_area}}
"""


if __name__ == "__main__":
    threadpool_limits(1)
    pages.write("gossip", TEXT, measure, link_seeds=3)

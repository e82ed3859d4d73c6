"""Measures trainings on a GPU: `python benchmarks/gpu.py`, about ten minutes on a data-centre GPU.

Writes `benchmarks/results/gpu.json` and `gpu.md`: the simulator with 64 workers and ResNet-18, several ways to compute
the gradients of many workers, a step of every forward-gradient method, memory, and the GPU hours that the scales need.
Images are random, with CIFAR-10's shape. To try the script without a GPU, use
`--size tiny --device cpu --results FOLDER`.
"""

import argparse
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any

import pages
import pandas as pd
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from unlocked.gossip.workers import bind, flat_parameters
from unlocked.papers import PAPERS
from unlocked.papers.acid.common import build_model
from unlocked.papers.run import Run
from unlocked.planning.config import RunFactory, load_scale
from unlocked.planning.plan import Plan
from unlocked.training.runner import build_training
from unlocked.vision import models

EPOCHS = 300  # of a CIFAR-10 run of the A²CiD² paper at the scale `paper`
IMAGES = 50_000


@dataclass(frozen=True)
class Size:
    """Sizes of the measured trainings: by default those of the papers."""

    workers: int = 64
    batch: int = 128
    batches: tuple[int, ...] = (128, 512)  # batch sizes for forward gradients
    images: int = 16384
    pixels: int = 32
    large_pixels: int = 224
    width: float = 1.0  # factor on the widths of all networks
    gradients: int = 256  # per measurement


SIZES = {"papers": Size(), "tiny": Size(4, 4, (4, 8), 64, 8, 16, 1 / 16, 8)}
NETWORKS = {"mlp": 8.0, "conv": 4.0, "resnet18": 1.0}  # width factors at the scales `gpu` and `paper`
METHODS: dict[str, dict[str, Any]] = {
    "backpropagation": {"guess": "global"},
    "local learning": {"target": "local", "guess": "local"},
    "activity, local": {"guess": "local", "space": "activity"},
    "activity, random": {"guess": "random", "space": "activity"},
    "averaged, local": {"guess": "local", "space": "weight"},
    "averaged, random": {"guess": "random", "space": "weight"},
    "per sample, local": {"guess": "local", "space": "weight", "averaged": False},
}


class Bench:
    """Makes trainings of one size on one device, and measures them."""

    def __init__(self, size: Size, device: str) -> None:
        self.size = size
        self.device = device
        self.cuda = device.startswith("cuda")
        self.data = pages.noise(size.images, size.pixels, 3, 4).to(device)
        self.bases = {
            key: RunFactory(paper, load_scale("gpu"), {"device": device, "wandb": "disabled"})
            for key, paper in PAPERS.items()
        }

    def run(self, paper: str, settings: dict[str, Any]) -> Run:
        """Return a run with these settings that is long enough to be measured."""
        batch = settings.get("optim.batch_size", self.size.batch)
        epochs = (20 * self.size.gradients + 100 * self.size.workers) * batch / IMAGES
        own = {"evaluation.points": 1, "optim.batch_size": batch, "optim.epochs": epochs}
        own |= {"workers": self.size.workers} if paper == "acid" else {}
        return self.bases[paper].run({**own, **settings})

    def training(self, paper: str, settings: dict[str, Any]) -> Any:
        return build_training(self.run(paper, settings), self.data)

    def precisions(self) -> dict[str, AbstractContextManager[Any]]:
        """Return the contexts for torch's default precision and for autocast to bfloat16, keyed by name."""
        kind = "cuda" if self.cuda else "cpu"
        return {"float32": nullcontext(), "bfloat16": torch.autocast(kind, torch.bfloat16)}

    def cost(self, compute: Callable[[], int]) -> dict[str, float | None]:
        """Return the milliseconds per gradient, and on a GPU the peak memory in GB.

        Every call of `compute` returns the number of gradients that it has computed.
        """
        compute()
        self._wait()
        if self.cuda:
            torch.cuda.reset_peak_memory_stats(self.device)
        done = 0
        start = time.perf_counter()
        while done < self.size.gradients:
            done += compute()
        self._wait()
        milliseconds = 1e3 * (time.perf_counter() - start) / done
        peak = torch.cuda.max_memory_allocated(self.device) / 2**30 if self.cuda else None
        return {"ms per gradient": milliseconds, "peak GB": peak}

    def _wait(self) -> None:
        if self.cuda:
            torch.cuda.synchronize(self.device)


# The simulator


def steps_of(training: Any, each: int = 1) -> Callable[[], int]:
    """Return a function that does the next step of a training and returns how many gradients it computed.

    For the simulator, whose steps differ, they are counted; any other training computes `each` gradients in a step.
    """
    steps: Iterator[None] = training.advance(0, 0)
    engine = getattr(training, "engine", None)

    def compute() -> int:
        before = 0 if engine is None else int(engine.steps.sum())
        next(steps)
        return each if engine is None else int(engine.steps.sum()) - before

    return compute


def bare(model: nn.Module, images: Tensor, labels: Tensor) -> Callable[[], int]:
    """Return a function that computes one gradient of a network, always on the same batch, and nothing else."""
    model.train()

    def compute() -> int:
        model.zero_grad()
        cross_entropy(model(images), labels).backward()
        return 1

    return compute


def bare_of(bench: Bench, settings: dict[str, Any]) -> Callable[[], int]:
    """Return such a function for the network of an A²CiD² run with these settings."""
    ready = bench.data.train.batch(range(bench.size.batch))
    return bare(build_model(bench.run("acid", settings), bench.data), *ready)  # type: ignore[arg-type]


def cells(bench: Bench) -> pages.Rows:
    """Measure ResNet-18 with 64 workers on a ring: the gradient alone, all-reduce, the baseline and A²CiD²."""
    rows = []
    net = {"model.width": bench.size.width}
    for precision, context in bench.precisions().items():
        ways = {"bare gradient": bare_of(bench, net)}
        for method in ("allreduce", "baseline", "acid"):
            ways[method] = steps_of(bench.training("acid", {"method": method, **net}), bench.size.workers)
        for name, compute in ways.items():
            with context:
                cost = bench.cost(compute)
            hours = cost["ms per gradient"] * EPOCHS * (IMAGES // 128) / 3.6e6  # type: ignore[operator]
            rows.append({"precision": precision, "cell": name, **cost, f"hours for {EPOCHS} epochs": hours})
    return rows


class Graphed:
    """An experiment: records the passes of one network as a CUDA graph and replays it for every worker.

    A worker's parameters and batch are copied to the memory that the graph reads. All workers share the BatchNorm
    statistics. No training uses this.
    """

    def __init__(self, model: nn.Module, vectors: Tensor, images: Tensor, labels: Tensor) -> None:
        self.model = model.train()
        self.vectors = vectors
        self.turn = 0
        self.batch = (images, labels)
        self.images = images.clone()
        self.labels = labels.clone()
        self.flat = flat_parameters(model)
        self.gradient = torch.zeros_like(self.flat)
        bind(model, self.flat, self.gradient)
        side = torch.cuda.Stream()
        side.wait_stream(torch.cuda.current_stream())
        with torch.cuda.stream(side):  # first calls choose algorithms and allocate memory, which a graph cannot record
            for _ in range(3):
                self._passes()
        torch.cuda.current_stream().wait_stream(side)
        self.graph = torch.cuda.CUDAGraph()
        with torch.cuda.graph(self.graph):
            self._passes()

    def _passes(self) -> None:
        self.gradient.zero_()
        cross_entropy(self.model(self.images), self.labels).backward()

    def __call__(self) -> int:
        self.flat.copy_(self.vectors[self.turn % len(self.vectors)])
        self.images.copy_(self.batch[0])
        self.labels.copy_(self.batch[1])
        self.graph.replay()
        self.turn += 1
        return 1


def ways(bench: Bench, network: str) -> dict[str, Callable[[], int]]:
    """Return ways to compute the gradients of many workers, keyed by name.

    They are: gradients alone, the simulator with one worker at a time (`loop`) or with stacked workers (`batched`), and
    a CUDA graph.
    """
    net = {"model.name": network, "model.width": NETWORKS[network] * bench.size.width}
    found = {"bare gradient": bare_of(bench, net)}
    executions = ("loop",) if network == "resnet18" else ("loop", "batched")  # BatchNorm cannot be stacked
    for execution in executions:
        found[execution] = steps_of(bench.training("acid", {**net, "runtime.execution": execution}))
    if bench.cuda:
        model = build_model(bench.run("acid", net), bench.data)  # type: ignore[arg-type]
        vectors = flat_parameters(model).repeat(bench.size.workers, 1)
        found["CUDA graph"] = Graphed(model, vectors, *bench.data.train.batch(range(bench.size.batch)))
    return found


def executions(bench: Bench) -> pages.Rows:
    """Measure all `ways` for all networks."""
    return [
        {"network": network, "way": name, **bench.cost(compute)}
        for network in NETWORKS
        for name, compute in ways(bench, network).items()
    ]


def large(bench: Bench) -> pages.Rows:
    """Measure the gradient of ResNet-50 on images of ImageNet's size, from which the hours of ImageNet runs follow."""
    shape = {"classes": 1000, "channels": 3, "size": bench.size.large_pixels}
    rows = []
    for precision, context in bench.precisions().items():
        model = models.build("resnet50", **shape, width=bench.size.width, seed=0).to(bench.device)
        images = torch.randn(bench.size.batch, 3, *2 * [bench.size.large_pixels], device=bench.device)
        labels = torch.arange(bench.size.batch, device=bench.device)
        with context:
            rows.append({"precision": precision, "network": "resnet50", **bench.cost(bare(model, images, labels))})
    return rows


# Forward gradients


def forward(bench: Bench) -> pages.Rows:
    """Measure a training step of every method, including loading its batch, and its ratio to backpropagation."""
    rows: pages.Rows = []
    for batch in bench.size.batches:
        for name, method in METHODS.items():
            settings = {**method, "optim.batch_size": batch, "model.width": bench.size.width}
            settings |= {} if name == "backpropagation" or "random" in name else {"auxiliary": "cnn"}
            cost = bench.cost(steps_of(bench.training("forward_gradient", settings)))
            rows.append({"batch": batch, "step": name, **cost})
            peer = next(row for row in rows if row["batch"] == batch)
            rows[-1]["ratio"] = cost["ms per gradient"] / peer["ms per gradient"]  # type: ignore[operator]
    return rows


# GPU hours of the scales


def hours(tables: dict[str, pages.Rows]) -> pages.Rows:
    """Return the hours that the plan estimates, and the same corrected by the measured times of float32 gradients.

    ResNet-18 of the A²CiD² paper is corrected by the measured A²CiD² training, ResNet-50 by its gradient alone, and the
    forward-gradient paper by the mean over its methods. Networks that were not measured keep their estimate.
    """
    rows = []
    for scale in ("gpu", "paper"):
        factors = factors_of(made := Plan(scale, runtime={"device": "cuda"}), tables)
        runs = pd.DataFrame([described(run) for run in made.runs.values()])
        measured = [factors.get((paper, net), 1.0) for paper, net in zip(runs["paper"], runs["network"], strict=True)]
        runs["measured hours"] = runs["estimated hours"] * measured
        whole = runs.groupby(["paper", "data"]).agg({"runs": "sum", "estimated hours": "sum", "measured hours": "sum"})
        rows += [{"scale": scale, **row} for row in whole.reset_index().to_dict("records")]
    return rows


def described(run: Run) -> dict[str, Any]:
    """Return a row with a run's paper, data set, network and estimated hours."""
    data = run.data_set
    network = getattr(run, "model", None)
    return {
        "paper": run.paper,
        "data": data.name if data else "none",
        "network": network.name if network else "none",
        "runs": 1,
        "estimated hours": run.estimate().seconds / 3600,
    }


def factors_of(plan: Plan, tables: dict[str, pages.Rows]) -> dict[tuple[str, str], float]:
    """Return the ratio of measured to estimated time per gradient, keyed by paper and network."""

    def estimated(paper: str, network: str) -> float:
        """Return the milliseconds per gradient that the plan estimates, as a mean over its runs with this network."""
        own = [
            run.estimate() for run in plan.runs.values() if (run.paper, described(run)["network"]) == (paper, network)
        ]
        return 1e3 * sum(one.seconds for one in own) / max(1, sum(one.gradients for one in own))

    def measured(table: str, **where: Any) -> float:
        """Return the measured milliseconds per gradient, as a mean over the rows with these values."""
        rows = pd.DataFrame(tables[table])
        return float(rows.loc[(rows[list(where)] == pd.Series(where)).all(axis=1), "ms per gradient"].mean())

    found = {
        ("acid", "resnet18"): measured("cells", precision="float32", cell="acid"),
        ("acid", "resnet50"): measured("large", precision="float32"),
        ("forward_gradient", "resnet18_8"): measured("forward", batch=tables["forward"][0]["batch"]),
    }
    return {key: own / estimate for key, own in found.items() if (estimate := estimated(*key))}


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    """Measure all tables of the page. Without a usable GPU, exits with a message, unless the device is `cpu`."""
    there = torch.cuda.device_count() if torch.cuda.is_available() else 0
    if options.device != "cpu" and not there:
        raise SystemExit("benchmarks/gpu.py: this machine has no usable GPU; --size tiny --device cpu tries it out")
    if options.size not in SIZES:
        raise SystemExit(f"benchmarks/gpu.py: --size {options.size}: must be one of {', '.join(SIZES)}")
    torch.use_deterministic_algorithms(True, warn_only=True)  # as in training
    bench = Bench(SIZES[options.size], options.device)
    tables = {"cells": cells(bench), "executions": executions(bench), "large": large(bench), "forward": forward(bench)}
    where = torch.cuda.get_device_name(options.device) if bench.cuda else "no GPU: a trial of the script"
    return {"machine": [{"device": where, "size": options.size}], **tables, "hours": hours(tables)}


TEXT = f"""# On a GPU, measured

Written by `python benchmarks/gpu.py`. {{environment}}.

{{machine}}

Wall time; float32 is torch's default, with convolutions in TF32; bfloat16 is autocast around the same code, which no
run uses. Peaks are of the memory that torch allocated on the GPU.

## 64 workers, ResNet-18, CIFAR-10's shape

{{cells}}

Hours are for {EPOCHS} epochs of {IMAGES} images in batches of 128, without evaluation.

## The gradients of many workers

In the simulator's loop, stacked (BatchNorm cannot be), and replayed from a CUDA graph, which is an experiment without
mixing, averaging or data.

{{executions}}

## ResNet-50, ImageNet's shape

The bare gradient.

{{large}}

## Forward gradients

ResNet-18 in 8 blocks with cnn auxiliary nets, a training step with its batch; ratio: to backpropagation.

{{forward}}

## Hours

What the plan estimates, and with the measured gradients in the place of the estimated ones.

{{hours}}
"""


if __name__ == "__main__":
    pages.write("gpu", TEXT, measure, size="papers", device="cuda")

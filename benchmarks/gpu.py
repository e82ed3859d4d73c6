"""Measures the published cells' trainings on a GPU, compiled and plain: `python benchmarks/gpu.py`.

Writes `benchmarks/results/gpu.json` and `gpu.md`. Images are random. Each case has a process of its own: `--jobs` of
them compile at once, and are then timed one after the other. `--authors FOLDER` also times the released code of the
paper on forward gradients, from a checkout whose requirements are installed.

Without a card, it counts bytes, launches and Python's time on the tests' null GPU, and writes `gpu_counted.json` and
`gpu_counted.md`. To try the timing without one, use `--size tiny --device cpu --cases ring_64 --results FOLDER`.
"""

import argparse
import itertools
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Any
from unittest import mock

import pages
import torch
import traffic
from filelock import FileLock
from torch import Tensor
from torch.nn.functional import cross_entropy

from unlocked._utils.paths import ROOT
from unlocked.errors import format_with_type
from unlocked.papers.acid.common import build_model
from unlocked.papers.run import Run
from unlocked.planning import gpus
from unlocked.planning.plan import Plan
from unlocked.planning.selection import select_cells
from unlocked.store.provenance import NULL_GPU
from unlocked.training import runner
from unlocked.vision.data import Dataset

type Steps = Iterator[int]  # each `next` does a step, and gives the number of its gradients

HEADLINES = {
    "ring_64": "acid_table_4 method=acid graph=ring workers=64",
    "cell_92": "forward_gradient_table_3 published=92.0",
}
CELLS = {  # one of every other table with accuracies
    "ring_4": "acid_table_4 method=acid graph=ring workers=4",
    "allreduce_64": "acid_table_4 method=allreduce workers=64",
    "imagenet_16": "acid_table_5 method=acid graph=ring workers=16 rate=1",
    "table_2": "forward_gradient_table_2 data.name=imagenet32 guess=ntk auxiliary=mlp space=activity",
    "table_4": "forward_gradient_table_4 model.name=resnet18_8 guess=local auxiliary=cnn",
    "table_5": "forward_gradient_table_5 model.name=resnet18_8 distribution=gaussian auxiliary=linear space=activity",
    "table_6": "forward_gradient_table_6 model.name=resnet18_8 auxiliary=linear",
    "table_7": "forward_gradient_table_7 data.name=imagenette model.name=resnet18_8 guess=global",
    "table_8": "forward_gradient_table_8 model.width=0.5 distribution=gaussian space=weight",
    "table_9": "forward_gradient_table_9 data.name=cifar100 model.name=resnet18_8 distribution=rademacher "
    "auxiliary=linear space=activity",
    "table_10": "forward_gradient_table_10 model.width=4 guess=local auxiliary=linear",
    "table_11": "forward_gradient_table_11 model.name=resnet18_8 auxiliary=linear space=weight",
    "table_12": "forward_gradient_table_12 model.name=resnet18_8 target=local guess=local",
}
TINY = {"model.width": 0.0625, "data.train_limit": 256, "optim.batch_size": 2, "evaluation.recalibration_batches": 1}
H200 = "90:143000"  # as a null GPU: its architecture and MiB
TURNS = 3
TURN_SECONDS = 0.3
WARM_UP_GRADIENTS = 3  # of every worker, so that each has its graph
MOST_PIXELS = 50_000 * 32**2  # of the random training images; with fewer images than the real set, no test is timed
LOCK = Path(tempfile.gettempdir(), "unlocked-gpu-benchmark.lock")


def find_run(selection: str, precision: str, options: argparse.Namespace) -> Run:
    """Return the first run of a published cell."""
    paper = "acid" if selection.startswith("acid") else "forward_gradient"
    changes = [f"{paper}.training.{key}={value}" for key, value in TINY.items()] if options.size == "tiny" else []
    runtime = {"device": options.device, "precision": precision, "wandb": "disabled"}
    plan = Plan("paper", changes, runtime, only=selection.split()[:1])
    [cell] = select_cells(plan, selection)
    return plan.possible_runs[cell.runs[0]]


def draw_images(run: Run, is_tiny: bool) -> Dataset:
    """Return random images in the shape of a run's."""
    shape = run.data.shape
    count = 256 if is_tiny else min(run.data.images, MOST_PIXELS // shape["size"] ** 2)
    tested = 16 if is_tiny else min(run.data.test_images, count)
    train, test = (pages.noise(images, shape["size"], shape["channels"], 4) for images in (count, tested))
    return replace(train, test=test.train, classes=shape["classes"]).to(run.device)


def build_training(run: Run, data: Dataset, compile: bool) -> Any:
    return runner.build_training(replace(run, runtime=replace(run.runtime, compile=compile)), data)


def step_through(training: Any) -> Steps:
    """Train without evaluations."""
    steps = done = 0
    for span in range(training.spans):
        for _ in training.advance(span, 0):
            steps += 1
            before, done = done, training.count_gradients(steps)
            yield done - before


def loop_plainly(run: Any, data: Dataset) -> Steps:
    """Train the run's network by an ordinary PyTorch loop, always on the same batch and without gossip."""
    model = build_model(run, data)
    optimizer = torch.optim.SGD(model.parameters(), 0.01, 0.9, weight_decay=5e-4)
    images, labels = data.train.batch(range(run.optim.batch_size))
    while True:
        optimizer.zero_grad()
        with torch.autocast(images.device.type, torch.bfloat16, enabled=run.runtime.precision == "bfloat16"):
            loss = cross_entropy(model(images), labels)
        loss.backward()
        optimizer.step()
        yield 1


def loop_as_released(run: Any, data: Dataset, folder: str) -> Steps:
    """Train the cell 92.0 by the authors' `avg-weight-fast`, always on the same batch. bfloat16 is autocast."""
    sys.path.insert(0, folder)
    from args import get_args
    from model.utils import get_model
    from trainer import fast_avg_weight_pertub as trainer

    with mock.patch.object(sys, "argv", ["main.py", "--algorithm", "avg-weight-fast", "--auxnet", "cnn"]):
        arguments = get_args()
    vars(arguments.dataset).update(n_channel=data.channels, n_class=data.classes)  # as their loading of the data does
    net = get_model(arguments).to(run.device)
    optimizer = torch.optim.SGD(net.parameters(), 0.01, 0.9, weight_decay=5e-4)
    batches: list[tuple[Tensor, Tensor]] = [data.train.batch(range(run.optim.batch_size))] * 10
    is_autocast = run.runtime.precision == "bfloat16"
    autocast = torch.autocast(run.runtime.kind, torch.bfloat16, enabled=is_autocast, cache_enabled=False)
    while True:
        with mock.patch.object(trainer, "tqdm", iter), autocast:
            trainer.train_epoch(batches, net, torch.nn.CrossEntropyLoss(), optimizer, device=run.device, args=arguments)
        yield len(batches)


def with_fastest_kernels(steps: Steps) -> Steps:
    """Let a peer use what our repeatable runs cannot: cuDNN's trials, and kernels whose sums have no fixed order."""
    while True:
        torch._C._set_deterministic_algorithms(False)
        with torch.backends.cudnn.flags(enabled=True, benchmark=True, allow_tf32=True):
            gradients = next(steps)
        torch._C._set_deterministic_algorithms(True, warn_only=True)
        yield gradients


def read_clock(device: str) -> float:
    """Return the time in seconds, once the device has done all its work."""
    if device != "cpu":
        torch.cuda.synchronize(device)
    return time.perf_counter()


def time_call(function: Callable[[], object], device: str) -> float:
    start = read_clock(device)
    function()
    return read_clock(device) - start


def take_gradients(steps: Steps, count: int) -> int:
    """Take at least so many gradients, and return their number."""
    return next(done for done in itertools.accumulate(steps) if done >= count)


def time_gradient(steps: Steps, device: str) -> float:
    """Return the milliseconds of a gradient, over one turn. Python is at most 16 steps ahead, as in a training."""
    start = read_clock(device)
    done = 0
    while not done or read_clock(device) - start < TURN_SECONDS:
        for _ in range(16):
            done += next(steps)
            if time.perf_counter() - start > TURN_SECONDS and done:
                break
    return 1e3 * (read_clock(device) - start) / done


class Case:
    """A cell's training, compiled and plain, and its peer if it has one."""

    def __init__(self, name: str, precision: str, options: argparse.Namespace) -> None:
        self.run = run = find_run((HEADLINES | CELLS)[name], precision, options)
        runner.prepare_torch(run)
        data = draw_images(run, options.size == "tiny")
        self.training = build_training(run, data, compile=True)
        self.ways = {"compiled": step_through(self.training)}
        take_gradients(self.ways["compiled"], WARM_UP_GRADIENTS * run.get("workers", 1))
        self.is_tested = len(data.test) == run["data"].test_images or options.size == "tiny"
        if self.is_tested:
            self.training.measure(1)
        self.gigabytes = torch.cuda.max_memory_reserved(run.device) / 1e9 if run.device != "cpu" else None
        self.ways["plain"] = step_through(build_training(run, data, compile=False))
        if name == "ring_64":
            self.ways["peer"] = with_fastest_kernels(loop_plainly(run, data))
        if name == "cell_92" and options.authors:
            self.ways["peer"] = with_fastest_kernels(loop_as_released(run, data, options.authors))
        for steps in self.ways.values():
            take_gradients(steps, WARM_UP_GRADIENTS)

    def measure(self) -> dict[str, Any]:
        """Time the ways in turns. The whole run is its gradients and its evaluations, without its start."""
        device = self.run.device
        turns = [{way: time_gradient(steps, device) for way, steps in self.ways.items()} for _ in range(TURNS)]
        milliseconds = {way: median(turn[way] for turn in turns) for way in self.ways}
        row: dict[str, Any] = {"step": str(self.training.fast_path or "plain")}
        row |= {f"{way} (ms)": value for way, value in milliseconds.items()}
        row["/ plain"] = milliseconds["compiled"] / milliseconds["plain"]
        gradients = self.run.estimate().gradients
        seconds = gradients * milliseconds["compiled"] / 1e3
        if self.is_tested:
            row["evaluation (s)"] = evaluation = time_call(lambda: self.training.measure(1), device)
            seconds += evaluation * self.run["evaluation.points"]
        row |= {"run (min)": seconds / 60, "GB": self.gigabytes}
        return row | ({"run / peer": 1e3 * seconds / gradients / milliseconds["peer"]} if "peer" in self.ways else {})


def measure_case(name: str, precision: str, options: argparse.Namespace, prepared: Any) -> dict[str, Any]:
    """Return a case's row, timed alone after all processes are `prepared`. One that fails costs no other its row."""
    row: dict[str, Any] = {"case": name, "precision": precision}
    try:
        try:
            case = Case(name, precision, options)
        finally:
            prepared.wait()
        with FileLock(LOCK):
            row |= case.measure()
    except Exception as error:
        row["failed"] = format_with_type(error)[:300]
    print(row, file=sys.stderr, flush=True)
    return row


def check_options(options: argparse.Namespace) -> None:
    for option, values, known in (("size", [options.size], ("papers", "tiny")), ("cases", options.cases, NAMES)):
        if unknown := [value for value in values if value not in known]:
            raise SystemExit(f"benchmarks/gpu.py: --{option} {unknown[0]}: must be one of {', '.join(known)}")


def list_selections(names: list[str]) -> pages.Rows:
    return [{"case": name, "cell": f"`{(HEADLINES | CELLS)[name]}`"} for name in names]


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    """Measure the headlines in both precisions, and the other cells in bfloat16."""
    check_options(options)
    where = torch.cuda.get_device_name(options.device) if options.device != "cpu" else "no GPU: a trial of the script"
    if where == NULL_GPU:
        raise SystemExit("benchmarks/gpu.py: the null GPU has no times; without a card, the script starts it to count")
    cases = [(name, "float32") for name in options.cases if name in HEADLINES]
    cases += [(name, "bfloat16") for name in options.cases if options.device != "cpu"]
    context = multiprocessing.get_context("spawn")
    rows = []
    for first in range(0, len(cases), options.jobs):
        group = cases[first : first + options.jobs]
        with context.Manager() as manager, ProcessPoolExecutor(len(group), context) as pool:
            prepared = manager.Barrier(len(group))
            futures = [pool.submit(measure_case, *case, options, prepared) for case in group]
            rows += [future.result() for future in futures]
    return {
        "machine": [{"device": where, "size": options.size}],
        "headlines": [row for row in rows if row["case"] in HEADLINES],
        "cells": [row for row in rows if row["case"] in CELLS],
        "selections": list_selections(options.cases),
    }


def count_case(name: str, options: argparse.Namespace) -> dict[str, Any]:
    """Return what a gradient of a case asks of Python and of the device, in a process that has the null GPU."""
    from null_gpu import read_counts, trainings

    run = find_run((HEADLINES | CELLS)[name], "bfloat16", options)
    runner.prepare_torch(run)
    training = build_training(run, trainings.invent_data(run), compile=True)
    training.measure(0)
    steps = step_through(training)
    gradients = WARM_UP_GRADIENTS * max(4, run.get("workers", 1))
    take_gradients(steps, gradients)
    seconds = []
    launches = []
    for _ in range(TURNS):
        start, before = time.process_time(), read_counts()
        done = take_gradients(steps, gradients)
        seconds.append((time.process_time() - start) / done)
        launches.append((read_counts().launches - before.launches) / done)
    training.measure(1)
    reserved = torch.cuda.max_memory_reserved() / 1e9
    step = str(path := training.fast_path or "plain")
    if training.fast_path:  # the same kernels, but launched by Python
        path.speedups = [speedup for speedup in path.speedups if speedup != "replayed"]
        path.graphs.clear()
    with traffic.counting_traffic() as counted:
        done = take_gradients(steps, gradients if run.get("graph") else 1)
    row = {"case": name, "step": step, "GB moved": counted.bytes / done / 1e9, "launches": round(median(launches))}
    print(row := row | {"Python (ms)": 1e3 * median(seconds), "GB reserved": reserved}, file=sys.stderr, flush=True)
    return row


def count(options: argparse.Namespace) -> dict[str, pages.Rows]:
    """Count all cases in bfloat16, each in a process of its own."""
    check_options(options)
    sys.path.append(str(ROOT / "tests"))
    if not find_spec("null_gpu") or not (null_gpu := import_module("null_gpu")).IS_AVAILABLE:
        raise SystemExit("benchmarks/gpu.py: without a card, it needs a checkout, gcc and torch's build for CUDA 13")
    rows = []
    for name in options.cases:
        with tempfile.TemporaryDirectory() as folder, null_gpu.start_process(folder, H200) as call:
            rows.append(call(count_case, name, options))
    return {"cases": rows, "selections": list_selections(options.cases)}


NAMES = [*HEADLINES, *CELLS]
TEXT = """# Trainings on a GPU

Written by `python benchmarks/gpu.py`. {environment}.

{machine}

Times in ms are those of one gradient with its batch, its update and its share of the averagings: the median of three
turns. `plain` is `compile=false`, and `step` is what became of `compile=true`.
`run` is all gradients and evaluations, without the start. Images are random and on
the GPU, so no JPEG is decoded. float32 has torch's default: convolutions in TF32.

## The headlines

The ring's peer is a plain PyTorch loop over as many batches, without gossip. That of the cell 92.0 is the authors'
`avg-weight-fast`. Peers load no batches, are not evaluated, and may use cuDNN's fastest kernels, which are not
repeatable.

{headlines}

## A cell of every other table

The span of table 6 is not compiled, so it runs the same code twice.

{cells}

{selections}
"""

COUNTED_TEXT = """# Trainings on a GPU, counted without one

Written by `python benchmarks/gpu.py` on a machine without a card. {environment}.

**These are counts on the null GPU, which computes nothing. No kernel was timed.** Each is of one gradient with its
batch, its update and its share of the averagings, in bfloat16, compiled for sm_90, at the size `{size}`.

- `GB moved` adds up the tensors that each kernel reads and writes. Caches would save some, and cuDNN may read more.
- `launches` are kernels, copies and calls of libraries, also those within a graph.
- `Python (ms)` is this machine's CPU time, the median of three turns. It lacks what a real driver takes for a launch,
  and the decoding of JPEGs.
- `GB reserved` is the peak of the whole run, without the CUDA context and cuDNN's workspaces.

{cases}

{selections}
"""

if __name__ == "__main__":
    chooser = argparse.ArgumentParser(add_help=False)
    chooser.add_argument("--device")
    defaults = {"size": "papers", "device": "cuda", "cases": NAMES}
    if chooser.parse_known_args()[0].device == "cpu" or gpus.count_gpus():
        pages.write("gpu", TEXT, measure, **defaults, jobs=2, authors="")
    else:
        pages.write("gpu_counted", COUNTED_TEXT, count, **defaults)

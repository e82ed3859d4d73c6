"""Trainings of published runs on invented images, for a process that has the null GPU."""

import contextlib
import dataclasses
import functools
import io
import itertools
import json
import warnings
from contextlib import nullcontext

import numpy as np
import torch

import null_gpu
from unlocked.papers.run import PROCESS_MB
from unlocked.planning.plan import Plan
from unlocked.training import recorder, runner
from unlocked.vision.data import Dataset, Split
from unlocked.vision.data.splits import StreamedSplit

TESTED_FILES = 512  # one batch


@functools.cache
def list_published():
    """Return the runs of the scale `paper` with the first seed."""
    plan = Plan("paper", runtime={"wandb": "disabled"})
    return [run for run in plan.possible_runs.values() if run.seed == 0]


def find_published(settings):
    """Return the first published run that has these settings."""
    return next(run for run in list_published() if all(run.get(key) == value for key, value in settings.items()))


def change(run, **parts):
    """Return a run with other settings: `change(run, runtime={"device": "cuda"})`."""
    return dataclasses.replace(run, **{name: dataclasses.replace(run[name], **new) for name, new in parts.items()})


class BlackFiles(StreamedSplit):
    def prefetching(self, _requests):
        return nullcontext()

    def _decode(self, indices, *_):
        return np.zeros((len(indices), self.size, self.size, 3), np.uint8)


def invent_data(run):
    """Return a data set of the shape and memory of a run's."""
    data = run.data
    shape = data.shape
    scale = (0.5,) * shape["channels"]

    def invent_split(count):
        labels = torch.zeros(count, dtype=torch.long, device=run.device)
        if not data.description.in_memory:
            return BlackFiles((), labels, scale, scale, size=shape["size"])
        images = labels.new_empty(count, shape["channels"], shape["size"], shape["size"], dtype=torch.uint8)
        return Split(images, labels, scale, scale, data.augmentation or "crop_flip", padding=4)

    tested = data.test_images if data.description.in_memory else TESTED_FILES
    return Dataset(data.name, invent_split(data.images), invent_split(tested), **shape, source="invented", checksum="0")


def pause_and_finish(run, results, invents_data=True):
    """Train half of a run, and go on from its checkpoint. Returns its summary, and what else happened."""
    before = null_gpu.read_counts()
    paused = change(run, runtime={"until": run.get("optim.epochs", 2) / 2})
    with contextlib.redirect_stderr(io.StringIO()) as said, warnings.catch_warnings(record=True) as warned:
        for leg in (paused, run):
            runner.check_machine(leg)
            data = invent_data(run) if invents_data else runner.load_data(runner.data_key(run))
            runner.train_one(leg, results, data, (), runner.Stop())
            del data
    [summary] = results.rglob("summary.json")
    return {
        "summary": json.loads(summary.read_text()),
        "said": [line for line in said.getvalue().splitlines() if line.startswith("unlocked:")],
        "warnings": [str(warning.message) for warning in warned if warning.category is UserWarning],
        "faults": null_gpu.read_counts().faults - before.faults,
        "reserved_mb": torch.cuda.max_memory_reserved(run.device) / 2**20 if run.device != "cpu" else 0,
    }


def shorten(run):
    """Return the first steps of a run as a whole one: four, or four for each worker, with two evaluations."""
    gradients = 4 * run.get("workers", 1) + 0.5
    epochs = gradients / (run.data.images // run.optim.batch_size)
    return change(run, optim={"epochs": epochs}, evaluation={"points": 2, "recalibration_batches": 1})


def take_steps(run):
    """Step a run until every worker has its graph, between two evaluations. Returns memory and what a step asks."""
    runner.check_machine(run)
    runner.prepare_torch(run)
    recorder.reset_peak_memory(run.device)
    training = runner.build_training(run, invent_data(run))
    training.measure(0)
    steps = itertools.chain.from_iterable(training.advance(span, 0) for span in range(training.spans))
    for _ in itertools.islice(steps, 8 if run.get("graph") and run.workers > 16 else 2):
        pass
    before = null_gpu.read_counts()
    next(steps)
    waits = null_gpu.read_counts().waits - before.waits
    training.measure(1)
    return {
        "step": str(training.fast_path or "plain"),
        "waits": waits,
        "reserved_mb": torch.cuda.max_memory_reserved(run.device) / 2**20,
        "estimated_mb": run.estimate().memory_mb - PROCESS_MB,
    }

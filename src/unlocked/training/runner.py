"""Trains runs and writes their records. Each run is trained by one process at a time.

If only Snakemake is killed, its training processes continue, and the next call wants the same runs. It waits until they
are done, or takes over if they are dead. One process can train several runs.
"""

import dataclasses
import functools
import itertools
import math
import os
import pkgutil
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import torch

from unlocked import launcher, revision
from unlocked._utils.console import say
from unlocked._utils.units import human_time
from unlocked.errors import Interrupted, SettingError, to_storage_error
from unlocked.papers.base import Training
from unlocked.papers.run import Data, Run
from unlocked.planning import gpus, resources
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.seeding import deterministic_kernels
from unlocked.settings import list_dotted_names
from unlocked.store import checkpoints, images, integrity, provenance, record
from unlocked.store.integrity import folder_of
from unlocked.store.locks import try_lock
from unlocked.store.migrations import resolve_record_folder
from unlocked.tracking.logger import choose_mode, send_to_sweep, share_wandb
from unlocked.training import allocator, loop
from unlocked.training.pause import has_passed
from unlocked.training.plugin_state import PluginState, rewind
from unlocked.training.recorder import Recorder, Stop
from unlocked.vision import data as vision_data
from unlocked.vision.data import Dataset

PRELOADED_DATA: dict[tuple[tuple[str, Any], ...], Dataset] = {}  # data sets loaded before forking, by `data_key`


def data_key(run: Run) -> tuple[tuple[str, Any], ...]:
    """Return the arguments of `vision.data.load` for a run."""
    data = run.data
    runtime = run.runtime
    arguments = {name: data[name] for name in sorted(list_dotted_names(Data))}
    arguments |= {"size": data.shape["size"]}  # the network's input size; the stored images may be smaller
    arguments |= {"root": runtime.data_root, "device": runtime.device, "verify": runtime.verify_data}
    arguments |= {"threads": max(2, runtime.threads)}  # with two, one decodes while the other waits for a file
    arguments |= {"legacy": data.description.legacy}
    return tuple(arguments.items())


def load_data(key: tuple[tuple[str, Any], ...]) -> Dataset:
    return PRELOADED_DATA[key] if key in PRELOADED_DATA else vision_data.load(**dict(key))


def preload(run: Run) -> None:
    """Load what a run and similar ones need, so that forks of this process inherit it."""
    _ = pkgutil.resolve_name(run.trainer), revision.find_edits(), provenance.describe_process()
    if choose_mode(run.runtime) != "disabled":
        share_wandb()
    if (key := data_key(run)) not in PRELOADED_DATA:
        PRELOADED_DATA[key] = load_data(key)


def prepare_torch(run: Run) -> None:
    """Set torch's threads, and make its results repeatable."""
    torch.set_num_threads(run.runtime.threads)
    deterministic_kernels()
    torch.utils.deterministic.fill_uninitialized_memory = False  # a pass over each new tensor, which nothing reads


def build_training(run: Run, data: Dataset) -> Training:
    """Return a run's training before its first step."""
    training: Training = pkgutil.resolve_name(run.trainer)(run, data)
    return training


def check_machine(run: Run, has_deadline: bool = False) -> None:
    """Raise `SettingError` if this machine cannot train a run, before anything is trained.

    The GPUs that it uses must work. Unless `runtime.force` is set, threads, memory and time are checked, too.
    """
    processes = 1 if launcher.set_rank_variables() else run.processes
    if run.device != "cpu":
        gpus.refuse_unusable(run, processes)
    if not run.runtime.force:
        resources.refuse_excess(run, processes, pauses=has_deadline or run.runtime.until is not None)


@contextmanager
def explain_storage_errors(folder: Path) -> Iterator[None]:
    """Convert a failed write into a `StorageError` that names the results folder."""
    try:
        yield
    except (OSError, RuntimeError) as error:
        if (failure := to_storage_error(error, folder.parent)) is None:
            raise
        with suppress(OSError):  # incomplete; the previous checkpoint is intact, and the log needs the space
            (record.partial_folder(folder) / checkpoints.TEMPORARY_NAME).unlink(missing_ok=True)
        raise failure from error


@contextmanager
def lock(folder: Path, stop: Stop) -> Iterator[None]:
    """Hold the lock of a run, identified by its folder. If another process has it, print one line and wait.

    Raises `Interrupted` if this process is asked to stop while it waits.
    """
    for attempt in itertools.count():
        with try_lock(folder) as is_mine:
            if is_mine:
                yield
                return
        if stop.requested is not None:
            raise Interrupted(stop.requested)
        if not attempt:
            say(f"{folder.name} is being trained by another process: waiting for it")
        time.sleep(0.2)


def train_one(run: Run, results: Path, data: Dataset, items: Iterable[str], stop: Stop) -> bool:
    """Train one run and return True, or return False if its record is already valid or the deadline has passed.

    Another process may have trained the run while this one waited for the lock.
    """
    folder = folder_of(results, run)
    if provenance.name_device(run.device) == provenance.NULL_GPU:
        run, folder = _set_apart(run, folder)
    with explain_storage_errors(folder), lock(folder, stop):
        with suppress(OSError):
            folder.rmdir()  # Snakemake creates an empty folder before the job
        record.finish_replacing(folder)
        if integrity.is_valid(folder, run) or has_passed(stop.deadline):
            return False
        if (older := resolve_record_folder(folder)) != folder:
            say(f"{run.id} is trained again: today's code gives other results than 0.1.0, which wrote {older}")
        record.set_damaged_aside(folder)
        if sys.stdout.isatty() and (seconds := run.estimate().seconds) > 60:  # the workflow has a better estimate
            print(f"{run.id} takes about {human_time(seconds)}", flush=True)
        prepare_torch(run)
        allocator.release_freed_memory()
        recorder = Recorder(folder, run, data, items, stop)
        try:
            with PluginState(run).fresh(), closing(build_training(run, data)) as training:
                loop.run_loop(training, recorder)
        except BaseException:
            recorder.close(1, {"status": UNFINISHED})
            raise
    return True


def _set_apart(run: Run, folder: Path) -> tuple[Run, Path]:
    """Return a run without W&B, and a folder that never becomes a record, and that no real training continues."""
    say(f"{run.id} is on the null GPU, which computes nothing: its numbers are made up, and are no result")
    unlogged = dataclasses.replace(run, runtime=dataclasses.replace(run.runtime, wandb="disabled"))
    return unlogged, folder.with_name(f"{folder.name}.null")


def train(
    runs: Sequence[Run],
    results: Path,
    items: Mapping[str, Iterable[str]] | None = None,
    again: bool = False,
    deadline: float | None = None,
) -> list[str]:
    """Train all `runs` that have no valid record, or all of them with `again`. Returns the ids of the runs trained.

    `items` maps run ids to the names of the figures and tables that need the run, which become tags in W&B. If torchrun
    or Slurm started this process, rank 0 trains, and the other ranks provide workers for its runs, one run after the
    other. Runs pause at their `runtime.until`, and when `time.time()` reaches `deadline`.
    """
    if deadline is not None and math.isnan(deadline):
        raise SettingError("deadline", deadline, "must be a Unix time, such as $(date -d '2 hours' +%s)")
    vision_data.forget_files()
    runs = [
        images.bind_to_files(run, (saved.summary for saved in checkpoints.list_saved(folder_of(results, run))))
        for run in runs
    ]
    for run in filter(Run.list_plugins, runs):  # as the user's code is now, and before a training changes its state
        rewind()
        _ = run.code
    where = launcher.set_rank_variables()
    for run in runs if again and not (where and where.rank) else ():
        integrity.override_validity(folder_of(results, run), "")
    if where is None:
        return train_here(runs, results, items or {}, deadline)
    for run in runs:
        if run.launcher is None:
            raise SettingError("run", run.id, "computes in one process: start it without torchrun or srun")
    engine: Any = pkgutil.resolve_name(runs[0].launcher or "")
    if where.rank:
        by_id = {run.id: run for run in runs}
        engine.follow_rank_0(where, lambda name: (by_id[name], load_data(data_key(by_id[name]))))
        return []
    with engine.leading_ranks(where, runs[0].runtime):
        return train_here(runs, results, items or {}, deadline)


def train_here(
    runs: Sequence[Run], results: Path, items: Mapping[str, Iterable[str]], deadline: float | None = None
) -> list[str]:
    """Train runs in this process.

    All devices and data sets are checked before the first training. Only one data set is in memory at a time.
    """
    if "WANDB_SWEEP_ID" in os.environ:
        for run in runs:
            if integrity.is_valid(folder := folder_of(results, run), run):
                send_to_sweep(dataclasses.replace(record.load(folder), run=run))
    waiting = list({run.id: run for run in runs if not integrity.is_valid(folder_of(results, run), run)}.values())
    for run in waiting:
        run.check_data()  # against the images found on this machine
        check_machine(run, deadline is not None)
    keys = list(dict.fromkeys(map(data_key, waiting)))
    load = functools.lru_cache(maxsize=1)(load_data)
    for key in reversed(keys):  # in reverse, so that the first data set to be used stays loaded
        load(key)
    waiting.sort(key=lambda run: keys.index(data_key(run)))
    with Stop() as stop:
        stop.deadline = deadline
        jobs = ((run, load(data_key(run)), items.get(run.id, ())) for run in waiting)
        return [run.id for run, data, tags in jobs if train_one(run, results, data, tags, stop)]

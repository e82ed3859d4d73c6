"""`unlocked doctor`: what this machine can run, what is missing and how to get it."""

import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

import psutil
import torch

from unlocked import launcher
from unlocked._utils import paths
from unlocked._utils.units import human_bytes
from unlocked.errors import DataError, format_one_line
from unlocked.planning import gpus
from unlocked.planning.config import ROOT
from unlocked.store import provenance
from unlocked.store.integrity import closest_existing
from unlocked.vision import data

CLUSTER = "snakemake-executor-plugin-slurm"
PACKAGES = ("torch", "torchvision", "snakemake", "wandb", CLUSTER)
SHARED = Path("/dev/shm")
SHARED_GB = 1  # recommended size: enough for the images of CIFAR-10
FREE_GB = 10  # recommended free disk space: the environment alone takes 6 GB


@dataclass(frozen=True)
class Finding:
    """One line of the report. `advice` is set only if there is a problem, and says what to do about it."""

    topic: str
    text: str
    advice: str = ""

    def __str__(self) -> str:
        mark, end = ("!", f": {self.advice}") if self.advice else (" ", "")
        return f"{mark} {self.topic:<32} {self.text}{end}"


def examine(root: Path, results: Path) -> Iterator[Finding]:
    """Check everything on this machine that the workflow depends on.

    Data sets are looked for, but neither downloaded nor verified.
    """
    yield Finding("python", platform.python_version())
    locked = dict(re.findall(r"^([\w.-]+)==([\w.]+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE))
    yield from (check_version(name, locked.get(name)) for name in PACKAGES)
    yield Finding("cores", f"{os.process_cpu_count()} usable of {os.cpu_count()}")
    memory = psutil.virtual_memory()
    yield Finding("memory", f"{human_bytes(memory.total)}, {human_bytes(memory.available)} free")
    yield _check_gpus()
    for name in data.DATASETS:
        try:
            yield Finding(f"data {name}", data.source(name, root))
        except DataError as error:
            yield Finding(f"data {name}", "not found", format_one_line(error))
    yield check_slurm()
    yield check_storage(results)
    yield from check_surroundings()


def _check_gpus() -> Finding:
    """Name the GPUs, and say why torch cannot use some of them."""
    if not gpus.count_gpus():
        return Finding(
            "gpu", "none that torch can use; the scales quick and photographs run without", gpus.explain_old_driver()
        )
    try:
        found = [torch.cuda.get_device_properties(index) for index in range(gpus.count_gpus())]
    except RuntimeError as error:
        return Finding("gpu", "CUDA does not start", format_one_line(error))
    names = "; ".join(f"{gpu.name}, {human_bytes(gpu.total_memory)}" for gpu in found)
    problems = "; ".join(filter(None, map(_explain_gpu_failure, range(len(found)))))
    return Finding("gpu", f"{names}; one training at a time, or --resources gpu=N", problems)


def _explain_gpu_failure(index: int) -> str:
    """Return why nothing can be computed on a GPU, e.g. because it is taken or full; an empty string if it works."""
    if problem := gpus.explain_missing_kernels(index):
        return problem
    try:
        torch.ones(1, device=f"cuda:{index}").sum().item()
    except RuntimeError as error:
        return f"GPU {index} fails with {format_one_line(error)[:120]!r}"
    return ""


def check_surroundings() -> Iterator[Finding]:
    """Report unusual properties of this machine's setup, and their consequences."""
    if str(paths.HOME) in os.environ.get("HOME", "") + os.environ.get("XDG_CACHE_HOME", ""):
        yield Finding("home", "none that can be written", f"caches go to {paths.HOME} in the current folder; set HOME")
    if SHARED.is_dir() and (size := shutil.disk_usage(SHARED).total) < SHARED_GB * 1e9:
        advice = "runs of processes share their images there: docker run --shm-size=8g, or mount it larger"
        yield Finding("shared memory", f"{human_bytes(size)} in {SHARED}", advice)
    if paths.SOURCE is not None and not os.access(paths.SOURCE, os.W_OK):
        yield Finding("checkout", "cannot be written", f"call {sys.prefix}/bin/unlocked in a folder of yours")
    if paths.SOURCE is not None and paths.SOURCE.stat().st_uid != os.getuid():
        advice = f"git asks you for `git config --global --add safe.directory {paths.SOURCE}`"
        yield Finding("owner", "the checkout belongs to another user", advice)
    if paths.SOURCE is not None and provenance.run_git("rev-parse", "HEAD") is None:
        yield Finding("commit", "the code is in no repository of its own", "records name no commit: git clone it")
    if (here := launcher.set_rank_variables()) is not None:
        advice = "trainings wait for the others: to train alone, unset RANK, or start it without srun"
        yield Finding("ranks", f"this is process {here.rank} of {here.size}", advice)


def check_version(name: str, locked: str | None) -> Finding:
    """Check whether a package is installed, in the version `locked` of `requirements.lock`."""
    try:
        here = metadata.version(name)
    except metadata.PackageNotFoundError:
        where = "needed on a cluster only: " if name == CLUSTER else ""
        return Finding(name, "not installed", f"{where}pip install {name}{f'=={locked}' if locked else ''}")
    same = locked in (None, here.partition("+")[0])
    return Finding(name, here, "" if same else f"the lock has {locked}: numbers may differ in the last digits")


def check_slurm() -> Finding:
    if shutil.which("sbatch") is None:
        return Finding("slurm", "not found: everything runs on this machine")
    try:
        done = subprocess.run(["sinfo", "--noheader"], capture_output=True, text=True, timeout=20, check=True)
        return Finding("slurm", f"{done.stdout.split()[0]}: see docs/cluster.md")
    except OSError, subprocess.SubprocessError, IndexError:
        return Finding("slurm", "installed, does not answer", "start slurmctld, or ask the cluster's administrators")


def check_storage(results: Path) -> Finding:
    """Check whether results can be written, and whether there is enough free space."""
    place = closest_existing(results)
    free = shutil.disk_usage(place).free
    advice = f"free {FREE_GB} GB" if free < FREE_GB * 1e9 else ""
    if not os.access(place, os.W_OK):
        advice = f"{place} cannot be written: choose --config results=..."
    return Finding("disk", f"{human_bytes(free)} free for {results}", advice)

"""Estimates the cores, memory, time and GPUs that a training job requests from a machine or scheduler."""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

lazy import psutil

from unlocked._utils.units import human_bytes, human_time
from unlocked.errors import SettingError
from unlocked.papers.run import PROCESS_MB, Run
lazy from unlocked.planning import gpus

MEMORY_MARGIN = 2.0  # factor on the estimate, which is accurate to a factor of about two
TIME_MARGIN = 3.0
GPU_TIME_MARGIN = 8.0  # the estimate is that of an H200, and the cluster may have slower cards
STARTING_MINUTES = 10  # for the first import of torch from a network file system, and for loading the data
MOST_DAYS = 30  # longest estimated duration of a run that is not refused
LIMITS = [
    Path("/sys/fs/cgroup/memory.max"),
    Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"),
]  # files with the memory limit of a container or a job
CPU = Path("/proc/cpuinfo")
SNAKEMAKE_MB = 500  # memory of Snakemake itself, which runs twice inside a Slurm job (measured: 2 x 240)


@dataclass(frozen=True)
class Resources:
    """The resources of one job, in the units that Snakemake uses."""

    threads: int  # cores
    mem_mb: int  # main memory
    runtime: int  # minutes
    gpu: int  # 1 if a GPU is needed, which all processes on a machine share
    tasks: int  # processes of the largest run
    task_gpus: int  # GPUs of the largest run if every process has its own


def estimate_job(runs: Sequence[Run], attempt: int = 1) -> Resources:
    """Return the resources for a job that trains `runs` one after the other.

    Memory and time grow with every attempt, so that a job that ran out of them can succeed when it is repeated.
    """
    costs = [run.estimate() for run in runs]
    has_gpu = any(run.device != "cpu" for run in runs)
    minutes = (GPU_TIME_MARGIN if has_gpu else TIME_MARGIN) * sum(cost.seconds for cost in costs) / 60
    return Resources(
        threads=max((run.processes * run.runtime.threads for run in runs), default=1),
        mem_mb=SNAKEMAKE_MB + round(attempt * MEMORY_MARGIN * max((cost.memory_mb for cost in costs), default=0)),
        runtime=attempt * (STARTING_MINUTES + round(minutes)),
        gpu=int(has_gpu),
        tasks=max((run.processes for run in runs), default=1),
        task_gpus=max((run.processes * (run.device != "cpu") for run in runs), default=0),
    )


def measure_main_memory() -> int:
    """Return how much main memory this process and its children may use, in bytes."""
    texts = (path.read_text().strip() for path in LIMITS if path.is_file())
    return min([psutil.virtual_memory().total, *(int(text) for text in texts if text.isdigit())])


def has_bfloat16(device: str) -> bool:
    """Return whether a device of this machine (`cpu`, `cuda`, `cuda:1`, ...) supports bfloat16 in hardware."""
    if device != "cpu":
        return gpus.has_bfloat16(gpus.parse_index(device))
    return not CPU.is_file() or bool(re.search(r"\b(avx512_bf16|amx_bf16|bf16)\b", CPU.read_text()))


def refuse_excess(run: Run, processes: int, pauses: bool = False) -> None:
    """Raise `SettingError` if this machine cannot train a run in reasonable time.

    Refused are bfloat16 without hardware support, which is about ten times as slow, and runs that need more threads or
    memory than the machine has or, unless the run `pauses`, more than `MOST_DAYS`. `processes` is the number of the
    run's processes on this machine.
    """
    if (precision := run.runtime.precision) != "float32" and not has_bfloat16(run.device):
        right = "this machine has no units for it, and would take about ten times as long as with float32"
        raise SettingError("runtime.precision", precision, f"{right}: use float32, or --runtime force=true")
    cost = run.estimate()
    available = measure_main_memory()
    cores = os.cpu_count() or 1
    needed = (cost.memory_mb - cost.spare_mb) * 2**20 * processes / run.processes
    force = "or --runtime force=true"
    if run.device != "cpu":
        if needed > (gpu_memory := gpus.measure_memory(run.device, processes)):
            right = f"takes about {human_bytes(needed)} of GPU memory, {run.device} has {human_bytes(gpu_memory)}"
            advice = "make it smaller, try compile=false" if run.is_compiled else "make it smaller"
            raise SettingError("run", run.id, f"{right}: {advice}, {force}")
        needed = PROCESS_MB * 2**20 * processes + run.data.bytes  # the images pass through main memory
    if run.runtime.threads > cores:
        raise SettingError(
            "runtime.threads", run.runtime.threads, f"this machine has {cores} cores: use as many, {force}"
        )
    if needed > available:
        right = f"takes about {human_bytes(needed)} of memory, this machine has {human_bytes(available)}"
        raise SettingError("run", run.id, f"{right}: make it smaller, {force}")
    if cost.seconds > MOST_DAYS * 86400 and not pauses:
        right = f"takes about {human_time(cost.seconds)}, more than {MOST_DAYS} days: make it smaller, {force}"
        raise SettingError("run", run.id, right)

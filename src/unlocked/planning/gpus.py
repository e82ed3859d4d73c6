"""Finds out which of this machine's GPUs the installed torch can use, and why it cannot use the others.

A GPU can be present and unusable: its driver is older than torch's CUDA, or torch has no kernels for its generation.
"""

import os
import re

import torch

from unlocked._utils.units import plural
from unlocked.errors import SettingError
from unlocked.papers.run import Run

DRIVERS = {"11": 450, "12": 525, "13": 580}  # oldest NVIDIA driver for each major version of CUDA
OTHER_TORCH = "see docs/install.md for what works with it"


def parse_index(device: str) -> int:
    """Return the number of the GPU `cuda` or `cuda:N`."""
    return int(device.partition(":")[2] or 0)


def count_gpus() -> int:
    """Return the number of GPUs on which CUDA starts. `device_count` alone also counts those with an old driver."""
    return torch.cuda.device_count() if torch.cuda.is_available() else 0


def explain_old_driver() -> str:
    """Return why CUDA does not start although there are GPUs, and what to do; an empty string in all other cases."""
    if torch.cuda.is_available() or not (present := torch.cuda.device_count()):
        return ""
    cuda = torch.version.cuda or ""
    oldest = DRIVERS.get(cuda.partition(".")[0])
    needed = f"driver {oldest} or newer" if oldest else "a newer driver"
    return (
        f"there is a driver for {plural(present, 'GPU')}, but torch's CUDA {cuda} does not start with it and needs "
        f"{needed}: update the driver that nvidia-smi shows, or {OTHER_TORCH}"
    )


def read_capability(index: int) -> tuple[int, int] | None:
    """Return the compute capability of a GPU, e.g. (8, 0), or None if CUDA does not tell it."""
    try:
        major, minor = torch.cuda.get_device_capability(index)
    except RuntimeError, AssertionError:  # the first computation on it reports the reason
        return None
    return major, minor


def explain_missing_kernels(index: int) -> str:
    """Return a sentence if torch has no kernels for a GPU, else an empty string.

    Compiled kernels (`sm_86`) run on later GPUs of their major version, portable ones (`compute_86`) on all later GPUs.
    """
    architectures = re.findall(r"(sm|compute)_(\d+)(\d)", " ".join(torch.cuda.get_arch_list()))
    built = [(kind, (int(major), int(minor))) for kind, major, minor in architectures]
    if not built or (capability := read_capability(index)) is None:
        return ""
    if any(version <= capability and (kind == "compute" or version[0] == capability[0]) for kind, version in built):
        return ""
    versions = ", ".join("{}.{}".format(*version) for version in sorted({version for _, version in built}))
    major, minor = capability
    return f"GPU {index} has compute capability {major}.{minor}, this torch has kernels for {versions}: {OTHER_TORCH}"


def has_bfloat16(index: int) -> bool:
    """Return whether a GPU supports bfloat16 in hardware. torch's own function only looks at the current GPU."""
    version = read_capability(index)
    return version >= (8, 0) if version else bool(torch.cuda.is_bf16_supported(including_emulation=False))


def _list_used(device: str, processes: int) -> list[int]:
    return list(range(min(processes, count_gpus()))) if device == "cuda" else [parse_index(device)]


def measure_memory(device: str, processes: int) -> int:
    """Return the bytes of the GPUs that so many processes use."""
    return sum(torch.cuda.get_device_properties(index).total_memory for index in _list_used(device, processes))


def refuse_unusable(run: Run, processes: int) -> None:
    """Raise `SettingError` unless this machine has working GPUs for `processes` of a run's processes.

    With `cuda`, the processes of a run are spread over all GPUs; with `cuda:N` they share one.
    """
    device = run.device
    usable = count_gpus()
    if parse_index(device) >= usable:
        advice = "use cuda" if usable else explain_old_driver() or "use cpu"
        if usable and "SLURM_JOB_ID" in os.environ:
            advice += ", because a Slurm job numbers its own GPUs from 0"
        raise SettingError("runtime.device", device, f"this machine has {plural(usable, 'usable GPU')}: {advice}")
    used = _list_used(device, processes)
    if not run.runtime.force and (problem := next(filter(None, map(explain_missing_kernels, used)), "")):
        raise SettingError("runtime.device", device, problem)
    uses_nccl = run.get("runtime.backend") == "nccl" and run["method"] == "allreduce"
    if uses_nccl and len(used) < processes:
        right = f"needs a GPU for each of {processes} workers, device = {device} gives them {len(used)}: use gloo"
        raise SettingError("runtime.backend", "nccl", right)

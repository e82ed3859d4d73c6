"""Describes what a run was made with: the commit, the versions of libraries, and the hardware."""

import functools
import os
import platform
import subprocess
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Any

lazy import torch

from unlocked._utils import paths

NULL_GPU = "Null GPU"  # the model of the tests' GPU, which computes nothing


@functools.cache
def describe_process() -> dict[str, Any]:
    """Return commit, versions and hardware of this process. Cached, because they do not change while it runs."""
    commit, _, dirty = git_describe().partition("-")
    versions = {name: metadata.version(name) for name in ("torch", "torchvision", "numpy", "wandb")}
    return {
        "commit": commit or None,
        "dirty": bool(dirty),
        "versions": {"python": platform.python_version(), **versions},
        "hardware": {
            "processor": processor_name(),
            "generation": processor_generation(),
            "cores": os.cpu_count(),
            "platform": platform.platform(terse=True),
        },
    }


def run_git(*words: str) -> bytes | None:
    """Run git in the checkout that contains this code and return its output, or None if that fails.

    It works whoever owns the checkout. A repository in a folder above it belongs to another project (this code may be
    an unpacked archive) and is ignored.
    """
    root = paths.PACKAGE.parents[1]
    environment = os.environ | {"GIT_CEILING_DIRECTORIES": str(root.parent)}
    line = ["git", "-c", f"safe.directory={root}", *words]
    try:
        return subprocess.run(line, cwd=root, env=environment, capture_output=True, timeout=60, check=True).stdout
    except OSError, subprocess.SubprocessError:
        return None


def git_describe() -> str:
    """Return the commit of the code, with `-dirty` if files were changed since; empty outside a repository."""
    if paths.SOURCE is None:
        return paths.installed_commit() or ""
    commit = (run_git("rev-parse", "--verify", "HEAD") or b"").decode().strip()
    outputs = ":!paper_figures"  # the workflow itself changes the shipped files
    changes = commit and run_git("--no-optional-locks", "status", "--porcelain", "-uno", "--", outputs)
    return f"{commit}-dirty" if changes else commit


def name_device(device: str) -> str:
    """Return `cpu`, or the model of a GPU."""
    return str(torch.cuda.get_device_properties(device).name) if device.startswith("cuda") else device


def processor_name() -> str:
    return read_cpuinfo().get("model name") or platform.processor() or platform.machine()


def processor_generation() -> str:
    """Return the processor's generation and the instruction set that torch uses, e.g. `family 23 model 49 AVX2`.

    The processor's name is not enough: clouds use one name for processors that round differently.
    """
    cpuinfo = read_cpuinfo()
    numbers = [
        f"{label} {cpuinfo[name]}" for label, name in (("family", "cpu family"), ("model", "model")) if name in cpuinfo
    ]
    return " ".join([*numbers, torch.backends.cpu.get_cpu_capability()])


@functools.cache
def read_cpuinfo() -> dict[str, str]:
    """Return what Linux reports about the first processor; empty on other systems."""
    with suppress(OSError):
        lines = Path("/proc/cpuinfo").read_text().splitlines()
        return {key.strip(): value.strip() for key, _, value in (line.partition(":") for line in reversed(lines))}
    return {}

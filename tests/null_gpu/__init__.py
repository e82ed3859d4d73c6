"""A GPU that computes nothing, on which torch's real CUDA code runs. It checks no number and no kernel's time.

The C files beside this one are preloaded in place of the CUDA driver and runtime, cuBLAS, cuDNN and cuSOLVER. All above
them is real: dispatch, layouts, the allocator, streams, autograd's threads, graph capture, Inductor, Triton and ptxas.
So it shows errors, mixed devices, what CUDA forbids in a capture, launches, waits and reserved memory. That memory
lacks the CUDA context and cuDNN's workspaces. Whatever is read from the device is made up.

`python tests/null_gpu 90:81000 COMMAND...` runs a command on a card of sm_90 with 81,000 MiB.
"""

import ctypes
import multiprocessing
import os
import shutil
import subprocess
import sysconfig
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest import mock

HEADERS = Path(sysconfig.get_path("purelib"), "nvidia", "cu13", "include")
TRITON_HEADERS = Path(sysconfig.get_path("purelib"), "triton", "backends", "nvidia", "include")
IS_AVAILABLE = bool(shutil.which("gcc")) and HEADERS.is_dir() and TRITON_HEADERS.is_dir()
NEEDS = "the null GPU needs gcc and torch's build for CUDA 13"


class Counts(NamedTuple):
    """What this process has asked of the null GPU so far. `device.h` explains the fields."""

    launches: int
    replays: int
    waits: int
    faults: int


def read_counts():
    return Counts(*(ctypes.c_long * len(Counts._fields)).in_dll(ctypes.CDLL("libcuda.so.1"), "null_gpu_counts"))


def build_environment(folder, cards):
    """Build the driver in a folder, and return the environment variables of a process that has these cards.

    `cards` lists each one's architecture and MiB: `90:81000,75:15000`.
    """
    library = Path(folder, "libcuda.so.1")
    options = ["-std=gnu2x", "-O1", "-Wall", "-Werror", "-shared", "-fPIC", "-Wl,-soname,libcuda.so.1"]
    headers = ["-isystem", HEADERS, "-isystem", TRITON_HEADERS]
    subprocess.run(["gcc", *options, *headers, *sorted(Path(__file__).parent.glob("*.c")), "-o", library], check=True)
    return {
        "NULL_GPUS": cards,
        "LD_PRELOAD": str(library),
        "TRITON_LIBCUDA_PATH": str(folder),
        "TORCHINDUCTOR_COMPILE_THREADS": "1",
        "CUDA_VISIBLE_DEVICES": ",".join(map(str, range(cards.count(",") + 1))),
    }


@contextmanager
def start_process(folder, cards):
    """Yield `call(function, *arguments)`, which calls a function in a process that has these cards."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        with mock.patch.dict(os.environ, build_environment(folder, cards)):
            pool.submit(read_counts).result()
        yield lambda function, *arguments, **named: pool.submit(function, *arguments, **named).result()

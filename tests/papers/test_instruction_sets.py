"""Tests the gradients of all networks, laid out as in trainings, on every instruction set of this processor.

The libraries below torch choose their kernels by the instruction set and by the number of threads, and a kernel that
writes past its buffer kills the process. So each instruction set is tested in a separate process, which runs this file
as a program.
"""

import copy
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

SETS = {"SSE41": ("sse4_1", "default"), "AVX2": ("avx2", "avx2"), "AVX512_CORE": ("avx512bw", "avx512")}
PROCESSOR = Path("/proc/cpuinfo")  # exists on Linux only
TOLERANCE = 0.01  # relative error of all gradients concatenated; rounding causes a quarter of this
WIDTHS = (1 / 16, 1 / 8, 3 / 16, 1 / 4)  # as in the scales; from 1/4 on, every layer fills the widest vector registers
BATCH = 5
SIZE = 16  # two threads have to share an image, and every strided layer halves its feature map


@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.long] * (name == "SSE41")) for name in SETS])
def test_gradients_are_right_on(name: str) -> None:
    """Gradients agree with those in double precision and the usual layout, with one thread and with two."""
    flag, capability = SETS[name]
    if not PROCESSOR.exists() or flag not in PROCESSOR.read_text().split():
        pytest.skip(f"this processor has no {name}")
    chosen = {"ONEDNN_MAX_CPU_ISA": name, "ATEN_CPU_CAPABILITY": capability}
    chosen |= {"OMP_NUM_THREADS": "2", "OMP_WAIT_POLICY": "passive"}  # two threads on a busy machine, without spinning
    chosen |= {"PYTHONPATH": os.pathsep.join(sys.path)}
    done = subprocess.run([sys.executable, __file__], env=os.environ | chosen, capture_output=True, text=True)
    assert done.returncode == 0, f"exit status {done.returncode} after:\n{done.stdout[-500:]}\n{done.stderr[-500:]}"
    wrong = [line for line in done.stdout.splitlines() if not float(line.split()[-1]) < TOLERANCE]
    assert not wrong


def nets() -> Iterator[tuple]:
    """Yield the convolutional networks of both papers at all widths, laid out as in trainings, each with its name."""
    from scales import make_quick_run
    from unlocked.papers.acid import common
    from unlocked.papers.forward_gradient import network
    from unlocked.vision.networks import IN_BLOCKS

    data = SimpleNamespace(classes=10, channels=3, size=SIZE)
    for width in WIDTHS:
        for name in ("conv", "resnet18", "resnet50"):
            yield (
                f"{name} {width}",
                common.build_model(make_quick_run("acid", {"model.name": name, "model.width": width}), data),
            )
        for name, heads in [*((name, "cnn") for name in IN_BLOCKS), ("resnet18_2", "copy")]:
            run = make_quick_run(
                "forward_gradient", {"model.name": name, "model.width": width, "auxiliary": heads, "target": "local"}
            )
            net = network.build(run, data)
            network.apply_runtime_(net, run)
            yield f"{name} {heads} {width}", net


def main() -> None:
    """Print the relative error of the gradients for every network and number of threads."""
    import torch
    from torch.nn.functional import cross_entropy
    from torch.nn.modules.batchnorm import _BatchNorm

    images = torch.randn(BATCH, 3, SIZE, SIZE, generator=torch.Generator().manual_seed(0))
    labels = torch.arange(BATCH)

    def gradient(net: torch.nn.Module, images: torch.Tensor) -> torch.Tensor:
        scores = net(images).flatten(0, -2)
        loss = cross_entropy(scores, labels.repeat(len(scores) // BATCH))
        return torch.cat([part.flatten() for part in torch.autograd.grad(loss, list(net.parameters()))])

    for name, net in nets():
        for layer in net.modules():
            if isinstance(layer, _BatchNorm):
                torch.nn.init.constant_(layer.bias, 4)  # keep ReLUs away from 0, where rounding errors decide
        exact = copy.deepcopy(net).to(torch.float64, memory_format=torch.contiguous_format)
        expected = gradient(exact, images.double())
        for threads in (1, 2):
            torch.set_num_threads(threads)
            found = gradient(net, images.contiguous(memory_format=torch.channels_last))
            print(f"{name} threads={threads}", float((found - expected).norm() / expected.norm()), flush=True)


if __name__ == "__main__":
    main()

"""Compares the estimate in bfloat16 with that in float32: its cosine and, where the processor has bfloat16, its time.

Run `python benchmarks/precision.py`; it takes five minutes of one core. It writes `benchmarks/results/precision.json`
and `precision.md`.
"""

import argparse
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from typing import Any

import pages
import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_map_only

from unlocked._utils.precision import PRODUCTS
from unlocked.forward_gradient import Method, estimate
from unlocked.forward_gradient.method import PRECISIONS
from unlocked.papers.forward_gradient.network import Net
from unlocked.planning.resources import has_bfloat16
from unlocked.vision import auxiliary, blocks

NETS = {"resnet18_8": "cnn", "resnet18_16": "linear"}  # with their auxiliary nets
METHOD = Method("global", "local", "weight")


class Emulation(TorchDispatchMode):
    """Computes products of bfloat16 as hardware does, with sums in float32. torch's fallback is far slower."""

    def __torch_dispatch__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        if function not in (*PRODUCTS, torch.ops.aten.convolution.default) or arguments[0].dtype != torch.bfloat16:
            return function(*arguments, **named or {})
        return tree_map_only(Tensor, Tensor.bfloat16, function(*tree_map_only(Tensor, Tensor.float, arguments)))


def compute_update(net: Net, images: Tensor, labels: Tensor, precision: str) -> Tensor:
    """Return the estimate of all blocks but the last, whose gradient is exact, as one vector."""
    with nullcontext() if has_bfloat16("cpu") else Emulation():
        gradients = estimate(net.blocks, net.auxiliaries, images, labels, METHOD, precision=precision).gradients
    names = [name for name, _ in net.blocks[:-1].named_parameters("blocks")]
    return torch.cat([gradients[name].flatten() for name in names]).double()


def compare(model: str, seed: int, options: argparse.Namespace) -> Iterator[dict[str, object]]:
    """Yield a row for each precision below float32."""
    body = blocks.build(model, width=options.width, init="as_released", seed=seed)
    auxiliaries = auxiliary.build_all(NETS[model], body, classes=10, seed=seed)
    net = Net(body.modules, auxiliaries).to(memory_format=torch.channels_last)
    images = torch.randn(options.batch, 3, 32, 32, generator=torch.Generator().manual_seed(seed))
    batch = images.to(memory_format=torch.channels_last), torch.arange(options.batch) % 10
    steps = {precision: partial(compute_update, net, *batch, precision) for precision in PRECISIONS}
    times = pages.race(steps, options.turns) if has_bfloat16("cpu") else None
    exact = steps.pop("float32")()
    for precision, step in steps.items():
        cosine = float(torch.cosine_similarity(step(), exact, dim=0))
        time = pages.ratio(times[precision], times["float32"]) if times else "not timed"
        yield {
            "net": model,
            "seed": seed,
            "precision": precision,
            "cosine": cosine,
            "1 - cosine": f"{1 - cosine:.0e}",
            "CPU": time,
        }


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    return {"table": [row for model in NETS for seed in range(options.seeds) for row in compare(model, seed, options)]}


TEXT = """# Estimates in bfloat16

Written by `python benchmarks/precision.py`. {environment}.

A local guess in the weights of an untrained ResNet-18 at width {width}, in 8 blocks with cnn auxiliary nets and in 16
with linear ones, on {batch} random images of 32 pixels. Cosine and CPU time are relative to the estimate in float32.
A processor without bfloat16 is not timed, and emulates it: products have inputs and results in bfloat16, and sums in
float32.

{table}
"""

if __name__ == "__main__":
    pages.write("precision", TEXT, measure, width=1.0, batch=128, seeds=3, turns=3)

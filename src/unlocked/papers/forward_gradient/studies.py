"""Measurements on untrained nets. Each is a run, with a record like that of a training.

The name of a metric says what is compared, as `metric/case`. Its values are a list with one entry per block.
"""

from __future__ import annotations

import timeit
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.func import vmap
from torch.nn.functional import cross_entropy

from unlocked import seeding
from unlocked.forward_gradient import forward_mode, passes, spaces
from unlocked.forward_gradient.estimator import estimate
from unlocked.forward_gradient.memory import peak_bytes
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.projection import scale
from unlocked.papers.base import Measurement
from unlocked.papers.forward_gradient import network
from unlocked.papers.forward_gradient import study_settings as settings
from unlocked.papers.forward_gradient.network import Net
from unlocked.papers.forward_gradient.settings import ForwardRun
from unlocked.vision import auxiliary, networks
from unlocked.vision.data.splits import Dataset

Metrics = dict[str, Any]
Case = Callable[[], Metrics]
REPEATS = 3  # timings, of which the fastest is reported


def first_batch(run: ForwardRun, data: Dataset) -> tuple[Tensor, Tensor]:
    """Return a seeded batch of training images, not augmented, and its labels."""
    order = seeding.generator(run.seed, "study").permutation(len(data.train))
    return data.train.batch(order[: run.optim.batch_size])


class Study:
    """A study on untrained nets. Every case is a step, and a single evaluation at the end reports all of them."""

    spans = 1

    def __init__(self, run: settings.FreshNetStudy, data: Dataset) -> None:
        self.cases = list(CASES[run.study](run, data))
        self.metrics: Metrics = {}
        self.steps = 0

    def length(self, span: int) -> int:
        return len(self.cases)

    def advance(self, span: int, skip: int) -> Iterator[None]:
        for case in self.cases[skip:]:
            self.metrics |= case()
            self.steps += 1
            yield

    def healthy(self) -> bool:
        return True

    def measure(self, spans: int) -> Measurement:
        return Measurement(self.metrics if spans else {}, self.steps, 0.0, 0.0)

    def counts(self) -> dict[str, Any]:
        return {"gradients": 0}  # it trains nothing

    def state(self) -> dict[str, Any]:
        return {"metrics": self.metrics, "steps": self.steps}

    def restore(self, state: dict[str, Any]) -> None:
        self.metrics = dict(state["metrics"])
        self.steps = state["steps"]


def auxiliary_cost(run: settings.FreshNetStudy, data: Dataset) -> Iterator[Case]:
    """Count parameters and FLOPs (one per multiply-add) of the blocks, and of the auxiliary nets on them, by kind."""
    net = network.build(run, data).eval()
    inputs = passes.compute_block_inputs(net.blocks, first_batch(run, data)[0][:1])
    with torch.no_grad():
        outputs = [*inputs[1:], net.blocks[-1](inputs[-1])]

    def counted(name: str, modules: Any, inputs: list[Tensor]) -> Metrics:
        counts = [auxiliary.counts(m.cpu(), x.shape[1:]) for m, x in zip(modules, inputs, strict=True)]
        return {f"parameters/{name}": [p for p, _ in counts], f"flops/{name}": [f for _, f in counts]}

    yield partial(counted, "blocks", net.blocks, inputs)
    yield partial(counted, "classifier", [net.auxiliaries[-1]], outputs[-1:])
    for name in (kind for kind in networks.AUXILIARIES if kind != "predsim"):  # whose cost is in its loss
        yield partial(counted, name, network.auxiliaries(run, data, name, run.seed)[:-1], outputs[:-1])


def forward_mode_cost(run: settings.FreshNetStudy, data: Dataset) -> Iterator[Case]:
    """Measure time (seconds) and peak memory (bytes) of each of `computations`, starting from every block.

    `tangents` is not timed, since it takes as long as that many separate Jacobian-vector products.
    """
    net = network.build(run, data)
    device = run.runtime.device
    images, labels = first_batch(run, data)

    def cost(start: int, inputs: Tensor) -> Metrics:
        metrics: Metrics = {}
        for kind, compute in computations(net, start, inputs, labels, network.noise(run, "cost", start)).items():
            if kind != "tangents":
                metrics[f"seconds/{kind}/{start}"] = fastest(compute, device)
            metrics[f"bytes/{kind}/{start}"] = float(peak_bytes(compute, device))
        return metrics

    for start, inputs in enumerate(passes.compute_block_inputs(net.blocks, images)):
        yield partial(cost, start, inputs)


def computations(
    net: Net, start: int, inputs: Tensor, labels: Tensor, generator: torch.Generator
) -> dict[str, Callable[[], object]]:
    """Return the computations to be measured, all between the inputs of block `start` and the loss.

    - `forward`: the loss alone.
    - `jvp`: one Jacobian-vector product along noise at the block's output. It stores nothing for a backward pass.
    - `tangents`: `forward_mode.CHUNK` products at once, each along the noise of one sample, as for exact coefficients
      per sample.
    - `backpropagation`: the loss, and the gradients of the parameters of this and all later blocks.
    """
    parameters = [*net.blocks[start:].parameters(), *net.auxiliaries[-1].parameters()]

    def loss(features: Tensor, first: int) -> Tensor:
        for block in net.blocks[first:]:
            features = block(features)
        return cross_entropy(net.auxiliaries[-1](features), labels)

    def slope(features: Tensor, tangent: Tensor) -> Tensor:
        return forward_mode.compute_jvp(lambda moved: loss(moved, start + 1), features, tangent)

    def slopes(features: Tensor, tangent: Tensor) -> Tensor:
        one_hot = torch.eye(len(features), dtype=features.dtype, device=features.device)

        def of_one(row: Tensor) -> Tensor:
            zeros = torch.zeros_like(row)
            return forward_mode.compute_jvp(lambda by: loss(features + scale(by, tangent), start + 1), zeros, row)

        return vmap(of_one)(one_hot[: forward_mode.CHUNK])

    def along_noise(of: Callable[[Tensor, Tensor], Tensor]) -> Tensor:
        features = net.blocks[start](inputs)
        noise = torch.randn(features.shape, generator=generator, dtype=features.dtype, device=features.device)
        return of(features, noise)

    def frozen(compute: Callable[[], object], forward_only: bool = True) -> object:
        with torch.set_grad_enabled(not forward_only), passes.frozen_statistics(net.blocks, net.auxiliaries):
            return compute()

    return {
        "forward": lambda: frozen(lambda: loss(inputs, start)),
        "jvp": lambda: frozen(lambda: along_noise(slope)),
        "tangents": lambda: frozen(lambda: along_noise(slopes)),
        "backpropagation": lambda: frozen(lambda: torch.autograd.grad(loss(inputs, start), parameters), False),
    }


def fastest(compute: Callable[[], object], device: str) -> float:
    """Return the time of the fastest of `REPEATS` calls in seconds, after a warm-up call."""

    def whole() -> None:
        compute()
        if device.startswith("cuda"):
            torch.cuda.synchronize(device)

    return min(timeit.repeat(whole, number=1, repeat=REPEATS + 1)[1:])


def batchnorm_coupling(run: settings.FreshNetStudy, data: Dataset) -> Iterator[Case]:
    """Measure the error of per-sample coefficients from one Jacobian-vector product, relative to the exact <T, G>.

    A single product differentiates the losses of all samples along the directions of all samples at once, which is only
    correct if samples do not interact. The cases are `batch_statistics`, `running_statistics` (evaluation mode) and
    `group_norm`, in float64, with random guesses at the output of every block but the last. `batch_level_error` is the
    error of the sum over samples.
    """
    for norm, case in (("batch", "batch_statistics"), ("batch", "running_statistics"), ("group", "group_norm")):
        yield partial(one_pass_errors, run, data, norm, case)


def one_pass_errors(run: settings.FreshNetStudy, data: Dataset, norm: str, case: str) -> Metrics:
    """Return the errors in one case of `batchnorm_coupling`."""
    net = network.build(run, data, norm).double()
    images, labels = first_batch(run, data)
    images = images.double()
    if case == "running_statistics":
        with torch.no_grad():  # running statistics roughly as in a training
            for _ in range(20):
                net(images)
        net.eval()
    guesses: list[Tensor] = []

    def noise(shape: Any, dtype: torch.dtype, device: torch.device) -> Tensor:
        generator = network.noise(run, "coupling", len(guesses))
        guesses.append(torch.randn(shape, generator=generator, dtype=dtype, device=device))
        return guesses[-1]

    projected = estimate(net.blocks, net.auxiliaries, images, labels, Method("global", "random"), noise=noise)
    metrics: Metrics = {f"per_sample_error/{case}": [], f"batch_level_error/{case}": []}
    for index, (guess, inputs) in enumerate(
        zip(guesses, passes.compute_block_inputs(net.blocks, images), strict=False)
    ):
        step = passes.forward(index, net.blocks[index], inputs, chained=False)
        tail = [*net.blocks[index + 1 :], net.auxiliaries[-1]]
        space = spaces.Activity(averaged=False)
        found = forward_mode.directional_derivatives(step, tail, labels, space, {"output": guess}, one_pass=True)
        exact = projected.coefficients[f"blocks.{index}.output"]
        for error, one, true in (("per_sample", found, exact), ("batch_level", found.sum(), exact.sum())):
            metrics[f"{error}_error/{case}"].append(float((one - true).norm() / true.norm()))
    return metrics


CASES: dict[str, Callable[[settings.FreshNetStudy, Dataset], Iterator[Case]]] = {
    "auxiliary_cost": auxiliary_cost,
    "forward_mode_cost": forward_mode_cost,
    "batchnorm_coupling": batchnorm_coupling,
}

"""Measures the cost of forward-gradient estimates relative to backpropagation.

Run `python benchmarks/forward_gradient.py` on an otherwise idle machine; it takes half an hour. It writes
`benchmarks/results/forward_gradient.json` and `forward_gradient.md`, which contain:

- CPU time, wall time and peak memory of a step for every space, guess and mode, as ratios to backpropagation measured
  in the same run;
- the "floor", a lower bound of these costs;
- the operations that take most of a step's time.

`python benchmarks/forward_gradient.py further` takes half a minute, and writes `forward_gradient_further.json` and
`.md`: time and memory with the intermediate target, the span, predsim and probes.
"""

import argparse
import multiprocessing
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

import pages
import torch
from torch import Tensor
from torch.nn.functional import cross_entropy
from torch.profiler import ProfilerActivity, profile

from unlocked.forward_gradient.estimator import Estimate, estimate
from unlocked.forward_gradient.jvp_rules import compute_jvp
from unlocked.forward_gradient.memory import peak_bytes
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import frozen_statistics
from unlocked.papers.forward_gradient.network import Net
from unlocked.vision import auxiliary, blocks

# Ratios of CPU time on one thread, and of peak memory. Only tensors that a step allocates are counted, so the memory is
# the same in every run.

PEER = "backpropagation"
SPACES = {
    "activity": Method("global", "local", "activity"),
    "averaged": Method("global", "local", "weight", averaged=True),
    "per_sample": Method("global", "local", "weight", averaged=False),
}
FORWARD_MODE = {  # one Jacobian-vector product per block
    "forward_mode_activity": Method("global", "local", "activity", averaged=True, mode="forward_mode"),
    "forward_mode_weight": Method("global", "local", "weight", per_block=True, mode="forward_mode"),
}
MEANINGS = {
    "cpu_bare_activity": "CPU time of the passes that a step in the activities needs, no more / of a backpropagation",
    "cpu_bare_averaged": "the same of one in the weights with a coefficient per tensor",
    "cpu_activity": "CPU time of a step with local guesses in the activities / of a backpropagation",
    "cpu_averaged": "the same, in the weights with a coefficient per tensor",
    "cpu_per_sample": "the same, in the weights with a coefficient per sample",
    "cpu_forward_mode_activity": "the same in forward mode, in the activities with a coefficient per block",
    "cpu_forward_mode_weight": "the same in forward mode, in the weights with a coefficient per block",
    "memory_activity": "peak memory of that step / of a backpropagation",
    "memory_averaged": "the same, in the weights with a coefficient per tensor",
    "memory_per_sample": "the same, in the weights with a coefficient per sample",
    "forward_mode_memory_block0": "peak memory of a Jacobian-vector product from the first block / of backpropagation",
    "seconds_backpropagation": "CPU seconds of a backpropagation",
    "megabytes_backpropagation": "its peak memory in MB",
}


def ratios(options: pages.Options) -> dict[str, float]:
    """Measure all values in `MEANINGS`: steps with a global target and local guesses, relative to backpropagation."""
    torch.set_num_threads(1)
    net, images, labels = fresh(options.width)
    steps = {PEER: backpropagation} | BARE | {name: partial(step, method=one) for name, one in METHODS.items()}
    own = {name: partial(compute, net, images, labels) for name, compute in steps.items()}
    times = pages.race(own, options.turns)
    peaks = {name: float(peak_bytes(own[name])) for name in (PEER, *SPACES)}
    numbers = {f"cpu_{name}": pages.ratio(times[name], times[PEER]) for name in own if name != PEER}
    numbers |= {f"memory_{name}": peaks[name] / peaks[PEER] for name in SPACES}
    numbers["forward_mode_memory_block0"] = peak_bytes(partial(follow_noise, net, images, labels)) / peaks[PEER]
    numbers["seconds_backpropagation"] = median(times[PEER])
    return numbers | {"megabytes_backpropagation": peaks[PEER] / 2**20}


def fresh(width: float, batch: int = 128, size: int = 32, kind: str = "cnn") -> tuple[Net, Tensor, Tensor]:
    """Return a ResNet-18 in 8 blocks with auxiliary nets of a kind, and a batch of random images with labels.

    `width` is the factor on the number of channels, `size` the height and width of the images in pixels. The memory
    format is channels last, as in training.
    """
    body = blocks.build("resnet18_8", width=width, seed=0)
    heads = auxiliary.build_all(kind, body, classes=10, seed=0, size=size)
    images = torch.randn(batch, 3, size, size, generator=torch.Generator().manual_seed(0))
    last = torch.channels_last
    return Net(body.modules, heads).to(memory_format=last), images.to(memory_format=last), torch.arange(batch) % 10


def backpropagation(net: Net, images: Tensor, labels: Tensor) -> tuple[Tensor, ...]:
    """Compute the gradients of the network by ordinary backpropagation, to which all other steps are compared."""
    loss = cross_entropy(torch.nn.Sequential(*net.blocks, net.auxiliaries[-1])(images), labels)
    return torch.autograd.grad(loss, [*net.blocks.parameters(), *net.auxiliaries[-1].parameters()])


def follow_noise(net: Net, images: Tensor, labels: Tensor) -> Tensor:
    """Compute one Jacobian-vector product, along noise at the output of the first block."""
    tail = torch.nn.Sequential(*net.blocks[1:], net.auxiliaries[-1])
    with torch.no_grad(), frozen_statistics(net):
        features = net.blocks[0](images)
        return compute_jvp(lambda moved: cross_entropy(tail(moved), labels), features, torch.randn_like(features))


def step(net: Net, images: Tensor, labels: Tensor, method: Method) -> Estimate:
    """Compute one gradient estimate, as in training."""
    noise = torch.Generator().manual_seed(0)
    options = {"generator": noise, "update_statistics": True, "probes": net.probes}
    return estimate(net.blocks, net.auxiliaries, images, labels, method, **options)


def bare(net: Net, images: Tensor, labels: Tensor, averaged: bool) -> list[tuple[Tensor, ...]]:
    """Compute only the passes that a step with local guesses cannot avoid, by plain autograd.

    The time of these passes is the "floor", a lower bound of the time of such a step. They are:

    - one forward pass, and a forward and backward pass of every auxiliary net;
    - the backward pass of the target through all blocks, for their inputs and, if `averaged` (estimates in the weights
      with a coefficient per tensor), also for their parameters;
    - the backward pass of the guess to the parameters of every block except the last.
    """
    passes = []
    features = images
    found = []
    for block in net.blocks:
        inputs = features.detach().requires_grad_()
        features = block(inputs)
        passes.append((inputs, features))
    guesses = []
    for (_, outputs), head in zip(passes, net.auxiliaries, strict=True):
        at = outputs.detach().requires_grad_()
        guess, *of_head = torch.autograd.grad(cross_entropy(head(at), labels), [at, *head.parameters()])
        guesses.append(guess)
        found.append(tuple(of_head))
    target = guesses.pop()
    for index in reversed(range(len(passes))):
        (inputs, outputs) = passes[index]
        parameters = list(net.blocks[index].parameters())
        is_last = index == len(guesses)
        wanted = [inputs] * (index > 0) + parameters * (averaged or is_last)
        if wanted:
            target, *_ = torch.autograd.grad(outputs, wanted, target, retain_graph=not is_last)
        if not is_last:
            found.append(torch.autograd.grad(outputs, parameters, guesses[index]))
    return found


METHODS = SPACES | FORWARD_MODE
BARE = {f"bare_{name}": partial(bare, averaged=name == "averaged") for name in ("activity", "averaged")}

# The table of all guesses and both modes

# In forward mode, every coefficient needs a Jacobian-vector product. There is one coefficient per block, per tensor, or
# per sample and block.
IN_FORWARD_MODE = {
    "activity, per block": FORWARD_MODE["forward_mode_activity"],
    "weights, per block": FORWARD_MODE["forward_mode_weight"],
    "weights, per tensor": Method("global", "local", "weight", mode="forward_mode"),
    "activity, per sample": Method("global", "local", "activity", mode="forward_mode"),
}


def contestants(width: float) -> dict[str, Callable[[Net, Tensor, Tensor], object]]:
    """Return all steps to compare, keyed by name. Forward mode is left out at width 1, where it takes hours."""
    methods = {
        f"{name}, {guess}, projection": replace(method, guess=guess)
        for name, method in SPACES.items()
        for guess in ("local", "ntk", "random")
    }
    if width < 1:
        methods |= {f"{name}, local, forward_mode": method for name, method in IN_FORWARD_MODE.items()}
    floors = {f"{name.removeprefix('bare_')}, local, floor": compute for name, compute in BARE.items()}
    return {PEER: backpropagation} | floors | {name: partial(step, method=one) for name, one in methods.items()}


def computation(width: float, name: str) -> Callable[[], object]:
    """Return a function that computes the named step on a new network."""
    torch.set_num_threads(1)
    return partial(contestants(width)[name], *fresh(width))


def resident(width: float, name: str) -> float:
    """Return the peak resident memory of this process in bytes, after two steps. Needs a new process."""
    compute = computation(width, name)
    for _ in range(2):
        compute()
    # getrusage is unsuitable: there, a process starts with the peak of its parent, even after exec
    line = next(line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("VmHWM"))
    return 1024.0 * int(line.split()[1])


def timed(width: float, turns: int) -> dict[str, list[tuple[float, float]]]:
    """Time all steps in turns. Returns (CPU seconds, wall seconds) for every turn, keyed by the name of the step.

    Forward mode is slow, so it gets one turn only.
    """
    steps = {name: computation(width, name) for name in contestants(width)}
    times: dict[str, list[tuple[float, float]]] = {name: [] for name in steps}
    for turn in range(turns + 1):
        for name, compute in steps.items():
            if turn <= 1 or not name.endswith("forward_mode"):
                start = time.process_time(), time.perf_counter()
                compute()
                times[name].append((time.process_time() - start[0], time.perf_counter() - start[1]))
    return {name: values[1:] for name, values in times.items()}


def table(width: float, turns: int) -> pages.Rows:
    """Return one row per step. All measurements except the last two columns are ratios to backpropagation."""
    times = timed(width, turns)
    peaks = {}
    for name in times:
        with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("spawn")) as own:
            peaks[name] = peak_bytes(computation(width, name)), own.submit(resident, width, name).result()
    return [
        {
            "width": width,
            "step": name,
            "CPU": median(one[0] / other[0] for one, other in zip(own, times[PEER], strict=False)),
            "wall": median(one[1] / other[1] for one, other in zip(own, times[PEER], strict=False)),
            "peak tensors": peaks[name][0] / peaks[PEER][0],
            "peak resident": peaks[name][1] / peaks[PEER][1],
            "CPU seconds": median(one[0] for one in own),
            "MB of tensors": peaks[name][0] / 2**20,
        }
        for name, own in times.items()
    ]


FURTHER = {  # the method, the kind of auxiliary nets, and whether there are cnn probes
    "intermediate target, local guess, activity": (Method("intermediate", "local"), "cnn", False),
    "intermediate target, local guess, weights": (Method("intermediate", "local", "weight"), "cnn", False),
    "intermediate target, random guess, activity": (Method("intermediate", "random"), "cnn", False),
    "span of local guesses": (Method("global", "local", span=True), "cnn", False),
    "predsim, local learning": (Method("local", "local"), "predsim", False),
    "predsim, local guess, activity": (Method("global", "local"), "predsim", False),
    "predsim, local guess, weights": (Method("global", "local", "weight"), "predsim", False),
    "probes beside backpropagation": (Method("global", "global"), "linear", True),
}


def further(width: float, turns: int) -> pages.Rows:
    """Return CPU time and peak memory of every step in `FURTHER`, as ratios to backpropagation."""
    steps = {PEER: partial(backpropagation, *fresh(width))}
    for name, (method, kind, probed) in FURTHER.items():
        net, images, labels = fresh(width, kind=kind)
        net.probes = fresh(width)[0].auxiliaries[:-1] if probed else None
        steps[name] = partial(step, net, images, labels, method)
    times = pages.race(steps, turns)
    peaks = {name: peak_bytes(compute) for name, compute in steps.items()}
    return [
        {
            "width": width,
            "step": name,
            "CPU": pages.ratio(times[name], times[PEER]),
            "peak tensors": peaks[name] / peaks[PEER],
            "CPU seconds": median(times[name]),
        }
        for name in steps
    ]


def profiled(width: float, name: str) -> pages.Rows:
    """Return the eight operations that take most of a step's CPU time, with their shares."""
    compute = computation(width, name)
    compute()
    with profile(activities=[ProfilerActivity.CPU]) as profiler:
        compute()
    events = sorted(profiler.key_averages(), key=lambda event: -event.self_cpu_time_total)
    whole = sum(event.self_cpu_time_total for event in events)
    return [
        {"step": name, "operation": event.key, "calls": event.count, "share": event.self_cpu_time_total / whole}
        for event in events[:8]
    ]


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    """Measure all tables of the page."""
    steps = (PEER, *(f"{space}, local, projection" for space in SPACES))
    return {
        "table": [row for width in options.widths for row in table(width, options.turns)],
        "profile": [row for name in steps for row in profiled(options.widths[-1], name)],
    }


TEXT = """# A gradient estimate, measured

Written by `python benchmarks/forward_gradient.py`. {environment}. ResNet-18 in 8 blocks, cnn auxiliary nets, batch 128,
32×32 pixels, channels last, global target. All columns but the last two are ratios to backpropagation in the same run:
CPU and wall time the median over turns in which the contestants alternate, on one thread; peak tensors the most that
the step's tensors take beyond what was there before, counted operation by operation; peak resident that of a fresh
process that takes two steps, of which Python and torch take half a gigabyte.

The floor of a step is timed, not counted: the passes that it cannot do without, by plain autograd, nothing between
them. In the activities: one forward, auxiliary nets forward and backward, the target back for inputs alone, and what
was guessed back inside every block. In the weights with a coefficient per tensor also the target's weight gradients.

{table}

In forward mode every coefficient takes a Jacobian-vector product through the later blocks. At width 1 it is left out.

## Where the time goes

Share of a step's CPU time at width 1.

{profile}
"""

FURTHER_TEXT = """# Intermediate target, span, predsim and probes, measured

Written by `python benchmarks/forward_gradient.py further`. {environment}. ResNet-18 in 8 blocks, batch 128, 32×32
pixels, channels last, mode `projection`; global target and cnn auxiliary nets unless others are named. CPU time (one
thread, median of {turns} turns) and peak memory of tensors are ratios to backpropagation in the same run.

{further}
"""


def measure_further(options: argparse.Namespace) -> dict[str, pages.Rows]:
    """Measure the table of the second page."""
    return {"further": [row for width in options.widths for row in further(width, options.turns)]}


if __name__ == "__main__":
    if sys.argv[1:2] == ["further"]:
        del sys.argv[1]
        pages.write("forward_gradient_further", FURTHER_TEXT, measure_further, turns=3, widths=[0.25])
    else:
        pages.write("forward_gradient", TEXT, measure, turns=7, widths=[0.125, 1.0])

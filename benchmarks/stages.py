"""Times ResNet-18 in two stages of one core each: `Stage` beside the schedules of `torch.distributed.pipelining`.

    python benchmarks/stages.py --out benchmarks/results/stages.json

Every method gets two new processes. Each schedule is tried with several numbers of micro-batches. With `--delays`, the
stages are network namespaces with so many milliseconds between them each way, which needs root and iproute2. Bytes are
what a process writes to its sockets, memory is its peak above that before the net is built. Linux only.
"""

import argparse
import contextlib
import itertools
import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import delay
import hosts
import psutil
import torch
import torch.distributed as dist
from tabulate import tabulate
from torch import nn
from torch.distributed import pipelining

from unlocked.forward_gradient import Method, Stage
from unlocked.store import provenance
from unlocked.training import allocator, recorder
from unlocked.vision import auxiliary, blocks

OURS = {
    "update-unlocked, linear": (Method("local", "local"), "linear"),
    "update-unlocked, cnn": (Method("local", "local"), "cnn"),
    "backward-unlocked, linear": (Method("global", "local", "weight", per_block=True, mode="forward_mode"), "linear"),
}
PEERS = ["GPipe 4", "1F1B 2", "1F1B 4", "1F1B 8", "1F1B 16"]
WARM_UP = 2  # batches


def build_step(name: str, rank: int, options: argparse.Namespace, stack: contextlib.ExitStack) -> Callable[[], None]:
    """Return the function that trains this rank's stage on one batch."""
    body = blocks.build("resnet18_8", channels=3, width=options.width, seed=0)
    heads = auxiliary.build_all(OURS[name][1] if name in OURS else "linear", body, classes=10, seed=0, size=32)
    mine = slice(options.cut, None) if rank else slice(options.cut)
    images = torch.randn(options.batch, 3, 32, 32).contiguous(memory_format=torch.channels_last)
    labels = torch.arange(options.batch) % 10
    if name in OURS:
        net = stack.enter_context(Stage(body.modules[mine], heads[mine], OURS[name][0]))
        batches = net.receive(itertools.repeat((images, labels)))
    else:
        kind, count = name.split()
        net = nn.Sequential(Layout(), *body.modules[mine], heads[-1] if rank else Layout(to_wire=True))
        stage = pipelining.PipelineStage(net, rank, 2, torch.device("cpu"))
        schedule = getattr(pipelining, f"Schedule{kind}")(stage, int(count), nn.functional.cross_entropy)
    optimizer = torch.optim.SGD(net.to(memory_format=torch.channels_last).parameters(), 0.01, 0.9)

    def step() -> None:
        optimizer.zero_grad()
        if name in OURS:
            net.backward(*next(batches))
        elif rank:
            schedule.step(target=labels)
        else:
            schedule.step(images.permute(0, 2, 3, 1))
        optimizer.step()

    return step


class Layout(nn.Module):
    """Views a tensor in channels_last as a contiguous one, which the peer can send without a copy, or back."""

    def __init__(self, to_wire: bool = False) -> None:
        super().__init__()
        self.order = (0, 2, 3, 1) if to_wire else (0, 3, 1, 2)

    def forward(self, features: torch.Tensor) -> torch.Tensor:
        return features.permute(self.order)


def run_rank(name: str, rank: int, namespace: str | None, folder: str, options: argparse.Namespace) -> None:
    if namespace:
        delay.enter(namespace)
        for buffers in ("rmem", "wmem"):  # as on hosts that are set up for long links
            Path(f"/proc/sys/net/ipv4/tcp_{buffers}").write_text("4096 33554432 67108864")
        Path("/proc/sys/net/ipv4/tcp_slow_start_after_idle").write_text("0")
    os.environ["GLOO_SOCKET_IFNAME"] = "eth0" if namespace else "lo"
    allocator.keep_freed_memory()
    dist.init_process_group("gloo", f"file://{folder}/store", rank=rank, world_size=2)
    process = psutil.Process()
    before = process.memory_info().rss / 2**20
    with contextlib.ExitStack() as stack:
        step = build_step(name, rank, options, stack)
        for _ in range(WARM_UP):
            step()
        dist.barrier()
        written, computed = process.io_counters().write_chars, time.process_time()
        ends = []
        for _ in range(options.steps + 1):
            step()
            ends.append(time.perf_counter())
        dist.barrier()
        result = {
            "seconds": statistics.median(b - a for a, b in itertools.pairwise(ends)),
            "cpu_seconds": (time.process_time() - computed) / len(ends),
            "bytes": (process.io_counters().write_chars - written) / len(ends),
            "memory_mb": recorder.peak_memory_mb("cpu") - before,
        }
    Path(folder, str(rank)).write_text(json.dumps(result))


def measure(name: str, milliseconds: float, options: argparse.Namespace) -> dict[str, Any]:
    link = hosts.network(2, milliseconds) if milliseconds else contextlib.nullcontext((None, [None, None]))
    with link as (bridge, namespaces), tempfile.TemporaryDirectory() as folder:
        for rank, namespace in enumerate(filter(None, namespaces)):  # with large frames, the cable takes little CPU
            hosts.configure("ip", namespace, "link set eth0 mtu 65000")
            hosts.configure("ip", bridge, f"link set p{rank} mtu 65000")
        ranks = [hosts.FORK.Process(target=run_rank, args=(name, k, namespaces[k], folder, options)) for k in (0, 1)]
        for process in ranks:
            process.start()
        for process in ranks:
            process.join()
        stages = [json.loads(Path(folder, str(rank)).read_text()) for rank in (0, 1)]
    return {
        "method": name,
        "milliseconds": milliseconds,
        "seconds": max(one["seconds"] for one in stages),
        "stages": stages,
    }


def format_rows(rows: list[dict[str, Any]]) -> str:
    lines = []
    for row in rows:
        peers = [
            one["seconds"] for one in rows if one["milliseconds"] == row["milliseconds"] and one["method"] not in OURS
        ]
        first, second = row["stages"]
        lines.append(
            {
                "delay (ms)": row["milliseconds"],
                "method": row["method"],
                "s per batch": round(row["seconds"], 2),
                "/ best peer": round(row["seconds"] / min(peers), 2) if peers else None,
                "CPU s": f"{first['cpu_seconds']:.2f}, {second['cpu_seconds']:.2f}",
                "memory (MiB)": f"{first['memory_mb']:.0f}, {second['memory_mb']:.0f}",
                "kB forward, back": f"{first['bytes'] / 1e3:.0f}, {second['bytes'] / 1e3:.1f}",
            }
        )
    return tabulate(lines, "keys", "github")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--methods", nargs="+", default=[*OURS, *PEERS])
    parser.add_argument("--delays", nargs="+", type=float, default=[0, 50], help="default: 0 50")
    parser.add_argument("--width", type=float, default=1.0)
    parser.add_argument("--batch", type=int, default=64)
    parser.add_argument("--cut", type=int, default=4, help="blocks of the first stage, of eight (default: 4)")
    parser.add_argument("--steps", type=int, default=5)
    parser.add_argument("--out", type=Path)
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    measured = [
        measure(name, milliseconds, arguments) for milliseconds in arguments.delays for name in arguments.methods
    ]
    print(format_rows(measured))
    if arguments.out:
        settings = {key: value for key, value in vars(arguments).items() if key != "out"}
        arguments.out.write_text(
            json.dumps({**settings, **provenance.describe_process(), "rows": measured}, indent=1) + "\n"
        )

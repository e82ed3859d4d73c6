"""Compares `AsyncGossip` with its peers between hosts whose links are limited, and disturbs it.

Run `python benchmarks/network.py --data data` as root on an otherwise idle Linux machine; it takes about an hour.
`hosts.py` says how the hosts are made. Every run is added to `benchmarks/results/network.json` and not repeated, so the
script can be stopped and continued; delete the file to measure anew. It writes `network.md` and the guide's figure.
DiLoCo is measured only if torchft is installed.
"""

import argparse
import gc
import importlib.util
import json
import math
import os
import random
import shutil
import signal
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, replace
from itertools import product, zip_longest
from operator import itemgetter
from pathlib import Path
from statistics import median
from typing import Any

import hosts
import numpy as np
import pandas as pd
import torch
from hosts import LOOKS, Data, Job

from unlocked.gossip import simulate, topology
from unlocked.items import style
from unlocked.store.provenance import describe_process
from unlocked.vision.data import load

HERE = Path(__file__).parent
SECONDS = 40.0
SEEDS = (1, 2, 3)  # seed 0 chooses the settings
TARGETS = (38, 40, 42)  # accuracies in per cent
TEST_IMAGES = {"mlp": 10_000, "resnet18": 2500}
SLOW = 1.0  # Mbit/s; a vector takes eight gradients
FAST = 50.0  # Mbit/s
LINKS = {"all links slow": (SLOW,) * 8, "one link slow": (FAST,) * 7 + (SLOW,), "all links fast": (1000.0,) * 8}
LATENCY = "all links slow, 25 ms latency"
DILOCO = [
    {"period": 24, "overlap": 0, "outer_momentum": 0.5},
    {"period": 24, "overlap": 16, "outer_momentum": 0.9},
    {"period": 48, "overlap": 16, "outer_momentum": 0.9},
]
METHODS: dict[str, tuple[str, list[dict[str, Any]], dict[str, Any]]] = {  # method, options to try, look
    "AsyncGossip, 4 bits": ("gossip", [{"compression": 4}], {"color": style.RED}),
    "AsyncGossip": ("gossip", [{}], {"color": style.ORANGE}),
    "DiLoCo": ("diloco", DILOCO, {"color": "black", "ls": ":"}),
    "local SGD": ("local", [{"period": period} for period in (8, 24, 72)], {"color": style.GREEN, "ls": "-."}),
    "PowerSGD": ("powersgd", [{"rank": rank} for rank in (1, 2, 4)], {"color": style.PURPLE, "ls": "-."}),
    "DDP, fp16": ("fp16", [{}], {"color": style.SKY, "ls": "--"}),
    "DDP": ("ddp", [{}], {"color": style.BLUE, "ls": "--"}),
}
IN_TORCH = ("local SGD", "PowerSGD", "DDP, fp16", "DDP")
ON_FAST_LINKS = ("AsyncGossip", "DDP")
TOGETHER_FAST = 4  # runs at the same time on fast links, which take more of the CPU
RATES = (0.003125, 0.00625, 0.0125, 0.025, 0.05, 0.1, 0.2, 0.4)  # learning rates
OPTIONS = {name: options for name, (_, options, _) in METHODS.items()}
ON_SLOW_LINKS = Job("gossip", LINKS["all links slow"], SECONDS, lr=0.05)  # where the search starts
Row = dict[str, Any]


class Book:
    """The runs so far; measures those that are missing."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.path = options.results / "network.json"
        self.rows: list[Row] = json.loads(self.path.read_text()) if self.path.exists() else []
        self._data: dict[str, Data] = {}

    def find(self, job: Job) -> Row | None:
        plain = json.loads(json.dumps(asdict(job)))
        return next((row for row in self.rows if {"net": Job.net} | row["job"] == plain), None)

    def measure(self, stage: str, jobs: Sequence[Job], together: int) -> list[Row]:
        """Return the rows of these jobs. If the stage was chosen, first run the missing ones, some at the same time."""
        missing = [job for job in jobs if self.find(job) is None] if stage in self.options.stages else []
        missing = [job for job in missing if job.method != "diloco" or importlib.util.find_spec("torchft")]
        while missing:
            some = missing[:together]
            missing = missing[together:]
            learns = stage in ("search", "learn", "schedules", "contest")
            noise = torch.randn(1024, hosts.INPUTS), torch.randint(hosts.CLASSES, (1024,))
            results, cpu = hosts.run(some, self.data("train") if learns else noise, learns)
            for job, found in zip(some, results, strict=True):
                row = {"hung": True} if found is None else summary(job, found, self.data if learns else None)
                print(job.method, job.options, job.lr, job.seed, {**row, "accuracy": row.get("accuracy", [0])[-1]}, cpu)
                self.rows.append({"job": json.loads(json.dumps(asdict(job))), "cpu": round(cpu, 2), **row})
            self._write()
        return [row for row in map(self.find, jobs) if row is not None]

    def compute(self, stage: str, settings: Row, function: Callable[..., float]) -> float | None:
        """Return a function's recorded result for these settings. If the stage was chosen, compute a missing one."""
        found = next((row["result"] for row in self.rows if row["job"] == settings), None)
        if found is None and stage in self.options.stages:
            found = function(**settings)
            self.rows.append({"job": settings, "result": found})
            self._write()
        return found

    def _write(self) -> None:
        self.path.write_text("[\n" + ",\n".join(map(json.dumps, self.rows)) + "\n]\n")

    def data(self, part: str) -> Data:
        """Return a split of CIFAR-10 at 16 × 16 pixels."""
        if not self._data:
            whole = load("cifar10", self.options.data, size=16, download=False)
            for name, split in (("train", whole.train), ("test", whole.test)):
                order = torch.randperm(len(split.labels), generator=torch.Generator().manual_seed(0))
                self._data[name] = (split.images[order].flatten(1).float() - 120) / 64, split.labels[order]
        return self._data[part]


@torch.no_grad()
def summary(job: Job, found: dict[int, Row], data: Callable[[str], Data] | None) -> Row:
    """Reduce the measurements of a run's hosts to a few numbers."""
    stamps = [[0.0, *(t for t in own["steps"] if t < job.seconds)] for own in found.values()]
    shares = [8e-6 * (own["sent"][-1] - own["sent"][2]) / (0.9 * job.seconds * job.mbit[k]) for k, own in found.items()]
    row: Row = {
        "steps": [len(own) - 1 for own in stamps],
        "longest": [round(float(np.diff([*own, job.seconds]).max()), 3) for own in stamps],
        "busy": [round(share, 3) for share in shares],
    }
    spent = np.sum([np.subtract(own["times"][-1], own["times"][0]) for own in found.values()], 0)
    row["profile"] = [round(1e3 * float(seconds) / max(1, sum(row["steps"])), 2) for seconds in spent]
    row["peak"] = max(own["peak"] for own in found.values())
    if job.method == "gossip":
        looks = zip(*(own["statistics"] for own in found.values()), strict=True)
        counts = [[own["averagings"] for own in look] for look in looks]
        row |= {"averagings": counts[-1], "failed": sum(len(own["statistics"][-1]["failed"]) for own in found.values())}
        row |= {"last host's averagings": [own[-1] for own in counts]} if job.seconds > SECONDS else {}
        row |= {"mean": round(found[0]["mean"], 2)} if job.mean_at is not None else {}
    if job.average:
        models = [own["final"].numpy().tobytes() for own in found.values()]
        row["average"] = round(max(own["average"] for own in found.values()), 2)
        row["models"] = [*map(models.index, models)]
        row["workers"] = [own["workers"] for own in found.values()]
        row["told"] = [
            any("keeps its own" in one or "mean without" in one for one in own["said"]) for own in found.values()
        ]
    if data is not None:
        net = hosts.build_net(job).eval()
        images, labels = (part[: TEST_IMAGES[job.net]] for part in data("test"))
        row["accuracy"] = []
        models = torch.stack([torch.stack(own["models"]) for own in found.values()])
        row["distance"] = round(float(models[:, 1:].var(0, correction=0).sum(1).mean()), 4)
        row["loss"] = round(float(np.mean([np.mean(own["losses"][-50:]) for own in found.values()])), 4)
        row["bytes"] = sum(own["sent"][-1] - own["sent"][0] for own in found.values())
        for vector in models.mean(0)[0 if job.seed else -1 :]:  # the search needs only the last
            torch.nn.utils.vector_to_parameters(vector, net.parameters())
            torch.optim.swa_utils.update_bn([data("train")[0][:500]], net)
            answers = torch.cat([net(batch).argmax(1) for batch in images.split(250)])
            row["accuracy"].append(round(100 * float((answers == labels).float().mean()), 2))
    return row


# Learning


def search(book: Book, base: Job, options: dict[str, list[Row]], together: int) -> dict[str, Job]:
    """Return each method's job with the best final accuracy on seed 0, among its `options` and the learning rates.

    From the middle option and learning rate, the search goes on until all neighbours of the best job are worse.
    """
    names = [*options]
    best = {name: (len(options[name]) // 2, RATES.index(base.lr)) for name in names}

    def job_at(name: str, place: tuple[int, int]) -> Job:
        return replace(base, method=METHODS[name][0], options=options[name][place[0]], lr=RATES[place[1]])

    def around(name: str) -> list[tuple[int, int]]:
        i, j = best[name]
        near = (i, j), (i, j - 1), (i, j + 1), (i - 1, j), (i + 1, j)
        return [(i, j) for i, j in near if 0 <= i < len(options[name]) and 0 <= j < len(RATES)]

    def score(name: str, place: tuple[int, int]) -> float:
        return (book.find(job_at(name, place)) or {}).get("accuracy", [0.0])[-1]

    while True:
        jobs = zip_longest(*([job_at(name, place) for place in around(name)] for name in names))
        book.measure("search", [job for mixed in jobs for job in mixed if job], together)
        better = {name: max(around(name), key=lambda place, name=name: score(name, place)) for name in names}
        if better == best:
            return {name: job_at(name, place) for name, place in best.items()}
        best = better


def learning(book: Book) -> dict[str, dict[str, list[Row]]]:
    """Return the runs by links and method. Compared runs of one seed run at the same time."""
    slow = search(book, ON_SLOW_LINKS, OPTIONS, len(METHODS))
    fast = replace(ON_SLOW_LINKS, mbit=LINKS["all links fast"])
    cases = {
        "all links slow": slow,
        "one link slow": {name: replace(job, mbit=LINKS["one link slow"]) for name, job in slow.items()},
        LATENCY: {name: replace(job, milliseconds=25.0) for name, job in slow.items()},
        "all links fast": search(book, fast, {name: OPTIONS[name] for name in ON_FAST_LINKS}, TOGETHER_FAST),
    }
    found = {}
    for case, jobs in cases.items():
        runs = {name: [replace(job, seed=seed) for seed in SEEDS] for name, job in jobs.items()}
        if case.startswith(book.options.links):
            together = TOGETHER_FAST if case == "all links fast" else len(jobs)
            book.measure("learn", [job for seed in zip(*runs.values(), strict=True) for job in seed], together)
        rows = {name: rows for name, own in runs.items() if (rows := book.measure("", own, 1))}
        found |= {case: rows} if rows else {}
    return found


def reached(row: Row, target: float) -> float:
    """Return the seconds until the accuracy first reaches a target, interpolated between two looks."""
    curve = row["accuracy"]
    look = next((look for look, accuracy in enumerate(curve) if accuracy >= target), None)
    if look is None:
        return math.inf
    return (look - (curve[look] - target) / (curve[look] - curve[look - 1])) * row["job"]["seconds"] / LOOKS


def describe_settings(job: Row) -> str:
    settings = {"lr": job["lr"]} | {key: value for key, value in job["options"].items() if key != "compression"}
    return ", ".join(f"{key} {value}" for key, value in settings.items()).replace("_", " ")


def learning_table(found: dict[str, dict[str, list[Row]]]) -> Iterator[Row]:
    for case, methods in found.items():
        for name, rows in methods.items():
            times = {target: median(reached(row, target) for row in rows) for target in TARGETS}
            yield {
                "links": case,
                "method": name,
                "settings": describe_settings(rows[0]["job"]),
                "seeds": len(rows),
                **{f"s to {key} %": f"{value:.1f}" if value < math.inf else "never" for key, value in times.items()},
                "final %": round(median(row["accuracy"][-1] for row in rows), 1),
                "gradients": median(sum(row["steps"]) for row in rows),
                "CPU": max(row["cpu"] for row in rows),
            }


def ratio_table(found: dict[str, dict[str, list[Row]]]) -> Iterator[Row]:
    """Yield gossip's time to the middle target relative to that of its peers, and what its links have delivered."""
    for case, methods in found.items():
        times = {name: median(reached(row, TARGETS[1]) for row in rows) for name, rows in methods.items()}
        best = min((times[name] for name in IN_TORCH if name in times), default=math.nan)
        for name, rows in methods.items():
            if METHODS[name][0] == "gossip":
                slowest = np.array(rows[0]["job"]["mbit"]) == min(rows[0]["job"]["mbit"])
                rates = [sum(row["averagings"]) / sum(row["steps"]) for row in rows]
                yield {
                    "links": case,
                    "method": name,
                    "time / torch's best": f"{times[name] / best:.2f}",
                    "time / DiLoCo's": f"{times[name] / times['DiLoCo']:.2f}" if "DiLoCo" in times else "",
                    "averagings per gradient": round(median(rates), 2),
                    "slowest links busy": round(median(np.array(row["busy"])[slowest].mean() for row in rows), 2),
                }


FAST_RING = Job("gossip", (1000.0,) * 16, SECONDS, lr=0.1)
SLOW_RING = replace(FAST_RING, mbit=LINKS["all links slow"])
SCHEDULED = {
    "ring of 16, fast links": FAST_RING,
    "ring of 8, slow links": replace(SLOW_RING, lr=0.05),
    "ring of 8, slow links, 4 bits": replace(SLOW_RING, options={"compression": 4}),
}


def format_range(ratios: np.ndarray) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def schedule_table(book: Book) -> Iterator[Row]:
    """Yield the regular schedule's results over those of the Poisson one, which ran beside it with the same seed."""
    measures = {key: itemgetter(key) for key in ("bytes", "distance", "loss")}
    measures |= {f"s to {TARGETS[1]} %": lambda row: reached(row, TARGETS[1])}
    for case, job in SCHEDULED.items():
        options = [job.options | {"schedule": name} for name in ("regular", "poisson")]
        jobs = [replace(job, seed=seed, options=own) for seed in SEEDS for own in options]
        rows = book.measure("schedules", jobs, 2 * (24 // len(job.mbit)))
        if len(rows) == len(jobs):
            values = {key: np.array([*map(measure, rows)]) for key, measure in measures.items()}
            texts = {key: format_range(own[::2] / own[1::2]) for key, own in values.items()}
            yield {"case": case, **texts, "CPU": max(row["cpu"] for row in rows)}


GRAPHS = [{"schedule": "regular", "graph": graph} for graph in ("hypercube", "ring")]
CONTESTANTS = {"AsyncGossip, 4 bits": [graph | {"compression": 4} for graph in GRAPHS], "AsyncGossip": GRAPHS}
CONTESTANTS |= {name: OPTIONS[name] for name in ("DiLoCo", "local SGD", "PowerSGD")}
CONTESTS = {  # by net: where the search starts, runs at the same time, and the accuracy to reach
    "MLP": (ON_SLOW_LINKS, 5, 40),
    "ResNet-18": (replace(ON_SLOW_LINKS, net="resnet18", mbit=(2.35,) * 8, seconds=45.0, gradient=0.3), 1, 30),
}
CONTEST_SEEDS = (4, 5, 6)  # of no other section, so that all these runs come from one call


def contest_table(book: Book) -> Iterator[Row]:
    """Yield each method's time to an accuracy on slow links, also relative to that of gossip's best peer."""
    options = CONTESTANTS
    for net, (base, together, target) in CONTESTS.items():
        best = search(book, base, options, together)
        options = {name: [job.options] for name, job in best.items()} | {"DiLoCo": DILOCO}
        jobs = [replace(job, seed=seed) for seed in CONTEST_SEEDS for job in best.values()]
        if len(rows := book.measure("contest", jobs, together)) < len(jobs):
            continue
        runs = {name: rows[number :: len(best)] for number, name in enumerate(best)}
        times = {name: np.array([reached(row, target) for row in runs[name]]) for name in best}
        of_peer = min((times[name] for name, job in best.items() if job.method != "gossip"), key=median)
        for name, job in best.items():
            is_reached = median(times[name]) < math.inf
            yield {
                "net": f"{net} to {target} %",
                "method": name,
                "settings": describe_settings(asdict(job)),
                "seconds": f"{median(times[name]):.1f}" if is_reached else "never",
                "time / best peer's": format_range(times[name] / of_peer) if is_reached else "",
                "final %": round(median(row["accuracy"][-1] for row in runs[name]), 1),
                "gradients": median(sum(row["steps"]) for row in runs[name]),
                "CPU": max(row["cpu"] for row in runs[name]),
            }


def draw(found: dict[str, dict[str, list[Row]]], path: Path) -> None:
    columns = min(2, len(found))
    lines = math.ceil(len(found) / columns)
    figure, axes = style.new(lines, columns, height=1.9 * lines, sharex=True, sharey=True, squeeze=False)
    times = np.linspace(0, SECONDS, LOOKS + 1)
    for ax, methods in zip(axes.flat, found.values(), strict=False):
        for name, rows in methods.items():
            curves = np.array([row["accuracy"] for row in rows])
            look = METHODS[name][2]
            ax.plot(times, np.median(curves, 0), label=name, **look)
            ax.fill_between(times, curves.min(0), curves.max(0), color=look["color"], alpha=0.15, linewidth=0)
        ax.set(xlim=(0, SECONDS), ylim=(25, 47))
    for ax in axes[-1]:
        ax.set_xlabel("wall-clock time (s)")
    for ax in axes[:, 0]:
        ax.set_ylabel("test accuracy (%)")
    style.set_panel_titles(axes.flat[: len(found)], [*found])
    style.legend_below(figure, *axes[0, 0].get_legend_handles_labels(), columns=len(METHODS))
    figure.savefig(path, dpi=200, bbox_inches="tight")


# Speed and failures, on random data


SPEED = Job("gossip", (20.0,) * 8, 15.0, width=1283, lr=1e-3)  # a transfer takes eight gradients
PROFILE = ("training thread", "other threads", "waiting for a core")
LARGE = Job("gossip", (1000.0,) * 3, 24.0, width=51348, lr=1e-3, gradient=1.0)
TIMEOUTS = (60.0, 4.0)  # of the runs with kills and cuts: the default, and one that cuts can outlast


def count_parameters(job: Job) -> int:
    return sum(p.numel() for p in hosts.perceptron(job.width).parameters())


def speed_tables(book: Book) -> dict[str, list[Row]]:
    """Compare gossip with training without communication: their steps, and where the time of a step goes."""
    jobs = {"no communication": replace(SPEED, method="none"), "AsyncGossip": SPEED}
    seeds = [book.measure("speed", [replace(job, seed=seed) for job in jobs.values()], 1) for seed in SEEDS]
    seeds = [rows for rows in seeds if len(rows) == len(jobs)]
    tables: dict[str, list[Row]] = {"speed": [], "profile": []}
    for name, rows in zip(jobs, zip(*seeds, strict=True), strict=False):
        shares = [sum(own["steps"]) / sum(both[0]["steps"]) for own, both in zip(rows, seeds, strict=True)]
        speed = {
            "gradients / without": median(shares),
            "longest step / gradient": median(max(row["longest"]) / SPEED.gradient for row in rows),
            "most steps / fewest": median(max(row["steps"]) / min(row["steps"]) for row in rows),
            "links busy": median(np.mean(row["busy"]) for row in rows),
            "CPU": max(row["cpu"] for row in rows),
        }
        milliseconds = np.median([row["profile"] for row in rows], 0).round(1)
        tables["speed"].append({"method": name, "runs": len(rows), **speed})
        tables["profile"].append({"method": name, **dict(zip(PROFILE, milliseconds, strict=True))})
    return tables


def memory_table(book: Book) -> Iterator[Row]:
    jobs = {"no communication": replace(LARGE, method="none"), "AsyncGossip": LARGE}
    jobs |= {f"AsyncGossip, {bits} bits": replace(LARGE, options={"compression": bits}) for bits in (16, 4)}
    rows = book.measure("memory", [*jobs.values()], 1)
    for name, row in zip(jobs, rows, strict=False):
        vectors = (row["peak"] - rows[0]["peak"]) / (4 * count_parameters(LARGE))
        averagings = min(row.get("averagings", [0]))
        yield {
            "method": name,
            "MB": row["peak"] // 10**6,
            "more, in vectors": round(vectors, 1),
            "averagings": averagings,
        }


def trials(book: Book) -> Iterator[str]:
    """Yield a sentence on each trial of `average_`, `mean` and broken links."""
    job = Job("gossip", (5.0,) * 4, 0.5, {"rate": 1e-9}, width=320, lr=1e-3, average=True)
    seconds = {}
    for size in (4, 16):
        rows = book.measure("trials", [replace(job, mbit=(5.0,) * size, seed=seed) for seed in SEEDS], 1)
        seconds |= {size: median(row["average"] for row in rows)} if rows else {}
    if len(seconds) == 2:
        times = f"{seconds[4]} s with 4 workers and {seconds[16]} s with 16"
        cpu = max(row["cpu"] for row in rows)
        yield f"`average_` takes {times} (medians of three, CPU {cpu}); one vector takes 1.6 s on a link."
    looking = replace(job, seconds=25.0, options={}, average=False, mean_at=2.0)
    slow = replace(job, mbit=(0.5,) * 2, seconds=25.0, options={"timeout": 5.0})
    cut = replace(job, width=64, seconds=100.0, gradient=0.2, options={}, events=((10.0, "cut", 3), (75.0, "mend", 3)))
    book.measure("trials", [looking], 1)
    book.measure("breaks", [slow, cut], 2)
    if row := book.find(looking):
        longest = max(row["longest"][1:])
        took = f"A `mean` that shares full links with the averagings takes {row['mean']} s"
        yield f"{took}; the others' longest step meanwhile is {longest} s (CPU {row['cpu']})."
    if row := book.find(slow):
        done = f"averagings within 25 s: {row['averagings'][0]}; links given up: {row['failed']}"
        end = f"`average_` takes {row['average']} s: {outcome(row)}"
        yield f"With a timeout of 5 s and transfers of 16 s, {done}; {end}."
    if row := book.find(cut):
        counts = row["last host's averagings"]
        made = ", ".join(f"{counts[look]} after {5 * look} s" for look in (2, 15, 16, 17, 20))
        yield f"A host that is cut off from 10 s to 75 s has made these averagings: {made}; {outcome(row)}."


def outcome(row: Row) -> str:
    """Say how a run with `average_` has ended for the workers that were not killed."""
    if row.get("hung"):
        return "a worker hangs"
    if len({*row["models"]}) == 1:
        return "one final model"
    return "several models, and all workers are told" if all(row["told"]) else "several models without a warning"


def disturbed(seed: int, timeout: float) -> Job:
    """Return a short run with a kill and a cut at random moments, about half of them during `average_`."""
    draws = random.Random(seed)
    start = draws.uniform(0, 4)
    host = draws.randrange(4)
    events = (start, "cut", host), (start + draws.uniform(0.1, 6), "mend", host)
    options = {
        "timeout": timeout,
        "compression": draws.choice([None, 8, 4]),
        "graph": draws.choice(["ring", "complete"]),
    }
    kill = draws.uniform(0, 4), "kill", draws.randrange(4)
    return Job("gossip", (2.0,) * 4, 2.0, options, seed=seed, average=True, events=(*events, kill))


def chaos_table(book: Book) -> Iterator[Row]:
    for schedule, timeout in product(("poisson", "regular"), TIMEOUTS):
        jobs = [disturbed(seed, timeout) for seed in range(book.options.disturbed)]
        if schedule == "regular":
            jobs = [replace(job, options=job.options | {"schedule": schedule}) for job in jobs[::5]]
        ends = defaultdict(list)
        for row in book.measure("chaos", jobs, book.options.together):
            ends[outcome(row)].append(row)
        for end, rows in sorted(ends.items()):
            cuts = [mend[0] - cut[0] for cut, mend, _ in (row["job"]["events"] for row in rows)]
            yield {
                "schedule": schedule,
                "timeout": timeout,
                "end": end,
                "runs": len(rows),
                "seconds of their cuts": f"{min(cuts):.1f} to {max(cuts):.1f}",
                "longest `average_`, s": max(row.get("average", math.inf) for row in rows),
            }


# Large rings, in the simulator


def simulate_ring(seed: int, **options: Any) -> float:
    """Return the mean consensus distance in the second half of a training of 64 workers with different optima."""
    optima = torch.randn(64, 256, generator=torch.Generator().manual_seed(seed))

    def loss(x: torch.Tensor, workers: torch.Tensor) -> torch.Tensor:
        return (x - optima[workers]).square().sum(1) / 2

    _, distances = simulate(loss, torch.zeros_like(optima), lr=0.005, steps=300, seed=seed, **options)
    return float(np.mean(distances[150:]))


def ring_table(book: Book) -> Iterator[Row]:
    for transfer, bits in ((0, None), (8, None), (8, 4), (64, 4)):
        found = {False: [], True: []}
        for momentum, seed in product(found, SEEDS):
            settings = {"transfer": transfer, "compression": bits, "momentum": momentum, "seed": seed}
            found[momentum].append(book.compute("rings", settings, simulate_ring))
        if None not in found[False] + found[True]:
            without, accelerated = (round(np.mean(own), 2) for own in found.values())
            yield {"transfer": transfer, "bits": bits or 32, "without momentum": without, "with": accelerated}


TEXT = """# Gossip on limited links, measured

Written by `python benchmarks/network.py`. {processor}, {cores} cores, python {python}, torch {torch}. Hosts are network
namespaces on this machine, on a ring. `CPU` is the part of the machine's cores that was in use, at most; up to seven
runs that mostly sleep share the machine.

## Time to an accuracy

Eight hosts train a perceptron of 50 000 parameters on CIFAR-10 at 16 × 16 pixels for 40 s (the recorded runs on JPEG
copies of its images), with batches of 32 and SGD with momentum, whose learning rate falls linearly with the time. A
gradient takes 0.2 s, mostly asleep. Accuracies are those of the mean of the hosts' models, which is taken at no cost.

- **Links.** A slow one has 1 Mbit/s, so that a vector takes eight gradients. Beside one slow link the others have 50
  Mbit/s; fast ones have 1000. Latency is added to each packet's way from host to host (`benchmarks/delay.py`).
- **Settings** are the best on seed 0, by the final test accuracy. With one slow link or latency they are those for slow
  links. The table has medians over the other seeds.
- **DiLoCo** is that of torchft 0.2.0, with one fragment, no quantisation and an outer learning rate of 0.7. Its
  all-reduce runs beside the last `overlap` steps of a period. hivemind was not run.
- **PowerSGD** has a hard task: a model this small leaves little to compress, and each step waits for three all-reduces
  around the ring, so latency costs it most.

{learning}

Gossip's time to 40 %, relative to the best of what torch ships (DDP, fp16, PowerSGD, local SGD) and to DiLoCo:

{ratios}

**What limits exact gossip.** If all links are slow, it is their bytes: they are nearly full, yet deliver an averaging
only every eleventh gradient. Workers then drift apart and diverge at a learning rate of 0.1, which suits them with 4
bits. With one slow link it is the gradients: it needs about as long as if all links were fast, so that no better use of
the network could gain much.

## Schedules

The same training with `schedule="regular"`, divided by that with `"poisson"`, which is the default: median and
range of three seeds. Distance is the consensus distance over the run, loss that of each host's last 50 batches. The
learning rates are those chosen above for eight hosts and the Poisson schedule.

{schedules}

## The regular schedule against the peers, also with ResNet-18

The training of the first section with all links slow, on three new seeds; ratios are median and range over them. Gossip
has the better of ring and hypercube. ResNet-18 has an eighth of its width (176 000 parameters) and trains for 45 s,
with gradients of 0.3 s and links of 2.35 Mbit/s, so that a vector again takes eight gradients. Learning rates and
DiLoCo's options are searched anew; other options are the MLP's. No method sends BatchNorm statistics: they are computed
from 500 training images before each test, which has 2500 images. A step takes 30 ms of CPU time, so hosts that step
together wait for the two cores, which costs the synchronous methods up to a tenth of their time.

{contest}

On the MLP, the schedule gains little. Exact gossip fills its links, so their order does not matter. With 4 bits, gossip
is within a fifth of the time that DDP needs on fast links, so it is the gradients that limit it. On ResNet-18, DiLoCo
makes only three outer steps in this time; longer trainings may favour it.

## Speed

Eight hosts, a million parameters, gradients of 0.2 s, no compression, links of 20 Mbit/s: a vector takes eight
gradients. One run at a time; medians.

{speed}

Milliseconds per step: the CPU time of a host's threads, and the time for which its training thread waits for one of the
cores that all hosts share. Gossip's update of x and x̃ is in the training thread, its transfers are in the others.

{profile}

## Memory

Peak resident memory of a host with two neighbours on other hosts; a vector has 160 MB. Gossip keeps three vectors and
the chunks under way; compression adds one vector for each neighbour.

{memory}

## Means and broken links

{trials}

## Kills and cuts

Four hosts train for 2 s and call `average_`. Within the first 4 s, one is killed and one is cut off for up to 6 s.
Graph and compression are drawn at random. Each seed runs with the default `timeout`, and with one that a cut can
outlast: then the others must go on without the host. TCP doubles its pauses between tries, so a connection can be
silent for twice the length of a cut.

{chaos}

## Rings of 64, simulated

`simulate` with a quadratic loss of 256 parameters, whose optimum differs between workers, and `lr=0.005`. `transfer` is
the number of gradients that an uncompressed vector takes on a link. Consensus distances, as means over steps 151 to 300
and three seeds:

{rings}
"""


def main() -> None:
    stages = ["search", "learn", "schedules", "contest", "speed", "trials", "memory", "breaks", "chaos", "rings"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stages", nargs="*", choices=stages, default=stages, help="to measure (default: all)")
    parser.add_argument("--links", default="", help="learn only on links whose description starts with this")
    parser.add_argument("--data", default="data", help="folder of the data sets, with CIFAR-10")
    parser.add_argument("--together", type=int, default=4, help="runs with kills and cuts at the same time")
    parser.add_argument("--disturbed", type=int, default=100, help="number of runs with kills and cuts, per timeout")
    parser.add_argument("--results", type=Path, default=HERE / "results")
    parser.add_argument("--figure", type=Path, default=HERE.parent / "docs" / "network.png")
    options = parser.parse_args()
    if {*options.stages} - {"rings"} and not (sys.platform == "linux" and os.geteuid() == 0 and shutil.which("tc")):
        raise SystemExit("this benchmark makes network namespaces: it needs Linux, root and iproute2")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the namespaces are removed
    torch.set_num_threads(1)
    topology.chi(topology.build("ring", 4))  # imports once what every host would
    hosts.import_torchft()
    gc.freeze()
    options.results.mkdir(parents=True, exist_ok=True)
    book = Book(options)
    made = describe_process()
    found = learning(book)
    tables = {"learning": learning_table(found), "ratios": ratio_table(found), **speed_tables(book)}
    tables |= {"memory": memory_table(book), "chaos": chaos_table(book), "rings": ring_table(book)}
    tables |= {"schedules": schedule_table(book), "contest": contest_table(book)}
    shown = {key: pd.DataFrame(rows).round(3).to_markdown(index=False) for key, rows in tables.items()}
    shown["trials"] = "\n".join(f"- {sentence}" for sentence in trials(book))
    page = TEXT.format(**made["hardware"], **made["versions"], **shown)
    (options.results / "network.md").write_text(page)
    print(page)
    if found:
        draw(found, options.figure)


if __name__ == "__main__":
    main()

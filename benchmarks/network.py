"""Compares `AsyncGossip` with its peers between hosts whose links are limited, and disturbs it.

Run `python benchmarks/network.py --data data` as root on an otherwise idle Linux machine; it takes half an hour.
`hosts.py` says how the hosts are made. Every run is added to `benchmarks/results/network.json` and not repeated, so the
script can be stopped and continued; delete the file to measure anew. It writes `network.md` and the guide's figure.
"""

from __future__ import annotations

import argparse
import gc
import json
import math
import os
import random
import shutil
import signal
import sys
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from itertools import zip_longest
from pathlib import Path
from statistics import median
from typing import Any

import hosts
import numpy as np
import pandas as pd
import torch
from hosts import LOOKS, Data, Job

from unlocked.gossip import topology
from unlocked.items import style
from unlocked.store.provenance import describe_process
from unlocked.vision.data import load

HERE = Path(__file__).parent
SECONDS = 40.0
SEEDS = (1, 2, 3)  # seed 0 chooses the settings
TARGETS = (38, 40, 42)  # accuracies in per cent
SLOW = 1.0  # Mbit/s; a vector takes eight gradients
FAST = 50.0  # Mbit/s
LINKS = {"all links slow": (SLOW,) * 8, "one link slow": (FAST,) * 7 + (SLOW,), "all links fast": (FAST,) * 8}
LATENCY = "all links slow, 25 ms each way"
METHODS: dict[str, tuple[str, list[dict[str, Any]], dict[str, Any]]] = {  # method, options to try, look
    "AsyncGossip, 4 bits": ("gossip", [{"compression": 4}], {"color": style.RED}),
    "AsyncGossip": ("gossip", [{}], {"color": style.ORANGE}),
    "local SGD": ("local", [{"period": period} for period in (8, 24, 72)], {"color": style.GREEN, "ls": "-."}),
    "PowerSGD": ("powersgd", [{"rank": rank} for rank in (1, 2, 4)], {"color": style.PURPLE, "ls": "-."}),
    "DDP, fp16": ("fp16", [{}], {"color": style.SKY, "ls": "--"}),
    "DDP": ("ddp", [{}], {"color": style.BLUE, "ls": "--"}),
}
ON_FAST_LINKS = ("AsyncGossip", "DDP")
RATES = (0.003125, 0.00625, 0.0125, 0.025, 0.05, 0.1, 0.2, 0.4)  # learning rates
FIRST = 4  # where in RATES the search starts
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
        return next((row for row in self.rows if row["job"] == plain), None)

    def measure(self, stage: str, jobs: Sequence[Job], together: int) -> list[Row]:
        """Return the rows of these jobs. If the stage was chosen, first run the missing ones, some at the same time."""
        missing = [job for job in jobs if self.find(job) is None] if stage in self.options.stages else []
        while missing:
            some = missing[:together]
            missing = missing[together:]
            learns = stage in ("search", "learn")
            noise = torch.randn(1024, hosts.INPUTS), torch.randint(hosts.CLASSES, (1024,))
            results, cpu = hosts.run(some, self.data("train") if learns else noise)
            for job, found in zip(some, results, strict=True):
                row = {"hung": True} if found is None else summary(job, found, self.data("test") if learns else None)
                print(job.method, job.options, job.lr, job.seed, {**row, "accuracy": row.get("accuracy", [0])[-1]}, cpu)
                self.rows.append({"job": json.loads(json.dumps(asdict(job))), "cpu": round(cpu, 2), **row})
            self.path.write_text("[\n" + ",\n".join(map(json.dumps, self.rows)) + "\n]\n")
        return [row for row in map(self.find, jobs) if row is not None]

    def data(self, part: str) -> Data:
        """Return a split of CIFAR-10 at 16 × 16 pixels."""
        if not self._data:
            whole = load("cifar10", self.options.data, size=16, download=False)
            for name, split in (("train", whole.train), ("test", whole.test)):
                order = torch.randperm(len(split.labels), generator=torch.Generator().manual_seed(0))
                self._data[name] = (split.images[order].flatten(1).float() - 120) / 64, split.labels[order]
        return self._data[part]


@torch.no_grad()
def summary(job: Job, found: dict[int, Row], test: Data | None) -> Row:
    """Reduce the measurements of a run's hosts to a few numbers."""
    stamps = [[0.0, *(t for t in own["steps"] if t < job.seconds)] for own in found.values()]
    shares = [8e-6 * (own["sent"][-1] - own["sent"][2]) / (0.9 * job.seconds * job.mbit[k]) for k, own in found.items()]
    row: Row = {
        "steps": [len(own) - 1 for own in stamps],
        "longest": [round(float(np.diff([*own, job.seconds]).max()), 3) for own in stamps],
        "busy": [round(share, 3) for share in shares],
    }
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
    if test is not None:
        net = hosts.perceptron(job.width)
        row["accuracy"] = []
        for vector in torch.stack([torch.stack(own["models"]) for own in found.values()]).mean(0):
            torch.nn.utils.vector_to_parameters(vector, net.parameters())
            row["accuracy"].append(round(100 * float((net(test[0]).argmax(1) == test[1]).float().mean()), 2))
    return row


# Learning


def search(book: Book, links: tuple[float, ...], names: Sequence[str], together: int) -> dict[str, Job]:
    """Return each method's job with the best final accuracy on seed 0.

    From the middle option and learning rate, the search goes on until all neighbours of the best job are worse.
    """
    best = {name: (len(METHODS[name][1]) // 2, FIRST) for name in names}

    def job_at(name: str, place: tuple[int, int]) -> Job:
        return Job(METHODS[name][0], links, SECONDS, METHODS[name][1][place[0]], RATES[place[1]])

    def around(name: str) -> list[tuple[int, int]]:
        i, j = best[name]
        near = (i, j), (i, j - 1), (i, j + 1), (i - 1, j), (i + 1, j)
        return [(i, j) for i, j in near if 0 <= i < len(METHODS[name][1]) and 0 <= j < len(RATES)]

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
    slow = search(book, LINKS["all links slow"], [*METHODS], len(METHODS))
    cases = {
        "all links slow": slow,
        "one link slow": {name: replace(job, mbit=LINKS["one link slow"]) for name, job in slow.items()},
        "all links fast": search(book, LINKS["all links fast"], ON_FAST_LINKS, len(ON_FAST_LINKS)),
        LATENCY: {name: replace(job, milliseconds=25.0) for name, job in slow.items()},
    }
    found = {}
    for case, jobs in cases.items():
        runs = {name: [replace(job, seed=seed) for seed in SEEDS] for name, job in jobs.items()}
        chosen = "learn" in book.options.stages and case.startswith(book.options.links)
        if chosen and (case != LATENCY or hosts.can_delay()):
            book.measure("learn", [job for seed in zip(*runs.values(), strict=True) for job in seed], len(jobs))
        rows = {name: book.measure("", own, 1) for name, own in runs.items()}
        found |= {case: rows} if all(rows.values()) else {}
    return found


def reached(row: Row, target: float) -> float:
    """Return the seconds until the accuracy first reaches a target, interpolated between two looks."""
    curve = row["accuracy"]
    look = next((look for look, accuracy in enumerate(curve) if accuracy >= target), None)
    if look is None:
        return math.inf
    return (look - (curve[look] - target) / (curve[look] - curve[look - 1])) * row["job"]["seconds"] / LOOKS


def learning_table(found: dict[str, dict[str, list[Row]]]) -> Iterator[Row]:
    for case, methods in found.items():
        for name, rows in methods.items():
            job = rows[0]["job"]
            settings = {"lr": job["lr"]} | {key: value for key, value in job["options"].items() if key != "compression"}
            times = {target: median(reached(row, target) for row in rows) for target in TARGETS}
            yield {
                "links": case,
                "method": name,
                "settings": ", ".join(f"{key} {value}" for key, value in settings.items()),
                "seeds": len(rows),
                **{f"s to {key} %": f"{value:.1f}" if value < math.inf else "never" for key, value in times.items()},
                "final %": round(median(row["accuracy"][-1] for row in rows), 1),
                "gradients": median(sum(row["steps"]) for row in rows),
                "CPU": max(row["cpu"] for row in rows),
            }


def draw(found: dict[str, dict[str, list[Row]]], path: Path) -> None:
    figure, axes = style.new(1, len(found), height=2.1, sharey=True, squeeze=False)
    times = np.linspace(0, SECONDS, LOOKS + 1)
    for ax, methods in zip(axes[0], found.values(), strict=True):
        for name, rows in methods.items():
            curves = np.array([row["accuracy"] for row in rows])
            look = METHODS[name][2]
            ax.plot(times, np.median(curves, 0), label=name, **look)
            ax.fill_between(times, curves.min(0), curves.max(0), color=look["color"], alpha=0.15, linewidth=0)
        ax.set(xlabel="wall-clock time (s)", xlim=(0, SECONDS), ylim=(25, 47))
    axes[0, 0].set_ylabel("test accuracy (%)")
    style.panel(axes[0], [*found])
    style.legend_below(figure, *axes[0, 0].get_legend_handles_labels(), columns=len(METHODS))
    figure.savefig(path, dpi=200, bbox_inches="tight")


# Speed and failures, on random data


SPEEDS = (  # a transfer takes eight gradients
    Job("gossip", (5.0,) * 8, 12.0, width=320, lr=1e-3),
    Job("gossip", (20.0,) * 8, 15.0, width=1283, lr=1e-3),
)


def speed_table(book: Book, job: Job) -> Iterator[Row]:
    jobs = {"no communication": replace(job, method="none"), "AsyncGossip": job}
    seeds = [book.measure("speed", [replace(job, seed=seed) for job in jobs.values()], 2) for seed in SEEDS]
    seeds = [rows for rows in seeds if rows]
    for name, rows in zip(jobs, zip(*seeds, strict=True), strict=False):
        yield {
            "parameters": sum(p.numel() for p in hosts.perceptron(job.width).parameters()),
            "method": name,
            "runs": len(rows),
            "gradients / without": median(
                sum(a["steps"]) / sum(b[0]["steps"]) for a, b in zip(rows, seeds, strict=True)
            ),
            "longest step / gradient": median(max(row["longest"]) / job.gradient for row in rows),
            "most steps / fewest": median(max(row["steps"]) / min(row["steps"]) for row in rows),
            "links busy": median(np.mean(row["busy"]) for row in rows),
            "CPU": max(row["cpu"] for row in rows),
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
    looking = replace(job, seconds=15.0, options={}, average=False, mean_at=2.0)
    slow = replace(job, mbit=(0.5,) * 2, seconds=25.0, options={"timeout": 5.0})
    cut = replace(job, width=64, seconds=100.0, gradient=0.2, options={}, events=((10.0, "cut", 3), (75.0, "mend", 3)))
    book.measure("trials", [looking, slow, cut], 3)
    if row := book.find(looking):
        longest = max(row["longest"][1:])
        yield f"During a `mean` of {row['mean']} s, the others' longest step is {longest} s (CPU {row['cpu']})."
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


def disturbed(seed: int) -> Job:
    """Return a short run with a kill and a cut at random moments, about half of them during `average_`."""
    draws = random.Random(seed)
    start = draws.uniform(0, 4)
    host = draws.randrange(4)
    events = (start, "cut", host), (start + draws.uniform(0.1, 6), "mend", host)
    options = {"timeout": 4.0, "compression": draws.choice([None, 8, 4]), "graph": draws.choice(["ring", "complete"])}
    kill = draws.uniform(0, 4), "kill", draws.randrange(4)
    return Job("gossip", (2.0,) * 4, 2.0, options, seed=seed, average=True, events=(*events, kill))


def chaos_table(book: Book) -> Iterator[Row]:
    rows = book.measure("chaos", [*map(disturbed, range(book.options.disturbed))], book.options.together)
    for long in (False, True):
        some = [row for row in rows if (row["job"]["events"][1][0] - row["job"]["events"][0][0] > 2) == long]
        for end in sorted({*map(outcome, some)}):
            yield {"cut": "2 to 6 s" if long else "up to 2 s", "end": end, "runs": [*map(outcome, some)].count(end)}


TEXT = """# Gossip on limited links, measured

Written by `python benchmarks/network.py`. {processor}, {cores} cores, python {python}, torch {torch}. Hosts are network
namespaces on this machine, on a ring. `CPU` is the part of the machine's cores that was in use, at most.

## Time to an accuracy

Eight hosts train a perceptron of 50 000 parameters on CIFAR-10 at 16 × 16 pixels for 40 s (the recorded runs on JPEG
copies of its images), with batches of 32 and SGD with momentum, whose learning rate falls linearly with the time. A
gradient takes 0.2 s, mostly asleep. A slow link has 1 Mbit/s, so that a vector takes eight gradients; a fast one 50
Mbit/s. Accuracies are those of the mean of the hosts' models, which is taken at no cost. Settings are the best on seed
0, by the final test accuracy; with one slow link they are those for slow links. Medians over the other seeds.{latency}

{learning}

## Speed

Eight hosts, gradients of 0.2 s, no compression; a vector takes eight gradients. Both methods run at once. Medians.

{speed}

## Means and broken links

{trials}

## Kills and cuts

Four hosts train for 2 s and call `average_`, with a timeout of 4 s. Within the first 4 s, one is killed and one is cut
off for a while.

{chaos}
"""


def main() -> None:
    stages = ["search", "learn", "speed", "trials", "chaos"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stages", nargs="*", choices=stages, default=stages, help="to measure (default: all)")
    parser.add_argument("--links", default="", help="learn only on links whose description starts with this")
    parser.add_argument("--data", default="data", help="folder of the data sets, with CIFAR-10")
    parser.add_argument("--together", type=int, default=4, help="runs with kills and cuts at the same time")
    parser.add_argument("--disturbed", type=int, default=100, help="number of runs with kills and cuts")
    parser.add_argument("--results", type=Path, default=HERE / "results")
    parser.add_argument("--figure", type=Path, default=HERE.parent / "docs" / "network.png")
    options = parser.parse_args()
    if options.stages and not (sys.platform == "linux" and os.geteuid() == 0 and shutil.which("tc")):
        raise SystemExit("this benchmark makes network namespaces: it needs Linux, root and iproute2")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the namespaces are removed
    torch.set_num_threads(1)
    topology.chi(topology.build("ring", 4))  # imports once what every host would
    gc.freeze()
    options.results.mkdir(parents=True, exist_ok=True)
    book = Book(options)
    made = describe_process()
    found = learning(book)
    speeds = [row for job in SPEEDS for row in speed_table(book, job)]
    tables = {"learning": learning_table(found), "speed": speeds, "chaos": chaos_table(book)}
    shown = {key: pd.DataFrame(rows).round(3).to_markdown(index=False) for key, rows in tables.items()}
    shown["trials"] = "\n".join(f"- {sentence}" for sentence in trials(book))
    shown["latency"] = "" if LATENCY in found else " No latency was added: this kernel lacks `netem`."
    page = TEXT.format(**made["hardware"], **made["versions"], **shown)
    (options.results / "network.md").write_text(page)
    print(page)
    if found:
        draw(found, options.figure)


if __name__ == "__main__":
    main()

"""Functions shared by the benchmarks: timing in turns, random data, and result pages that describe the machine.

To compare the speed of several functions, all of them do the same work in turns; a ratio is the median over the turns.
"""

import argparse
import json
import os
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

import pandas as pd
import torch

from unlocked.store.provenance import describe_process
from unlocked.vision.data import Dataset, Split

Rows = list[dict[str, Any]]
QUICK = {  # a run of A²CiD² at the scale `quick`
    **{"data.name": "digits", "model.name": "mlp", "runtime.keep_weights": False, "runtime.wandb": "disabled"},
    **{"optim.lr": 0.02, "optim.batch_size": 8, "optim.epochs": 60, "optim.clip": None},
    **{"evaluation.train_limit": 360, "evaluation.worker_images": 60, "evaluation.recalibration_batches": 10},
    "evaluation.points": 10,
}


@dataclass(frozen=True)
class Options:
    """How thoroughly to measure ratios."""

    turns: int = 7  # timings of every function, after one warm-up turn
    gradients: int = 256  # per turn
    width: float = 1.0  # factor on the number of channels of the network, for forward_gradient only


def race(contestants: Mapping[str, Callable[[], object]], turns: int) -> dict[str, list[float]]:
    """Time functions in turns. Returns the CPU seconds of every turn, without a first warm-up turn, keyed by name."""
    times: dict[str, list[float]] = {name: [] for name in contestants}
    for _ in range(turns + 1):
        for name, go in contestants.items():
            start = time.process_time()
            go()
            times[name].append(time.process_time() - start)
    return {name: values[1:] for name, values in times.items()}


def ratio(one: Iterable[float], other: Iterable[float]) -> float:
    """Return the median over the turns of `one / other`."""
    return median(a / b for a, b in zip(one, other, strict=True))


def noise(images: int, pixels: int, channels: int, shift: int) -> Dataset:
    """Return a data set of random images and labels with 10 classes.

    Training batches are shifted by up to `shift` pixels and flipped at random, as for photographs.
    """
    draws = torch.Generator().manual_seed(0)

    def split(count: int) -> Split:
        drawn = torch.randint(256, (count, channels, pixels, pixels), generator=draws, dtype=torch.uint8)
        labels = torch.randint(10, (count,), generator=draws)
        return Split(drawn, labels, (0.5,) * channels, (0.25,) * channels, "crop_flip", shift)

    return Dataset("noise", split(images), split(16), 10, channels, pixels, "drawn at random", "none")


def meant(numbers: Mapping[str, float], meanings: Mapping[str, str]) -> Rows:
    """Return one row per number, with its meaning."""
    return [{"measure": key, "value": value, "meaning": meanings[key]} for key, value in numbers.items()]


def write(name: str, text: str, measure: Callable[[argparse.Namespace], dict[str, Rows]], **options: Any) -> None:
    """Run a benchmark script: measure on one thread, write the results as JSON and as a Markdown page, and print it.

    Args:
        name: name of the files, without suffix.
        text: template of the page. Its `{placeholders}` are filled with the tables, options and machine description.
        measure: function that gets the parsed command line and returns the tables, keyed by placeholder.
        options: command-line options with their defaults; a list as default allows several values.
    """
    parser = argparse.ArgumentParser(description=text.splitlines()[0])
    parser.add_argument("--results", type=Path, default=Path(__file__).parent / "results")
    for option, value in options.items():
        many = isinstance(value, list)
        spellings = dict.fromkeys((f"--{option.replace('_', '-')}", f"--{option}"))
        parser.add_argument(*spellings, type=type(value[0] if many else value), default=value, nargs="*" * many or None)
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    made = describe_process()
    load = round(os.getloadavg()[0], 2)
    tables = measure(arguments)
    where = {"commit": made["commit"], **made["hardware"], **made["versions"], "load": load}
    told = "{processor}, {cores} cores, python {python}, torch {torch}; load of the machine before: {load}"
    shown = {key: pd.DataFrame(rows).round(3).fillna("").to_markdown(index=False) for key, rows in tables.items()}
    page = text.format(environment=told.format(**where), **vars(arguments) | shown)
    arguments.results.mkdir(parents=True, exist_ok=True)
    (arguments.results / f"{name}.json").write_text(json.dumps({"environment": where, **tables}, indent=1) + "\n")
    (arguments.results / f"{name}.md").write_text(page)
    print(page)

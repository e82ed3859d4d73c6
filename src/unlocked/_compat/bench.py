"""Benchmarks as functions, kept for programs written for 0.1.0. New code calls `unlocked bench`."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass

from unlocked.errors import choose
from unlocked.workflow.benchmarks import BENCHES, command


@dataclass(frozen=True)
class Options:
    """Options of a benchmark."""

    turns: int = 7  # timings of each implementation
    gradients: int = 256  # ignored: each benchmark now sets this itself
    width: float = 1.0  # width of the net in forward_gradient


def measure(name: str, options: Options) -> dict[str, float]:
    """Run a benchmark and return its results."""
    line = [*command(name, options.turns, options.width), "--json"]
    found: dict[str, float] = json.loads(subprocess.run(line, stdout=subprocess.PIPE, check=True).stdout)
    return found


def table(name: str, found: dict[str, float]) -> str:
    """Format the results of a benchmark as text."""
    choose("bench", name, BENCHES)
    return "\n".join(f"{key:<32} {value:>8.3f}" for key, value in found.items())

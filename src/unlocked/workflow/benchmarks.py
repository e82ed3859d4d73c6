"""Starts the benchmarks of `unlocked bench`."""

import sys

from unlocked._utils.paths import ROOT
from unlocked.errors import choose

BENCHES = ("gossip", "processes", "forward_gradient")


def build_command(name: str, turns: int, width: float) -> list[str]:
    """Return the command line that runs a benchmark in a separate process."""
    script = str(ROOT / "benchmarks" / "ratios.py")
    return [sys.executable, script, choose("bench", name, BENCHES), "--turns", str(turns), "--width", str(width)]

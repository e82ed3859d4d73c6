"""Builds a scale from nothing, and measures the time that this takes and Snakemake's own share of the CPU time.

    python benchmarks/workflow.py                 the scale `quick` of this checkout
    python benchmarks/workflow.py OTHER .         of two checkouts in turns, with the ratio of their times
    python benchmarks/workflow.py --jobs 4000     that many trainings of a few steps each, instead of `quick`

Everything is built in temporary folders. The machine must be idle: all CPU time on it counts as the workflow's.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import psutil

SHEET = """\
cells,seeds,data.name,data.train_limit,data.test_limit,model.name,optim.batch_size,optim.epochs,evaluation.points
acid_table_4 method=baseline graph=ring workers=4,{seeds},digits,32,8,mlp,8,1,1
"""


def count_cpu_seconds() -> float:
    """Return the CPU time of all processes since the machine started. Forks that train are no children of the jobs."""
    times = psutil.cpu_times()
    return times.user + times.nice + times.system


def ask_for_trivial_jobs(count: int, sheet: Path) -> list[str]:
    """Write a sheet of `count` runs in which four workers compute a gradient each, and return Snakemake's arguments."""
    sheet.write_text(SHEET.format(seeds=" ".join(map(str, range(count)))))
    return ["acid_table_4", "--config", f"scale={sheet}"]


def measure(checkout: Path, cores: int, arguments: list[str]) -> dict[str, float]:
    """Run the workflow of a checkout in an empty folder. Returns seconds of wall time and of CPU time."""
    line = [sys.executable, "-m", "snakemake", "--cores", str(cores), "--snakefile", str(checkout / "Snakefile")]
    with tempfile.TemporaryDirectory() as folder:
        started = time.perf_counter()
        before = count_cpu_seconds()
        own = 0.0
        process = psutil.Popen([*line, *arguments], cwd=folder, stdout=subprocess.DEVNULL)
        while process.poll() is None:
            with suppress(psutil.Error):
                own = sum(process.cpu_times()[:2])
            time.sleep(0.5)
        if process.returncode:
            sys.exit(f"the workflow of {checkout} failed")
        return {"wall": time.perf_counter() - started, "cpu": count_cpu_seconds() - before, "snakemake": own}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkouts", nargs="*", type=Path, default=[Path(__file__).parents[1]])
    parser.add_argument("--cores", type=int, default=2, help="default: 2")
    parser.add_argument("--jobs", type=int, help="number of trivial trainings")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        words = ask_for_trivial_jobs(options.jobs, Path(scratch, "trivial.csv")) if options.jobs else []
        results = [measure(checkout.resolve(), options.cores, words) for checkout in options.checkouts]
    for checkout, took in zip(options.checkouts, results, strict=True):
        print(
            f"{checkout}: {took['wall']:.0f} s ({took['wall'] / results[0]['wall']:.2f} of the first), "
            f"{took['cpu']:.0f} s of CPU time ({took['cpu'] / results[0]['cpu']:.2f}), "
            f"of which Snakemake {took['snakemake'] / took['cpu']:.1%}"
        )

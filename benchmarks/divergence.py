"""Trains the first epochs of the ring of 64 at the scale `paper` on small images, to see whether it leaves chance.

    python benchmarks/divergence.py model.width=0.125 method=baseline --data-root data
    python benchmarks/divergence.py --table         what `results/divergence.jsonl` holds

The words change the run behind the A²CiD² paper's 93.08; its schedule of 300 epochs is kept. Every 2.5 epochs, this
prints the workers' loss, the accuracy of their mean, and for each kind of parameter the root mean square of that mean
and of the workers' distances from it. At the end, it appends all this to the file as one line.
"""

import argparse
import json
import time
from pathlib import Path

import torch
from tabulate import tabulate

from unlocked.papers.acid import common
from unlocked.planning import config
from unlocked.planning.plan import Plan
from unlocked.planning.selection import select_cells
from unlocked.settings import flatten
from unlocked.store import provenance
from unlocked.training import allocator, runner

RESULTS = Path(__file__).parent / "results" / "divergence.jsonl"
EVERY = 2.5  # epochs between two measurements
SMALL = {"data.size": 8, "data.test_limit": 2000, "evaluation.train_limit": 128, "evaluation.recalibration_batches": 10}


def name_kinds(model: torch.nn.Module) -> list[str]:
    """Return the kind of each parameter, e.g. `BatchNorm2d.bias`."""
    owners = (name.rpartition(".") for name, _ in model.named_parameters())
    return [f"{type(model.get_submodule(owner)).__name__}.{name}" for owner, _, name in owners]


def measure_sizes(workers: torch.Tensor, model: torch.nn.Module) -> dict[str, list[float]]:
    """Return by kind of parameter the root mean square of the workers' mean, and of their distances from it."""
    sums: dict[str, torch.Tensor] = {}
    pieces = workers.split([p.numel() for p in model.parameters()], dim=1)
    for kind, piece in zip(name_kinds(model), pieces, strict=True):
        mean = piece.mean(0)
        apart = sum((row - mean).square().sum() for row in piece) / len(piece)
        sums[kind] = sums.get(kind, 0) + torch.tensor([mean.square().sum(), apart, len(mean)])
    return {kind: [float(f"{size:.3g}") for size in (own[:2] / own[2]).sqrt()] for kind, own in sums.items()}


def train(words: list[str], epochs: float, data_root: str) -> dict[str, object]:
    """Train the first epochs, and return the measurements with their provenance."""
    plan = Plan("paper", runtime={"data_root": data_root}, only=["acid_table_4"])
    [ring] = select_cells(plan, "acid_table_4 method=acid graph=ring workers=64 seed=0")
    changes = SMALL | {"evaluation.points": round(300 / EVERY)} | flatten(config.from_dotlist(words))
    run = plan.change_run(plan.possible_runs[ring.runs[0]], changes, ring.item.name)
    allocator.keep_freed_memory()
    runner.prepare_torch(run)
    made = provenance.describe_process()
    data = runner.load_data(runner.data_key(run))
    training = runner.build_training(run, data)
    model = common.build_model(run, data)
    points = []
    for span in range(round(epochs / EVERY)):
        for _ in training.advance(span, 0):
            pass
        metrics = training.measure(span + 1).metrics
        point = {"epoch": (span + 1) * EVERY} | {key: round(metrics[key], 4) for key in ("train_loss", "test_accuracy")}
        points.append(point | (measure_sizes(training.engine.x, model) if run.method != "allreduce" else {}))
        print(*words, json.dumps(points[-1]), flush=True)
    cost = {"cpu_seconds": round(time.process_time()), "data": data.checksum}
    return {"changes": words, "points": points, "settings": run.identity(), **cost, **made}


def format_results(path: Path) -> str:
    """Return a table with the loss, and in brackets the accuracy in percent, every five epochs."""
    rows = []
    for result in map(json.loads, path.read_text().splitlines()):
        points = {f"{point['epoch']:g} epochs": point for point in result["points"][1::2]}
        texts = {name: f"{one['train_loss']:.2f} ({100 * one['test_accuracy']:.0f})" for name, one in points.items()}
        rows.append({"changes": " ".join(result["changes"]), "CPU seconds": result["cpu_seconds"], **texts})
    return tabulate(rows, "keys", "github")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("changes", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--epochs", type=float, default=15, help="default: 15")
    parser.add_argument("--data-root", default="data")
    parser.add_argument("--out", type=Path, default=RESULTS)
    parser.add_argument("--table", action="store_true", help="train nothing")
    options = parser.parse_args()
    if not options.table:
        line = json.dumps(train(options.changes, options.epochs, options.data_root))
        with options.out.open("a") as file:
            print(line, file=file)
    print(format_results(options.out))

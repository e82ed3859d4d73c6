"""What no change may alter unnoticed: the ids of runs, the shipped numbers, and a tiny training of each kind.

The files beside this one hold their values. `python tests/pinned/pins.py runs` writes `runs.json` anew, and `numbers`
writes `numbers.json`. After an edit of a file that trains, `trainings` checks that the results are the same or have a
new revision, and then renews their pins and the checksums of these files.
"""

import hashlib
import json
import re
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd

from unlocked import revision
from unlocked.planning import config
from unlocked.planning.plan import Plan
from unlocked.planning.sheet import SCALES
from unlocked.settings import flatten
from unlocked.store import integrity, record
from unlocked.training import runner

HERE = Path(__file__).parent
SHIPPED = config.ROOT / "paper_figures"
# The metrics that are compared, with their relative tolerance. Between instruction sets and versions of torch, losses
# have differed by less than 2e-5 and cosines by up to 0.07. Accuracies are left out, because they jump if rounding
# flips an image.
TOLERANCES = {"loss$": 1e-3, "^learning_rate$": 1e-6, "^consensus_distance": 1e-2, "^(estimate_)?cosine$": 0.15}


def read_pins(name):
    return json.loads((HERE / f"{name}.json").read_text())


def summarise(texts):
    return f"{len(texts)} {hashlib.sha256(' '.join(texts).encode()).hexdigest()[:16]}"


def describe_runs(plan):
    """Return for each item of a plan how many runs it can ask for, and a digest of their ids."""
    return {name: summarise(sorted({*item.possible_runs, *item.runs})) for name, item in plan.items.items()}


def describe_numbers():
    """Return for each shipped CSV file of an item how many numbers it has, and a digest of them."""
    described = {}
    for folder in ("photographs", "partial/paper"):
        for path in sorted((SHIPPED / folder).glob("*/*.csv")):
            numbers = pd.read_csv(path).select_dtypes("number").to_numpy(float).ravel()
            described[path.relative_to(SHIPPED).as_posix()] = summarise([f"{number:.6g}" for number in numbers])
    return described


def list_trainings():
    """Return the settings of the golden trainings by their names."""
    return {
        name: {"paper": paper, **flatten(group["shared"]), **changes}
        for paper, group in config.read_yaml(HERE / "trainings.yaml").items()
        for name, changes in group["trainings"].items()
    }


def find_tolerance(metric):
    return next((tolerance for pattern, tolerance in TOLERANCES.items() if re.search(pattern, metric)), None)


def find_changed_metrics(measured, pinned):
    """Return the metrics of a training that differ from the pinned ones by more than rounding explains."""

    def is_same(metric):
        new, old = (np.array(values.get(metric, [])) for values in (measured, pinned))
        return new.shape == old.shape and np.linalg.norm(new - old) <= find_tolerance(metric) * np.linalg.norm(old)

    return [metric for metric in pinned if not is_same(metric)]


def build_run(name):
    settings = list_trainings()[name] | {"runtime.wandb": "disabled"}
    return config.build_stored_run({}, settings, HERE)[0]


def train_golden(name):
    """Train a golden training, and return its losses, distances and cosines."""
    run = build_run(name)
    with tempfile.TemporaryDirectory() as results:
        runner.train([run], Path(results))
        history = record.load(integrity.folder_of(Path(results), run)).history
    history = history[history["metric"].map(find_tolerance).notna()].dropna()
    return {metric: [float(f"{value:.7g}") for value in rows["value"]] for metric, rows in history.groupby("metric")}


def write_pins(name, values):
    """Write a file of pins, with one line for each value on the second level."""
    lines = json.dumps(values, indent=1).replace("\n   ", " ").replace("\n  ]", " ]")
    (HERE / f"{name}.json").write_text(lines + "\n")


def renew_trainings():
    """Pin new trainings and new revisions, and accept the files that train as they are. Exits if results differ."""
    trainings, revisions = read_pins("trainings"), read_pins("revisions")
    for name in list_trainings():
        run = build_run(name)
        measured = train_golden(name)
        if revisions.get(name) != (number := revision.count_changes(run)):
            trainings[name], revisions[name] = measured, number
        elif changed := find_changed_metrics(measured, trainings[name]):
            sys.exit(f"{name} has another {', '.join(changed)}: if that is intended, add to CHANGES in revision.py")
    write_pins("trainings", trainings)
    write_pins("revisions", revisions)
    files = revision.select_training(revision.hash_sources())
    revision.CHECKSUMS.write_text("".join(f"{checksum}  {path}\n" for path, checksum in files.items()))


if __name__ == "__main__":
    actions = {
        "runs": lambda: write_pins("runs", {scale: describe_runs(Plan(scale)) for scale in SCALES}),
        "numbers": lambda: write_pins("numbers", describe_numbers()),
        "trainings": renew_trainings,
    }
    for wanted in sys.argv[1:]:
        actions[wanted]()

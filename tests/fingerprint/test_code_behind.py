"""Tests that the fingerprint of a run covers all code that its training executes."""

import gc
import pkgutil
import sys
from pathlib import Path

import pytest
import torch

from unlocked import fingerprint
from unlocked.papers import PAPERS
from unlocked.papers.run import _list_classes
from unlocked.planning import config
from unlocked.training.runner import build_training, data_key, load_data

PASSIVE = ("unlocked.vision.data.registry.Description",)  # only stores what a registration passes to it
ROOT = Path(fingerprint.__file__).parents[1]
SHORT = {"optim.batch_size": 32, "evaluation.points": 1}
SMALL = {
    "acid": {**SHORT, "workers": 4, "optim.epochs": 0.5, "evaluation.train_limit": 32},
    "forward_gradient": {**SHORT, "model.width": 0.0625, "optim.epochs": 0.1, "measure.batch_size": 16},
}
NARROW = {"model.name": "resnet18", "model.width": 0.0625}
RUNS = {
    "momentum": ("acid", {"method": "acid", "model.name": "mlp", "evaluation.disagreement": 16}),
    "availability": ("acid", {"method": "baseline", "pairing": "availability", "model.name": "conv"}),
    "batch norm": ("acid", {"method": "acid", "data.partition": "dirichlet", **NARROW}),
    "all-reduce": ("acid", {"method": "allreduce", "model.name": "mlp", "clock.law": "gamma"}),
    "quadratic": ("acid", {"study": "quadratic", "method": "acid"}),
    "averaging": ("acid", {"study": "averaging", "method": "baseline"}),
    "sharpness": ("acid", {**SMALL["acid"], "study": "sharpness", "method": "acid", "model.name": "mlp"}),
    "activities": ("forward_gradient", {"target": "global", "guess": "local", "space": "activity"}),
    "weights": ("forward_gradient", {"target": "global", "guess": "ntk", "space": "weight", "averaged": False}),
    "noise": ("forward_gradient", {"target": "local", "guess": "random", "space": "weight"}),
    "local learning": ("forward_gradient", {"target": "local", "guess": "local"}),
}


def executed(action):
    """Yield the dotted paths of this package's functions and classes of which `action` runs some code."""
    files = {}

    def look(frame, event, _):
        code = frame.f_code
        if event == "call" and code.co_filename.startswith(str(ROOT)) and code.co_name != "__getattr__":
            files.setdefault(code.co_filename, set()).add(code.co_qualname.partition(".<locals>")[0])

    gc.collect()  # close generators that earlier tests left open, which would count as calls
    sys.setprofile(look)
    try:
        action()
    finally:
        sys.setprofile(None)
    for file, names in files.items():
        parts = Path(file).relative_to(ROOT).with_suffix("").parts
        module = ".".join(["unlocked", *(part for part in parts if part != "__init__")])
        if not fingerprint.carries(module) and module != "unlocked._compat":
            depth = 2 if fingerprint.declares_settings(module) else 1  # settings count member by member
            yield from (".".join([module, *name.split(".")[:depth]]) for name in names if not name.startswith("<"))


@pytest.mark.parametrize(("paper", "settings"), RUNS.values(), ids=RUNS)
def test_what_a_training_executes_is_behind_its_fingerprint(paper, settings):
    """A change of code that the fingerprint does not find by reading the source would change results unnoticed."""
    base = config.RunFactory(PAPERS[paper], config.load_scale("quick"), {"wandb": "disabled"})
    small = {} if "study" in settings else SMALL[paper]
    run = base.run({**small, **settings})

    def train():
        torch.manual_seed(0)
        training = build_training(run, load_data(data_key(run)) if run.data_set else None)
        training.measure(0)
        for span in range(training.spans):
            for done, _ in enumerate(training.advance(span, 0)):
                if done > 30:
                    break
        training.measure(training.spans)

    pkgutil.resolve_name(run.trainer)  # import the trainer now, as code that runs at import does not count
    code = fingerprint.here()
    behind = run.code_behind
    pieces = code.behind_run(run.entries, *behind.values(), _list_classes(type(run)))
    reached = {".".join(place) for piece in pieces.values() for place in piece.places}
    registered = {label.rpartition(".")[2] for label in pieces if label.split(".")[-2].isupper()}
    known = reached | {*pieces, *behind["without"], *PASSIVE}
    assert not {name for name in executed(train) if name not in known and name.rpartition(".")[2] not in registered}

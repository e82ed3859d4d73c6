"""The plans of unchanged scales, which take seconds each and are shared by all tests, and single small runs."""

import functools

import pandas as pd

from unlocked.papers import PAPERS
from unlocked.planning import config, sheet
from unlocked.planning.plan import Plan
from unlocked.settings import flatten, list_dotted_names

read_plan = functools.cache(Plan)  # do not change them

SHARED = {  # the data and nets of the scale `quick`, and the recipe that the tests expect
    "acid": {
        "data.name": "digits",
        "model.name": "mlp",
        **{"optim.lr": 0.02, "optim.batch_size": 8, "optim.epochs": 60, "optim.clip": None},
        **{"evaluation.points": 10, "evaluation.train_limit": 360, "evaluation.worker_images": 60},
        "evaluation.recalibration_batches": 10,
    },
    "forward_gradient": {
        **{"data.name": "digits", "data.augmentation": "none"},
        **{"model.width": 0.125, "model.init": "default", "model.auxiliaries": "default"},
        **{"optim.batch_size": 64, "optim.epochs": 2, "optim.schedule": "constant"},
        **{"evaluation.points": 4, "evaluation.recalibration_batches": 3, "test_statistics": "recalibrate"},
        **{"measure.batches": 1, "measure.batch_size": 32, "measure.tensors": False},
    },
}


def read_sheets(scale):
    """Return the sheets of a scale as tables of texts, one for each paper."""
    return [pd.read_csv(sheet.FOLDER / scale / f"{paper}.csv", dtype=str, na_filter=False) for paper in PAPERS]


def make_quick_run(paper, settings, defaults=None):
    """Return a small run with these settings. Of the `defaults`, it takes those that have an effect."""
    base = {**config.read_training(paper), **SHARED[paper], "runtime.keep_weights": False, **(defaults or {})}
    kind = PAPERS[paper].kind_of(base | settings)
    fitting = {key: value for key, value in base.items() if key in list_dotted_names(kind)}
    return config.build_run_dropping_unused(kind, fitting | settings, settings)[0]


def run_from(values):
    """Make a run from nested or dotted settings, which include the key `paper`."""
    flat = flatten(values)
    return config.build_run(PAPERS[flat.pop("paper")].kind_of(flat), flat)

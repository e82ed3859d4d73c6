"""Tests the law of revisions: edits of code that trains make results stale, and harmless updates do not."""

import shutil
import sys
from pathlib import Path

import pytest

from scales import run_from
from unlocked import revision
from unlocked._utils.paths import PACKAGE
from unlocked.training import runner

SHORT = {"data.name": "digits", "data.train_limit": 32, "optim.batch_size": 8, "optim.epochs": 1}
SHORT |= {"evaluation.points": 1, "runtime.wandb": "disabled"}
RUNS = {
    "acid": {"paper": "acid", "method": "acid", "workers": 4, "model.name": "mlp"},
    "allreduce": {"paper": "acid", "method": "allreduce", "workers": 4, "model.name": "mlp"},
    "forward": {"paper": "forward_gradient", "model.width": 0.0625, "measure.batches": 0, "data.test_limit": 8},
}


def name_codes():
    """Return the code of each run as a new process would see it."""
    revision.loaded_sources.cache_clear()
    revision.find_edits.cache_clear()
    revision.list_imported.cache_clear()
    return {name: run_from(settings | SHORT).code for name, settings in RUNS.items()}


def release():
    """Accept the files as they are, as maintainers do."""
    files = revision.select_training(revision.hash_sources())
    revision.CHECKSUMS.write_text("".join(f"{checksum}  {path}\n" for path, checksum in files.items()))


def edit(path):
    with path.open("a") as file:
        file.write("\nEDITED = True\n")


@pytest.fixture
def package(tmp_path, monkeypatch):
    """Return a copy of the package's files, which stands for them."""
    copy = shutil.copytree(PACKAGE, tmp_path / "unlocked", ignore=shutil.ignore_patterns("__pycache__"))
    with monkeypatch.context() as patch:
        patch.setattr(revision, "PACKAGE", copy)
        patch.setattr(revision, "CHECKSUMS", copy / revision.CHECKSUMS.name)
        release()
        yield copy
    name_codes()


@pytest.mark.parametrize(
    ("file", "stale"),
    [
        ("gossip/momentum.py", {"acid", "allreduce"}),
        ("papers/forward_gradient/training.py", {"forward"}),
        ("training/loop.py", {*RUNS}),
        ("vision/data/digits.py", {*RUNS}),
        ("vision/data/own.py", {*RUNS}),
        ("vision/data/new.py", set()),
        ("papers/acid/items/new.py", set()),
        ("report/html.py", set()),
        ("gossip/frameworks/lightning.py", set()),
        ("gossip/Untitled.py", set()),
    ],
)
def test_an_edit_makes_the_runs_stale_that_it_can_affect(file, stale, package):
    before = name_codes()
    edit(package / file)
    assert {name for name, code in name_codes().items() if code != before[name]} == stale


def test_an_update_keeps_the_results_of_a_user_who_has_edits(package):
    released = name_codes()
    original = (package / "optim.py").read_bytes()
    edit(package / "optim.py")
    edited = name_codes()
    (package / "optim.py").rename(package / "optim.mine")
    (package / "optim.py").write_bytes(original)
    edit(package / "seeding.py")
    release()
    assert name_codes() == released
    (package / "optim.mine").replace(package / "optim.py")
    assert name_codes() == edited != released


def test_a_new_revision_trains_only_its_runs_again(results, monkeypatch):
    def train():
        runs = {name: run_from(settings | SHORT) for name, settings in RUNS.items()}
        trained = runner.train([*runs.values()], results)
        return [name for name, run in runs.items() if run.id in trained]

    assert train() == [*RUNS]
    monkeypatch.setattr(revision, "CHANGES", [*revision.CHANGES, {"paper": "acid", "method": "acid"}])
    assert train() == ["acid"]
    assert train() == []


@pytest.mark.parametrize("name", RUNS)
def test_all_code_that_a_training_executes_is_watched(name, monkeypatch):
    monkeypatch.setattr("torch.nn.modules.module._global_module_registration_hooks", {})  # of other tests' nets
    run = run_from(RUNS[name] | SHORT)
    data = runner.load_data(runner.data_key(run))
    executed = set()
    sys.setprofile(lambda frame, *_: executed.add(frame.f_code.co_filename))
    try:
        training = runner.build_training(run, data)
        list(training.advance(0, 0))
    finally:
        sys.setprofile(None)
    ours = {path.relative_to(PACKAGE).as_posix() for path in map(Path, executed) if path.is_relative_to(PACKAGE)}
    assert len(ours) > 5
    assert ours <= revision.list_imported(type(run).__module__, run.trainer.rpartition(".")[0])

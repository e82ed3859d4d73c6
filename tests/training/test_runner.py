"""Tests the training of runs: which ones are trained again, shared data sets, and stopped or killed trainings."""

import errno
import fcntl
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pandas as pd
import pytest

from comparison import assert_same_record, of_other_code
from unlocked.errors import DataError, SettingError
from unlocked.papers.run import Run
from unlocked.store import integrity, record
from unlocked.store.locks import try_lock
from unlocked.store.record import Record
from unlocked.training import runner

MakeRun = Callable[..., Run]


def test_a_record_is_not_trained_again(tiny_run: MakeRun, results: Path) -> None:
    """A second call trains nothing, even with other runtime settings.

    If the record was made by other code, the run is trained again, except with `reuse=same_config`.
    """
    run = tiny_run()
    assert runner.train([run], results) == [run.id]
    assert runner.train([run, run, tiny_run({"runtime.execution": "loop"})], results) == []
    of_other_code(integrity.folder_of(results, run))
    assert runner.train([tiny_run({"runtime.reuse": "same_config"})], results) == []
    assert runner.train([run], results) == [run.id]


def harm_config(folder: Path) -> None:
    path = folder / "config.yaml"
    path.write_text(path.read_text().replace("seed: 0", "seed: 1"))


def empty_history(folder: Path) -> None:
    path = folder / "history.parquet"
    pd.read_parquet(path).iloc[:0].to_parquet(path, index=False)


def flip_bits(folder: Path) -> None:
    path = folder / "history.parquet"
    content = bytearray(path.read_bytes())
    content[100:164] = bytes(byte ^ 255 for byte in content[100:164])
    path.write_bytes(content)


def harm_summary(folder: Path) -> None:
    path = folder / "summary.json"
    path.write_text(path.read_text().replace('"status": "completed"', '"status": "diverged"'))


@pytest.mark.parametrize("harm", [harm_config, empty_history, flip_bits])
def test_an_altered_record_is_set_aside_and_trained_again(
    tiny_run: MakeRun,
    trained: Callable[[Run], Record],
    results: Path,
    capsys: pytest.CaptureFixture[str],
    harm: Callable[[Path], None],
) -> None:
    """Altered records are not read; the next training repeats the run and keeps the altered files as `damaged-...`."""
    run = tiny_run()
    before = trained(run)
    harm(before.folder)
    kept = {path.name: path.read_bytes() for path in before.folder.iterdir() if path.is_file()}
    with pytest.raises(DataError, match="damaged"):
        record.load(before.folder)
    assert record.load_all(results).empty
    assert not integrity.matches_run(before.folder, run)
    assert_same_record(trained(run), before)
    aside = before.folder.with_name(f"damaged-{run.id}")
    assert {path.name: path.read_bytes() for path in aside.iterdir() if path.is_file()} == kept
    assert record.load_all(results)["run_id"].tolist() == [run.id]
    harm(before.folder)
    trained(run)
    assert before.folder.with_name(f"damaged-{run.id}.2").is_dir()
    assert capsys.readouterr().err.count("was moved to") == 2


@pytest.mark.parametrize("harm", [harm_summary, lambda folder: (folder / "summary.json").unlink()])
def test_a_lost_summary_costs_no_training(tiny_run, trained, results, harm):
    before = trained(tiny_run())
    harm(before.folder)
    assert runner.train([before.run], results) == []
    assert record.load(before.folder).summary == before.summary
    harm(before.folder)
    assert runner.train([before.run], results, again=True) == [before.run_id]


def test_a_locked_run_is_trained_once_its_lock_is_free(tiny_run, results, monkeypatch):
    run = tiny_run()
    folder = integrity.folder_of(results, run)
    with ExitStack() as holder:
        assert holder.enter_context(try_lock(folder))
        waited = []

        def wait(_):
            waited.append(record.partial_folder(folder).exists())
            if len(waited) == 2:
                holder.close()

        monkeypatch.setattr(runner, "time", SimpleNamespace(sleep=wait))
        assert runner.train([run], results) == [run.id]
    assert waited == [False, False]


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.ENOTSUP, errno.ENOLCK])
def test_a_drive_without_locks_has_none_that_could_be_left_behind(number, tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(number, "no locks")

    monkeypatch.setattr(fcntl, "flock", refuse)
    with try_lock(tmp_path / "run") as vanished, try_lock(tmp_path / "run") as next_machine:
        assert (vanished, next_machine) == (True, True)


def test_a_deadline_that_is_no_number_is_refused(tiny_run, results):
    with pytest.raises(SettingError, match="deadline"):
        runner.train([tiny_run()], results, deadline=float("nan"))
    assert not results.exists()


def test_data_are_loaded_once_and_before_any_training(
    tiny_run: MakeRun, results: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All data sets are loaded once at the beginning, so that a missing one is noticed before any training.

    Runs with the same data set are trained one after the other. A study without data loads none.
    """
    happened: list[Any] = []
    load = runner.load_data
    train_one = runner.train_one

    def loading(key: Any) -> Any:
        happened.append(dict(key).get("test_limit"))
        return load(key)

    def training(run: Run, *others: Any) -> bool:
        happened.append(run.id)
        return train_one(run, *others)

    monkeypatch.setattr(runner, "load_data", loading)
    monkeypatch.setattr(runner, "train_one", training)
    small = {"data.test_limit": 50}
    runs = [tiny_run(), tiny_run(small), tiny_run(seed=1), tiny_run(small, seed=1)]
    done = [runs[k].id for k in (0, 2, 1, 3)]
    assert runner.train(runs, results) == done
    assert happened == [50, 100, *done[:2], 50, *done[2:]]


@pytest.mark.parametrize(("count", "device"), [(0, "cuda"), (1, "cuda:1")])
def test_a_device_that_is_not_there(
    tiny_run: MakeRun, results: Path, monkeypatch: pytest.MonkeyPatch, count: int, device: str
) -> None:
    """If one run needs a GPU that does not exist, no run is trained, not even those before it."""
    monkeypatch.setattr("torch.cuda.is_available", lambda: count > 0)
    monkeypatch.setattr("torch.cuda.device_count", lambda: count)
    with pytest.raises(SettingError, match=f"runtime.device = '{device}': this machine has {count} usable GPU"):
        runner.train([tiny_run(), tiny_run({"runtime.device": device}, seed=1)], results)
    assert not results.exists()


def test_a_run_in_one_process_is_refused_under_torchrun(
    tiny_run: MakeRun, results: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the error, every process that torchrun starts would train the run."""
    monkeypatch.setattr(runner.launcher, "set_rank_variables", lambda: SimpleNamespace(rank=0, size=2))
    with pytest.raises(SettingError, match="computes in one process"):
        runner.train([tiny_run()], results)
    assert not results.exists()


@pytest.mark.parametrize(
    "number", [signal.SIGTERM, *(pytest.param(one, marks=pytest.mark.long) for one in (signal.SIGINT, signal.SIGKILL))]
)
def test_an_ended_training_is_continued(
    tiny_run: MakeRun,
    config_file: Callable,
    start_command: Callable,
    results: Path,
    tmp_path: Path,
    number: signal.Signals,
) -> None:
    """After a signal there is a checkpoint, from which the next call produces identical results.

    SIGTERM and SIGINT end `train` with one line and the exit code that shells expect, 128 + the signal's number.
    """
    run = tiny_run({"optim.epochs": 8, "evaluation.points": 20, "runtime.checkpoint_minutes": 1e-4})
    folder = integrity.folder_of(results, run)
    process = start_command("train", config_file(run), "--results", results)
    assert [process.stdout.readline() for _ in range(4)][-1], process.stderr.read()
    process.send_signal(number)
    _, errors = process.communicate(timeout=60)
    killed = number == signal.SIGKILL
    assert process.returncode == (-number if killed else 128 + number)
    assert len(errors.strip().splitlines()) == (not killed)
    assert list(record.partial_folder(folder).glob("checkpoint-*.pt"))
    assert [p.name for p in folder.parent.iterdir() if p.name != "locks"] == [record.partial_folder(folder).name]
    assert record.load_all(results).empty
    for place in (results, tmp_path / "whole"):
        assert runner.train([run], place) == [run.id]
    continued = record.load(folder)
    assert continued.summary["provenance"]["resumed"] == 1
    assert_same_record(continued, record.load(integrity.folder_of(tmp_path / "whole", run)))
    assert [p.name for p in folder.parent.iterdir() if p.name != "locks"] == [folder.name]


START = """
import sys, torch
from unlocked import cli
assert cli.main(sys.argv[1:]) == 0
assert torch.are_deterministic_algorithms_enabled() and torch.is_deterministic_algorithms_warn_only_enabled()
heavy = {"torch._inductor", "torch._dynamo", "wandb", "matplotlib", "snakemake"}
assert not heavy & set(sys.modules), heavy & set(sys.modules)
"""


def test_a_training_imports_nothing_that_it_does_not_need(
    tiny_run: MakeRun, config_file: Callable, results: Path
) -> None:
    """Training starts quickly without torch's compiler, wandb or matplotlib, and still uses deterministic kernels."""
    line = [sys.executable, "-c", START, "train", str(config_file(tiny_run())), "--results", str(results)]
    done = subprocess.run(line, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr

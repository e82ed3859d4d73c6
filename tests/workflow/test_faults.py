"""Tests failures outside the code: full and read-only disks, missing data, an unreachable W&B server.

In all cases no recorded result is lost, the next call continues, and one line says what to do.
"""

import fcntl
import os
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from comparison import assert_same_records
from flow import LITTLE, environment, finish, workflow
from unlocked import cli
from unlocked.errors import StorageError, to_storage_error
from unlocked.papers.run import Run
from unlocked.store import integrity, record
from unlocked.tracking import logger
from unlocked.training import runner
from unlocked.workflow.setup import read_setup

pytestmark = pytest.mark.faults

TRAIN = [sys.executable, "-m", "unlocked", "train"]


def lines_of(text: str, *words: str) -> list[str]:
    """Return the distinct lines printed by `unlocked` that contain all `words`; fail if there is a traceback."""
    assert "Traceback" not in text
    ours = {line.strip() for line in text.splitlines() if line.strip().startswith("unlocked: ")}
    return [line for line in ours if all(word in line for word in words)]


# a run is trained by one process at a time


@pytest.fixture
def long_run(tiny_run: Callable[..., Run]) -> Run:
    return tiny_run({"optim.epochs": 6, "evaluation.points": 20, "runtime.checkpoint_minutes": 0})


@pytest.fixture
def call(long_run: Run, config_file: Callable, start_command: Callable, results: Path) -> Iterator[Callable]:
    """Return a function that starts `unlocked train` for the long run; processes left at the end are killed."""
    path = config_file(long_run)
    started = []

    def start() -> subprocess.Popen:
        started.append(start_command("train", path, "--results", results))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def read_until(stream: object, word: str) -> None:
    """Read lines up to the first one that contains `word`."""
    assert any(word in line for line in stream), word  # type: ignore[attr-defined]


@pytest.fixture
def first(call: Callable) -> subprocess.Popen:
    """A training process, paused so that it cannot finish before a second one has started, even on a slow machine."""
    process = call()
    for _ in range(2):  # before the first step, and after some, by when there is a checkpoint
        read_until(process.stdout, "test_loss")
    process.send_signal(signal.SIGSTOP)
    return process


def test_a_second_process_waits_and_trains_nothing(
    call: Callable, first: subprocess.Popen, long_run: Run, results: Path
) -> None:
    """The second process prints one line that it is waiting, and then uses the record of the first."""
    second = call()
    said = second.stderr.readline()
    first.send_signal(signal.SIGCONT)
    output, errors = second.communicate(timeout=120)
    assert second.returncode == 0
    assert "0 of 1 runs trained, 1 already there" in output
    assert len(lines_of(said, long_run.id, "waiting")) == 1
    assert not errors
    assert first.wait(timeout=60) == 0
    assert record.load(integrity.folder_of(results, long_run)).summary["provenance"]["resumed"] == 0


@pytest.mark.long
def test_a_waiting_process_takes_over_from_a_dead_one(
    call: Callable, first: subprocess.Popen, long_run: Run, results: Path
) -> None:
    """If the process that trains a run is killed, the process that waits for it continues from its checkpoint."""
    second = call()
    read_until(second.stderr, "waiting")
    first.kill()
    output, _ = second.communicate(timeout=120)
    assert "1 of 1 runs trained" in output
    summary = record.load(integrity.folder_of(results, long_run)).summary
    assert (summary["status"], summary["provenance"]["resumed"]) == ("completed", 1)


@pytest.mark.long
@pytest.mark.usefixtures("first")
def test_a_waiting_process_can_be_stopped(call: Callable) -> None:
    """SIGTERM ends a waiting process with exit code 128 + SIGTERM and one line, as it does during training."""
    second = call()
    read_until(second.stderr, "waiting")
    second.terminate()
    _, errors = second.communicate(timeout=30)
    assert second.returncode == 128 + signal.SIGTERM
    assert len(lines_of(errors, "SIGTERM")) == 1


def test_a_file_system_without_locks(
    tiny_run: Callable, results: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """On a file system without locks the run is trained anyway, and one line says that locks are missing."""

    def refuse(*_: object) -> None:
        raise OSError(38, "Function not implemented")

    monkeypatch.setattr(fcntl, "flock", refuse)
    run = tiny_run()
    assert runner.train([run], results) == [run.id]
    assert len(lines_of(capsys.readouterr().err, "no file locks")) == 1


# disks


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """The folder of a mounted file system of 3 MB."""
    folder = tmp_path / "disk"
    folder.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=3m", "tmpfs", str(folder)]
    if subprocess.run(mount, capture_output=True).returncode:
        pytest.skip("file systems cannot be mounted here")
    yield folder
    subprocess.run(["umount", "-l", str(folder)], check=True)


def fill(folder: Path) -> Path:
    """Fill the disk with one file and return its path."""
    path = folder / "filler"
    with path.open("wb", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4096))
    return path


def test_a_full_disk_is_one_line_and_loses_nothing(
    small_disk: Path, tmp_path: Path, tiny_run: Callable, config_file: Callable, capsys: pytest.CaptureFixture[str]
) -> None:
    """Training on a full disk ends with one line that names the folder, and leaves existing records as they are.

    Once there is space again, the next call produces identical results.
    """
    there = [tiny_run(seed=seed) for seed in (0, 1)]
    results = small_disk / "results"
    runner.train(there[:1], results)
    earlier = {path: path.read_bytes() for path in integrity.folder_of(results, there[0]).iterdir() if path.is_file()}
    filler = fill(small_disk)
    capsys.readouterr()
    assert cli.main(["train", str(config_file(there[1])), "--results", str(results)]) == 2
    (said,) = lines_of(capsys.readouterr().err, str(small_disk))
    assert "space" in said
    assert {path: path.read_bytes() for path in earlier} == earlier != {}
    filler.unlink()
    assert runner.train(there, results) == [there[1].id]
    runner.train(there, tmp_path / "whole")
    assert_same_records(results, tmp_path / "whole")


@pytest.mark.long
def test_a_workflow_on_a_full_disk_says_so_and_loses_nothing(
    small_disk: Path, tmp_path: Path, tiny_run: Callable[..., Run]
) -> None:
    """The workflow on a full disk names the folder and the cause, and leaves existing records as they are.

    Once there is space again, the next call produces identical results.
    """
    little = LITTLE.replace("epochs=60", "epochs=3")
    settings = (f"results={small_disk / 'results'}",)
    there = tiny_run()
    runner.train([there], small_disk / "results")
    folder = integrity.folder_of(small_disk / "results", there)
    earlier = {path: path.read_bytes() for path in folder.iterdir() if path.is_file()}
    assert earlier
    filler = fill(small_disk)
    failed = finish(workflow("acid_figure_1", settings=settings, little=little), tmp_path)
    assert failed.returncode != 0
    assert lines_of(failed.stderr, str(small_disk)) == lines_of(failed.stderr, str(small_disk), "space") != []
    assert {path: path.read_bytes() for path in earlier} == earlier
    filler.unlink()
    assert finish(workflow("acid_figure_1", settings=settings, little=little), tmp_path).returncode == 0
    runner.train([there], tmp_path / "whole")
    undisturbed = workflow("acid_figure_1", settings=("results=whole",), little=little)
    assert finish(undisturbed, tmp_path).returncode == 0
    assert_same_records(small_disk / "results", tmp_path / "whole")


@pytest.mark.long
def test_a_write_that_is_cut_short_is_one_line(
    long_run: Run, config_file: Callable, results: Path, tmp_path: Path
) -> None:
    """A checkpoint that exceeds a limit on file sizes gives one line, and no partial file is left.

    Without the limit, the next call produces identical results.
    """

    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (150_000, resource.RLIM_INFINITY))

    done = finish([*TRAIN, str(config_file(long_run)), "--results", str(results)], tmp_path, preexec_fn=limit)
    assert done.returncode == 2, done.stderr
    assert len(done.stderr.splitlines()) == len(lines_of(done.stderr, str(results / "quick" / "acid"))) == 1
    assert not list(results.rglob("checkpoint.new"))
    runner.train([long_run], results)
    runner.train([long_run], tmp_path / "whole")
    assert_same_records(results, tmp_path / "whole")


@pytest.fixture
def read_only(tmp_path: Path) -> Iterator[Path]:
    """A folder without write permission, even for root."""
    folder = tmp_path / "results"
    folder.mkdir()
    if os.geteuid() != 0:
        folder.chmod(0o555)
        yield folder
        folder.chmod(0o755)
        return
    mounts = (["mount", "--bind", str(folder), str(folder)], ["mount", "-o", "remount,ro,bind", str(folder)])
    if any(subprocess.run(mount, capture_output=True).returncode for mount in mounts):
        pytest.skip("folders cannot be made read-only here")
    yield folder
    subprocess.run(["umount", str(folder)], check=True)


def test_a_read_only_folder_is_one_line(read_only: Path, long_run: Run, config_file: Callable) -> None:
    """The workflow fails before its first job and `unlocked train` before its first step; a dry run still works."""
    line = workflow("acid_figure_1")
    done = finish(line, read_only.parent)
    assert done.returncode != 0
    assert len(lines_of(done.stderr, str(read_only), "cannot be written")) == 1, done.stderr
    assert not [line for line in done.stderr.splitlines() if line.startswith(("rule ", "localrule "))]
    assert finish([*line, "-n"], read_only.parent).returncode == 0
    done = finish([*TRAIN, str(config_file(long_run)), "--results", str(read_only)], read_only.parent)
    assert done.returncode == 2
    assert len(done.stderr.splitlines()) == len(lines_of(done.stderr, str(read_only))) == 1


def test_failed_writes_are_told_from_other_failures(tmp_path: Path) -> None:
    """Only a full disk or missing permissions become a `StorageError`, also if torch reports them in its own words."""
    assert "space" in str(to_storage_error(OSError(28, "No space left on device"), tmp_path))
    assert str(tmp_path) in str(
        to_storage_error(PermissionError(13, "Permission denied", str(tmp_path / "a")), tmp_path)
    )
    other = to_storage_error(PermissionError(13, "Permission denied", "/elsewhere/b"), tmp_path)
    assert isinstance(other, StorageError)
    assert "/elsewhere/b" in str(other)
    assert to_storage_error(RuntimeError("[enforce fail at inline_container.cc:672] . unexpected pos"), tmp_path)
    assert to_storage_error(RuntimeError("shapes do not fit"), tmp_path) is None
    shared = "unable to allocate shared memory(shm) for file </torch_1_2_0>: No space left on device (28)"
    assert "/dev/shm: No space left on device; " in str(to_storage_error(RuntimeError(shared), tmp_path))
    assert to_storage_error(FileNotFoundError(2, "No such file"), tmp_path) is None


# data and tracking


def test_a_missing_data_file_is_one_line_before_any_training(tmp_path: Path) -> None:
    """The workflow fails with one line that names the data set and its folder, before any run starts."""
    little = f"{LITTLE} acid.training.data.name=imagenet32"
    done = finish(workflow("acid_figure_1", settings=("data_root=nothing",), little=little), tmp_path)
    assert done.returncode != 0
    assert len(lines_of(done.stderr, "nothing", "imagenet32")) == 1, done.stderr
    assert not list((tmp_path / "results").rglob("*.partial"))
    assert not list((tmp_path / "results").rglob("summary.json"))


def test_a_tracker_that_cannot_be_reached_costs_one_line(
    tiny_run: Callable, config_file: Callable, results: Path, tmp_path: Path
) -> None:
    """Two runs in one process leave complete records and offline W&B runs, and one line for both says so."""
    runs = [tiny_run({"runtime.wandb": "online"}, seed=seed) for seed in (0, 1)]
    line = [*TRAIN, *map(str, map(config_file, runs)), "--results", str(results)]
    with socket.socket() as taken:  # a port on which no process listens
        taken.bind(("127.0.0.1", 0))
        server = f"http://127.0.0.1:{taken.getsockname()[1]}"
        own = environment(WANDB_BASE_URL=server, WANDB_API_KEY="0" * 40)
        done = finish(line, tmp_path, env=own, timeout=logger.SECONDS_TO_UPLOAD)
    assert done.returncode == 0, done.stderr
    assert len(lines_of(done.stderr, "cannot be reached")) == 1, done.stderr
    for run in runs:
        one = record.load(integrity.folder_of(results, run))
        assert one.summary["status"] == "completed"
        assert list(one.folder.glob("wandb/offline-run-*"))


# paths at which no folder can exist


def obstacle(kind: str, folder: Path) -> tuple[Path, str]:
    """Return a path at which no folder can exist, and the expected error message."""
    place = folder / "obstacle"
    if kind == "file":
        place.write_text("")
        return place / "results", f"{place} is a file"
    if kind == "link":
        place.symlink_to(folder / "nowhere")
        return place / "results", f"{place} is a link to {folder / 'nowhere'}, which is not there"
    return folder / ("x" * 300), "too long"


@pytest.mark.parametrize("kind", ["file", "link", "name"])
@pytest.mark.parametrize("which", ["results", "figures"])
def test_a_folder_that_cannot_be_is_one_line(kind: str, which: str, tmp_path: Path) -> None:
    """The workflow refuses an impossible folder while it reads its settings, even if there is nothing to build."""
    place, said = obstacle(kind, tmp_path)
    with pytest.raises(StorageError) as caught:
        read_setup({which: str(place)})
    assert said in str(caught.value)
    assert "\n" not in str(caught.value)
    read_setup({which: str(tmp_path / "new" / "folder")})


@pytest.mark.parametrize("kind", ["file", "link", "name"])
def test_a_training_into_a_folder_that_cannot_be_is_one_line(
    kind: str, long_run: Run, config_file: Callable, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    place, _ = obstacle(kind, tmp_path)
    assert cli.main(["train", str(config_file(long_run)), "--results", str(place)]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert str(tmp_path) in line
    assert "choose another folder" in line


def test_a_folder_in_the_place_of_a_checkpoint_is_named(long_run: Run, results: Path) -> None:
    """The error names the folder and does not report a full disk."""
    folder = record.partial_folder(integrity.folder_of(results, long_run)) / "checkpoint.new"
    folder.mkdir(parents=True)
    with pytest.raises(StorageError, match=f"{folder}: Is a directory"):
        runner.train([long_run], results)

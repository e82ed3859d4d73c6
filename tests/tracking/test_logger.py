"""Tests the recorder of a run, its copy in Weights & Biases (W&B), and the flag that signals set to stop it."""

import dataclasses
import json
import math
import os
import pty
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import wandb

from comparison import StopAfter, assert_same_record, train_here
from fakes import SMALL, WandbServer, wandb_here, wandb_server
from unlocked.errors import Interrupted
from unlocked.papers.base import Measurement
from unlocked.papers.run import Run
from unlocked.planning.plan import Plan
from unlocked.report.sources import Sources
from unlocked.store import integrity, record
from unlocked.store.record import Record
from unlocked.tracking import logger, sync
from unlocked.training import recorder, runner

MakeRun = Callable[..., Run]
WANDB = Path(sys.executable).with_name("wandb")


def inspect(folder: Path, *options: str) -> list[dict[str, Any]]:
    """Return the entries of the offline W&B run in a record, read with W&B's own command."""
    (path,) = folder.rglob("*.wandb")
    line = [WANDB, "leet", "inspect", "--json", *options, path]
    done = subprocess.run(line, capture_output=True, text=True, check=True, timeout=60)
    return [json.loads(done.stdout)] if options else [json.loads(line) for line in done.stdout.splitlines()]


def mirrored(folder: Path) -> dict[int, dict[str, Any]]:
    """Return the logged values of the offline W&B run, keyed by step."""
    entries = [entry["history"]["item"] for entry in inspect(folder) if entry["type"] == "history"]
    assert len({entry["_step"] for entry in entries}) == len(entries)
    return {entry["_step"]: entry for entry in entries}


@pytest.fixture(scope="module")
def tracked(tiny_run: MakeRun, data_of: Callable, tmp_path_factory: pytest.TempPathFactory) -> Record:
    """The record of a run that has an offline W&B run."""
    run = tiny_run({"runtime.wandb": "offline"})
    results = tmp_path_factory.mktemp("tracked")
    runner.train_one(run, results, data_of(run), ["acid_table_4"], runner.Stop())
    return record.load(integrity.folder_of(results, run))


def test_wandb_has_every_value(tracked: Record) -> None:
    """Every row of the history is in the offline W&B run at its step; values per worker are in one histogram."""
    by_step = mirrored(tracked.folder)
    assert sorted(by_step) == sorted(set(tracked.history["step"]))
    workers = tracked.history["metric"].str.startswith("worker_") & (tracked.history["index"] >= 0)
    for (step, metric), rows in tracked.history[workers].groupby(["step", "metric"]):
        assert by_step[step][f"{metric}._type"] == "histogram"
        assert sum(by_step[step][f"{metric}.values"]) == len(rows) == tracked.run.workers
    for row in tracked.history[~workers].itertuples(index=False):
        key = row.metric if row.index < 0 else f"{row.metric}/{row.index}"
        expected = {key: row.value, "epoch": row.epoch, "virtual_time": row.virtual_time}
        assert {name: by_step[row.step][name] for name in expected} == pytest.approx(expected)


def test_wandb_knows_the_run(tracked: Record) -> None:
    """The W&B run has the run's name, settings, tags, status and exit code 0; its id begins with the name."""
    (found,) = inspect(tracked.folder, "--summary")
    assert found["name"] == tracked.run.id
    assert found["run_id"].startswith(tracked.run.id)
    assert found["exit_code"] == 0
    assert found["summary"]["status"] == "completed"
    assert found["config"]["optim"]["lr"] == 0.02
    assert "runtime" not in found["config"]
    assert {"paper:acid", "scale:quick", "seed:0", "item:acid_table_4"} <= set(found["tags"])
    assert {tag.partition(":")[0] for tag in found["tags"]} == {"paper", "scale", "seed", "method", "item", "commit"}
    assert all(len(tag) <= 64 for tag in found["tags"])  # W&B's limit
    for metric, value in tracked.summary["metrics"].items():
        assert found["summary"][metric] == pytest.approx(value)


def test_wandb_draws_against_epochs(tracked: Record) -> None:
    """W&B plots all metrics against epochs by default. The machine's load is not recorded unless requested."""
    entries = inspect(tracked.folder)
    axes = {own.get("name") or own["glob_name"]: own.get("step_metric") for own in map(metric_of, entries) if own}
    assert axes == {"epoch": None, "virtual_time": None, "*": "epoch"}
    assert "stats" not in {entry["type"] for entry in entries}


def metric_of(entry: dict[str, Any]) -> dict[str, Any]:
    """Return the metric definition in an entry, or an empty dictionary if the entry is of another type."""
    return entry["metric"] if entry["type"] == "metric" else {}


def test_disabled_writes_no_wandb_folder(tiny_run: MakeRun, trained: Callable, tracked: Record, tmp_path: Path) -> None:
    """Without W&B, no files of it are in the results or the current folder, and the record is the same as with it."""
    before = set(Path.cwd().iterdir())
    assert_same_record(trained(tiny_run()), tracked)
    assert not list(tmp_path.rglob("*wandb*"))
    assert set(Path.cwd().iterdir()) == before


def test_wandb_is_offline_unless_asked_otherwise_and_imported_late() -> None:
    """W&B runs are offline by default, and wandb, which is slow to import, is imported only when it is used."""
    assert Run(scale="quick").runtime.wandb == "offline"
    code = "import sys, unlocked.training.runner; sys.exit('wandb' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0


def test_log_and_finish(tiny_run: MakeRun, tmp_path: Path) -> None:
    """Scalars and sequences become rows; the summary has the last value of each scalar, or None if it is not finite."""
    data: Any = SimpleNamespace(name="digits", source="here", checksum="0", copies="", digest="1")
    run = tiny_run(seed=3)
    made = recorder.Recorder(integrity.folder_of(tmp_path, run), run, data)
    made.log(Measurement({"loss": 2, "accuracy": [0.1, 0.2]}, 0, 0.0, 0.0))
    made.log(Measurement({"loss": float("nan"), "norm": 1.5}, 10, 0.5, 3.0))
    made.finish("diverged", {"gradients": 10}, "because")
    one = record.load(made.folder)
    assert one.summary["metrics"] == {"loss": None, "norm": 1.5}
    assert (one.summary["status"], one.summary["reason"]) == ("diverged", "because")
    rows = one.history[["step", "metric", "index", "value"]].to_numpy().tolist()
    assert rows[:3] == [[0, "loss", -1, 2.0], [0, "accuracy", 0, 0.1], [0, "accuracy", 1, 0.2]]
    assert one.series("norm")["virtual_time"].tolist() == [3.0]
    made_with = one.summary["provenance"]
    assert (made_with["seed"], made_with["data"]) == (3, vars(data))
    assert made_with["code"] == run.code
    assert {"python", "torch", "numpy"} <= set(made_with["versions"])
    assert made_with["hardware"]["cores"] >= 1


def test_an_interrupted_run_is_mirrored_whole(tiny_run: MakeRun, data_of: Callable, results: Path) -> None:
    """After a stop and a second call there is one offline W&B run, which has every evaluation."""
    run = tiny_run({"runtime.wandb": "offline"})
    with pytest.raises(Interrupted):
        train_here(run, results, data_of(run), StopAfter(3))
    one = train_here(run, results, data_of(run))
    assert list(mirrored(one.folder)) == one.series("test_loss")["step"].tolist()
    assert one.summary["provenance"]["resumed"] == 1


def test_runs_that_differ_in_the_seed_alone_are_one_group(tiny_run: MakeRun) -> None:
    groups = [logger.group_of(tiny_run(changes)) for changes in ({}, {"seed": 1}, {"optim.lr": 0.5}, {"rate": 2.0})]
    assert groups[0] == groups[1]
    assert len(set(groups)) == 3


def test_values_of_blocks_stay_metrics() -> None:
    """Values per block stay separate metrics, because panels of reports use their names.

    Histograms of workers leave out values that are not finite.
    """
    at = {"step": 8, "epoch": 0.5, "virtual_time": 2.0}
    values = {"cosine": [0.25, 0.5], "worker_loss": [1.0, math.nan], "worker_norm": [math.inf]}
    rows = [
        at | {"metric": metric, "index": index, "value": value}
        for metric, own in values.items()
        for index, value in enumerate(own)
    ]
    (found,) = logger.group_by_step(rows).values()
    assert sum(found.pop("worker_loss").histogram) == 1
    assert found == {"epoch": 0.5, "virtual_time": 2.0, "cosine/0": 0.25, "cosine/1": 0.5}


# settings from the environment


@pytest.mark.parametrize(
    ("setting", "environment", "mode"),
    [
        ("offline", {}, "offline"),
        ("offline", {"WANDB_MODE": "online"}, "online"),
        ("offline", {"WANDB_MODE": "dryrun"}, "offline"),
        ("offline", {"WANDB_MODE": "disabled"}, "disabled"),
        ("offline", {"WANDB_MODE": "online", "WANDB_DISABLED": "true"}, "disabled"),
        ("online", {"WANDB_MODE": "disabled"}, "online"),
        ("disabled", {"WANDB_MODE": "online"}, "disabled"),
    ],
)
def test_wandb_mode(
    tiny_run: MakeRun, monkeypatch: pytest.MonkeyPatch, setting: str, environment: dict[str, str], mode: str
) -> None:
    """W&B's environment variables are used only if the run's setting has its default."""
    for name in ("WANDB_MODE", "WANDB_DISABLED"):
        monkeypatch.delenv(name, raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    assert logger.choose_mode(tiny_run({"runtime.wandb": setting}).runtime) == mode


def test_a_wandb_mode_that_is_none(
    tiny_run: MakeRun, trained: Callable, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """An invalid `WANDB_MODE` does not stop the run: it is trained without W&B, and one line names the value."""
    monkeypatch.setenv("WANDB_MODE", "ofline")
    trained(tiny_run({"runtime.wandb": "offline"}))
    (line,) = [line for line in capsys.readouterr().err.splitlines() if "W&B" in line]
    assert "WANDB_MODE = 'ofline': must be one of online, offline" in line


def test_the_destination(monkeypatch: pytest.MonkeyPatch) -> None:
    """`WANDB_PROJECT` and `WANDB_ENTITY` are used only if the settings have their defaults."""
    monkeypatch.setenv("WANDB_PROJECT", "theirs")
    monkeypatch.setenv("WANDB_ENTITY", "lab")
    assert logger.find_destination("unlocked", None) == {"project": "theirs", "entity": "lab"}
    assert logger.find_destination("papers", "team") == {"project": "papers", "entity": "team"}


# online runs, with a local stand-in for W&B's server


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[WandbServer]:
    with wandb_here(monkeypatch, tmp_path) as fake:
        yield fake


def steps(run: dict[str, Any]) -> list[int]:
    return [line["_step"] for line in run["history"]]


def test_a_run_online(tiny_run: MakeRun, data_of: Callable, results: Path, server: WandbServer) -> None:
    """A run that is stopped and continued is one W&B run; a run that is trained again gets a new, complete one."""
    run = tiny_run({"runtime.wandb": "online"})
    with pytest.raises(Interrupted):
        train_here(run, results, data_of(run), StopAfter(3))
    one = train_here(run, results, data_of(run))
    expected = one.series("test_loss")["step"].tolist()
    (first,) = server.runs.values()
    assert (steps(first), first["exit"], first["displayName"]) == (expected, 0, run.id)
    shutil.rmtree(one.folder)
    train_here(run, results, data_of(run))
    assert [steps(own) for own in server.runs.values()] == [expected] * 2


@pytest.mark.long
def test_a_run_that_was_deleted_while_it_was_stopped(
    tiny_run: MakeRun, data_of: Callable, results: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It continues as a new W&B run, with its whole history."""
    run = tiny_run({"runtime.wandb": "online"})
    with pytest.raises(Interrupted):
        train_here(run, results, data_of(run), StopAfter(3))
    server.delete_runs()
    monkeypatch.setattr(
        logger, "BASE_SETTINGS", logger.BASE_SETTINGS | {"init_timeout": 10}
    )  # until then, W&B's client tries again
    one = train_here(run, results, data_of(run))
    assert [steps(own) for own in server.runs.values()] == [one.series("test_loss")["step"].tolist()]


def test_ids_fit_and_those_that_did_stay(tiny_run: MakeRun) -> None:
    assert logger.name_training(tiny_run(), 0.5).rpartition("-")[0] == tiny_run().id
    assert logger.sanitise_name("x" * 64) == "x" * 64
    unusual = {"dynamics": "released", "init": "mean_of_independent", "pairing": "availability"}
    names = {logger.name_training(tiny_run(unusual, seed=seed), 0.5) for seed in range(3)}
    assert [len(name) for name in names] == [64] * 3
    assert logger.sanitise_name("a/b") != logger.sanitise_name("a:b") != "a:b"


@pytest.fixture(scope="module")
def plan() -> Plan:
    return Plan("quick", [*SMALL, "acid.training.optim.epochs=3"], {"wandb": "disabled"}, ["acid_figure_1"])


@pytest.fixture
def train_leg(plan: Plan) -> Callable[..., None]:
    """Return a function that trains the plan's first run in a folder of results, in a mode of W&B, up to an epoch."""
    run = next(iter(plan.runs.values()))

    def train(results: Path, mode: str, until: int | None = None) -> None:
        runtime = dataclasses.replace(run.runtime, wandb=mode, until=until)
        runner.train([dataclasses.replace(run, runtime=runtime)], results)

    return train


def upload(plan: Plan, results: Path) -> None:
    sync.upload(Sources(plan, results, results / "figures"), {"entity": "team", "project": "unlocked"})


def carry(results: Path, elsewhere: Path) -> Path:
    """Copy results without the files of W&B, as a pack does."""
    return shutil.copytree(results, elsewhere, ignore=shutil.ignore_patterns("*wandb"))


def assert_is_whole(server: WandbServer, plan: Plan, results: Path) -> None:
    """Check that W&B has one run, with every evaluation and the final values of the only record."""
    (one,) = Sources(plan, results, results / "figures").records
    (sent,) = server.runs.values()
    assert steps(sent) == sorted({*steps(sent)})
    curve = {row["_step"]: row["test_loss"] for row in sent["history"] if "test_loss" in row}
    assert curve == pytest.approx(dict(one.series("test_loss")[["step", "value"]].to_numpy()))
    assert (sent["exit"], sent["summary"]["status"]) == (0, "completed")
    assert {name: sent["summary"][name] for name in one.summary["metrics"]} == pytest.approx(one.summary["metrics"])


@pytest.mark.parametrize(
    "modes", [("online", "online", "offline"), ("offline", "offline", "online"), ("disabled", "online", "disabled")]
)
def test_a_run_that_pauses_and_travels_is_one_run(
    plan: Plan, train_leg: Callable, tmp_path: Path, server: WandbServer, modes: tuple[str, ...]
) -> None:
    """Each part is trained on another machine. Uploads from earlier ones take nothing from the latest state."""
    first, second, third = (tmp_path / name for name in ("first", "second", "third"))
    train_leg(first, modes[0], until=1)
    upload(plan, first)
    (sent,) = server.runs.values()
    assert sent["summary"]["status"] == "unfinished"
    before = steps(sent)
    train_leg(carry(first, second), modes[1], until=2)
    upload(plan, second)
    assert steps(sent)[-1] > before[-1]
    train_leg(carry(second, third), modes[2])
    for results in (third, first):
        upload(plan, results)
        assert_is_whole(server, plan, third)
    train_leg(first, "online", until=2)
    assert_is_whole(server, plan, third)


def test_a_run_keeps_the_id_that_an_earlier_release_gave_it(
    plan: Plan, train_leg: Callable, results: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr(logger, "name_training", lambda run, _: f"{run.id}-6b000000")
        train_leg(results, "online", until=1)
    train_leg(results, "offline")
    upload(plan, results)
    assert_is_whole(server, plan, results)


def test_an_upload_that_takes_too_long(
    plan: Plan,
    train_leg: Callable,
    results: Path,
    server: WandbServer,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The training ends without it, and one line has the command that uploads the rest later."""
    with monkeypatch.context() as slow:
        slow.setattr(logger, "SECONDS_TO_UPLOAD", 1)
        slow.setattr(server, "stream", lambda *_: time.sleep(4))
        train_leg(results, "online")
        wandb.teardown()  # as the process ends
    (line,) = [line for line in capsys.readouterr().err.splitlines() if "W&B" in line]
    assert line.endswith("unlocked report --wandb --upload --scale quick")
    upload(plan, results)
    assert_is_whole(server, plan, results)


def test_a_default_training_sends_nothing(tiny_run, config_file, tmp_path, monkeypatch):
    """W&B's client would report its own use to the server, even of an offline run."""
    run = tiny_run({"runtime.wandb": "offline"})
    line = [sys.executable, "-m", "unlocked", "train", config_file(run), "--results", tmp_path]
    kept = {name: value for name, value in os.environ.items() if not name.startswith("WANDB_")}
    requests = []
    with wandb_server() as (address, server):
        monkeypatch.setattr(server, "take", lambda path, _: requests.append(path))
        subprocess.run(line, env=kept | {"HOME": str(tmp_path), "WANDB_BASE_URL": address}, check=True, timeout=300)
    assert list(integrity.folder_of(tmp_path, run).glob("wandb/offline-run-*/*.wandb"))
    assert requests == []


def test_online_without_a_key_on_a_terminal(tiny_run: MakeRun, config_file: Callable, tmp_path: Path) -> None:
    """Without a key W&B does not prompt for one: the run is kept offline, and one line says so."""
    run = tiny_run({"runtime.wandb": "online"})
    (ours, theirs) = pty.openpty()
    line = [sys.executable, "-m", "unlocked", "train", config_file(run), "--results", tmp_path]
    kept = {name: value for name, value in os.environ.items() if not name.startswith("WANDB_")}
    with wandb_server() as (address, _):
        own = kept | {"HOME": str(tmp_path), "WANDB_BASE_URL": address}
        # The measurements would fill the terminal's buffer, which is small on macOS.
        subprocess.run(line, stdin=theirs, stdout=subprocess.DEVNULL, stderr=theirs, env=own, check=True, timeout=300)
    said = os.read(ours, 2**16).decode()
    assert len([line for line in said.splitlines() if "W&B" in line]) == 1, said
    assert "there is no key for W&B" in said
    assert list(integrity.folder_of(tmp_path, run).glob("wandb/offline-run-*/*.wandb"))


@pytest.mark.parametrize("calls", [0, 3], ids=["at the start", "in the middle"])
def test_tracking_that_breaks_does_not_stop_a_run(
    tiny_run: MakeRun,
    trained: Callable,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    calls: int,
) -> None:
    """If W&B fails, one line says so, W&B is not called again, and the record has every evaluation."""
    made: list[int] = []

    def log(_: object, step: int) -> None:
        made.append(step)
        if len(made) == calls:
            raise RuntimeError("the service\nis gone")

    def start(*_: object) -> SimpleNamespace:
        if not calls:
            raise RuntimeError("the service\nis gone")
        return SimpleNamespace(log=log)

    monkeypatch.setattr(logger, "start_wandb", start)
    one = trained(tiny_run({"runtime.wandb": "offline", "evaluation.points": 5}))
    (line,) = [line for line in capsys.readouterr().err.splitlines() if "W&B" in line]
    assert "the service is gone" in line
    assert len(made) == calls
    assert len(one.series("test_loss")) == 6


def test_stop_is_a_flag_first_and_an_interrupt_second() -> None:
    """The first signal requests a checkpoint, a later Ctrl-C interrupts at once; the old handlers are restored."""
    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    with recorder.Stop() as stop:
        assert stop.requested is None
        signal.raise_signal(signal.SIGTERM)
        assert stop.requested == signal.SIGTERM
        signal.raise_signal(signal.SIGTERM)  # a scheduler and the workflow may both send one
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
    assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before


@pytest.mark.skipif(not os.access(recorder.CLEAR_REFS, os.W_OK), reason="resident peaks can be forgotten on Linux only")
def test_a_run_has_a_peak_of_its_own() -> None:
    """The peak memory of a run does not include what the process used before it."""
    assert any(bytearray(b"1" * 2**28))  # half a gigabyte, for a moment
    before = recorder.peak_memory_mb("cpu")
    recorder.reset_peak_memory("cpu")
    assert recorder.peak_memory_mb("cpu") < before - 200


def test_the_key_of_a_server_with_a_port_is_found(tmp_path, monkeypatch):
    settings = SimpleNamespace(base_url="http://127.0.0.1:8765")
    monkeypatch.setattr("wandb.setup", lambda: SimpleNamespace(settings=settings))
    monkeypatch.delenv("WANDB_API_KEY", raising=False)
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    assert not logger.has_key()
    (tmp_path / "netrc").write_text(f"machine 127.0.0.1:8765\n  login user\n  password {'0' * 40}\n")
    assert logger.has_key()

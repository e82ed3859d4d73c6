"""Tests the training loop with a random walk instead of a network: evaluations, checkpoints, stops, divergence."""

import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch

from comparison import StopAfter, assert_same_record
from unlocked.errors import DataError, Interrupted
from unlocked.papers.base import Measurement, Training
from unlocked.papers.run import Run
from unlocked.seeding import generator
from unlocked.store import checkpoints, integrity, record
from unlocked.store.record import Record
from unlocked.training import checkpoint, loop, pause
from unlocked.training.recorder import Recorder


class Walk(Training):
    """A random walk with the interface of a training. At step `diverges` its position becomes infinite."""

    def __init__(self, spans: int = 3, steps: int = 40, diverges: int | None = None) -> None:
        self.spans = spans
        self.steps = steps
        self.diverges = diverges
        self.position = torch.zeros(2, dtype=torch.float64)
        self.done = 0

    build_model = weights = None  # its runs keep no weights

    def length(self, span: int) -> int:
        return self.steps

    def advance(self, span: int, skip: int) -> Iterator[None]:
        assert self.done == span * self.steps + skip
        for _ in range(skip, self.steps):
            self.position += torch.from_numpy(generator(0, "walk", self.done).normal(size=2))
            self.done += 1
            if self.done == self.diverges:
                self.position += torch.inf
            yield

    def healthy(self) -> bool:
        return bool(self.position.isfinite().all())

    def measure(self, spans: int) -> Measurement:
        assert self.done == spans * self.steps
        return Measurement({"x": float(self.position[0]), "both": self.position}, self.done, self.done / 10, self.done)

    def counts(self) -> dict[str, Any]:
        return {"gradients": self.done}

    def state(self) -> dict[str, Any]:
        return {"position": self.position, "done": self.done}

    def restore(self, state: dict[str, Any]) -> None:
        self.position.copy_(state["position"])
        self.done = state["done"]


@pytest.fixture
def walk(tiny_run: Callable[..., Run], data_of: Callable[[Run], Any], results: Path) -> Callable[..., Record]:
    """Return a function that runs a walk in the training loop and returns its record.

    place: a folder below the results. code: the code fingerprint that its checkpoints store, and checksum: that of
    their images.
    """

    def go(
        training: Any, stop: Any = None, place: str = "", code: str = "c", checksum: str = "d", **runtime: Any
    ) -> Record:
        run = tiny_run({f"runtime.{key}": value for key, value in runtime.items()})
        data = replace(data_of(run), checksum=checksum)
        recorder = Recorder(integrity.folder_of(results / place, run), run, data, stop=stop)
        recorder.code = code
        loop.run_loop(training, recorder)
        return record.load(recorder.folder)

    return go


def test_every_span_is_evaluated(walk: Callable[..., Record]) -> None:
    """Metrics are measured before the first step and after every span."""
    one = walk(Walk())
    assert one.series("x")["step"].tolist() == one.series("both", 1)["step"].tolist() == [0, 40, 80, 120]
    assert one.summary["status"] == "completed"
    assert one.summary["counts"] == {"gradients": 120}


@pytest.mark.parametrize("reads", [0, 15, 39, 40, 41, 81, 121])
def test_a_stopped_run_ends_bit_identical(walk: Callable[..., Record], results: Path, reads: int) -> None:
    """A run that is stopped at any point leaves a checkpoint, from which the next call produces identical results.

    reads: how often the stop flag is read before it is set. Stops come both inside a span and between two spans.
    """
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(reads), "stopped")
    (path,) = results.rglob("checkpoint*")
    state = torch.load(path, weights_only=True)
    assert state["training"]["done"] == 40 * state["span"] + state["done"]
    assert record.load_all(results).empty
    checkpoint.save_checkpoint(state | {"seconds": 100.0}, path.parent)
    continued = walk(Walk(), place="stopped")
    assert continued.summary["provenance"]["resumed"] == 1
    assert continued.history["wall_time"].iloc[-1] > 100
    assert_same_record(continued, walk(Walk(), place="whole"))
    assert sorted(path.name for path in continued.folder.parent.iterdir()) == [continued.run.id]


def flipped(content: bytes) -> bytes:
    at = len(content) // 2
    return content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]


@pytest.mark.parametrize(
    "harm", [lambda content: content[:100], lambda content: b"", lambda content: b"foreign" * 99, flipped]
)
def test_a_damaged_checkpoint_is_set_aside_and_the_run_starts_anew(
    walk: Callable[..., Record], results: Path, capsys: pytest.CaptureFixture[str], harm: Callable[[bytes], bytes]
) -> None:
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(4), "stopped")
    (path,) = results.rglob("checkpoint-*.pt")
    path.write_bytes(harm(path.read_bytes()))
    anew = walk(Walk(), place="stopped")
    assert anew.summary["provenance"]["resumed"] == 0
    assert_same_record(anew, walk(Walk(), place="whole"))
    assert len(capsys.readouterr().err.splitlines()) == 1
    assert [kept.name for kept in anew.folder.glob("*checkpoint*")] == [f"damaged-{path.name}"]


@pytest.mark.parametrize(
    "changes",
    [
        {"span": 3},
        {"span": -1},
        {"span": 0.5},
        {"done": 41},
        {"done": -1},
        {"done": "1"},
        {"training": {"position": torch.zeros(3), "done": 0}},
        {"training": {}},
        {"identity": None},
    ],
    ids=str,
)
def test_a_checkpoint_that_does_not_fit_stays_and_nothing_is_trained(
    walk: Callable[..., Record], results: Path, changes: dict[str, Any]
) -> None:
    """For example, its position does not exist in this training, or its state has other shapes."""
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(4), "stopped")
    (path,) = results.rglob("checkpoint-*.pt")
    path = checkpoint.save_checkpoint(torch.load(path, weights_only=True) | changes, path.parent)
    with pytest.raises(DataError, match=rf"\A{path} .*\Z"):
        walk(Walk(), place="stopped")
    assert [*results.rglob("*checkpoint*")] == [path]


@pytest.mark.parametrize("harm", [lambda content: content[:-100], flipped])
def test_a_damaged_checkpoint_costs_one_interval(walk, results, harm):
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(9), "stopped", checkpoint_minutes=0)
    newest, older = checkpoints.list_saved(next(results.rglob("*.partial")).with_suffix(""))
    newest.path.write_bytes(harm(newest.path.read_bytes()))
    continued = walk(Walk(), place="stopped")
    assert (newest.gradients, older.gradients) == (10, 9)
    assert [leg["steps"] for leg in continued.summary["provenance"]["legs"]] == [[0, 9], [9, 120]]
    assert_same_record(continued, walk(Walk(), place="whole"))


class Malicious:
    """Creates a file when it is unpickled without restrictions."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple:
        return os.system, (f"touch {self.path}",)


def test_a_checkpoint_runs_no_code(walk: Callable[..., Record], results: Path, tmp_path: Path) -> None:
    """Loading a checkpoint executes no code from it, even if the digest in its name is correct."""
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(4), "stopped")
    (path,) = results.rglob("checkpoint-*.pt")
    checkpoint.save_checkpoint({"identity": Malicious(tmp_path / "owned")}, path.parent)
    with pytest.raises(DataError):
        walk(Walk(), place="stopped")
    assert not (tmp_path / "owned").exists()


def test_looks_are_rare(walk: Callable[..., Record], monkeypatch: pytest.MonkeyPatch) -> None:
    """The loss is checked only at every 16th step and after every span, because each check may wait for a GPU."""
    asked = []
    monkeypatch.setattr(Walk, "healthy", lambda self: not asked.append(self.done))
    walk(Walk(spans=3, steps=40))
    assert asked == [16, 32, 40, 48, 64, 80, 80, 96, 112, 120]


def test_a_stop_after_the_last_step_is_too_late(walk: Callable[..., Record]) -> None:
    """The stop flag is read 122 times during this run; if it is set later, the run completes as usual."""
    assert walk(Walk(), StopAfter(122)).summary["status"] == "completed"


def test_a_failure_of_the_machine_costs_no_checkpoint(
    walk: Callable[..., Record], results: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A checkpoint that cannot be restored for lack of memory, e.g. on a shared GPU, is kept for a later call."""
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(4), "stopped")
    (path,) = results.rglob("checkpoint-*.pt")

    def restore(*_: object) -> None:
        raise torch.OutOfMemoryError

    with monkeypatch.context() as patch:
        patch.setattr(Walk, "restore", restore)
        with pytest.raises(DataError, match="memory"):
            walk(Walk(), place="stopped")
    assert path.exists()
    assert walk(Walk(), place="stopped").summary["provenance"]["resumed"] == 1


def test_the_previous_checkpoint_stays_while_the_next_reaches_the_disk(tmp_path, monkeypatch):
    oldest = checkpoint.save_checkpoint({"step": 0}, tmp_path)
    previous = checkpoint.save_checkpoint({"step": 1}, tmp_path, oldest)
    flushed = []

    def flush(path: Path) -> None:
        assert checkpoints.is_intact(previous)
        assert len([*tmp_path.iterdir()]) == 2
        flushed.append(path.name)

    monkeypatch.setattr(checkpoint.integrity, "flush", flush)
    newest = checkpoint.save_checkpoint({"step": 2}, tmp_path, previous)
    assert flushed == ["checkpoint.new", tmp_path.name]
    assert {*tmp_path.iterdir()} == {previous, newest}
    assert torch.load(newest, weights_only=True) == {"step": 2}


def test_deleted_checkpoints_take_no_room_in_a_bin(walk, monkeypatch):
    sizes = []
    unlink = Path.unlink

    def move_to_bin(path, **options):
        sizes.append(path.stat().st_size if path.exists() else 0)
        unlink(path, **options)

    monkeypatch.setattr(Path, "unlink", move_to_bin)
    walk(Walk(spans=2, steps=3), checkpoint_minutes=0)
    assert len(sizes) > 6
    assert not any(sizes)


def test_a_backup_by_links_keeps_its_checkpoint(walk, results, tmp_path):
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(4))
    (path,) = results.rglob("checkpoint-*.pt")
    os.link(path, tmp_path / path.name)
    walk(Walk())
    assert checkpoints.is_intact(tmp_path / path.name)


def test_a_checkpoint_of_other_code_is_not_continued(walk: Callable[..., Record]) -> None:
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(4), "stopped", code="a")
    anew = walk(Walk(), place="stopped", code="b")
    assert anew.summary["provenance"]["resumed"] == 0
    assert_same_record(anew, walk(Walk(), place="whole"))


def test_a_checkpoint_of_other_images_is_not_continued(walk: Callable[..., Record]) -> None:
    """A checkpoint stores the checksum of its data set, and is not used with other data."""
    with pytest.raises(Interrupted):
        walk(Walk(), StopAfter(4), "stopped")
    assert walk(Walk(), place="stopped", checksum="others").summary["provenance"]["resumed"] == 0


@pytest.mark.parametrize(
    ("spans", "steps", "deadline", "saved_at"),
    [
        (1, 20, None, [6, 12, 18]),
        (10, 2, None, [6, 12, 18]),
        (10, 2, 1e6, [0, 6, 12, 18]),  # before the first evaluation, whose length is not known
        (10, 2, 60 * 14.2, [0, 6, 12, 14, 15]),  # before the last, which might be cut short, and to pause
    ],
)
def test_checkpoints_come_as_often_as_asked(tiny_run, data_of, results, monkeypatch, spans, steps, deadline, saved_at):
    """A step takes a minute, and an evaluation seems to take 25 seconds."""
    training = Walk(spans, steps)
    saved = []
    save = checkpoint.save_checkpoint
    measure = training.measure
    late = [0]

    def measure_slowly(spans):
        late[0] = 25
        return measure(spans)

    def read_clock():
        seconds = 60.0 * training.done + late[0]
        late[0] = 0
        return seconds

    def note(*arguments):
        saved.append(training.done)
        return save(*arguments)

    training.measure = measure_slowly
    monkeypatch.setattr(checkpoint, "time", SimpleNamespace(monotonic=lambda: 60.0 * training.done))
    monkeypatch.setattr(pause, "time", SimpleNamespace(time=read_clock))
    monkeypatch.setattr(checkpoint, "save_checkpoint", note)
    run = tiny_run({"runtime.checkpoint_minutes": 5.5})
    stop = SimpleNamespace(requested=None, deadline=deadline)
    loop.run_loop(training, Recorder(integrity.folder_of(results, run), run, data_of(run), stop=stop))
    assert saved == saved_at


@pytest.mark.parametrize("diverges", [1, 17, 40, 41, 120])
def test_divergence_is_a_result(walk: Callable[..., Record], diverges: int) -> None:
    """Divergence is noticed within a few steps and recorded as such, with all evaluations before it."""
    one = walk(Walk(diverges=diverges))
    assert one.summary["status"] == "diverged"
    assert one.summary["reason"] == "the training loss is not finite"
    assert diverges <= one.summary["counts"]["gradients"] < diverges + loop.STEPS_PER_CHECK
    assert one.series("x")["step"].tolist() == list(range(0, diverges, 40))


@pytest.mark.parametrize(
    ("losses", "warnings", "since"), [([2.4, 2.0, 1.0], 0, 0), ([2.4, 2.5, 1.0], 1, 0), ([2.0, 2.4, 2.6, 3.6], 2, 2)]
)
def test_a_loss_above_that_of_guessing_is_told(tiny_run, data_of, results, capsys, losses, warnings, since):
    recorder = Recorder(integrity.folder_of(results, tiny_run()), tiny_run(), data_of(tiny_run()))
    for epoch, loss in enumerate(losses, 1):
        recorder.log(Measurement({"train_loss": loss}, epoch, epoch, epoch))
    recorder.finish("completed", {"gradients": len(losses)})
    assert capsys.readouterr().out.count(" does not learn: ") == warnings
    told = f"the training loss (3.6) is above that of guessing (2.3) since epoch {since}"
    assert record.load(recorder.folder).summary.get("reason") == (told if since else None)

"""Tests runs that pause, travel and end elsewhere, and the weights that they leave."""

import json
import shutil
import signal
import zipfile
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch

from comparison import assert_same_record
from scales import run_from
from unlocked import cli, revision
from unlocked.errors import DataError
from unlocked.papers.acid.training import GossipTraining
from unlocked.planning import shipped_files
from unlocked.planning.plan import Plan
from unlocked.record import load_model
from unlocked.report import runs_table
from unlocked.report.pending import note_restarts
from unlocked.report.runs_table import read_runs
from unlocked.report.sources import Sources
from unlocked.store import checkpoints, integrity, record
from unlocked.training import checkpoint, pause, runner

SHARED = {
    "data": {"name": "digits", "train_limit": 64, "test_limit": 50},
    "optim": {"epochs": 4, "batch_size": 16, "lr": 0.02, "schedule": "constant"},
    "evaluation": {"points": 2, "recalibration_batches": 1},
    "runtime": {"wandb": "disabled"},
}
KINDS = {
    "gossip": {"paper": "acid", "workers": 4, "model.name": "mlp", "gradient_read": "stored"},
    "batch_norm": {"paper": "acid", "workers": 4, "method": "baseline", "model.width": 0.0625},
    "allreduce": {"paper": "acid", "workers": 2, "method": "allreduce", "model.name": "mlp"},
    "forward": {
        "paper": "forward_gradient",
        "guess": "local",
        "auxiliary": "linear",
        "model.width": 0.0625,
        "measure.batches": 0,
    },
}


def make_run(kind="gossip", **runtime):
    return run_from(SHARED | KINDS[kind] | {f"runtime.{key}": value for key, value in runtime.items()})


def train(results, kind="gossip", deadline=None, **runtime):
    runner.train([run := make_run(kind, **runtime)], results, deadline=deadline)
    return integrity.folder_of(results, run)


def read_files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.fixture(scope="module")
def at():
    plan = Plan("quick", only=["acid_figure_2"])
    return lambda results: Sources(plan, results, results)


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    results = tmp_path_factory.mktemp("whole")
    return lambda kind="gossip": record.load(train(results, kind))


@pytest.mark.parametrize("kind", KINDS)
def test_paused_twice_packed_and_finished_elsewhere_has_the_same_bits(kind, tmp_path, at, whole):
    for until in (0.5, 2, 2, 1):  # between evaluations, at one, and twice with nothing to do
        folder = train(tmp_path / "here", kind, until=until)
    saved, _ = checkpoints.list_saved(folder)
    so_far = record.load_unfinished(saved)
    assert (so_far.unfinished, so_far.summary["metrics"]) == ("epoch 2 of 4", {})
    assert so_far.series("test_accuracy")["step"].tolist() == [0, 8]
    table = runs_table.write(at(tmp_path / "here"), tmp_path / "mine.zip")
    assert read_runs(table)["test_accuracy"].isna().tolist() == [True]
    assert runs_table.restore(at(tmp_path / "there"), table).count("1 unfinished") == 1
    ended = record.load(train(tmp_path / "there", kind))
    assert_same_record(ended, whole(kind))
    assert ended.summary["files"]["model.safetensors"] == whole(kind).summary["files"]["model.safetensors"]
    first, second, third = (leg["steps"] for leg in ended.summary["provenance"]["legs"])
    assert (first[0], second, third) == (0, [first[1], 8], [8, 16])
    assert {path.name for path in ended.folder.iterdir()} == {*integrity.FILES, "summary.json", "model.safetensors"}


@pytest.mark.parametrize(
    ("kind", "share"), [("gossip", 0.3), ("batch_norm", 0.3), ("allreduce", 0.3), ("forward", 0.3)]
)
def test_a_small_state_is_small_and_named_in_the_record(kind, share, tmp_path, at):
    folder = train(tmp_path / "here", kind, until=2)
    runs_table.write(at(tmp_path / "here"), tmp_path / "small.zip", small=True)
    (exact,) = checkpoints.list_checkpoints(folder)
    with zipfile.ZipFile(tmp_path / "small.zip") as packed:
        assert packed.infolist()[-1].compress_size < share * exact.stat().st_size
    assert "as far or further here" in runs_table.restore(at(tmp_path / "here"), tmp_path / "small.zip")
    runs_table.restore(at(tmp_path / "there"), tmp_path / "small.zip")
    train(tmp_path / "there", kind, until=3)
    ended = record.load(train(tmp_path / "there", kind))
    assert [leg["from_small_state"] for leg in ended.summary["provenance"]["legs"]] == [False, True, False]
    assert note_restarts(record.to_frames([ended]).runs).endswith("(half precision, no momentum) at epoch 2.")
    state = torch.load(exact)  # the same as the exact weights without momentum, up to rounding
    for tensor in state["training"]["buffers"].values() if kind == "forward" else [state["training"]["m"]]:
        tensor.zero_()
    checkpoint.save_checkpoint(state, exact.parent)
    loss = record.load(train(tmp_path / "here", kind)).summary["metrics"]["train_loss"]
    assert ended.summary["metrics"]["train_loss"] == pytest.approx(
        loss, rel=1e-3 if kind in ("gossip", "allreduce") else 0.1
    )


@pytest.mark.parametrize("until", [2, 2.5], ids=["at an evaluation", "between two"])
@pytest.mark.parametrize("kind", ["gossip", "forward"])
def test_a_small_pack_holds_the_history_once_and_gives_it_back(kind, until, tmp_path, at):
    (exact,) = checkpoints.list_saved(train(tmp_path / "here", kind, until=until))
    runs_table.write(at(tmp_path / "here"), tmp_path / "small.zip", small=True)
    with zipfile.ZipFile(tmp_path / "small.zip") as packed:
        assert b"test_accuracy" not in packed.read(packed.namelist()[-1])
    runs_table.restore(at(tmp_path / "there"), tmp_path / "small.zip")
    (small,) = checkpoints.list_saved(integrity.folder_of(tmp_path / "there", make_run(kind)))
    assert {*small.path.parent.iterdir()} == {small.path, checkpoints.locate_progress(small.path)}
    for key in ("rows", "latest"):  # as text, in which NaN equals NaN
        before, after = (json.dumps(checkpoints.load_state(one.path)[key], sort_keys=True) for one in (exact, small))
        assert json.loads(before, parse_constant=str) == json.loads(after, parse_constant=str)


def reverse(split):
    return replace(split, images=split.images.flip(0), labels=split.labels.flip(0))


COPIES = {
    "another order": reverse,
    "other pixels": lambda split: replace(split, images=split.images // 2),
    "other labels": lambda split: replace(split, labels=split.labels.flip(0)),
}


@pytest.mark.parametrize(("copy", "small"), [*((copy, True) for copy in COPIES), ("another order", False)])
def test_only_a_small_state_goes_on_with_its_images_in_another_order(copy, small, tmp_path, at, monkeypatch, capsys):
    train(tmp_path / "here", "forward", until=2)
    runs_table.restore(at(tmp_path / "there"), runs_table.write(at(tmp_path / "here"), tmp_path / "mine.zip", small))
    data = runner.load_data(runner.data_key(make_run("forward")))
    other = replace(data, train=COPIES[copy](data.train), test=reverse(data.test), checksum="0" * 64)
    monkeypatch.setattr(runner, "load_data", lambda _: other)
    train(tmp_path / "there", "forward", until=3)
    legs = record.load(train(tmp_path / "there", "forward")).summary["provenance"]["legs"]
    goes_on = small and copy == "another order"
    assert [leg["steps"][0] for leg in legs] == ([0, 8, 12] if goes_on else [0, 12])
    assert ("is from other images" in capsys.readouterr().err) != goes_on


def test_an_older_state_replaces_no_newer_one(tmp_path, results, at):
    for until in (1, 3):
        train(results, until=until)
        runs_table.write(at(results), tmp_path / f"{until}.zip")
        runs_table.restore(at(tmp_path / "there"), tmp_path / f"{until}.zip")
    assert len(record.load(train(tmp_path / "there")).summary["provenance"]["legs"]) == 3
    before = read_files(tmp_path)
    for place in (results, tmp_path / "there"):
        assert runs_table.restore(at(place), tmp_path / "1.zip").startswith("0 runs")
    assert read_files(tmp_path) == before


def rewrite_settings(path, old, new):
    with zipfile.ZipFile(path) as packed:
        members = {name: packed.read(name) for name in packed.namelist()}
    with zipfile.ZipFile(path, "w") as packed:
        for name, content in members.items():
            packed.writestr(name, content.replace(old, new) if name == "runs.jsonl" else content)


HARMS = {
    "cut off": lambda path: path.write_bytes(path.read_bytes()[:-2000]),
    "a hole in the state": lambda path: path.write_bytes(
        path.read_bytes()[:-9000] + b"x" * 9 + path.read_bytes()[-8991:]
    ),
    "no zip": lambda path: path.write_text("<html>Sign in</html>"),
    "another zip": lambda path: zipfile.ZipFile(path, "w").close(),
    "other settings": lambda path: rewrite_settings(path, b'"workers": 4', b'"workers": 8'),
    "another paper": lambda path: rewrite_settings(path, b'"paper": "acid"', b'"paper": "mine"'),
    "a later format": lambda path: rewrite_settings(path, b'{"format": 2}', b'{"format": 99}'),
}


@pytest.mark.parametrize("harm", HARMS)
def test_a_bad_pack_gets_one_line_and_replaces_nothing(harm, tmp_path, results, at):
    train(results, until=1)
    train(tmp_path / "other", "allreduce")
    train(tmp_path / "other", until=3)
    runs_table.write(at(tmp_path / "other"), tmp_path / "mine.zip")
    HARMS[harm](tmp_path / "mine.zip")
    before = read_files(results)
    with pytest.raises(DataError, match=r"\A.*mine.zip: cannot be read .*\Z"):
        runs_table.restore(at(results), tmp_path / "mine.zip")
    assert read_files(results) == before


def test_a_deadline_pauses_after_any_step(results, whole, monkeypatch):
    clock = SimpleNamespace(time=lambda: 0)
    monkeypatch.setattr(pause, "time", clock)
    monkeypatch.setattr(
        checkpoint.Checkpoint, "save_if_due", lambda _, span, done: setattr(clock, "time", lambda: done)
    )
    saved, _ = checkpoints.list_saved(train(results, "allreduce", deadline=2))
    assert saved.gradients == 6
    assert record.load_unfinished(saved).series("train_loss")["step"].tolist() == [6]
    assert checkpoints.list_saved(train(results, "allreduce", deadline=2))[0] == saved
    assert_same_record(record.load(train(results, "allreduce", deadline=1000)), whole("allreduce"))


@pytest.mark.parametrize("cut", [0, 1, 2])
def test_an_evaluation_that_the_deadline_cuts_short_is_repeated(cut, results, whole, monkeypatch, capsys):
    measure = GossipTraining.measure

    def overrun(training, spans):
        measured = measure(training, spans)
        if spans == cut:
            signal.raise_signal(signal.SIGALRM)
        return measured

    with monkeypatch.context() as patch:
        patch.setattr(GossipTraining, "measure", overrun)
        patch.setattr(runner.loop, "GRACE_SECONDS", -1)
        patch.setattr(pause.Pause, "threatens_evaluation", lambda _: True)
        saved = checkpoints.list_saved(train(results, deadline=1e12))[0]
    assert record.load_unfinished(saved).unfinished == f"epoch {[0, 2, 3.99][cut]} of 4"
    assert "in an evaluation" in capsys.readouterr().err
    assert_same_record(record.load(train(results)), whole())


def test_a_checkpoint_of_other_code_is_kept_and_continued_on_request(results, tmp_path, whole, monkeypatch, capsys):
    with monkeypatch.context() as patch:
        patch.setattr(revision, "CHANGES", [{}])
        (old,) = checkpoints.list_checkpoints(train(results, until=2))
    train(results, until=1)
    assert "To go on with it, add reuse=same_config" in capsys.readouterr().err
    ended = train(shutil.copytree(results, tmp_path / "copy"))
    assert [path.name for path in checkpoints.list_checkpoints(ended)] == [old.name]
    continued = record.load(train(results, reuse="same_config"))
    assert [leg["steps"] for leg in continued.summary["provenance"]["legs"]] == [[0, 8], [8, 16]]
    assert_same_record(continued, whole())
    assert not integrity.is_valid(continued.folder, make_run())


def test_a_lack_of_memory_leaves_the_checkpoint(results, monkeypatch):
    before = checkpoints.list_saved(folder := train(results, until=1))
    monkeypatch.setattr(GossipTraining, "restore", lambda *_: torch.empty(2**60, dtype=torch.uint8))
    with pytest.raises(DataError, match="more free memory"):
        train(results)
    assert checkpoints.list_saved(folder) == before


def test_progress_is_read_from_the_checkpoint_if_its_file_is_lost(results):
    (saved,) = checkpoints.list_saved(folder := train(results, until=1))
    rows = saved.read_rows()
    checkpoints.locate_progress(saved.path).write_text('{"sett')
    assert checkpoints.list_saved(folder) == [saved]
    assert saved.read_rows() == rows


def test_legs_name_their_threads(results, at, tmp_path):
    train(results, until=2, threads=2, force=True)
    legs = record.load(train(results)).summary["provenance"]["legs"]
    assert [(leg["threads"], leg["device"]) for leg in legs] == [(2, "cpu"), (1, "cpu")]
    assert read_runs(runs_table.write(at(results), tmp_path / "mine.csv"))["generation"].isna().all()


@pytest.mark.parametrize("kind", KINDS)
def test_the_weights_give_the_recorded_test_also_in_half_precision(kind, whole, at, results, tmp_path, capsys):
    one = whole(kind)
    assert load_model(one.folder)(torch.zeros(3, 1, 8, 8)).shape == (3, 10)
    runs_table.restore(at(results), runs_table.write(at(one.folder.parents[2]), tmp_path / "half.zip", small=True))
    for words, tolerance in (([one.run_id, "--results", str(results)], 2e-2), ([str(one.folder)], 1e-5)):
        capsys.readouterr()
        assert cli.main(["evaluate", *words, "--json"]) == 0
        tested = json.loads(capsys.readouterr().out)
        assert tested["test_loss"] == pytest.approx(one.summary["metrics"]["test_loss"], rel=tolerance)
    assert tested["test_accuracy"] == tested["recorded_test_accuracy"]


def test_a_shipped_state_can_be_finished_and_shipped_weights_are_found(tmp_path, at, monkeypatch, capsys):
    monkeypatch.setattr(shipped_files, "WEIGHTS", tmp_path / "weights")
    pack = tmp_path / "weights" / "quick.zip"
    name = train(tmp_path / "here", "forward", until=2).name
    runs_table.write(at(tmp_path / "here"), pack, small=True)
    assert cli.main(["evaluate", name, "--results", str(tmp_path / "empty")]) == 2
    assert "is shipped unfinished (epoch 2 of 4)" in capsys.readouterr().err
    runs_table.restore(at(tmp_path / "there"), pack)
    folder = train(tmp_path / "there", "forward")
    runs_table.write(at(tmp_path / "there"), pack, small=True)

    def evaluate(results):
        capsys.readouterr()
        assert cli.main(["evaluate", name, "--results", str(tmp_path / results), "--json"]) == 0
        tested = json.loads(capsys.readouterr().out)
        assert tested["test_loss"] == pytest.approx(record.load(folder).summary["metrics"]["test_loss"], rel=2e-2)
        return tested["shipped"]

    assert [evaluate("empty"), evaluate("there")] == [True, False]
    assert not (tmp_path / "empty").exists()
    (folder / "model.safetensors").unlink()
    assert evaluate("there")
    pack.write_bytes(b"cut off")
    assert cli.main(["evaluate", name, "--results", str(tmp_path / "empty")]) == 2
    assert "quick.zip: cannot be read" in capsys.readouterr().err


def test_weights_that_cannot_be_had_get_one_line(results, capsys):
    altered = train(results, "allreduce")
    (altered / "model.safetensors").write_bytes(b"other")
    cases = {
        train(results, keep_weights=False).name: "keep_weights=true",
        train(results, "batch_norm", until=0.1).name: "is unfinished",
        altered.name: "was altered",
        "nothing": "has no run nothing",
    }
    for name, told in cases.items():
        assert cli.main(["evaluate", name, "--results", str(results)]) == 2
        assert told in capsys.readouterr().err
    assert integrity.is_valid(altered, make_run("allreduce"))

"""Tests how the shipped run at the paper's own setting is shown."""

from dataclasses import replace

import pytest
import torch

from unlocked.planning import shipped_files
from unlocked.planning.config import ROOT
from unlocked.record import load_model
from unlocked.report import _full_size
from unlocked.report.runs_table import digest
from unlocked.store import archive, travel
from unlocked.store.weights import read_weights


@pytest.fixture(scope="module")
def full():
    return _full_size.load_full_size()


def test_it_is_the_published_cell_with_nothing_changed(full):
    assert (full.published, full.record.run.seed) == ("78.5 ± 0.3", 0)
    assert full.record.run.id == full.record.run_id in full.cell.runs
    assert not full.record.summary["provenance"]["data"].get("copies")


def test_the_shipped_weights_are_those_of_the_shown_run_in_half_precision(full, tmp_path):
    pack = shipped_files.WEIGHTS / "paper.zip"
    assert pack.stat().st_size < 6e6
    assert travel.restore_runs(pack, tmp_path) == {full.record.run_id: travel.RESTORED}
    (one,) = archive.read_as_trained(pack, tmp_path)
    assert digest(one.history) == digest(full.record.history)
    assert len(one.series("test_accuracy")) == one.run["optim.epochs"] == 100
    weights, _ = read_weights(one.folder / "model.safetensors")
    assert {tensor.dtype for tensor in weights.values() if tensor.dim() > 1} == {torch.float16}
    logits = load_model(one.folder)(torch.zeros(2, 3, 32, 32))
    assert logits.shape == (2, 10)
    assert logits.isfinite().all()


def test_the_manual_evaluates_this_run(full):
    for page in ("long_runs.md", "artifact.md"):
        assert f"evaluate {full.record.run_id} " in (ROOT / "docs" / page).read_text()


@pytest.mark.parametrize(
    ("status", "words"), [("completed", "50.0 %, 28.5 points lower."), ("unfinished", "unfinished")]
)
def test_text_and_picture_name_every_restart(full, status, words):
    one = full.record
    legs = [{"steps": [step, step + 39], "from_small_state": step > 390} for step in (0, 390, 585, 27300)]
    summary = one.summary | {"status": status, "provenance": {"legs": legs}}
    changed = replace(full, record=replace(one, summary=summary, history=one.history.assign(value=0.5)))
    assert f"ours is {words}" in changed.describe()
    assert changed.describe().endswith("(half precision, no momentum) at epochs 1.5 and 70.")
    whole, _ = changed.draw(changed.list_points()).axes
    restarts = [line.get_xdata()[0] for line in whole.lines if line.get_label().startswith("restart")]
    assert restarts == [1.5, 70]

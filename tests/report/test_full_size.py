"""Tests how the shipped run at the paper's own setting is shown."""

from dataclasses import replace

import pytest

from unlocked.planning import _shipped
from unlocked.report import _full_size
from unlocked.report.runs_table import digest
from unlocked.store import _travel, _unfinished, archive


@pytest.fixture(scope="module")
def full():
    return _full_size.load_full_size()


def test_it_is_the_published_cell_with_nothing_changed(full):
    assert (full.published, full.record.run.seed) == ("78.5 ± 0.3", 0)
    assert full.record.run.id == full.record.run_id in full.cell.runs
    assert not full.record.summary["provenance"]["data"].get("copies")


def test_the_shipped_state_is_that_of_the_shown_run_and_can_be_continued(full, tmp_path):
    pack = _shipped.WEIGHTS / "paper.zip"
    assert pack.stat().st_size < 6e6
    assert _travel.restore_runs(pack, tmp_path) == {full.record.run_id: _travel.CONTINUABLE}
    (one,) = archive.read_as_trained(pack, tmp_path)
    assert digest(one.history) == digest(full.record.history)
    (saved,) = _unfinished.list_saved(one.folder)
    assert saved.fits(one.run)
    assert _unfinished.load_state(saved.path)["unordered_images"]  # our CIFAR-10 is in another order than the download


@pytest.mark.parametrize(("status", "words"), [("completed", "ours is 50.0 %."), ("unfinished", "ours is unfinished")])
def test_text_and_picture_name_every_restart(full, status, words):
    one = full.record
    legs = [{"steps": [step, step + 39], "from_small_state": step > 390} for step in (0, 390, 585, 27300)]
    summary = one.summary | {"status": status, "provenance": {"legs": legs}}
    changed = replace(full, record=replace(one, summary=summary, history=one.history.assign(value=0.5)))
    assert words in changed.describe()
    assert changed.describe().endswith("(half precision, no momentum) at epochs 1.5 and 70.")
    whole, _ = changed.draw(changed.list_points()).axes
    restarts = [line.get_xdata()[0] for line in whole.lines if line.get_label().startswith("restart")]
    assert restarts == [1.5, 70]

"""Tests that decoding files ahead changes nothing but who does it."""

import multiprocessing
import os
import signal

import numpy as np
import pytest
import torch
from PIL import Image

from comparison import assert_same_record, train_here
from papers.forward_gradient.runs import tiny
from unlocked.errors import DataError
from unlocked.planning.plan import Plan
from unlocked.vision.data.splits import Dataset, StreamedSplit, _Batches
from unlocked.workflow.choice import can_use_threads

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
REQUESTS = [([0, 5, 9], 1), ([2, 2, 7], None), ([1, 3, 4], 2)]


@pytest.fixture
def split(tmp_path):
    files = [str(tmp_path / f"{number}.jpg") for number in range(96)]
    for number, file in enumerate(files):
        Image.fromarray(np.random.default_rng(number).integers(256, size=(20, 30, 3), dtype=np.uint8)).save(file)
    return StreamedSplit(tuple(files), torch.arange(96) % 10, (0.5,) * 3, (0.25,) * 3, size=8)


@pytest.fixture
def decoded_here(monkeypatch):
    """Return the list of the images that this process has decoded."""
    indices = []
    decode = StreamedSplit._image
    monkeypatch.setattr(StreamedSplit, "_image", lambda *arguments: indices.append(arguments[1]) or decode(*arguments))
    return indices


def test_announced_batches_are_decoded_elsewhere_and_others_here(split, decoded_here):
    asked = [REQUESTS[0], ([8], 3), *REQUESTS[1:]]
    expected = [split.batch(*request) for request in asked]
    decoded_here.clear()
    others = multiprocessing.active_children()
    with split.prefetching(REQUESTS):
        torch.testing.assert_close([split.batch(*request) for request in asked], expected, rtol=0, atol=0)
    assert decoded_here == [8]
    assert multiprocessing.active_children() == others


def test_a_damaged_file_is_named_in_one_line_when_its_batch_is_due(split):
    with open(split.files[4], "wb") as file:
        file.write(b"no image")
    with split.prefetching(REQUESTS):
        for request in REQUESTS[:2]:
            split.batch(*request)
        with pytest.raises(DataError, match=r"^[^\n]*4\.jpg[^\n]*$"):
            split.batch(*REQUESTS[2])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_decoding_goes_on_when_all_processes_are_asked_to_stop(number, split):
    """The training needs a last batch before it saves its checkpoint."""
    others = multiprocessing.active_children()
    with split.prefetching(REQUESTS * 5):
        for place, request in enumerate(REQUESTS * 5):
            assert len(split.batch(*request)[0]) == 3
            for process in {*multiprocessing.active_children()} - {*others} if place == 2 else ():
                os.kill(process.pid, number)


@pytest.mark.parametrize("method", ["acid", "allreduce", "forward gradients"])
def test_a_training_announces_all_its_batches(method, split, decoded_here, tiny_run, tmp_path, monkeypatch):
    small = {"data.train_limit": 96, "evaluation.points": 2, "optim.batch_size": 8, "optim.epochs": 2}
    run = tiny(**small, measure__batches=0) if method == "forward gradients" else tiny_run(small, method=method)
    data = Dataset("digits", split, split, 10, 3, 8, "drawn at random", "none")
    ahead = train_here(run, tmp_path / "ahead", data)
    assert not decoded_here
    monkeypatch.setattr(StreamedSplit, "prefetching", _Batches.prefetching)
    assert_same_record(ahead, train_here(run, tmp_path / "here", data))
    assert decoded_here


def test_a_run_on_a_gpu_gets_idle_cores_only_to_decode_files():
    plan = Plan("paper", runtime={"device": "cuda"}, only=["acid_table_4", "acid_table_5"])
    for item, decodes in (("acid_table_4", False), ("acid_table_5", True)):
        assert can_use_threads(plan, plan.item(item).runs[0]) == decodes

"""Tests blocks in processes of their own against `ForwardGradient` in one process."""

import functools
import multiprocessing
import os
import re
import subprocess
import sys
from queue import Empty
from unittest import mock

import pytest
import staged
import torch

from unlocked.forward_gradient.messages import Messages
from unlocked.planning.config import ROOT

train_alone = functools.cache(staged.train_alone)


@pytest.fixture
def launch(tmp_path):
    """Return a function that runs one of `staged` on several ranks, and returns what all but the `lost` one return."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(
        ["__main__", "unlocked.gossip.distributed.async_gossip", "scipy.linalg", "torch._dynamo"]
    )
    processes = []

    def run(size, *call, lost=None):
        processes.extend(
            context.Process(target=staged.main, args=(rank, size, tmp_path, *call)) for rank in range(size)
        )
        for process in processes:
            process.start()
        others = [rank for rank in range(size) if rank != lost]
        for rank in others:
            processes[rank].join()
        return [torch.load(tmp_path / str(rank)) for rank in others]

    yield run
    for process in processes:
        process.kill()


@pytest.mark.parametrize("stages", [2, pytest.param(4, marks=pytest.mark.long)])
def test_after_50_steps_the_weights_are_those_of_one_process(stages, launch):
    for states in launch(stages, staged.train_all_methods):
        for name, state in states.items():
            tolerance = 1e-9 if "tangents" in name else 0
            torch.testing.assert_close(state, dict(train_alone(name).state_dict()), atol=tolerance, rtol=0)
            assert not state["blocks.0.0.0.weight"].allclose(staged.build()[0][0][0].weight, atol=1e-4)


def test_any_loop_that_all_ranks_run_gives_the_weights_of_one_process(launch):
    torch.testing.assert_close(launch(3, staged.run_loops), [staged.run_loops()] * 3, atol=1e-9, rtol=0)


def test_a_loop_that_differs_between_ranks_ends_before_a_wrong_step(launch):
    first, second = launch(2, staged.run_unlike_loops)
    assert first is not None
    assert second is True


def test_exactly_the_divisions_that_hold_the_net_once_are_accepted(launch):
    for outcomes in launch(2, staged.divide):
        assert {*outcomes} == {(True, True), (False, False)}


@pytest.mark.parametrize("case", ["module", "loss"])
def test_what_only_another_stage_would_update_is_refused(case, launch):
    assert launch(2, staged.refuse_hidden, case) == [True, True]


@pytest.mark.parametrize(
    "case",
    [
        ("local learning", False),
        ("tangents of noise", False),
        pytest.param(("tangents of weights", True), marks=pytest.mark.long),
    ],
    ids=str,
)
def test_masks_cross_the_stages(case, launch):
    torch.testing.assert_close(launch(2, staged.train_masked, *case)[0], staged.train_masked(*case))


def test_a_stage_is_an_ordinary_module(launch):
    (first, whole), (second, _) = launch(2, staged.use_as_module)
    assert {*first}.isdisjoint(second)
    assert whole["guess_states._extra_state"] == [{"steps": 125}, {"steps": 26}, {"steps": 125}, {}]


@pytest.mark.parametrize("progresses", [True, False])
def test_a_stage_waits_as_long_as_any_makes_progress(progresses):
    """The transfer takes 100 polls of the progress, which are 25 timeouts."""
    messages = Messages.__new__(Messages)
    messages._timeout = 1
    messages._store = mock.Mock(**{"add.side_effect": [look // 5 * progresses for look in range(100)]})
    lane = mock.Mock(pending=1, **{"outcomes.get.side_effect": [Empty] * 100 + ["arrived"]})
    if progresses:
        assert messages._wait(lane) == "arrived"
    else:
        with pytest.raises(RuntimeError):
            messages._wait(lane)


def test_resumed_stages_predict_as_the_unsplit_model_that_loads_their_state(launch):
    _, (logits, state) = launch(2, staged.resume_and_predict)
    model = staged.build()[0]
    model.load_state_dict(state)
    for net in (model, train_alone("local learning")):
        torch.testing.assert_close(logits, [net.eval()(inputs) for inputs, _ in staged.make_batches()], atol=0, rtol=0)


def test_tangents_pass_through_the_dropout_masks_of_the_activations(launch):
    torch.testing.assert_close(*launch(2, staged.follow_dropout)[0])


def test_what_cannot_work_is_refused_on_all_ranks(launch):
    assert launch(2, staged.refuse) == [5, 5]


@pytest.mark.parametrize(
    ("how", "culprit", "name", "line"),
    [
        ("dies", 1, "local learning", "stage 1 has died, or has not answered for 60 s"),
        ("raises", 2, "tangents of noise", "stage 2 has failed: ZeroDivisionError: division by zero"),
    ],
)
def test_a_failing_stage_ends_the_others_with_its_name(how, culprit, name, line, launch):
    assert [told for told, _ in launch(4, staged.fail, how, culprit, name, lost=culprit)] == [line] * 3


def test_a_stage_runs_ahead_of_one_that_hangs_by_no_more_than_its_queue(launch):
    """The other has taken three batches and has a buffer for a fourth, and three are queued."""
    ((told, done),) = launch(2, staged.fail, "hangs", 1, "local learning", lost=1)
    assert told == "stage 1 has died, or has not answered for 2 s"
    assert 5 <= done <= 7


@pytest.mark.long
def test_the_example_joins_both_papers(launch):
    first, second = re.findall(r"([\d.]+)%", "".join(launch(4, staged.join_both_papers)))
    assert first == second
    assert float(first) > 80


@pytest.mark.long
def test_the_guide_can_be_followed_with_torchrun(tmp_path):
    guide = (ROOT / "docs" / "stages.md").read_text()
    data = "import torch\nloader = test_loader = [(torch.randn(n, 3, 32, 32), torch.arange(n)) for n in (8, 8, 3)]\n"
    check = "torchvision.models.resnet18(num_classes=10).load_state_dict(weights)\n"
    (tmp_path / "train.py").write_text(data + re.search(r"(?s)```python\n(.*?)```", guide)[1] + check)
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--local-addr", "127.0.0.1"]
    subprocess.run([*torchrun, "--nproc-per-node", "2", "train.py"], cwd=tmp_path, env=os.environ, check=True)

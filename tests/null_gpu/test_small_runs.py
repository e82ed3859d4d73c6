"""Tests small runs on the null GPU: every kind, two through Inductor and Triton, and failures of the fast path."""

import threading
from contextlib import ExitStack
from unittest import mock

import pytest
import torch

from gpu.test_libraries import LAYERS
from null_gpu.trainings import pause_and_finish
from papers.forward_gradient.runs import tiny
from planning.test_gpus import CASES, SECOND
from unlocked import compilation
from unlocked.forward_gradient import Method, estimate, repeated_passes
from unlocked.training import checkpoint, runner
from unlocked.vision import blocks

BRIEF = {"runtime.compile": True, "optim.epochs": 1, "evaluation.points": 2}
TRUSTING = mock.patch.object(repeated_passes, "differ", mock.Mock(return_value=False))  # forward mode compares numbers


def list_steps(outcome):
    return [leg["step"] for leg in outcome["summary"]["provenance"]["legs"]]


@TRUSTING
def train_and_list_cards(run, results):
    torch.cuda.init()
    before = [torch.cuda.memory_stats(card)["allocation.all.allocated"] for card in (0, 1)]
    outcome = pause_and_finish(run, results, invents_data=False)
    used = [card for card in (0, 1) if torch.cuda.memory_stats(card)["allocation.all.allocated"] > before[card]]
    return outcome, used


@pytest.mark.parametrize(("paper", "settings"), CASES)
def test_every_kind_of_run_stays_on_its_card(paper, settings, on_gpu, tiny_run, results):
    """It pauses and goes on."""
    if (settings.get("engine"), settings.get("method")) == ("processes", "allreduce"):
        pytest.skip("DistributedDataParallel compares numbers that it reads from the card")
    card = 0 if "runtime.precision" in settings else 1
    settings = settings | {"runtime.device": f"cuda:{card}"}
    run = tiny_run(settings) if paper == "acid" else tiny(**settings)
    outcome, used = on_gpu(train_and_list_cards, run, results)
    assert (outcome["summary"]["status"], outcome["faults"]) == ("completed", 0)
    assert outcome["summary"]["provenance"]["resumed"] == 1
    assert not outcome["summary"]["counts"].get("deaths")
    assert used == [card]


def train_one_stage(run, results):
    """Train the first two of ResNet-18's blocks, which compile four times as fast as all."""
    with mock.patch.object(blocks, "RESNET_PLANES", blocks.RESNET_PLANES[:1]):
        return pause_and_finish(run, results, invents_data=False)


@pytest.mark.slow
def test_compiled_gossip_on_sm_75(on_gpu, tiny_run, results):
    run = tiny_run(BRIEF | SECOND | {"method": "acid", "optim.clip": 1.0, "optim.batch_size": 64})
    outcome = on_gpu(pause_and_finish, run, results, False)
    assert (list_steps(outcome), outcome["faults"]) == (["fused and replayed"] * 2, 0)


@pytest.mark.slow
def test_compiled_forward_gradients_in_bfloat16_on_sm_90(on_gpu, results):
    """The auxiliary net convolves maps of 1×1 pixels."""
    method = {"guess": "local", "auxiliary": "cnn", "data.size": 4, "measure.batches": 0}
    run = tiny(**BRIEF | method | {"runtime.device": "cuda", "runtime.precision": "bfloat16"})
    outcome = on_gpu(train_one_stage, run, results)
    assert (list_steps(outcome), outcome["faults"]) == (["fused and replayed"] * 2, 0)


def fail(*_, **__):
    raise RuntimeError("it failed")


def train_with_failure(failure, run, results):
    graph = torch.cuda.CUDAGraph
    begin = graph.capture_begin

    def begin_and_wait(*arguments, **options):
        begin(*arguments, **options)
        with pytest.raises(RuntimeError):
            torch.cuda.synchronize()

    patches = {
        "tracing": (compilation, "make_fx", fail),
        "first call": (compilation, "standalone_compile", lambda *_, **__: fail),
        "capture": (graph, "capture_begin", begin_and_wait),
        "first replay": (graph, "replay", fail),
    }
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(compilation, "standalone_compile", lambda graph, *_, **__: graph))
        stack.enter_context(mock.patch.object(*patches[failure]))
        return train_one_stage(run, results)


@pytest.mark.parametrize("paper", ["acid", pytest.param("forward_gradient", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("failure", "step"),
    [("tracing", "replayed"), ("first call", "replayed"), ("capture", "fused"), ("first replay", "fused")],
)
def test_a_failure_costs_one_line_and_speed(failure, step, paper, on_gpu, tiny_run, results):
    """The guess draws from the card's generator, which a capture takes over."""
    settings = BRIEF | {"runtime.device": "cuda", "optim.batch_size": 48}
    run = tiny_run(settings) if paper == "acid" else tiny(**settings, guess="ntk", auxiliary="linear")
    outcome = on_gpu(train_with_failure, failure, run, results)
    assert outcome["summary"]["status"] == "completed"
    assert list_steps(outcome) == [step] * 2
    assert sum("slower" in line for line in outcome["said"]) == 2  # one in each leg


def list_writers(run, results):
    """Return for each checkpoint whether a thread wrote it, on a card with room for one copy of the state."""
    save = checkpoint.save_checkpoint
    is_beside = []

    def note_and_save(*arguments):
        is_beside.append(threading.current_thread() is not threading.main_thread())
        return save(*arguments)

    def measure_room(device):
        allocated, reserved = torch.cuda.memory_allocated(device), torch.cuda.memory_reserved(device)
        return (2 * allocated if not is_beside else 0), reserved

    with (
        mock.patch.object(checkpoint, "save_checkpoint", note_and_save),
        mock.patch.object(torch.cuda, "mem_get_info", measure_room),
    ):
        runner.train([run], results)
    return is_beside


def test_checkpoints_go_on_being_written_beside_the_training(on_gpu, tiny_run, results):
    """torch keeps the memory of the first copy, so that none is free afterwards."""
    run = tiny_run({"runtime.device": "cuda", "runtime.checkpoint_minutes": 0, "optim.batch_size": 256})
    is_beside = on_gpu(list_writers, run, results)
    assert len(is_beside) > 2
    assert all(is_beside)


@TRUSTING
def estimate_in_forward_mode(layer, space):
    layers = torch.nn.ModuleList(LAYERS[layer]() for _ in range(2)).cuda()
    heads = torch.nn.ModuleList(torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(80, 3)) for _ in layers).cuda()
    batch = torch.zeros(6, 5, 16, device="cuda"), torch.zeros(6, dtype=torch.long, device="cuda")
    with mock.patch("unlocked.forward_gradient.repeated_passes.differ", return_value=False):  # results are garbage here
        gradients = estimate(layers, heads, *batch, Method("global", "local", space, mode="forward_mode")).gradients
    return {name for name, _ in layers.named_parameters("blocks")} - gradients.keys()


@pytest.mark.parametrize("space", ["weight", "activity"])
@pytest.mark.parametrize("layer", ["LSTM", "GRU", "RNN"])
def test_forward_mode_passes_recurrent_layers(layer, space, on_gpu):
    """cuDNN's layers and torch's fused cells have no forward derivatives."""
    assert not on_gpu(estimate_in_forward_mode, layer, space)

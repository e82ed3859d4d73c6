"""Holds the traced step of every method against the plain one. tests/gpu/ does so with the compiler and CUDA graphs."""

import shutil

import pytest
import torch

from comparison import assert_survives_stops
from compiled_cases import ACID, FORWARD, NAMES, assert_measures_alike, assert_steps_alike, build, make_run
from papers.forward_gradient.runs import advance, fresh, parameters
from unlocked import compilation
from unlocked.errors import SettingError
from unlocked.planning.plan import Plan
from unlocked.training import runner

COMPILER = pytest.mark.skipif(shutil.which("g++") is None, reason="no C++ compiler")


@pytest.fixture
def graphs(monkeypatch):
    """Run traced graphs as they are, which takes seconds where compiling takes minutes. Returns the list of them."""
    traced = []
    monkeypatch.setattr(compilation, "standalone_compile", lambda graph, *_, **__: traced.append(graph) or graph)
    return traced


@pytest.mark.parametrize("name", NAMES)
def test_the_traced_step_is_the_plain_one(name, tiny_run, graphs):
    """Later steps have other batches, noise and rates than the traced one, so none of these is part of the graph."""
    run = make_run(name, tiny_run)
    ours, plain = build(run, compile=True), build(run)
    assert_steps_alike(ours, plain, *(6, 3) if "graph" in run.settings() else (2, 1))
    assert 1 <= len(graphs) <= (3 if name in ACID else 1)
    assert not any(
        node.op == "get_attr" and getattr(one, node.target).numel() > 1 for one in graphs for node in one.graph.nodes
    )
    if name in FORWARD:
        assert_measures_alike(ours, plain)


@pytest.mark.parametrize("precision", ["bfloat16", "bfloat16_backward"])
def test_a_lower_precision_is_traced(precision, tiny_run, graphs):
    run = make_run("local guess", tiny_run, precision=precision)
    assert_steps_alike(build(run, compile=True), build(run), tolerance=0.05)
    assert "torch.bfloat16" in graphs[0].code


@pytest.mark.long
@COMPILER
@pytest.mark.parametrize("name", ["released", "baseline", "allreduce", "local guess", "random guess"])
def test_the_compiled_step_is_the_plain_one(name, tiny_run, capsys):
    run = make_run(name, tiny_run)
    assert_steps_alike(build(run, compile=True), build(run), *(6, 2) if "graph" in run.settings() else (2, 1))
    assert "unlocked" not in capsys.readouterr().err


@pytest.mark.parametrize("name", ["baseline", "backpropagation"])
def test_a_traced_run_resumes_with_the_same_bits(name, tiny_run, graphs, tmp_path):
    run = make_run(name, tiny_run, compile=True)
    assert_survives_stops(run, runner.load_data(runner.data_key(run)), tmp_path, stops=1)
    assert graphs


def test_another_seed_has_the_same_graph(graphs):
    """torch finds what it has compiled by the graph."""
    for seed in (0, 1):
        advance(fresh(model__name="resnet18_2", guess="random", seed=seed, runtime__compile=True), 1)
    assert graphs[0].code == graphs[1].code


@pytest.mark.parametrize("method", [{"span": True}, {"space": "weight", "averaged": False}])
def test_what_cannot_be_compiled_says_so_once_and_trains_as_without(method, graphs, capsys):
    settings = {"model__name": "resnet18_2", "guess": "local", **method}
    asked, plain = (parameters(advance(fresh(**settings, runtime__compile=compile), 2)) for compile in (True, False))
    torch.testing.assert_close(asked, plain, rtol=0, atol=0)
    assert len(capsys.readouterr().err.splitlines()) == 1
    assert not graphs


def fail(*_, **__):
    raise RuntimeError("no C compiler")


def spoil_and_fail(*tensors):
    torch._foreach_zero_(tensors)
    fail()


@pytest.mark.parametrize(
    ("name", "patched", "replacement"),
    [
        ("baseline", "make_fx", fail),
        ("baseline", "standalone_compile", fail),
        ("backpropagation", "standalone_compile", lambda *_, **__: spoil_and_fail),
    ],
)
def test_after_a_failure_the_step_is_the_plain_one(name, patched, replacement, tiny_run, monkeypatch, capsys):
    monkeypatch.setattr(compilation, patched, replacement)
    run = make_run(name, tiny_run)
    ours = build(run, compile=True)
    assert_steps_alike(ours, build(run), steps=3)
    [line] = capsys.readouterr().err.splitlines()
    assert "C compiler" in line
    assert str(ours.fast_path) == "plain"


@pytest.mark.parametrize("name", [*ACID, "random guess"])
def test_a_rehearsal_leaves_no_trace(name, tiny_run, monkeypatch):
    """On a GPU, one comes before the first capture of each lane."""
    start = compilation.Replay.start

    def rehearse_and_start(replay, number, *inputs):
        replay._rehearse(number, inputs)
        return start(replay, number, *inputs)

    monkeypatch.setattr(compilation.Replay, "start", rehearse_and_start)
    run = make_run(name, tiny_run)
    ours = build(run, compile=True)
    ours.fast_path.speedups.clear()
    assert_steps_alike(ours, build(run), *(2, 2) if "graph" in run.settings() else (1, 1))


@pytest.mark.parametrize(("kernel", "stride", "padding"), [(3, 2, 1), (1, 1, 0), ((3, 1), 1, (1, 0)), (3, 1, 2)])
def test_traced_convolutions_of_one_pixel_have_autograds_gradients(kernel, stride, padding, graphs):
    layer = torch.nn.Conv2d(3, 5, kernel, stride, padding)

    def differentiate(*tensors):
        leaves = [tensor.detach().requires_grad_() for tensor in tensors]
        with torch.enable_grad():
            return torch.autograd.grad(layer._conv_forward(*leaves).sin().sum(), leaves)

    tensors = torch.randn(4, 3, 1, 1), layer.weight.detach(), layer.bias.detach()
    found = compilation.Compiled(differentiate, compilation.FastPath("cpu"))(*tensors)
    torch.testing.assert_close(found, differentiate(*tensors))
    assert ("convolution_backward" in graphs[0].code) == (padding == 2)  # which gives 3×3 pixels


@pytest.mark.parametrize(
    ("settings", "is_compiled"),
    [
        ({"runtime.device": "cuda"}, True),
        ({"runtime.device": "cuda", "runtime.compile": False}, False),
        ({"runtime.device": "cuda", "optim.epochs": 1}, False),
        ({}, False),
    ],
)
def test_long_runs_on_a_gpu_are_compiled_by_default(settings, is_compiled, tiny_run):
    assert tiny_run({"optim.epochs": 100} | settings).is_compiled == is_compiled


def test_every_published_accuracy_but_those_of_the_span_can_be_compiled():
    plan = Plan("paper", runtime={"device": "cuda"})
    cells = [cell for item in plan.items.values() for cell in item.cells if cell.metric == "accuracy"]
    runs = [plan.possible_runs[cell.possible[0]] for cell in cells]
    assert len(runs) > 500
    assert all(bool(run.find_uncompilable()) == bool(run.get("span")) for run in runs)


def test_batched_levels_are_not_compiled(tiny_run):
    with pytest.raises(SettingError, match="execution"):
        tiny_run({"runtime.execution": "batched", "runtime.compile": True})

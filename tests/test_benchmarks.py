"""Tests the scripts in `benchmarks/` with tiny workloads, and that the compared implementations do the same work."""

import argparse
import importlib
import json
import math
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import torch

from scales import read_plan
from unlocked import cli
from unlocked.forward_gradient import per_sample
from unlocked.forward_gradient.memory import peak_bytes
from unlocked.papers.acid.training import GossipTraining
from unlocked.planning.config import ROOT

SPACES = ("activity", "averaged", "per_sample")
PROMISED = {
    "gossip": {"engine_overhead", "batched_speedup_mlp_64", "batched_speedup_conv_64"},
    "forward_gradient": {f"{what}_{space}" for what in ("cpu", "memory") for space in SPACES}
    | {"cpu_bare_activity", "cpu_bare_averaged", "forward_mode_memory_block0"},
    "processes": {
        *(f"gossip_on_off_{network}_2" for network in ("mlp", "conv")),
        *("gossip_on_off_waiting_4", "core_milliseconds_per_averaging", "core_milliseconds_floor"),
        *("async_vs_ddp_straggler", "averaging_vs_raw", "idle_cpu"),
    },
}


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], Any]]:
    """Return a function that imports a script as a module."""
    monkeypatch.syspath_prepend(str(ROOT / "benchmarks"))
    for path in (ROOT / "benchmarks").glob("*.py"):  # some scripts have the same name as a folder of tests
        monkeypatch.delitem(sys.modules, path.stem, raising=False)
    yield importlib.import_module
    for path in (ROOT / "benchmarks").glob("*.py"):
        sys.modules.pop(path.stem, None)
    torch.use_deterministic_algorithms(False)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.long] * (name == "processes")) for name in PROMISED]
)
def test_the_ratios(name: str, script: Callable[[str], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """All ratios are positive and explained, and the promised ones are among them."""
    own = script(name)
    pages = script("pages")
    if name == "forward_gradient":
        monkeypatch.setattr(own, "fresh", lambda width, whole=own.fresh: whole(width, 4, 8))
    found = own.ratios(pages.Options(turns=1, gradients=64, width=0.0625))
    assert all(isinstance(value, float) and value > 0 for value in found.values())
    assert PROMISED[name] <= set(found) == set(own.MEANINGS)


@pytest.mark.long
def test_loops_beside_the_wrapper(script: Callable[[str], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """The comparison with `DistributedDataParallel` has one row per case, with positive values."""
    own = script("processes")
    monkeypatch.setattr(own, "CASES", [(2, 2.0)])
    (row,) = own.beside(1, 4)
    assert all(value > 0 for value in row.values())


def test_precisions_are_compared_with_float32(script: Callable[[str], Any]) -> None:
    options = argparse.Namespace(width=0.0625, batch=8, turns=1)
    cosines = {row["precision"]: row["cosine"] for row in script("precision").compare("resnet18_8", 0, options)}
    assert 0.99 < cosines["bfloat16_backward"] < 1
    assert cosines["bfloat16"] < cosines["bfloat16_backward"]


def test_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    """`unlocked bench` passes its options to the script, and returns the script's exit code."""
    called: list[list[str]] = []
    monkeypatch.setattr(subprocess, "call", lambda line: called.append(line) or 3)
    assert cli.main(["bench", "gossip", "--json", "--turns", "2"]) == 3
    assert called == [
        [sys.executable, str(ROOT / "benchmarks/ratios.py"), "gossip", "--turns", "2", "--width", "1.0", "--json"]
    ]


def test_contestants_do_the_same_gradients(script: Callable[[str], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine's three ways to compute gradients do as many as the bare loop. All of them end after the last turn."""
    made = []

    class Training(GossipTraining):
        def __init__(self, *arguments: Any) -> None:
            super().__init__(*arguments)
            made.append(self)

    gossip = script("gossip")
    pages = script("pages")
    monkeypatch.setattr(gossip, "RING", 4)
    monkeypatch.setattr(gossip, "GossipTraining", Training)
    contestants = gossip.contestants("mlp", pages.Options(turns=2, gradients=8))
    pages.race(contestants, turns=2)
    assert [int(training.engine.steps.sum()) for training in made] == [24, 24, 24]
    assert (made[0].engine.x - made[1].engine.x).abs().max() < 1e-4
    assert torch.equal(made[0].engine.x, made[2].engine.x)  # identical with and without autograd
    for go in contestants.values():
        with pytest.raises(StopIteration):
            go()


def test_peak_memory_of_a_step_stays_near_backpropagation(
    script: Callable[[str], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A step needs at most 1.5 times the memory of backpropagation in every space.

    Only the memory of tensors is counted, so the result is the same on every machine.
    """
    # chunks are scaled down with the net, so that they are relatively as small as at width 1
    monkeypatch.setattr(per_sample, "CHUNK_BYTES", {"cpu": 2**20})
    forward_gradient = script("forward_gradient")
    batch = forward_gradient.fresh(0.25, batch=32, size=16)
    peer = peak_bytes(lambda: forward_gradient.backpropagation(*batch))
    for method in forward_gradient.SPACES.values():
        assert peak_bytes(partial(forward_gradient.step, *batch, method)) < 1.5 * peer


def test_processes_do_what_they_are_timed_for(script: Callable[[str], Any]) -> None:
    """Runs with and without gossip compute the same number of gradients, and only the former average."""
    processes = script("processes")
    options = script("pages").Options(turns=1, gradients=16)
    on, off = (processes.outcome(processes.run_of("mlp", options, rate=rate)) for rate in (1.0, processes.NEVER))
    assert on.gradients == off.gradients == 16 * processes.LENGTH["mlp"]
    assert on.averagings > 0 == off.averagings


def test_ratio_is_the_median_of_turns(script: Callable[[str], Any]) -> None:
    """A single disturbed turn does not change the ratio."""
    assert script("pages").ratio([2.0, 2.0, 90.0], [1.0, 1.0, 1.0]) == 2.0


# The GPU script


@pytest.fixture
def gpu(script: Callable[[str], Any]) -> Any:
    return script("gpu")


def written(gpu: Any, monkeypatch: pytest.MonkeyPatch, folder: Path, *arguments: str) -> dict[str, Any]:
    """Run the GPU script with these arguments, and return the tables that it writes."""
    monkeypatch.setattr(sys, "argv", ["gpu.py", "--results", str(folder), *arguments])
    gpu.pages.write("gpu", gpu.TEXT, gpu.measure, size="papers", device="cuda")
    return json.loads((folder / "gpu.json").read_text())


def test_every_table_is_measured(gpu: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """All cells, executions and methods have a measured time.

    The table of hours covers every run of both scales, and its measured hours differ from the estimated ones wherever a
    data set is used.
    """
    monkeypatch.setitem(gpu.SIZES, "tiny", gpu.Size(3, 2, (2,), 16, 8, 8, 1 / 16, 2))
    found = written(gpu, monkeypatch, tmp_path, "--size", "tiny", "--device", "cpu")
    assert [row["cell"] for row in found["cells"]] == 2 * ["bare gradient", "allreduce", "baseline", "acid"]
    ways = {(row["network"], row["way"]) for row in found["executions"]}
    assert ways >= {(network, way) for network in ("mlp", "conv") for way in ("bare gradient", "loop", "batched")}
    assert [row["step"] for row in found["forward"]] == list(gpu.METHODS)
    for table in ("cells", "executions", "large", "forward"):
        assert all(0 < row["ms per gradient"] < math.inf for row in found[table])
    whole = {scale: [row for row in found["hours"] if row["scale"] == scale] for scale in ("gpu", "paper")}
    for scale, rows in whole.items():
        assert sum(row["runs"] for row in rows) == len(read_plan(scale).runs)
        assert all((row["measured hours"] != row["estimated hours"]) == (row["data"] != "none") for row in rows)
    page = (tmp_path / "gpu.md").read_text()
    assert "no GPU: a trial of the script" in page
    assert "{" not in page


@pytest.mark.skipif(torch.cuda.is_available(), reason="there is a GPU")
def test_without_a_gpu_one_line_says_so(gpu: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match="no usable GPU") as stopped:
        written(gpu, monkeypatch, tmp_path)
    assert "\n" not in str(stopped.value)
    with pytest.raises(SystemExit, match="must be one of papers, tiny"):
        written(gpu, monkeypatch, tmp_path, "--size", "huge", "--device", "cpu")
    assert not list(tmp_path.iterdir())

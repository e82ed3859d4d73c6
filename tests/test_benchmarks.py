"""Tests the scripts in `benchmarks/` with tiny workloads, and that the compared implementations do the same work."""

import argparse
import importlib
import json
import math
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import torch

import null_gpu
from scales import read_plan
from unlocked import cli
from unlocked.forward_gradient import per_sample
from unlocked.forward_gradient.memory import peak_bytes
from unlocked.papers.acid.training import GossipTraining
from unlocked.planning.config import ROOT
from unlocked.planning.selection import select_cells
from unlocked.report.accuracies import list_accuracy_cells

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


def run_gpu_script(folder: Path, *arguments: str) -> subprocess.CompletedProcess:
    line = [sys.executable, ROOT / "benchmarks" / "gpu.py", "--results", folder, *arguments]
    return subprocess.run(line, capture_output=True, text=True, env=os.environ | {"CUDA_VISIBLE_DEVICES": ""})


def test_the_gpu_script_has_a_cell_of_every_table_with_accuracies(script: Callable[[str], Any]) -> None:
    gpu = script("gpu")
    plan = read_plan("paper")
    selected = [cell for words in (gpu.HEADLINES | gpu.CELLS).values() for cell in select_cells(plan, words)]
    assert len(selected) == len(gpu.NAMES)
    assert {cell.item.name for cell in selected} == {
        name for name, item in plan.items.items() if item.config.kind == "table" and list_accuracy_cells(item)
    }


@pytest.mark.long
def test_the_gpu_script_times_a_run_beside_its_peer(tmp_path: Path) -> None:
    done = run_gpu_script(tmp_path, "--size", "tiny", "--device", "cpu", "--cases", "ring_64")
    [row] = json.loads((tmp_path / "gpu.json").read_text())["headlines"]
    assert all(0 < row[name] < math.inf for name in ("compiled (ms)", "plain (ms)", "peer (ms)", "run / peer")), done
    assert "{" not in (tmp_path / "gpu.md").read_text()


@pytest.mark.long
@pytest.mark.skipif(not null_gpu.IS_AVAILABLE, reason=null_gpu.NEEDS)
def test_without_a_card_the_gpu_script_counts(tmp_path: Path) -> None:
    done = run_gpu_script(tmp_path, "--cases", "ring_4")
    assert {path.name for path in tmp_path.iterdir()} == {"gpu_counted.json", "gpu_counted.md"}, done
    [row] = json.loads((tmp_path / "gpu_counted.json").read_text())["cases"]
    assert row["step"] == "fused and replayed"
    assert 2 < row["GB moved"] < 4  # ResNet-18's convolutions write 0.16 GB, and about 15 kernels touch as much


@pytest.mark.parametrize("arguments", [("--cases", "none"), ("--size", "huge", "--device", "cpu")])
def test_the_gpu_script_refuses_in_one_line(arguments: tuple[str, ...], tmp_path: Path) -> None:
    done = run_gpu_script(tmp_path, *arguments)
    assert (done.returncode, len(done.stderr.splitlines())) == (1, 1)
    assert not list(tmp_path.iterdir())

"""Tests runs on a real GPU: against the CPU, compiled against plain, and paused against uninterrupted."""

import numpy as np
import pytest
from PIL import Image

from comparison import StopAfter, assert_same_record, assert_survives_stops, train_here
from compiled_cases import FORWARD, NAMES, assert_measures_alike, assert_steps_alike, build, make_run
from papers.forward_gradient.runs import tiny
from planning.test_gpus import CASES
from unlocked.errors import Interrupted
from unlocked.store import checkpoints, integrity
from unlocked.training import runner
from unlocked.vision.data.splits import StreamedSplit

pytestmark = pytest.mark.gpu


def load(run):
    return runner.load_data(runner.data_key(run))


@pytest.mark.parametrize(("paper", "settings"), [pytest.param(*case.values, id=case.id) for case in CASES])
def test_every_kind_of_run_ends_as_on_the_cpu(paper, settings, tiny_run, tmp_path):
    """Real processes have their own timing, and a GPU its own noise, so those runs only have to stay near."""
    summaries = []
    for device in ("cpu", "cuda"):
        asked = settings | {"runtime.device": device, "runtime.force": True}
        run = tiny_run(asked) if paper == "acid" else tiny(**asked)
        summaries.append(train_here(run, tmp_path / device, load(run)).summary)
    assert [summary["status"] for summary in summaries] == ["completed"] * 2
    expected, found = (summary["metrics"] for summary in summaries)
    assert found.keys() == expected.keys()
    is_same = run.processes == 1 and run.get("guess") not in ("random", "ntk") and "runtime.precision" not in settings
    for name in ("train_loss", "distance_to_optimum"):
        if name in expected:
            assert found[name] == pytest.approx(expected[name], rel=1e-2 if is_same else 0.5)


@pytest.mark.parametrize("name", NAMES)
def test_a_replayed_step_is_the_plain_one(name, tiny_run, capsys):
    run = make_run(name, tiny_run, device="cuda")
    runner.prepare_torch(run)
    ours, plain = build(run, compile=True), build(run)
    assert_steps_alike(ours, plain, *(10, 2) if "graph" in run.settings() else (2, 1))
    if name in FORWARD:
        assert_measures_alike(ours, plain)
    assert "unlocked" not in capsys.readouterr().err


@pytest.mark.parametrize("compile", [False, True])
@pytest.mark.parametrize("name", ["released", "allreduce", "random guess"])
def test_a_paused_run_goes_on_with_the_same_bits(name, compile, tiny_run, tmp_path):
    run = make_run(name, tiny_run, device="cuda", compile=compile)
    assert_survives_stops(run, load(run), tmp_path, stops=1)


def test_a_checkpoint_that_was_written_beside_the_training_is_whole(tiny_run, tmp_path):
    run = make_run("released", tiny_run, device="cuda", checkpoint_minutes=0)
    with pytest.raises(Interrupted):
        train_here(run, tmp_path / "stopped", load(run), StopAfter(5))
    saved = sorted(checkpoints.list_saved(integrity.folder_of(tmp_path / "stopped", run)), key=lambda one: one.rank)
    assert len(saved) == 2
    saved[-1].path.unlink()  # that of the stop
    resumed, whole = (train_here(run, tmp_path / place, load(run)) for place in ("stopped", "whole"))
    assert resumed.summary["provenance"]["resumed"] == 1
    assert_same_record(resumed, whole)


def test_a_run_moves_from_the_gpu_to_the_cpu(tiny_run, tmp_path):
    on_gpu, on_cpu = (
        make_run("baseline", tiny_run, device=device, compile=device == "cuda") for device in ("cuda", "cpu")
    )
    with pytest.raises(Interrupted):
        train_here(on_gpu, tmp_path / "moved", load(on_gpu), StopAfter(5))
    moved, stayed = (train_here(on_cpu, tmp_path / place, load(on_cpu)).summary for place in ("moved", "stayed"))
    assert [leg["device"] == "cpu" for leg in moved["provenance"]["legs"]] == [False, True]
    assert moved["metrics"]["test_loss"] == pytest.approx(stayed["metrics"]["test_loss"], rel=1e-3)


def test_prefetched_files_reach_the_gpu(tmp_path):
    files = [str(tmp_path / f"{number}.jpg") for number in range(8)]
    for number, file in enumerate(files):
        Image.fromarray(np.random.default_rng(number).integers(256, size=(40, 50, 3), dtype=np.uint8)).save(file)
    labels = load(tiny()).train.labels[:8]
    on_cpu = StreamedSplit(tuple(files), labels, (0.5,) * 3, (0.25,) * 3, size=16)
    on_gpu = on_cpu.to("cuda")
    requests = [([0, 3, 5], 1), ([7, 1, 2], 2)]
    with on_gpu.prefetching(requests):
        for request in requests:
            for found, expected in zip(on_gpu.batch(*request), on_cpu.batch(*request), strict=True):
                assert found.is_cuda
                assert found.cpu().allclose(expected, atol=1e-6)

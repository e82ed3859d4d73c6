"""Tests the resources that jobs request, and the refusal of runs that need more than the machine has."""

from pathlib import Path
from typing import Any

import pytest

from scales import read_plan
from unlocked.errors import SettingError
from unlocked.planning import resources
from unlocked.planning.resources import estimate_job
from unlocked.training import runner


def test_a_job_asks_for_more_than_its_estimate(tiny_run: Any) -> None:
    """A job requests memory for its largest run and time for all its runs, both with a margin, and more on a retry."""
    runs = [tiny_run(), tiny_run(workers=64)]
    costs = [run.estimate() for run in runs]
    first = estimate_job(runs)
    second = estimate_job(runs, attempt=2)
    assert first.mem_mb > resources.MEMORY_MARGIN * max(cost.memory_mb for cost in costs)
    assert first.runtime * 60 > resources.TIME_MARGIN * sum(cost.seconds for cost in costs)
    assert (second.runtime, second.mem_mb > first.mem_mb) == (2 * first.runtime, True)


GB = 10**9
RESNET = {"data.name": "fashion_mnist", "model.name": "resnet18", "optim.batch_size": 128}
EXCESS: list[tuple[dict[str, Any], str]] = [
    ({"runtime.threads": 5}, "4 cores"),
    ({"data.size": 4096}, "GB of memory, this machine has 8 GB"),
    ({"model.name": "resnet18", "model.width": 64}, "B of memory"),
    ({"workers": 100_000, "optim.epochs": 600}, "B of memory"),
    ({"workers": 100_000, "optim.epochs": 600, "method": "baseline", "graph": "complete"}, "B of memory"),
    ({"engine": "processes", "workers": 100}, "B of memory"),
    ({"optim.epochs": 1e6}, "of memory"),
    ({"rate": 1e6}, "of memory"),
    (RESNET | {"optim.epochs": 10_000}, "more than 30 days"),
    (RESNET | {"optim.epochs": 500, "evaluation.points": 100_000}, "more than 30 days"),
    (RESNET | {"evaluation.recalibration_batches": 100_000, "evaluation.points": 20}, "more than 30 days"),
]


@pytest.fixture
def small_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a machine with 8 GB of memory and 4 cores."""
    monkeypatch.setattr(resources, "measure_main_memory", lambda: 8 * GB)
    monkeypatch.setattr("os.cpu_count", lambda: 4)


@pytest.mark.usefixtures("small_machine")
@pytest.mark.parametrize(("settings", "says"), EXCESS, ids=str)
def test_what_a_machine_does_not_have_is_refused_before_it_starts(
    tiny_run: Any, results: Path, settings: dict[str, Any], says: str
) -> None:
    """The one-line error has the estimate and the option that starts the run anyway; nothing is written."""
    run = tiny_run(settings)
    with pytest.raises(SettingError) as caught:
        runner.train([tiny_run(), run], results)
    assert "\n" not in str(caught.value)
    assert says in str(caught.value)
    assert "--runtime force=true" in str(caught.value)
    assert not results.exists()
    runner.check_machine(tiny_run({**settings, "runtime.force": True}))


def test_bfloat16_needs_units_for_it(tiny_run: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On processors without bfloat16 units a gradient takes about ten times as long, so bfloat16 has to be forced."""
    run = tiny_run({"runtime.precision": "bfloat16"})
    flags = tmp_path / "cpuinfo"
    monkeypatch.setattr(resources, "CPU", flags)
    flags.write_text("flags : avx2 avx512f avx512_vnni\n")
    with pytest.raises(SettingError, match=r"runtime.precision = 'bfloat16': .* use float32, or --runtime force=true"):
        runner.check_machine(run)
    runner.check_machine(tiny_run({"runtime.precision": "bfloat16", "runtime.force": True}))
    flags.write_text("flags : avx512_bf16 avx512f\n")
    runner.check_machine(run)


@pytest.mark.usefixtures("small_machine")
def test_what_a_machine_has_is_not_refused(tiny_run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A small machine accepts all runs of the scales quick and photographs.

    If a launcher started the processes of a run, only the memory of this process counts.
    """
    for scale in ("quick", "photographs"):
        for run in read_plan(scale).runs.values():
            runner.check_machine(run)
    run = tiny_run({"engine": "processes", "workers": 100})
    monkeypatch.setattr(runner.launcher, "set_rank_variables", lambda: object())
    runner.check_machine(run)


def test_the_memory_of_a_job_is_its_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The usable memory is the smallest of the machine's memory and the limits of a container or scheduler.

    The value `max` means that there is no limit.
    """
    limits = [tmp_path / "max", tmp_path / "bytes", tmp_path / "missing"]
    limits[0].write_text("max\n")
    monkeypatch.setattr(resources, "LIMITS", limits)
    whole = resources.measure_main_memory()
    assert whole > 0
    limits[1].write_text(f"{whole // 2}\n")
    assert resources.measure_main_memory() == whole // 2


@pytest.mark.parametrize(
    ("runtime", "processes", "asked"),
    [
        ({}, False, (1, 0, 1, 0)),
        ({"runtime.threads": 4, "runtime.device": "cuda:1"}, False, (4, 1, 1, 1)),
        ({"runtime.threads": 2}, True, (16, 0, 8, 0)),
        ({"runtime.device": "cuda"}, True, (8, 1, 8, 8)),
    ],
)
def test_cores_and_gpus(tiny_run: Any, runtime: dict[str, Any], processes: bool, asked: tuple[int, ...]) -> None:
    """A job requests a core per thread of each process, and GPUs if one of its runs uses them."""
    other = {"engine": "processes", "workers": 8} if processes else {}
    job = estimate_job([tiny_run({**runtime, **other})])
    assert (job.threads, job.gpu, job.tasks, job.task_gpus) == asked
    assert not processes or job.mem_mb > estimate_job([tiny_run(workers=8)]).mem_mb


def test_the_estimate_covers_the_decoding_of_images(tiny_run: Any) -> None:
    """An epoch of ImageNet's JPEGs takes one core two hours, which threads share. Images in memory take no time."""

    def hours(name: str, threads: int) -> float:
        settings = {"data.name": name, "model.name": "conv", "optim.batch_size": 128, "runtime.device": "cuda"}
        return tiny_run(settings | {"runtime.threads": threads}).estimate().seconds / 3600

    assert 2 < hours("imagenet", 1) < 3
    assert hours("imagenet", 8) < hours("imagenet", 1) / 6
    assert hours("imagenet32", 8) == hours("imagenet32", 1) < 0.1

"""Lists a small run of every kind for the tests on GPUs, and tests what is said about GPUs that torch cannot use."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.planning import gpus
from unlocked.training import runner
from unlocked.workflow import doctor

SECOND = {"runtime.device": "cuda:1"}
FEW = {"data.train_limit": 32, "data.test_limit": 16, "evaluation.points": 2, "evaluation.recalibration_batches": 1}
RESNET = {"model.name": "resnet18", "model.width": 0.05}  # 3, 6, 13 and 26 channels: few weights are aligned
PROCESSES = {"engine": "processes", "workers": 2, "graph": "complete"}
ACID = [
    FEW | RESNET | {"method": "acid", "evaluation.points": 1, "evaluation.workers": "never"},
    FEW | {"method": "baseline", "runtime.execution": "batched", "gradient_read": "start", "optim.clip": 1.0},
    FEW | {"method": "allreduce", "model.name": "conv", "data.augmentation": "crop_flip"},
]
LONG_ACID = [
    FEW | {"method": "acid", "model.name": "conv", "runtime.execution": "batched", "evaluation.disagreement": 8},
    FEW
    | RESNET
    | {"method": "acid", "evaluation.disagreement": 8, "batch_norm": "average", "init": "mean_of_independent"},
    FEW | RESNET | {"method": "allreduce", "runtime.precision": "bfloat16"},
    *(FEW | RESNET | PROCESSES | {"optim.epochs": 4} | {"method": method} for method in ("acid", "baseline")),
    FEW | RESNET | {"engine": "processes", "workers": 2, "method": "allreduce", "optim.epochs": 4},
]
SMALL = {"model.name": "resnet18_2", "data.train_limit": 32, "data.test_limit": 8, "measure.batches": 1}
BRIEF = SMALL | {"evaluation.points": 1, "measure.batches": 0}
FORWARD = [
    BRIEF | {"target": "global", "guess": "global"},
    BRIEF | {"target": "global", "guess": "frozen"},
    BRIEF | {"target": "local", "guess": "local"},
    BRIEF | {"target": "global", "guess": "random", "space": "weight"},
    BRIEF | {"target": "local", "guess": "random"},
    BRIEF | {"target": "global", "guess": "ntk"},
]
LONG_FORWARD = [
    SMALL | {"guess": "local", "space": "weight", "averaged": False},
    SMALL | {"guess": "random", "mode": "forward_mode", "distribution": "rademacher"},
    SMALL | {"guess": "local", "runtime.precision": "bfloat16", "test_statistics": "recalibrate"},
]


def cases(paper, quick, long):
    marked = [*((settings, ()) for settings in quick), *((settings, pytest.mark.long) for settings in long)]
    return [
        pytest.param(paper, settings, marks=marks, id=PAPERS[paper].kind_of(settings).__name__)
        for settings, marks in marked
    ]


CASES = [*cases("acid", ACID, LONG_ACID), *cases("forward_gradient", FORWARD, LONG_FORWARD)]


def test_every_kind_of_run_has_a_case():
    assert {case.id for case in CASES} == {kind.__name__ for paper in PAPERS.values() for kind in paper.kinds}


def describe_two_gpus(monkeypatch):
    """Let torch report two cards of 40 GB, on which nothing can be computed."""
    monkeypatch.setattr("torch.cuda.is_available", lambda: True)
    monkeypatch.setattr("torch.cuda.device_count", lambda: 2)
    monkeypatch.setattr("torch.cuda.get_device_capability", lambda _: (8, 0))
    monkeypatch.setattr("torch.cuda.get_device_properties", lambda _: SimpleNamespace(name="A100", total_memory=4e10))


def said_by_doctor():
    return next(str(one) for one in doctor.examine(Path("data"), Path("results")) if one.topic == "gpu")


def test_an_old_driver(tiny_run, monkeypatch):
    """Its GPUs are counted, but CUDA does not start."""
    monkeypatch.setattr("torch.cuda.is_available", lambda: False)
    monkeypatch.setattr("torch.cuda.device_count", lambda: 1)
    monkeypatch.setattr("torch.version.cuda", "13.0")
    assert said_by_doctor().startswith("! gpu")
    assert "needs driver 580 or newer" in said_by_doctor()
    with pytest.raises(SettingError, match=r"0 usable GPUs: .*needs driver 580 or newer"):
        runner.check_machine(tiny_run({"runtime.device": "cuda"}))


@pytest.fixture
def old_gpus(monkeypatch):
    """Describe two V100, and the kernels of torch for CUDA 13."""
    describe_two_gpus(monkeypatch)
    monkeypatch.setattr("torch.cuda.get_device_capability", [(7, 0), (7, 0)].__getitem__)
    monkeypatch.setattr("torch.cuda.get_arch_list", lambda: ["sm_75", "sm_80", "sm_90", "sm_120", "compute_120"])
    return monkeypatch


@pytest.mark.parametrize(
    ("capability", "works"), [((6, 1), False), ((7, 5), True), ((8, 9), True), ((10, 0), False), ((13, 0), True)]
)
def test_which_gpus_have_kernels(old_gpus, capability, works):
    old_gpus.setattr("torch.cuda.get_device_capability", lambda _: capability)
    assert (not gpus.explain_missing_kernels(0)) == works


def test_only_the_chosen_gpu_counts(old_gpus, tiny_run):
    old_gpus.setattr("torch.cuda.get_device_capability", [(7, 0), (8, 0)].__getitem__)
    runner.check_machine(tiny_run(SECOND | {"runtime.precision": "bfloat16"}))
    with pytest.raises(SettingError, match=r"GPU 0 has compute capability 7\.0, this torch has kernels for 7\.5, 8\.0"):
        runner.check_machine(tiny_run({"runtime.device": "cuda"}))
    old_gpus.setattr("torch.cuda.get_device_capability", [(8, 0), (7, 5)].__getitem__)
    with pytest.raises(SettingError, match="use float32"):
        runner.check_machine(tiny_run(SECOND | {"runtime.precision": "bfloat16"}))


@pytest.mark.usefixtures("old_gpus")
def test_doctor_names_the_gpu_that_does_not_work():
    assert "GPU 0 has compute capability 7.0" in said_by_doctor()


@pytest.mark.parametrize(("workers", "device", "gives"), [(2, "cuda", None), (4, "cuda", 2), (2, "cuda:1", 1)])
def test_nccl_needs_a_gpu_for_each_worker(tiny_run, workers, device, gives, monkeypatch):
    settings = {"engine": "processes", "method": "allreduce", "runtime.backend": "nccl", "runtime.force": True}
    run = tiny_run(settings | {"workers": workers, "runtime.device": device})
    describe_two_gpus(monkeypatch)
    if gives is None:
        runner.check_machine(run)
    else:
        with pytest.raises(SettingError, match=f"gives them {gives}: use gloo"):
            runner.check_machine(run)

"""Tests runs of the scale `paper` on the null GPU, at their full size."""

import pytest

from null_gpu.cases import CASES, COVERED, SETUPS
from null_gpu.trainings import change, find_published, list_published, pause_and_finish, shorten, take_steps
from unlocked.errors import SettingError
from unlocked.papers.run import PROCESS_MB

RING = {"method": "acid", "graph": "ring", "workers": 64, "dynamics": "released", "model.width": 1.0}
PLAIN = [(name, setup, False) for name in CASES for setup in ("sm_75 float32", "sm_90 bfloat16")]
COMPILED = [(name, setup, True) for name, (_, setup) in CASES.items() if setup]


def test_the_cases_cover_the_sheets():
    chosen = [find_published(settings) for settings, _ in CASES.values()]
    assert {*map(type, chosen)} == {*map(type, list_published())}
    for key in COVERED:
        assert {run.get(key) for run in chosen} == {run.get(key) for run in list_published()}, key


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("name", "setup", "is_compiled"), [*PLAIN, *COMPILED])
def test_a_run_steps_evaluates_pauses_and_resumes_in_its_memory(name, setup, is_compiled, on_new_gpu, results):
    """In a new process, as an earlier run's small tensors can hold on to its large blocks."""
    run = shorten(find_published(CASES[name][0]))
    run = change(run, runtime=SETUPS[setup] | ({"compile": is_compiled} if run.processes == 1 else {}))
    outcome = on_new_gpu(pause_and_finish, run, results)
    assert (outcome["summary"]["status"], outcome["faults"]) == ("completed", 0)
    steps = [leg["step"] for leg in outcome["summary"]["provenance"]["legs"]]
    assert steps == ["fused and replayed" if is_compiled else "plain"] * 2, outcome["said"]
    assert not outcome["warnings"]
    if run.processes == 1:  # the peak depends on the order in which steps and evaluations reserve their blocks
        reserved = max(outcome["reserved_mb"], on_new_gpu(take_steps, run)["reserved_mb"])
        assert 1 <= (run.estimate().memory_mb - PROCESS_MB) / reserved <= 1.3


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("data", "card", "precision"), [("cifar10", "75:15000", "float32"), ("imagenet", "90:81000", "bfloat16")]
)
def test_the_compiled_ring_of_64_fits_its_card(data, card, precision, on_new_gpu):
    run = change(find_published(RING | {"data.name": data}), runtime={"device": "cuda", "precision": precision})
    outcome = on_new_gpu(take_steps, run, cards=card)
    assert (outcome["step"], outcome["waits"]) == ("fused and replayed", 0)
    assert 1 <= outcome["estimated_mb"] / outcome["reserved_mb"] <= 1.3


def test_what_cannot_fit_is_refused_before_compiling(on_gpu):
    run = change(find_published(RING | {"data.name": "imagenet"}), runtime={"device": "cuda:1"})
    with pytest.raises(SettingError, match="of GPU memory"):
        on_gpu(take_steps, run)

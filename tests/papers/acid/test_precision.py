"""Tests the setting `precision`, which a call gives to the runs of both papers."""

import pytest

from unlocked.workflow.setup import read_setup


def test_a_call_plans_both_papers_in_bfloat16_backward(results, tmp_path):
    plan = read_setup({"precision": "bfloat16_backward", "results": str(results), "figures": str(tmp_path)}).plan
    runs = [*plan.possible_runs.values()]
    assert {(run.paper, run.runtime.precision) for run in runs} == {
        ("acid", "bfloat16_backward"),
        ("forward_gradient", "bfloat16_backward"),
    }


@pytest.mark.parametrize("method", ["acid", "allreduce"])
def test_bfloat16_backward_rounds_a_training_only_a_little(method, tiny_run, trained):
    exact, rounded = (
        trained(tiny_run({"method": method, "runtime.precision": precision, "runtime.force": True})).row()["test_loss"]
        for precision in ("float32", "bfloat16_backward")
    )
    assert 1e-7 < abs(rounded / exact - 1) < 0.02

"""Tests what records, estimates and the workflow make of GPUs. None of them is real."""

import pytest

from planning.test_gpus import describe_two_gpus
from scales import run_from
from unlocked.errors import SettingError
from unlocked.planning import resources
from unlocked.planning.plan import Plan
from unlocked.report import runs_table
from unlocked.report.runs_table import read_runs
from unlocked.report.sources import Sources
from unlocked.training import runner
from unlocked.training.cards import SLOTS, claim_card

ON_GPU = {"runtime.device": "cuda"}


def test_the_table_names_the_gpu(tiny_run, results, tmp_path, monkeypatch):
    monkeypatch.setattr("unlocked.store.provenance.name_device", lambda _: "A100")
    runner.train([tiny_run()], results)
    table = runs_table.write(Sources(Plan("quick", only=[]), results, tmp_path), tmp_path / "mine.csv")
    assert read_runs(table)["device"].tolist() == ["A100"]


def test_memory_is_checked_where_the_workers_are(monkeypatch):
    """The card has 40 GB, and a worker's vectors take 134 MB."""
    monkeypatch.setattr(resources, "measure_main_memory", lambda: 4 * 10**9)
    describe_two_gpus(monkeypatch)
    for fitting in ({"workers": 64}, {"workers": 512, "method": "allreduce"}):
        runner.check_machine(run_from({"paper": "acid", **fitting, **ON_GPU}))
    with pytest.raises(SettingError, match="of GPU memory"):
        runner.check_machine(run_from({"paper": "acid", "workers": 512, **ON_GPU}))


def test_trainings_at_the_same_time_take_different_cards(tiny_run, tmp_path, monkeypatch):
    monkeypatch.setenv(SLOTS, str(tmp_path))
    runs = [tiny_run(ON_GPU), tiny_run({"runtime.device": "cuda:0"})]
    describe_two_gpus(monkeypatch)
    with claim_card(runs) as first:
        with claim_card(runs) as second, claim_card(runs) as third:
            pass
        with claim_card(runs) as later:
            assert [own[0].device for own in (first, second, third, later)] == ["cuda:0", "cuda:1"] * 2
    assert second[1].device == "cuda:0"

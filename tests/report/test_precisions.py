"""Tests that runs in bfloat16 count for their cells, and that what is unusual about a training stands with it."""

import math

import pytest

from scales import read_plan
from unlocked.planning.plan import Plan
from unlocked.report import build, runs_table
from unlocked.report.accuracies import list_trainings
from unlocked.report.cells import list_cells
from unlocked.report.overview import list_training_points
from unlocked.report.ring_setups import list_ring_setups
from unlocked.report.sources import FIGURES, Sources
from unlocked.store.catalogue import Catalogue
from unlocked.store.remarks import find_remark
from unlocked.training import runner

HEADLINES = {"93.08": 93.29, "91.90": 92.39, "92.8": 93.9, "92.0": 92.17, "94.5": 94.65}
CELL = "acid_table_4 method=acid graph=ring workers=4"


@pytest.fixture(scope="module")
def shipped(tmp_path_factory):
    return Sources(read_plan("paper"), tmp_path_factory.mktemp("none"), FIGURES / "partial")


def test_the_headlines_are_judged_without_asking_for_their_precision(shipped):
    trainings = {one.cell.value: one for one in sorted(list_trainings(shipped), key=lambda one: one.precision)}
    assert {value: trainings[value].percent for value in HEADLINES} == pytest.approx(HEADLINES)
    assert sorted(value for value, one in trainings.items() if one.verdict == "missed") == ["78.5", "92.8"]
    assert sum(one.verdict == "met" for one in trainings.values()) == 7
    assert all(math.isnan(trainings[value].record.seconds) for value in HEADLINES)


def test_a_seed_in_two_precisions_is_listed_twice_and_counts_once(shipped):
    trainings = [one for one in list_trainings(shipped) if (one.cell.value, one.record.run.seed) == ("92.8", 0)]
    assert {one.precision: one.is_shown for one in trainings} == {"": True, "bfloat16": False}
    points = list_training_points(trainings)
    assert points["ours"].dropna().tolist() == ["94.0"]
    assert points["run"].nunique() == 1
    assert next(list_ring_setups(shipped)).accuracies["all-reduce"] == "94.0"


def test_cells_and_captions_say_how_they_were_trained(shipped):
    [row] = list_cells(shipped, "acid_table_4 published=93.08")
    assert row["ours"] == pytest.approx(93.29)
    context = build.gather_context(shipped.plan.items["acid_table_4"], shipped)
    for text in (*row["conditions"], context.caption):
        assert all(word in text for word in ("bfloat16", "compiled", "3.12", "2.11", "weights"))
    assert not any(character.isdigit() for character in context.facts["Cost"])
    assert "precision=bfloat16" in list_cells(shipped, "acid_table_4 published=93.08 seed=0")[0]["command"]


def test_restored_durations_enter_no_estimate(tmp_path):
    plan = Plan("paper", runtime={"device": "cuda", "precision": "bfloat16"}, only=["acid_table_4"])
    name = next(iter(plan.runs))
    before = Catalogue(plan, tmp_path).estimate_seconds(name)
    runs_table.restore(Sources(plan, tmp_path, tmp_path), FIGURES / "partial" / "paper" / "runs-019.zip")
    after = Catalogue(plan, tmp_path)
    assert len(after.recorded) == 3
    assert after.estimate_seconds(name) == before


def test_a_remark_is_not_about_another_training_of_the_run(shipped):
    summary = next(one for one in list_trainings(shipped) if one.cell.value == "93.08").record.summary
    assert find_remark(summary).text
    assert not find_remark(summary | {"durations": {"wall_seconds": 240.0}}).text


def test_float32_takes_the_place_of_a_lower_precision(tmp_path):
    sheet = tmp_path / "mine.csv"
    sheet.write_text(f"cells,seeds,data.name,model.name,optim.epochs,optim.batch_size\n{CELL},0,digits,mlp,1,64\n")

    def plan(**runtime):
        return Plan(str(sheet), runtime={"wandb": "disabled", "force": True, **runtime}, only=["acid_table_4"])

    def show(**runtime):
        return list_cells(Sources(plan(**runtime), tmp_path, tmp_path), CELL)[0]

    runner.train([*plan(precision="bfloat16").runs.values()], tmp_path)
    assert (show()["runs"], show()["conditions"]) == (1, ["in bfloat16"])
    assert show(precision="float32")["runs"] == 0
    runner.train([*plan().runs.values()], tmp_path)
    assert (show()["runs"], show()["conditions"]) == (1, [])
    assert len(list_trainings(Sources(plan(), tmp_path, tmp_path))) == 2

"""Tests the plans of the numbered tables and figures of A²CiD², also from the files of earlier releases."""

import functools

import pytest

from scales import read_plan
from unlocked.papers.acid.cluster import CLUSTER
from unlocked.planning import config
from unlocked.planning.plan import Plan
from unlocked.planning.sheet import SCALES
from unlocked.report.runs_table import read_runs
from unlocked.report.sources import FIGURES
from unlocked.settings import flatten

NUMBERED = [*(f"acid_figure_{k}" for k in range(1, 8)), *(f"acid_table_{k}" for k in range(1, 7))]
EVERY_RUN = {
    "optim.lr": 0.1,
    "optim.momentum": 0.9,
    "optim.weight_decay": 5e-4,
    "optim.batch_size": 128,
    "optim.schedule": "large_batch",
    "data.partition": "iid",
    "model.width": 1.0,
    "clock.law": "gamma",
    "clock.variation": 0.1,
    "clock.bandwidth": 100e9 / 8,
}
BY_DATA = {  # network, epochs, epochs at which the rate falls, runs
    "cifar10": ("resnet18", 300, [150, 225], 3),
    "imagenet": ("resnet50", 90, [30, 60, 80], 1),
}


@functools.cache
def plan_of(scale):
    return Plan(scale, only=NUMBERED)


def test_the_papers_items_come_first_and_only_they_have_numbers():
    entries = config.read_yaml(config.CONFIGS / "acid" / "items.yaml")
    labels = {f"acid_{name}": entry["label"] for name, entry in entries.items() if "label" in entry}
    assert list(labels) == [f"acid_{name}" for name in entries][:13] == NUMBERED
    assert all(name == "acid_" + label.lower().replace(" ", "_") for name, label in labels.items())


def test_every_published_accuracy_has_its_runs_at_the_papers_scale():
    plan = plan_of("paper")
    cells = [cell for name in NUMBERED for cell in plan.item(name).cells if cell.metric == "accuracy"]
    assert len(cells) == 30 + 18 + 1
    for cell in cells:
        network, epochs, steps, seeds = BY_DATA[cell.settings["data.name"]]
        runs = [plan.runs[name] for name in cell.runs]
        assert [run.seed for run in runs] == list(range(seeds)), cell
        wanted = {**EVERY_RUN, **cell.settings, "model.name": network, "optim.epochs": epochs}
        wanted["pairing"] = None if cell.settings["method"] == "allreduce" else "availability"
        for run in runs:
            settings = flatten(run.identity())
            assert {key: settings.get(key) for key in wanted} == wanted
            assert [epochs * fraction for fraction in run.optim.milestones] == pytest.approx(steps, abs=1e-3)


def test_the_papers_figures_show_the_runs_of_its_tables():
    """Only the rate 2 of figure 3 and the exponential graph of table 6 need more."""
    plan = plan_of("paper")
    of_tables = {*plan.item("acid_table_4").runs, *plan.item("acid_table_5").runs}
    others = [plan.runs[run] for name in NUMBERED for run in plan.item(name).runs if run not in of_tables]
    assert [(run.data.name, run.graph, run.rate, run.workers) for run in others] == [
        *[("cifar10", "complete", 2, 64)] * 3,
        *[("imagenet", "exponential", 1, 64)] * 2,
    ]
    assert all(cell.runs for cell in plan.item("acid_table_6").cells)
    assert plan.item("acid_table_3").runs == ()
    assert {plan.runs[run].clock for run in plan.item("acid_table_4").runs} == {CLUSTER}


@pytest.mark.parametrize("scale", SCALES)
def test_captions_begin_with_whether_the_setting_is_the_papers(scale):
    plan = plan_of(scale)
    for item in (plan.item(name) for name in NUMBERED if plan.item(name).runs):
        assert plan.caption(item).startswith("In the paper's" if scale == "paper" else "Not the paper's"), item.name


def test_the_narrow_cells_differ_from_the_papers_in_width_and_pixels_alone():
    def list_settings(scale):
        plan = plan_of(scale)
        cells = (cell for name in ("acid_table_4", "acid_figure_3") for cell in plan.item(name).experiments)
        return [flatten(plan.possible_runs[cell.possible[0]].identity()) for cell in cells]

    for ours, theirs in zip(list_settings("photographs"), list_settings("paper"), strict=True):
        changed = {key for key in ours | theirs if ours.get(key) != theirs.get(key)}
        assert changed == {"model.width", "data.size", "seed", "scale"}
    plan = plan_of("photographs")
    assert "ours is CIFAR-10 (8×8), ResNet-18 at width 1/8, 300 epochs;" in plan.caption(plan.item("acid_table_4"))


def test_the_papers_items_are_shipped_with_their_runs():
    scale = "photographs"
    plan = plan_of(scale)
    shipped = {*read_runs(FIGURES / scale / "runs.csv").index}
    for item in map(plan.item, NUMBERED):
        assert shipped.issuperset(item.runs), item.name
        assert f'"title": "{item.title}"' in item.stem(FIGURES, scale).with_suffix(".json").read_text(encoding="utf-8")


def test_the_papers_cells_gossip_as_released_unless_that_is_turned_off():
    def list_behaviours(plan, item):
        runs = (plan.runs[name] for name in plan.items[item].runs)
        return {
            (run.gradient_read, run.fixed_count, run.in_turn, run.init) for run in runs if run.method != "allreduce"
        }

    off = ["gradient_read=event", "fixed_count=false", "in_turn=false", "init=common", "dynamics=exact"]
    plain = {("event", False, False, "common")}
    assert list_behaviours(read_plan("paper"), "acid_table_4") == {("stored", True, True, "mean_of_independent")}
    assert (
        list_behaviours(Plan("paper", [f"acid.training.{text}" for text in off], only=["acid_table_4"]), "acid_table_4")
        == plain
    )

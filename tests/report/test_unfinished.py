"""Tests what the catalogue, tables, figures, the page and W&B make of unfinished runs, here and shipped."""

import json
import shutil
from dataclasses import replace

import pandas as pd
import pytest

from comparison import of_other_code
from unlocked import cli
from unlocked.planning import shipped_files
from unlocked.planning.plan import Plan
from unlocked.planning.selection import select_cells
from unlocked.report import build, cells, gallery, runs_table
from unlocked.report.sources import FIGURES, Sources
from unlocked.store.archive import read_lines
from unlocked.store.catalogue import Catalogue
from unlocked.training import runner
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup

SMALL = ["seeds=[0,1]", "acid.training.workers=4", "acid.training.optim.epochs=4"]
SMALL += ["acid.training.data.train_limit=128", "acid.training.evaluation.points=4"]
ITEMS = ["acid_table_4", "acid_figure_4", "acid_agreement"]
RING = "acid_table_4 graph=ring workers=4"


@pytest.fixture(scope="module")
def plan():
    return Plan("quick", SMALL, {"wandb": "disabled"}, ITEMS)


@pytest.fixture(scope="module")
def runs(plan):
    """The baseline's two seeds, then those of A²CiD²."""
    return [plan.runs[name] for one in select_cells(plan, RING) for name in one.runs]


def train(run, results, until=None):
    runner.train([replace(run, runtime=replace(run.runtime, until=until))], results)


@pytest.fixture
def sources(plan, runs, results, tmp_path):
    for run, until in zip(runs, (None, 1, 3), strict=False):
        train(run, results, until)
    return Sources(plan, results, tmp_path / "figures")


def draw(sources, name):
    item = sources.plan.item(name)
    context = build.gather_context(item, sources)
    return build.draw_item(item, context), context


def test_the_catalogue_knows_each_state(sources, runs, plan):
    entries = [sources.catalogue.look_up(run.id) for run in runs]
    assert [entry.state for entry in entries] == ["finished", "unfinished", "unfinished", "missing"]
    assert all(entry.place.exists() for entry in entries[:3])
    of_other_code(entries[0].place)
    assert Catalogue(plan, sources.results).look_up(runs[0].id).state == "stale"
    train(runs[0], sources.results, 1)
    assert replace(sources).frames.runs.empty  # the stale value is not shown for the new training


@pytest.mark.parametrize("is_shipped", [False, True])
def test_unfinished_runs_are_shown_and_count_nowhere(sources, runs, is_shipped):
    accuracy = 100 * sources.records[0].summary["metrics"]["test_accuracy"]
    if is_shipped:
        runs_table.write(sources, sources.catalogue.table)
        shutil.rmtree(sources.results)
        sources = replace(sources)
    baseline, acid = cells.list_cells(sources, RING)
    assert (baseline["ours"], baseline["runs"], baseline["unfinished"]) == (accuracy, 1, "epoch 1 of 4")
    assert (acid["ours"], acid["runs"], acid["unfinished"]) == (None, 0, "epoch 3 of 4")
    assert "another seed at epoch 1 of 4" in cells.format_cells(sources, [baseline, acid], RING)
    table, context = draw(sources, "acid_table_4")
    assert [row[1] for row in table.rows[-2:]] == [f"{accuracy:.1f}", "epoch 3 of 4"]
    assert "Unfinished, and in no mean or final value: 2 runs" in context.caption
    assert draw(sources, "acid_agreement")[0].numbers["runs"].sum() == 1
    lines = draw(sources, "acid_figure_4")[0].canvas.axes[0].lines
    ends = {line.get_label().partition("unfinished: ")[2]: max(line.get_xdata()) for line in lines}
    assert ends == {"": 4, "seed 1 at epoch 1 of 4)": 1, "seed 0 at epoch 3 of 4)": 3}
    assert [*sources.gather([*sources.plan.runs])[0].runs.index] == [runs[0].id]  # what verdicts read


@pytest.mark.parametrize(("name", "method"), [("figure_3", "allreduce"), ("figure_5", "acid")])
def test_a_figure_is_drawn_from_a_run_that_paused_before_its_first_evaluation(results, tmp_path, name, method):
    """One of the panels has nothing that a logarithmic axis could show."""
    plan = Plan("quick", SMALL, {"wandb": "disabled"}, [f"acid_{name}"])
    (item,) = plan.items.values()
    train(next(run for run in plan.runs.values() if run["method"] == method), results, until=0.5)
    assert len(build.build(item, plan, results, tmp_path)) == len(item.suffixes)


def test_unfinished_runs_come_first_and_cost_what_is_left(sources, runs):
    settings = {"set": SMALL, "results": str(sources.results)}
    seconds = choose_work(read_setup(settings | {"hours": 1})).runs
    assert {*list(seconds)[:2]} == {runs[1].id, runs[2].id}
    assert seconds[runs[2].id] - 0.5 == pytest.approx((seconds[runs[3].id] - 0.5) / 4)
    assert [*choose_work(read_setup(settings | {"until": 2, "cells": RING})).runs] == [runs[1].id, runs[3].id]


@pytest.mark.parametrize(("seeds", "cores", "threads"), [("0", 4, 4), ("0,1", 5, 2), ("0,1", 3, 1), ("0", 1, 1)])
def test_long_runs_get_idle_cores(seeds, cores, threads):
    setup = read_setup({"scale": "paper", "cells": f"acid published=93.08 seed={seeds}"})
    assert choose_work(setup, at_once=cores, cores=cores).threads == threads


@pytest.mark.parametrize("name", ["acid_learning_rate", "acid_released_code"])
def test_an_item_that_waits_for_runs_says_so(sources, name):
    words = ["item", name, "--set", *SMALL, "--results", str(sources.results), "--figures", str(sources.figures)]
    assert cli.main(words) == 2
    assert cli.main([*words, "--pending"]) == 0
    (about,) = sources.figures.rglob("*.json")
    assert json.loads(about.read_text())["caption"].startswith("Not drawn yet: it waits for")


def test_shipping_adds_files_and_rewrites_no_archive(sources, runs, monkeypatch, tmp_path):
    monkeypatch.setattr(shipped_files, "PARTIAL", sources.figures)
    table = runs_table.write(sources, sources.catalogue.table)
    first = sources.catalogue.table.with_suffix(".zip").read_bytes()
    assert b"checkpoint" not in first
    train(runs[1], sources.results)
    for _ in range(2):
        runs_table.write(replace(sources), table)
    assert sources.catalogue.table.with_suffix(".zip").read_bytes() == first
    assert [[*dict(read_lines(path))] for path in replace(sources).catalogue.packs[1:]] == [[runs[1].id]]
    assert sorted(pd.read_csv(table)["status"]) == ["completed", "completed", "unfinished"]
    fresh = replace(sources, results=tmp_path / "fresh")
    assert [one.run_id for one in fresh.records] == [runs[0].id, runs[1].id]
    assert runs_table.restore(fresh).endswith("1 left out, unfinished and without a state")
    assert len(replace(fresh).catalogue.recorded) == 2


def test_training_a_cell_leaves_the_shipped_files_alone(results, monkeypatch):
    monkeypatch.chdir(FIGURES.parent)
    settings = {"scale": "photographs", "results": str(results), "data_root": str(results), "cells": "acid_table_5"}
    setup = read_setup(settings)
    assert setup.figures == results / "figures"
    drawn, other = map(setup.plan.item, ("acid_table_5", "acid_table_4"))
    build.build(drawn, setup.plan, results, setup.figures)
    for figures in (FIGURES, setup.figures):
        sources = Sources(setup.plan, results, figures)
        assert sources.find_stem(drawn).is_relative_to(results)
        assert sources.find_stem(other).is_relative_to(FIGURES)
        assert (FIGURES / f"{gallery.link_item(drawn, sources, '.')}.md").resolve().is_relative_to(results.resolve())

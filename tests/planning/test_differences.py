"""Tests that a label says what was trained: rows against their cells, and runs against the published experiments."""

import csv
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scales import read_plan, read_sheets
from unlocked import cli
from unlocked.errors import SettingError
from unlocked.planning import captions, config
from unlocked.planning.differences import list_differences
from unlocked.planning.plan import Plan
from unlocked.settings import flatten

RING = "acid_table_4 method=acid graph=ring workers=64"
LOCAL = "forward_gradient_table_3 data.name=cifar10 guess=local auxiliary=cnn space=weight"
# Another value for settings of each paper, and how a caption prints it; None: the row is refused.
CHANGES = {
    RING: {
        **dict.fromkeys([("method", "baseline"), ("graph", "star"), ("workers", 4), ("rate", 3)]),
        ("data.name", "cifar100"): "CIFAR-100",
        ("data.size", 12): "12×12",
        ("data.train_limit", 9000): "9000",
        ("data.test_limit", 777): "777",
        ("data.validation", 0.13): "13 %",
        ("data.partition", "dirichlet"): "dirichlet",
        ("data.augmentation", "none"): "augmentation none",
        ("model.name", "resnet50"): "ResNet-50",
        ("model.width", 0.25): "1/4",
        ("optim.epochs", 7): "7 epochs",
        ("optim.batch_size", 24): "24",
        ("optim.lr", 0.37): "0.37",
        ("optim.momentum", 0.37): "0.37",
        ("optim.weight_decay", 0.37): "0.37",
        ("optim.clip", "null"): "clipping none",
        ("optim.warmup_epochs", 17): "17",
        ("optim.milestones", "[0.37]"): "0.37",
        ("strength", 0.37): "0.37",
        ("fixed_count", "false"): "random number",
        ("in_turn", "false"): "at random",
        ("gradient_read", "event"): "theory",
        ("init", "common"): "one initialisation",
        ("dynamics", "exact"): "formula",
        ("batch_norm", "worker0"): "worker 0",
        ("schedule_count", "global"): "global",
        ("clock.slow_workers", 17): "17",
        ("clock.latency", 0.37): "time",
    },
    LOCAL: {
        **dict.fromkeys([("target", "local"), ("guess", "ntk"), ("space", "activity"), ("auxiliary", "mlp")]),
        **dict.fromkeys([("span", "true"), ("model.name", "resnet18_16")]),
        ("model.width", 0.5): "1/2",
        ("model.auxiliary_width", 3): "width 3",
        ("model.init", "default"): "default initialisation",
        ("model.stem", "original"): "original",
        ("optim.lr", 0.37): "0.37",
        ("optim.step_every", 17): "17",
        ("optim.schedule", "constant"): "constant",
        ("averaged", "false"): "per sample",
        ("per_block", "true"): "per block",
        ("mode", "finite_differences"): "finite_differences",
        ("test_statistics", "recalibrate"): "computed again",
    },
}


def write_sheet(folder, *rows):
    with (folder / "mine.csv").open("w") as file:
        writer = csv.DictWriter(file, {name: None for row in rows for name in row})
        writer.writeheader()
        writer.writerows(rows)
    return str(folder / "mine.csv")


def caption(folder, *rows):
    name = rows[0]["cells"].split()[0]
    plan = Plan(write_sheet(folder, *rows), only=[name])
    return plan.caption(plan.items[name])


@pytest.fixture(scope="module")
def papers_rows():
    acid, forward = read_sheets("paper")
    ring, local = acid[acid["remark"] == "published: 93.08"], forward[forward["cells"].str.startswith(LOCAL)]
    return {cells: {**rows.iloc[0], "cells": cells} for cells, rows in ((RING, ring), (LOCAL, local))}


def test_the_sheets_of_paper_are_the_published_experiments():
    plan = read_plan("paper")
    for item in (item for item in plan.items.values() if item.config.label):
        for cell in (cell for cell in item.experiments if cell.possible):
            settings = flatten(plan.possible_runs[cell.possible[0]].identity())
            assert not list_differences(item.paper, cell, settings), cell


def test_a_search_for_a_published_accuracy_finds_its_row():
    plan = read_plan("paper")
    remarks = [remark for sheet in read_sheets("paper") for remark in sheet["remark"]]
    for row, remark in zip(plan.scale.rows, remarks, strict=True):
        printed = {cell.value for cell in plan._find_cells(row) if cell.value and cell.metric == "accuracy"}
        words = {*remark.split()} - {"published:", "and"}
        if row.cells == ((row.paper, {}),):  # a row without cells says in words what it is for
            words = {word for word in words if word[0].isdigit()}
        assert words == printed


@pytest.mark.parametrize(
    ("cells", "change"), [(cells, change) for cells in CHANGES for change in CHANGES[cells]], ids=str
)
def test_a_changed_setting_is_refused_or_named(papers_rows, tmp_path, cells, change):
    row = papers_rows[cells] | dict([change])
    if (words := CHANGES[cells][change]) is None:
        with pytest.raises(SettingError, match=rf"row 2: {change[0]}.*studies"):
            caption(tmp_path, row)
    else:
        assert (text := caption(tmp_path, row)).startswith("Not the paper's setting")
        assert words in text
        assert words not in caption(tmp_path, papers_rows[cells])


@given(st.data())
def test_any_run_of_another_cell_differs(data):
    """Whichever setting of a row is taken from another row of the paper's sheet, the comparison finds just that."""
    plan = read_plan("paper")
    items = [item for item in plan.items.values() if item.config.label and any(cell.possible for cell in item.cells)]
    item = data.draw(st.sampled_from(items))
    others = [cell for other in items if other.paper == item.paper for cell in other.cells if cell.possible]
    cell, other = data.draw(st.sampled_from(item.cells)), data.draw(st.sampled_from(others))
    ours, theirs = (flatten(plan.possible_runs[one.possible[0]].identity()) for one in (cell, other))
    idle = ("evaluation.", "probes", "model.auxiliary_width", "data.augmentation")  # or spelled in two ways
    for name in (name for name in ours.keys() & theirs.keys() if not name.startswith(idle)):
        differences = list_differences(item.paper, cell, ours | {name: theirs[name]})
        assert (name in [one.setting for one in differences]) == (ours[name] != theirs[name])


def test_what_defines_a_cell_comes_from_it(tmp_path):
    rows = [{"cells": cells, "seeds": 0} for cells in ("acid_table_4 method=baseline graph=complete workers=8", LOCAL)]
    gossip, forward = Plan(write_sheet(tmp_path, *rows)).runs.values()
    assert (gossip.method, gossip.graph, gossip.workers) == ("baseline", "complete", 8)
    assert (forward.guess, forward.space, forward.auxiliary) == ("local", "weight", "cnn")


def test_a_row_cannot_stand_for_two_experiments(tmp_path):
    with pytest.raises(SettingError, match="exponential and ring"):
        caption(tmp_path, {"cells": "acid_table_4 method=acid workers=4", "seeds": 0})


def test_swapped_widths_are_named(tmp_path):
    cells = "forward_gradient_table_8 guess=global model.width="
    rows = [{"cells": cells + theirs, "seeds": 0, "model.width": ours} for ours, theirs in (("2", "0.5"), ("0.5", "2"))]
    assert "width 2 and 1/2 (paper: 1/2 and 2)" in caption(tmp_path, *rows)


def test_an_edit_of_the_papers_training_is_named(papers_rows, tmp_path, monkeypatch):
    assert caption(tmp_path, papers_rows[RING]).startswith("In the paper's setting")
    monkeypatch.setitem(config.read_training("acid"), "optim.epochs", 6)
    assert "6 epochs" in caption(tmp_path, papers_rows[RING])


def test_equal_gradients_are_stated_only_if_they_are_so(papers_rows, tmp_path):
    other = papers_rows[RING] | {"cells": RING.replace("64", "4"), "workers": 4}
    assert "same total number" in caption(tmp_path, papers_rows[RING], other)
    assert "from 780 to 116992 gradients" in caption(tmp_path, papers_rows[RING], other | {"optim.epochs": 2})


def test_a_single_run_is_held_against_the_nearest_experiment():
    plan = read_plan("paper")
    run = plan.runs[next(cell for cell in plan.items["acid_table_4"].cells if cell.value == "93.08").runs[0]]
    assert "93.08" in (text := captions.describe_run(run))
    assert not text.startswith("Not")
    assert "JPEG copies" in captions.describe_run(run, "JPEG copies")
    assert "0.37" in captions.describe_run(plan.change_run(run, {"optim.lr": 0.37}, "acid_table_4"))
    assert not captions.describe_run(plan.change_run(run, {"graph": "star"}, "acid_table_4"))


def test_a_single_cell_is_listed_with_all_settings_and_a_command_for_its_sheet(papers_rows, tmp_path, capsys):
    sheet = write_sheet(tmp_path, papers_rows[RING] | {"optim.lr": 0.37})
    assert cli.main(["cells", *RING.split(), "--scale", sheet]) == 0
    assert {"optim.epochs=300.0", "optim.lr=0.37", f"scale={sheet}"} <= {*capsys.readouterr().out.split()}
    assert cli.main(["cells", *RING.split(), "--scale", sheet, "--json"]) == 0
    assert "0.37" in json.loads(capsys.readouterr().out)[0]["differences"]

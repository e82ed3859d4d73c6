"""Tests the papers' printed cells: which runs they get, how they stand beside ours, and our agreement with them."""

from dataclasses import replace

import pandas as pd
import pytest

from scales import read_plan, read_sheets
from unlocked.items import latex
from unlocked.items.agreement import correlate_ranks, draw_agreement, measure_agreement
from unlocked.items.cell import TableCell, matches
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.planning import published
from unlocked.planning.plan import Plan
from unlocked.planning.sheet import SCALES
from unlocked.report.build import draw_item, make_context
from unlocked.settings import flatten

COUNTS = {"acid": (6, 7), "forward_gradient": (12, 9)}  # tables and figures
NUMBERED = {
    f"{paper}_{kind}_{number}": f"{kind.capitalize()} {number}"
    for paper, counts in COUNTS.items()
    for kind, count in zip(("table", "figure"), counts, strict=True)
    for number in range(1, count + 1)
}
TABLES = [f"forward_gradient_table_{number}" for number in range(2, 13)]


def context_with(plan, name, accuracy):
    """Return an item's context as if each of its runs had ended with `accuracy(run)`."""
    item = plan.item(name)
    runs = {name: plan.runs[name] for name in item.runs}
    rows = [flatten(run.identity()) | {"test_accuracy": accuracy(run), "diverged": False} for run in runs.values()]
    return make_context(item, plan, Frames(pd.DataFrame(rows, index=list(runs)), pd.DataFrame()))


@pytest.mark.parametrize("scale", SCALES)
def test_every_scale_has_the_papers_items_under_their_numbers(scale):
    plan = read_plan(scale)
    assert {name: item.config.label for name, item in plan.items.items() if item.config.label} == NUMBERED
    for name in TABLES:
        first = "In the paper's setting: " if scale == "paper" else ("Not the paper's setting: ", "The paper's setting")
        assert plan.caption(plan.item(name)).startswith(first)


def test_all_printed_values_are_shown():
    cells = [cell for name in NUMBERED for cell in read_plan("quick").item(name).cells]
    assert len(cells) == 530 == sum(len(published.read_cells(paper)) for paper in COUNTS)


def test_the_paper_scale_trains_every_cell_of_forward_gradients():
    plan = read_plan("paper")
    for cell in (cell for name in TABLES for cell in plan.item(name).cells):
        runs = [flatten(plan.runs[name].identity()) for name in cell.runs]
        assert [run["seed"] for run in runs] == list(range(cell.repeats or 1)), cell
        data = cell.settings["data.name"]
        is_halved = matches(cell.settings, {"auxiliary": "mlp", "model.name": "resnet18_16"})  # by the released code
        recipe = {
            "optim.momentum": 0.9,
            "optim.weight_decay": 5e-4,
            "optim.schedule": "step",
            "optim.epochs": 70 if data == "imagenet32" else 100,
            "optim.step_gamma": 0.1 if data == "imagenet32" else 0.2,
            "optim.step_every": [20, 30] if data == "imagenet32" else 30,
            "data.augmentation": {"fashion_mnist": "none", "imagenette": None}.get(data, "crop_flip"),
            "model.stem": "original" if data == "imagenette" else "small",
            "model.auxiliary_width": 2 * cell.settings["model.width"] if is_halved else None,
        }
        assert all(matches(run, {**cell.settings, **recipe}) for run in runs), cell


@pytest.mark.parametrize(
    ("table", "settings", "rate", "every"),
    [
        (2, "cifar10 global", 0.05, 30),
        (2, "cifar10 local cnn weight", 0.05, 30),
        (2, "cifar10 local linear activity", 0.005, 30),
        (2, "cifar10 ntk mlp weight", 0.01, 30),
        (2, "cifar10 random gaussian activity", 0.01, 30),
        (2, "cifar10 random rademacher weight", 0.005, 30),
        (3, "cifar10 ntk cnn activity", 0.05, 30),
        (3, "cifar10 local linear activity", 0.05, 30),
        (4, "resnet18_8 random gaussian cnn activity", 0.005, 30),
        (7, "cifar100 resnet18_8 random gaussian activity", 0.005, 30),
        (7, "fashion_mnist resnet18_8 ntk cnn activity", 0.01, 30),
        (7, "fashion_mnist resnet18_16 ntk cnn weight", 0.05, 30),
        (7, "imagenette resnet18_16 ntk cnn activity", 0.05, 30),
        (2, "imagenet32 global", 0.05, 20),
        (2, "imagenet32 local mlp activity", 0.01, 30),
        (2, "imagenet32 local mlp weight", 0.1, 20),
        (2, "imagenet32 ntk cnn weight", 0.01, 30),
        (2, "imagenet32 ntk mlp activity", 0.005, 30),
        (2, "imagenet32 random gaussian activity", 0.001, 30),
        (2, "imagenet32 random gaussian weight", 0.005, 30),
        (3, "imagenet32 local cnn activity", 0.05, 20),
        (3, "imagenet32 local linear activity", 0.01, 20),
        (3, "imagenet32 local cnn weight", 0.05, 30),
        (3, "imagenet32 local linear weight", 0.01, 30),
        (3, "imagenet32 ntk cnn weight", 0.001, 30),
        (3, "imagenet32 ntk linear weight", 0.005, 30),
    ],
)
def test_each_method_has_its_published_learning_rate(table, settings, rate, every):
    plan = read_plan("paper")
    cells = plan.item(f"forward_gradient_table_{table}").cells
    first = next(cell for cell in cells if {*settings.split()} <= {*cell.settings.values()})
    optim = plan.runs[first.runs[0]].optim
    assert (optim.lr, optim.step_every) == (rate, every)


def test_a_users_rate_comes_before_the_papers():
    name = "forward_gradient_table_4"
    plan = Plan("paper", ["forward_gradient.training.optim.lr=0.3"], only=[name])
    assert {run.optim.lr for run in plan.runs.values()} == {0.3}
    assert plan.caption(plan.item(name)).startswith("Not the paper's setting")


@pytest.mark.parametrize("name", TABLES)
def test_a_run_stands_beside_the_value_of_its_cell(name):
    """If every run ends at its cell's published value, each of our columns equals its neighbour."""
    plan = read_plan("paper")
    values = {run: float(cell.value) / 100 for cell in plan.item(name).cells for run in cell.runs}
    table = draw_item(plan.item(name), context_with(plan, name, lambda run: values[run.id]))
    pairs = [(row[k], row[k + 1]) for row in table.rows for k in range(1, len(row), 2)]
    assert table.published == (False, *[False, True] * (len(table.columns) // 2))
    assert all(ours.partition(" ")[0] == theirs.partition(" ")[0] for ours, theirs in pairs)
    assert {theirs.partition(" ")[0] for _, theirs in pairs} - {"–"} == {cell.value for cell in plan.item(name).cells}
    assert table.narrow() == table


def test_a_method_with_several_learning_rates_refers_to_those_of_its_cells():
    plan = read_plan("paper")
    several, single = (
        draw_item(plan.item(name), context_with(plan, name, lambda run: 0.5))
        for name in ("forward_gradient_table_2", "forward_gradient_table_4")
    )
    assert "CSV file" in " ".join(several.notes)
    assert "CSV file" not in " ".join(single.notes)
    local = several.numbers.query("guess == 'local' and space == 'activity' and our_data == 'cifar10'")
    assert local.set_index("auxiliary").loc[["linear", "cnn"], "our_learning_rate"].tolist() == [0.005, 0.05]


def test_published_values_do_not_pass_for_ours(tmp_path):
    name = "forward_gradient_table_3"
    _, rows = read_sheets("quick")
    rows[rows["guess"] != "ntk"].to_csv(tmp_path / "mine.csv", index=False)
    plan = Plan(str(tmp_path / "mine.csv"), ["seeds=[0,1]"], only=[name])
    table = draw_item(plan.item(name), context_with(plan, name, lambda run: 0.5 + run.seed / 10))
    cells = pd.DataFrame(table.rows, columns=table.columns).set_index(table.columns[0])
    columns = [f"scikit-learn digits (paper: CIFAR-10), weights, {whose}" for whose in ("ours", "published")]
    assert cells.loc["local guess, cnn", columns].tolist() == ["55.0 ± 7.1", "92.0 ± 0.3"]
    assert cells.loc["NTK guess, mlp", columns].tolist() == ["not run", "63.1 ± 1.1"]
    assert "*92.0 ± 0.3*" in table.markdown()
    assert r"55.0 $\pm$ 7.1 & \textit{92.0 $\pm$ 0.3}" in latex.render(table, "", "")
    assert "Our auxiliary nets have 1/8 of the paper's width" in table.notes[1]
    assert "CIFAR-10 and ImageNet32 are from scikit-learn digits. Cells that differ only in" in table.notes[0]
    assert "Published: Table 3 of Fournier et al." in table.notes[-1]


def test_the_paper_agrees_with_itself():
    plan = read_plan("paper")
    name = "forward_gradient_agreement"
    values = {run: float(cell.value) / 100 for cell in plan.item(name).cells for run in cell.runs}
    for sign, share in ((1, 1), (-1, 0)):
        cells = measure_agreement(context_with(plan, name, lambda run, sign=sign: sign * values[run.id]))
        assert correlate_ranks(cells) == pytest.approx(sign, abs=1e-4)
        assert cells["reproduced"].sum() == share * cells["orderings"].sum()
        assert cells["orderings"].sum() > 1000


def test_agreement_names_the_data_that_stand_in_for_the_papers():
    first = TableCell("table_1", {"data.name": "cifar10"}, "accuracy", "90", "1", runs=("a",))
    cells = (first, replace(first, settings={"data.name": "imagenet"}, runs=("unfinished", "b")))
    runs = pd.DataFrame({"test_accuracy": 0.5, "diverged": False, "data.name": "cifar10"}, index=["a", "b"])
    found = measure_agreement(Context("", "", "", "", Frames(runs, pd.DataFrame()), cells=cells))
    for numbers, named in ((found, "on CIFAR-10"), (found.drop(columns="our_data"), "")):
        axes = draw_agreement(numbers, lambda _: ("method", "black")).axes
        assert [ax.get_ylabel().partition("\n")[2] for ax in axes[:2]] == ["", named]


def test_which_orderings_count():
    """Not those within the deviations, across tables or data sets, of cells without runs, or with the same runs."""
    first = TableCell("table_1", {"data.name": "cifar10"}, "accuracy", "90", "1", runs=("a",))
    cells = (
        first,
        replace(first, value="88", runs=("b",)),  # exactly the sum of the deviations below the first
        replace(first, value="80", deviation="", runs=("c",)),
        replace(first, value="70", runs=("lost",)),
        replace(first, value="60", runs=()),
        replace(first, value="50", item="table_2", runs=("b",)),
        replace(first, value="40", item="table_2", runs=("b",)),
        replace(first, value="30", settings={"data.name": "imagenet"}, runs=("c",)),
    )
    runs = {"test_accuracy": [0.7, 0.5, 0.6, 0.9], "diverged": [False, False, False, True]}
    frames = Frames(pd.DataFrame(runs, index=["a", "b", "c", "lost"]), pd.DataFrame())
    found = measure_agreement(Context("", "", "", "", frames, cells=cells))
    assert found["orderings"].tolist() == [2, 2, 1, 0, 0, 0, 0, 0]
    assert found["reproduced"].tolist() == [2, 1, 1, 0, 0, 0, 0, 0]

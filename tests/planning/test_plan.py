"""Tests the plan of a scale: its runs, figures, tables and claims, overrides, estimates, and errors."""

import json
import pkgutil
import subprocess
import sys
from itertools import product
from typing import Any

import pytest

from scales import read_plan
from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import PaperScale
from unlocked.planning import config
from unlocked.planning.plan import CLAIMS, Plan
from unlocked.planning.schema import Need, Part
from unlocked.settings import build, flatten
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup


@pytest.fixture(scope="module")
def plans() -> dict[str, Plan]:
    return {scale: read_plan(scale) for scale in config.scale_names()}


@pytest.fixture(scope="module")
def quick(plans: dict[str, Plan]) -> Plan:
    return plans["quick"]


def test_every_scale_has_a_plan(plans: dict[str, Plan]) -> None:
    assert {"quick", "reduced", "gpu", "paper"} <= plans.keys()
    for name, made in plans.items():
        assert made.scale.name == name
        assert {item.paper for item in made.items.values()} == {*PAPERS, CLAIMS}
        assert {run.paper for run in made.runs.values()} == set(PAPERS)


def test_the_scale_for_a_gpu_takes_a_day() -> None:
    """The `gpu` scale trains on CIFAR-10 only, with three seeds, and takes 20 to 30 hours by the plan's estimate."""
    made = Plan("gpu", runtime={"device": "cuda"})
    assert {run.data_set.name for run in made.runs.values() if run.data_set} == {"cifar10"}
    assert len(made.scale.seeds) == 3
    assert 20 < sum(run.estimate().seconds for run in made.runs.values()) / 3600 < 30


def test_runs_are_shared_between_items(quick: Plan) -> None:
    """The plan has exactly the runs that its figures and tables need, each once, even if several of them need it."""
    wanted = [name for item in quick.items.values() for name in item.runs]
    assert len(set(wanted)) < len(wanted)
    assert set(wanted) == set(quick.runs)
    assert all(name == run.id for name, run in quick.runs.items())
    assert len({run.hash for run in quick.runs.values()}) == len(quick.runs)
    assert all(len(item.runs) == len(set(item.runs)) for item in quick.items.values())
    for name, items in quick.wanted_by.items():
        assert [item for item in quick.items.values() if name in item.runs] == items


def test_the_grid_by_hand(quick: Plan) -> None:
    """Table 4 has six runs per number of workers and seed: all-reduce, three graphs without and two with momentum."""
    workers: Any = quick.scale.papers["acid"]
    assert len(quick.item("acid_table_4").runs) == 6 * len(workers.workers) * len(quick.scale.seeds)
    assert len(quick.item("acid_figure_1").runs) == 3 * len(quick.scale.seeds)
    assert quick.item("acid_table_2").runs == ()


def test_claims_have_their_runs(plans: dict[str, Plan]) -> None:
    """Every scale has all 28 claims, each with runs of its own paper, for all seeds that the scale sets for claims."""
    for made in plans.values():
        assert list(made.claims) == [f"{paper}{k}" for paper in "AB" for k in range(1, 15)]
        for claim in made.claims.values():
            seeds = {*(claim.config.seeds or made.scale.head.seeds_of(claim.id))}
            assert {run.paper for run in claim.runs.values()} <= {claim.config.paper}
            assert not claim.runs or {run.seed for run in claim.runs.values()} == seeds
        for item in (made.item("claims_verdicts"), made.item("claims_effects")):
            assert set(item.runs) == {name for claim in made.claims.values() for name in claim.runs}


def test_more_seeds_for_what_is_undecided() -> None:
    """`more_seeds` adds runs to the claims listed in `undecided`, and to no others.

    Each of the two settings needs the other. Unknown claims and seeds of the learning-rate sweep are refused.
    """
    more = ["seeds=[0,1]", "more_seeds=[7,8]", "undecided=[A7]"]
    made = Plan("quick", more, only=["claims_verdicts"])
    seeds = {name: {run.seed for run in claim.runs.values()} for name, claim in made.claims.items()}
    assert (seeds["A7"], seeds["A1"], seeds["B1"]) == ({0, 1, 7, 8}, {0, 1}, {0, 1})
    with pytest.raises(SettingError, match=r"undecided.*'A77'.*A7"):
        Plan("quick", [*more, "undecided=[A77]"], only=["claims_verdicts"])
    with pytest.raises(SettingError, match="pilot_seeds"):
        Plan("reduced", ["more_seeds=[100]"])
    for alone, missing in (("more_seeds=[7]", "undecided"), ("undecided=[A7]", "more_seeds")):
        with pytest.raises(SettingError, match=f"has no effect here: it needs.*{missing}"):
            Plan("quick", [alone])


def test_a_scale_may_draw_an_item_of_another_net() -> None:
    """A scale can choose another training setup for a figure; it applies to all grids that do not name their own."""
    small = "acid.regimes.small.optim.lr=0.07"
    own = "acid.items.figure_4.needs=[{grid: {method: acid}, regimes: [mlp]}]"
    made = Plan("quick", [small, own, "acid.items.figure_4.regimes=[small]", "acid.items.figure_1.regimes=[small]"])
    assert {made.runs[name].optim.lr for name in made.item("acid_figure_1").runs} == {0.07}
    assert 0.07 not in {made.runs[name].optim.lr for name in made.item("acid_figure_4").runs}


def test_a_scale_may_judge_a_claim_by_another_net() -> None:
    """A scale can choose another training setup and other seeds for a claim.

    The setup applies to those grids of the claim that do not name their own. Claims of the other paper and seeds of the
    learning-rate sweep are refused.
    """
    own = ["acid.regimes.small.model.name=mlp", "acid.regimes.small.optim.lr=0.07", "acid.claims.A4.seeds=[5,6]"]
    made = Plan("quick", [*own, "acid.claims.A4.regimes=[small]"], only=["claims_verdicts"])
    assert {run.seed for run in made.claims["A4"].runs.values()} == {5, 6}
    with pytest.raises(SettingError, match="pilot_seeds"):
        Plan("reduced", ["acid.claims.A4.seeds=[100]"], only=["claims_verdicts"])
    rates = {name: {run.optim.lr for run in claim.runs.values()} for name, claim in made.claims.items() if claim.runs}
    assert [name for name, found in rates.items() if 0.07 in found] == ["A4"]
    assert rates["A4"] == {0.07}
    with pytest.raises(SettingError, match=r"acid\.claims = 'B1'.*A1"):
        Plan("quick", ["acid.claims.B1.regimes=[]"], only=["claims_verdicts"])


def test_only_what_is_wanted_is_read() -> None:
    """A plan for one figure has no claims, and a plan for the claims' figure has no other figures or tables."""
    one, own = (Plan("quick", only=[name]) for name in ("acid_figure_1", "claims_effects"))
    assert (list(one.items), one.claims) == (["acid_figure_1"], {})
    assert list(own.items) == ["claims_effects"]
    assert set(own.runs) == set(own.item("claims_effects").runs)


def test_the_plan_is_a_function_of_its_input(quick: Plan) -> None:
    """The device changes neither the runs nor their order; a runtime setting is passed to the runs that have it."""
    other = Plan("quick", runtime={"device": "cuda", "threads": 3, "timeout": 5})
    assert list(other.runs) == list(quick.runs)
    assert all((run.runtime.device, run.runtime.threads) == ("cuda", 3) for run in other.runs.values())
    assert {getattr(run.runtime, "timeout", None) for run in other.runs.values()} == {None, 5.0}


def test_items_are_named_once_and_can_be_built(quick: Plan) -> None:
    """Every figure and table has a unique name, a title, a caption and an existing build function."""
    assert [item.name for item in quick.items.values()] == list(quick.items)
    for item in quick.items.values():
        assert item.title
        caption = quick.caption(item)
        assert len(caption) > 40
        assert "${" not in caption
        assert callable(pkgutil.resolve_name(item.config.build))
        assert len(item.suffixes) == (5 if item.config.kind == "figure" else 4)


def test_description_adds_up() -> None:
    """`Plan.describe` returns plain JSON values for all papers or for one; its totals match the list of runs."""
    quick = Plan(
        "quick", [f"acid.items.{name}.on_request=false" for name in ("engines", "learning_rate", "released_code")]
    )
    described = json.loads(json.dumps(quick.describe()))
    total = described["total"]
    runs = described["runs"]
    assert total["items"] == len(described["items"]) == len(quick.items)
    assert total["runs"] == len(runs) == len(quick.runs)
    assert total["gradients"] == sum(run["gradients"] for run in runs)
    assert total["seconds"] == pytest.approx(sum(run["seconds"] for run in runs), abs=0.1)
    assert total["memory_mb"] == max(run["memory_mb"] for run in runs)
    assert sum(quick.describe(paper)["total"]["runs"] for paper in PAPERS) == total["runs"]
    assert {run["id"] for run in runs} == {name for item in described["items"] for name in item["runs"]}


def test_estimates_grow_with_the_work(tiny_run: Any) -> None:
    """The estimated number of gradients is exact; time grows with epochs and network size, memory with the workers."""
    run = tiny_run({"optim.epochs": 20})
    one = run.estimate()
    assert one.gradients == run.total_gradients
    assert tiny_run({"optim.epochs": 60}).estimate().seconds == pytest.approx(3 * one.seconds, rel=0.1)
    wide = {"model.name": "resnet18", "optim.epochs": 20}
    assert tiny_run(wide).estimate().seconds > one.seconds
    assert tiny_run(wide, workers=64).estimate().memory_mb > tiny_run(wide).estimate().memory_mb


def test_runs_without_a_rate_have_that_of_their_method(plans: dict[str, Plan]) -> None:
    """A run without a learning rate uses the one that the sweep chose for its method, SGD momentum and data partition.

    A grid leaves the rate open by omitting it or setting it to null. A figure about the learning-rate sweep reads the
    runs of those parts of the sweep that it names.
    """
    reduced = plans["reduced"]
    cells = {cell.name: cell for cell in reduced.scale.rates["acid"]}
    for partition, momentum, name in [
        ("label_sorted", 0.0, "mlp_plain_label_sorted"),
        ("dirichlet", 0.9, "mlp_dirichlet"),
    ]:
        own = [
            run
            for run in map(reduced.runs.get, reduced.item("acid_strength").runs)
            if (run.get("method"), run.get("data.partition"), run.get("optim.momentum"))
            == ("acid", partition, momentum)
            and run.strength == 1
            and run.workers == 64
        ]
        assert own
        assert {run.optim.lr for run in own} == {cells[f"{name}/acid"].choice.lr}
    tried = {reduced.factories["acid"].run(point).id for point in cells["mlp/acid"].list_points([100, 101])}
    assert tried < set(reduced.item("acid_learning_rate").runs)


def test_points_cross() -> None:
    """A grid stands for all combinations of its lists, with the seeds varying fastest."""
    grid = {"graph": ["ring", "star"], "workers": [4, 8], "rate": 1.0}
    points = list(Need(grid).points([0, 1], PaperScale()))
    crossed = list(product(("ring", "star"), (4, 8), (0, 1)))
    assert [(p["graph"], p["workers"], p["seed"]) for p in points] == crossed
    assert [p["seed"] for p in Need({"seed": 7}).points([0, 1], PaperScale())] == [7]


REFUSED = {
    "nonsense": ["nonsense", "key=value"],
    "=3": ["setting = ''"],
    "unheard=1": ["unheard", "seeds"],
    "seeds=[0": ["seeds"],
    "seeds=[]": ["seeds", "empty"],
    "seeds=0": ["seeds", "list"],
    "seeds=[a]": ["seeds", "'a'"],
    "seeds=[0.5]": ["seeds", "0.5"],
    "seeds=[-1]": ["seeds = -1"],
    "job_minutes=0": ["job_minutes = 0"],
    "acid.unheard=1": ["acid", "unheard"],
    "acid.workers=[x]": ["acid.workers = 'x'"],
    "acid.workers=[]": ["acid.workers", "empty"],
    "acid.workers=[4,12]": ["workers = 12", "power of two"],
    "acid.largest=2": ["workers = 2"],
    "acid.largest=${nowhere}": ["acid.largest", "nowhere"],
    "acid.large.epochs=-1": ["acid.large.epochs = -1"],
    "forward_gradient.widths=[0]": ["forward_gradient.widths = 0"],
    "acid.trainnig.optim.lr=1": ["acid", "trainnig"],
    "acid.training.workrs=4": ["workrs"],
    "acid.training.optim.batch_size=2000": ["optim.batch_size = 2000"],
    "acid.training.optim.learning=1": ["learning"],
    "acid.training.optim.lr=fast": ["acid.training.optim.lr = 'fast'"],
    "acid.training.optim.lr=${nowhere}": ["nowhere"],
    "acid.training.data.name=mnist": ["data.name = 'mnist'", "digits"],
    "acid.items.figure_99.title=x": ["acid.items = 'figure_99'", "must be one of figure_"],
    "acid.items.figure_1.kind=movie": ["figure_1.kind = 'movie'", "table"],
    "acid.items.figure_1.colour=red": ["figure_1", "colour"],
    "acid.items.figure_1.panels={sideways: [x]}": ["panels = 'sideways'", "over_epochs"],
    "acid.items.figure_1.needs=[{grid: {workrs: 4}}]": ["workrs", "Acid"],
    "acid.items.figure_1.needs=[{grid: {method: allreduce, graph: ring}}]": ["graph = 'ring'", "AllReduce"],
}


@pytest.mark.parametrize("override", REFUSED)
def test_plans_that_cannot_work_are_refused(override: str) -> None:
    """An override that cannot work gives a one-line error with the name of the setting."""
    with pytest.raises(SettingError) as caught:
        Plan("quick", [override])
    assert "\n" not in str(caught.value)
    assert all(word in str(caught.value) for word in REFUSED[override]), str(caught.value)


@pytest.mark.parametrize(
    ("part", "words"),
    [
        ({"unit": "furlong", "below": 1.0}, ["unit = 'furlong'", "ratio"]),
        ({}, ["threshold", "exactly one", "above"]),
        ({"above": 0.0, "below": 1.0}, ["above, below", "exactly one"]),
        ({"between": [1.0, 0.5]}, ["between", "lower"]),
        ({"between": [1.0]}, ["between", "two numbers"]),
        ({"below": "low"}, ["below = 'low'", "number"]),
    ],
)
def test_parts_that_cannot_be_judged_are_refused(part: dict[str, Any], words: list[str]) -> None:
    with pytest.raises(SettingError) as caught:
        build(Part, part)
    assert all(word in str(caught.value) for word in words), str(caught.value)


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"scale": "huge"}, "scale = 'huge': must be one of gpu, paper, photographs, quick, reduced"),
        ({"runtime": {"devise": "cpu"}}, "devise"),
        ({"runtime": {"device": "gpu"}, "only": ["acid_table_2"]}, "runtime.device = 'gpu'"),
        ({"only": ["acid_figure_77"]}, "acid_figure_77"),
    ],
)
def test_unknown_names_are_refused(options: dict[str, Any], says: str) -> None:
    with pytest.raises(SettingError, match=says):
        Plan(**{"scale": "quick", **options})


def test_overrides_reach_runs_and_items() -> None:
    """Overriding a value of the scale changes the runs of all figures and tables whose grids refer to it."""
    texts = ["acid.items.figure_1.title=mine", "acid.items.figure_1.caption=${acid.largest} workers"]
    made = Plan("quick", ["seeds=[5]", "acid.workers=[8]", "acid.largest=16", *texts])
    assert {run.seed for run in made.runs.values()} == {5}
    for name, workers in (("acid_table_4", 8), ("acid_figure_1", 16)):
        assert {flatten(made.runs[run].identity())["workers"] for run in made.item(name).runs} == {workers}
    assert made.item("acid_figure_1").config.title == "mine"
    assert made.item("acid_figure_1").config.caption == "16 workers"


def test_a_setting_that_no_run_has_is_said(capsys: pytest.CaptureFixture[str]) -> None:
    """An override gives a warning if all figures and tables set the value themselves, as they do for the workers."""
    Plan("quick", ["seeds=[0]", "acid.training.workers=12", "acid.training.optim.epochs=1"])
    [line] = capsys.readouterr().err.splitlines()
    assert "acid.training.workers = 12 has no effect" in line


SNAKEMAKE = """
import sys
from unlocked.workflow import fork_server, progress
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup
choose_work(read_setup({"scale": "paper", "cells": "forward_gradient_figure_4"}), ["check"])
setup = read_setup({"hours": 1})
choose_work(setup)
for item in setup.plan.items.values():
    setup.digest_item(item), setup.plan.caption(item)
heavy = {'torch', 'torchvision', 'pandas', 'scipy', 'matplotlib', 'wandb', 'sklearn'} & set(sys.modules)
assert not heavy, heavy
"""


def test_snakemake_needs_nothing_heavy() -> None:
    """The functions that the Snakefile calls at every start import no slow packages."""
    done = subprocess.run([sys.executable, "-c", SNAKEMAKE], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr


def test_an_item_on_request_is_a_target_but_no_part_of_all() -> None:
    usual = read_setup({"set": "acid.items.engines.on_request=false"})
    fewer = read_setup({"set": "acid.items.engines.on_request=true"})
    item = fewer.plan.item("acid_engines")
    assert {*choose_work(usual).items} - {*choose_work(fewer).items} == {item.name}
    assert choose_work(fewer, [item.name]).runs.keys() == {*item.runs}
    only_its = {name for name in item.runs if fewer.plan.items_of(name) == [item.name]}
    assert only_its
    assert fewer.plan.runs == usual.plan.runs
    assert {*usual.plan.default_runs} - {*fewer.plan.default_runs} == only_its
    assert fewer.plan.describe()["total"]["runs"] == len(usual.plan.default_runs) - len(only_its)

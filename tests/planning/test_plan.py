"""Tests the plan of a scale: its runs, figures, tables and claims, overrides, estimates, and errors."""

import json
import pkgutil
import subprocess
import sys
from typing import Any

import pytest

from scales import read_plan
from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.planning.plan import CLAIMS, Plan
from unlocked.planning.sheet import SCALES
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup


@pytest.fixture(scope="module")
def plans() -> dict[str, Plan]:
    return {scale: read_plan(scale) for scale in SCALES}


@pytest.fixture(scope="module")
def quick(plans: dict[str, Plan]) -> Plan:
    return plans["quick"]


def test_every_scale_has_a_plan(plans: dict[str, Plan]) -> None:
    for name, made in plans.items():
        assert made.scale.name == name
        assert {item.paper for item in made.items.values()} == {*PAPERS, CLAIMS}
        assert {run.paper for run in made.runs.values()} == set(PAPERS)


def test_runs_are_shared_between_items(quick: Plan) -> None:
    """The plan has exactly the runs that its figures and tables need, each once, even if several of them need it."""
    wanted = [name for item in quick.items.values() for name in item.runs]
    assert len(set(wanted)) < len(wanted)
    assert set(wanted) == set(quick.runs)
    assert all(name == run.id for name, run in quick.runs.items())
    assert len({run.hash for run in quick.runs.values()}) == len(quick.runs)
    assert all(len(item.runs) == len(set(item.runs)) for item in quick.items.values())
    assert all(map(quick.items_of, quick.runs))


def test_the_grid_by_hand(quick: Plan) -> None:
    """Table 4 has six runs per number of workers and seed: all-reduce, three graphs without and two with momentum."""
    assert len(quick.item("acid_table_4").runs) == 6 * 5 * len(quick.scale.seeds)
    assert len(quick.item("acid_figure_1").runs) == 3 * len(quick.scale.seeds)
    assert quick.item("acid_table_2").runs == ()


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
    quick = Plan("quick", only=["acid_table_4", "acid_figure_1", "acid_table_2", "forward_gradient_table_3"])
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


REFUSED = {
    "nonsense": ["nonsense", "key=value"],
    "=3": ["set = ''"],
    "unheard=1": ["unheard", "seeds"],
    "seeds=[0": ["seeds"],
    "seeds=[]": ["seeds", "at least one"],
    "seeds=0": ["seeds", "list"],
    "seeds=[a]": ["seeds", "'a'"],
    "seeds=[0.5]": ["seeds", "0.5"],
    "seeds=[-1]": ["seeds = -1"],
    "job_minutes=0": ["job_minutes = 0"],
    "acid.unheard=1": ["acid", "unheard"],
    "acid.workers=[4]": ["acid.workers", "acid.training.", "cells"],
    "acid.trainnig.optim.lr=1": ["acid", "trainnig"],
    "acid.training.workrs=4": ["workrs"],
    "acid.training.optim.batch_size=2000": ["optim.batch_size = 2000"],
    "acid.training.optim.learning=1": ["learning"],
    "acid.training.optim.lr=fast": ["optim.lr = 'fast'"],
    "acid.training.optim.lr=${nowhere}": ["nowhere"],
    "acid.training.data.name=mnist": ["data.name = 'mnist'", "digits"],
}


@pytest.mark.parametrize("override", REFUSED)
def test_plans_that_cannot_work_are_refused(override: str) -> None:
    """An override that cannot work gives a one-line error with the name of the setting."""
    with pytest.raises(SettingError) as caught:
        Plan("quick", [override])
    assert "\n" not in str(caught.value)
    assert all(word in str(caught.value) for word in REFUSED[override]), str(caught.value)


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"scale": "huge"}, "scale = 'huge': must be one of paper, photographs, quick"),
        ({"runtime": {"devise": "cpu"}}, "devise"),
        ({"runtime": {"device": "gpu"}, "only": ["acid_table_2"]}, "runtime.device = 'gpu'"),
        ({"only": ["acid_figure_77"]}, "acid_figure_77"),
    ],
)
def test_unknown_names_are_refused(options: dict[str, Any], says: str) -> None:
    with pytest.raises(SettingError, match=says):
        Plan(**{"scale": "quick", **options})


def test_set_overrides_a_column_in_every_row_that_has_it() -> None:
    made = Plan(
        "quick", ["seeds=[5]", "acid.training.optim.epochs=3", "acid.training.fixed_count=true"], only=["acid_table_5"]
    )
    assert {(run.seed, run.optim.epochs, run.get("fixed_count")) for run in made.runs.values()} == {
        (5, 3, True),
        (5, 3, None),
    }


def test_set_leaves_out_the_cells_that_it_contradicts() -> None:
    made = Plan("quick", ["acid.training.workers=4"], only=["acid_table_4", "acid_gap_to_allreduce"])
    assert {cell.settings["workers"] for cell in made.item("acid_table_4").cells if cell.possible} == {4}
    assert {made.runs[name].workers for name in made.item("acid_gap_to_allreduce").runs} == {4}


SNAKEMAKE = """
import sys
from unlocked.workflow import fork_server, progress
from unlocked.workflow.check import plan_check
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup
plan_check({}, cores=2)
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
    setup = read_setup({})
    item = setup.plan.item("acid_engines")
    assert item.name not in choose_work(setup).items
    assert choose_work(setup, [item.name]).runs.keys() == {*item.runs} != set()
    assert setup.plan.default_runs.keys().isdisjoint(item.runs)

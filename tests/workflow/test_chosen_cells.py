"""Tests asking for cells by what they are, budgets of hours, and drawing from the runs that there are."""

import json
import pkgutil
import re
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest

from fakes import load_context
from flow import finish, snakemake
from scales import read_plan
from unlocked import cli
from unlocked.analysis import claims
from unlocked.errors import SettingError
from unlocked.items.agreement import measure_agreement
from unlocked.items.cell import matches
from unlocked.items.frames import Frames
from unlocked.planning.plan import Plan
from unlocked.planning.selection import select_cells
from unlocked.planning.sheet import SCALES
from unlocked.report import build, runs_table
from unlocked.report.sources import FIGURES, Sources
from unlocked.store import archive, integrity, provenance, record
from unlocked.store.catalogue import Catalogue
from unlocked.tracking import reports
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import Setup, WorkflowSettings, read_setup

TABLE = "forward_gradient_table_12"  # one of its 18 cells is shipped
MISSING = f"{TABLE} model.name=resnet18_8 target=global guess=local space=weight"
SHIPPED = f"{TABLE} model.name=resnet18_8 target=local guess=local"
ORIGINAL = {"copies": "", "checksum": "0" * 64}


@pytest.fixture
def plan():
    return read_plan("photographs")


@pytest.fixture
def pretend(plan, results):
    """Return a function that records a run with an accuracy of 12.3 %, and otherwise the results of a shipped one."""
    ((line, history),) = archive.read(FIGURES / "photographs" / "runs.zip", runs_of(plan, SHIPPED))

    def write(run, seconds=None, **data):
        made = line["summary"]["provenance"] | provenance.describe_process() | {"code": run.code, "pieces": {}}
        summary = line["summary"] | {
            "run_id": run.id,
            "config_hash": run.hash,
            "metrics": {"test_accuracy": 0.123, "train_loss": 1},
        }
        summary |= {"provenance": made | {"data": made["data"] | data}}
        summary |= {"durations": {"wall_seconds": seconds or run.estimate().seconds}}
        record.write(integrity.folder_of(results, run), run, history, summary)

    return write


def runs_of(plan, selection):
    return {name: plan.possible_runs[name] for one in select_cells(plan, selection) for name in one.runs}


def choose(plan, results, targets=(), at_once=1, **settings):
    setup = Setup(WorkflowSettings(**settings), plan, results, Catalogue(plan, results, results))
    return choose_work(setup, targets, at_once)


def draw(plan, results, name=TABLE):
    files = {path.suffix: path for path in build.build(plan.item(name), plan, results, results.parent / "figures")}
    return pd.read_csv(files[".csv"]), files[".md"].read_text()


@pytest.mark.parametrize("scale", SCALES)
def test_every_cell_and_curve_can_be_asked_for(scale):
    cells = select_cells(read_plan(scale), "")
    assert len(cells) == 510
    assert all(one.runs for one in cells)
    assert all(curve.possible for item in read_plan(scale).items.values() for curve in item.curves)


def test_quick_leaves_nothing_out():
    assert all(one.cell.runs for one in select_cells(read_plan("quick"), ""))
    assert not any(item.left_out for item in read_plan("quick").items.values())


def test_the_words_of_a_cell_select_it_alone(plan):
    figures = " ".join(name for name, item in plan.items.items() if item.curves and item.config.label)
    for one in (*select_cells(plan, ""), *select_cells(plan, figures)):
        assert {found.cell.possible for found in select_cells(plan, one.words)} == {one.cell.possible}, one.words


@pytest.mark.parametrize(
    "words", ["workers=32,64 graph=ring", "workers=[32, 64.0] graph='Ring'", "workers = 32 workers=64 graph=ring"]
)
def test_spellings_of_a_selection(plan, words):
    values = [one.cell.value for one in select_cells(plan, f"acid_table_4 {words}")]
    assert values == ["93.95", "91.90", "94.61", "93.08"]


def test_the_data_set_selects_curves_beside_cells(plan):
    both = f"{TABLE} forward_gradient_figure_7"
    assert runs_of(plan, f"{both} data.name=cifar10") == runs_of(plan, both)


@pytest.mark.parametrize("figure", range(2, 10))
def test_curves_have_the_settings_of_cells(plan, figure):
    cells = [cell.settings for table in (2, 4) for cell in plan.items[f"forward_gradient_table_{table}"].cells]
    for curve in select_cells(plan, f"forward_gradient_figure_{figure}"):
        settings = {**curve.cell.settings, "model.name": "resnet18_16"}  # the table of 8 blocks has no random guesses
        assert any(matches(settings, cell) for cell in cells), curve.words


def test_a_named_item_is_not_left_out_in_silence(plan, results, capsys):
    notes = choose(plan, results, cells=f"acid_table_4 {MISSING}").notes
    assert [note for note in notes if "nothing" in note] == ["nothing of acid_table_4 is selected: ask for it alone"]
    assert cli.main(["cells", "acid_table_4", MISSING, "--scale", "photographs", "--json"]) == 0
    printed = capsys.readouterr()
    assert "nothing of acid_table_4" in printed.err
    assert [row["item"] for row in json.loads(printed.out)] == [TABLE]


def test_a_cell_outside_the_grids_has_the_setting_of_its_table(plan):
    (there,) = runs_of(plan, "acid published=93.08 seed=3").values()
    (other,) = runs_of(plan, "acid published=94.56").values()
    assert other == replace(there, graph="exponential", workers=32)


@pytest.mark.parametrize(
    ("settings", "told"),
    [
        ({"cells": "forward_gradient_table_8 width=0.5"}, "'width': must be one of .*model.width"),
        ({"cells": "forward_gradient_table_8 model.width=1"}, "must be one of 0.5, 2, 4"),
        ({"cells": "acid_tabel_4"}, "must be one of acid_table_4"),
        (
            {"cells": "acid_table_4 method=acid graph=complete"},
            "nearest is 'acid_table_4 method=baseline graph=complete'",
        ),
        ({"cells": "acid_table_4 seed=7"}, r"have the seeds \[0\]"),
        ({"cells": "acid_engines"}, "build it as a target"),
        ({"cells": None}, "must name a table"),
        ({"hours": 0}, "hours = 0"),
        ({"hours": 1, "reuse": "shipped"}, "leave it out"),
        ({"cells": "acid_table_4; acid_tabel_5"}, "must be one of acid_table_5"),
    ],
)
def test_what_cannot_work_gets_one_line(settings, told):
    with pytest.raises(SettingError, match=rf"^.*{told}.*$"):
        choose_work(read_setup(settings))


def test_several_selections_add_up(plan, results):
    parts = [f"{MISSING} seed=0", "acid_table_4 published=94.56", f"{MISSING} seed=2"]
    choice = choose(plan, results, cells="; ".join(parts))
    assert choice.runs.keys() == {name for part in parts for name in runs_of(plan, part)}
    assert len(choice.runs) == 3
    assert runs_of(plan, ";".join(one.selection for one in choice.cells)).keys() == choice.runs.keys()


def test_a_run_that_is_longer_than_the_hours_begins_on_each_core(plan, results):
    assert len(choose(plan, results, hours=0.001, at_once=3).runs) == 3


def test_ten_hours_of_a_gpu_give_verdicts_on_the_main_claims(results, pretend):
    plan = Plan("paper", runtime={"device": "cuda", "threads": 8})
    for name in choose(plan, results, hours=10).runs:
        pretend(plan.possible_runs[name], copies="")
    main = {name: claim for name, claim in plan.claims.items() if claim.config.main}
    assert {claim.config.paper for claim in main.values()} == {"acid", "forward_gradient"}
    judged = claims.tabulate_verdicts(main, Sources(plan, results, results).frames)
    assert claims.TOO_FEW not in {*judged.groupby("id")["verdict"].agg(claims.combine_verdicts)}


def test_hours_keep_their_order_and_go_on(results, pretend):
    plan = read_plan("paper")
    everything = choose(plan, results, hours=1e6, again=True, at_once=100).runs
    assert {*everything} >= {name for name, run in plan.default_runs.items() if run.get("data.name") == "cifar10"}
    of_claims = {
        name for claim in plan.claims.values() if claim.config.main for cell in claim.cells for name in cell.possible
    }
    of_cells = {name for one in select_cells(plan, "", any_seed=True) for name in one.runs} - of_claims
    seeds = [plan.possible_runs[name].seed for name in everything if name in of_cells]
    assert seeds == sorted(seeds)
    today = choose(plan, results, hours=30, at_once=2, cells="forward_gradient").runs
    hours = sorted(seconds / 3600 for seconds in today.values())
    assert sum(hours[:-2]) < 60 <= sum(hours) + 0.01  # only the last run of each core passes the deadline
    for name in today:
        pretend(plan.possible_runs[name])
    tomorrow = choose(plan, results, hours=30, cells="forward_gradient").runs
    assert tomorrow
    assert tomorrow.keys().isdisjoint(today)


def test_hours_train_the_further_seeds_of_rows_without_cells_last(plan, results):
    in_cells = {name for item in plan.items.values() for cell in item.experiments for name in cell.possible}
    chosen = [*choose(plan, results, hours=1e6, again=True).runs]
    further = {*chosen} - in_cells - plan.runs.keys()
    assert further
    assert {*chosen[-len(further) :]} == further


def test_costs_follow_this_machine(plan, results, pretend):
    """Small copies of Imagenette are decoded faster than expected, which says nothing about CIFAR-10."""
    expected = {}
    for cells, factor in ((f"{MISSING} seed=0,1", 10), ("forward_gradient data.name=imagenette", 0.2)):
        first, second, *_ = runs_of(plan, cells).values()
        pretend(first, seconds=factor * first.estimate().seconds)
        expected[second.id] = factor * second.estimate().seconds
    catalogue = Catalogue(plan, results, results)
    assert {name: catalogue.estimate_seconds(name) for name in expected} == pytest.approx(expected, abs=1)


def test_hours_skip_data_that_must_be_fetched_by_hand(plan, results):
    choice = choose(plan, results, hours=100, cells=f"forward_gradient_table_3 {TABLE}")
    assert {plan.possible_runs[name].data.name for name in choice.runs} == {"cifar10"}
    assert any("for lack of tiny_imagenet" in line for line in choice.notes)


def test_shipped_cells_are_trained_only_on_request(plan, results):
    assert len(choose(plan, results, cells=TABLE).runs) == 17
    assert len(choose(plan, results, cells=TABLE, again=True).runs) == 18


def test_a_changed_scale_trains_the_same_cells():
    def count(*changes):
        return [len(cell.runs) for cell in Plan("photographs", changes, only=[TABLE]).item(TABLE).cells]

    assert count("forward_gradient.training.optim.epochs=3") == count() == [0] * 16 + [1, 0]
    assert count("seeds=[3,4]") == [0] * 16 + [2, 0]


def test_a_new_cell_stands_beside_the_shipped_ones_also_on_another_machine(plan, results, pretend, tmp_path):
    pretend(*runs_of(plan, MISSING).values())
    shipped = pd.read_csv(FIGURES / "photographs" / "forward_gradient" / "table_12.csv")["ours"].dropna().tolist()
    numbers, text = draw(plan, results)
    assert numbers["ours"].dropna().tolist() == [12.3, *shipped]
    assert "†" not in text
    assert "16 of 18 cells were not run" in text
    assert re.search(r"\| +16 blocks, weights \| +\*published\* \|", text)
    packed = runs_table.write(Sources(plan, results, tmp_path), tmp_path / "mine.csv")
    runs_table.restore(Sources(plan, tmp_path / "there", tmp_path), packed)
    assert draw(plan, tmp_path / "there")[1] == text


def test_runs_beyond_the_plan_are_restored(plan, results, pretend, tmp_path):
    wider = Plan("photographs", ["seeds=[7]"], only=[TABLE])
    pretend(*runs_of(wider, MISSING).values())
    packed = archive.pack(Sources(wider, results, tmp_path).records, tmp_path / "mine.zip")
    assert "--set" in runs_table.restore(Sources(plan, tmp_path / "there", tmp_path), packed)
    assert len(Sources(wider, tmp_path / "there", tmp_path).records) == 1


@pytest.mark.parametrize("data", [ORIGINAL, {"checksum": "0" * 64}])
def test_cells_on_another_copy_are_marked(plan, results, pretend, data):
    pretend(*runs_of(plan, "forward_gradient_table_5 published=91.8").values(), **data)
    _, text = draw(plan, results, "forward_gradient_table_5")
    assert re.findall(r"[\d.]+†", text) == ["12.3†"]
    assert f"† Trained on CIFAR-10, {'original' if data is ORIGINAL else 'JPEG copies 00000000'}." in text


def test_seeds_on_different_copies_are_not_averaged(plan, results, pretend):
    pretend(*runs_of(plan, f"{SHIPPED} seed=1").values(), **ORIGINAL)
    numbers, text = draw(plan, results)
    assert numbers["ours"].dropna().tolist() == [12.3]
    assert f"another copy: CIFAR-10, JPEG copies ({next(iter(runs_of(plan, SHIPPED)))})" in text


def test_figures_are_drawn_from_any_one_curve(plan, results):
    for item in (item for item in plan.items.values() if item.curves and item.config.label):
        whole = load_context(item, plan, results).frames
        for curve in (curve for curve in item.curves if curve.runs):
            context = build.make_context(item.showing(curve.runs), plan, whole.where(whole.runs.index.isin(curve.runs)))
            axes = pkgutil.resolve_name(item.config.build)(context).canvas.axes
            assert any(ax.lines for ax in axes), (item.name, curve.settings)
            assert not any("nan" in ax.get_title(side) for ax in axes for side in ("left", "center"))
            assert f"{len(item.curves) - 1} of the paper's experiments" in context.caption


def test_the_ring_is_drawn_from_the_shipped_runs(results):
    plan = read_plan("paper")
    files = {path.suffix: path for path in build.build(plan.item("acid_ring_of_64"), plan, results, results)}
    shipped = FIGURES / "partial" / "paper" / "acid" / "ring_of_64.csv"
    assert files[".csv"].read_bytes() == shipped.read_bytes()
    caption = json.loads(files[".json"].read_text())["caption"]
    assert caption == json.loads(shipped.with_suffix(".json").read_text())["caption"]


def test_hours_train_those_runs_of_a_target_that_are_not_shipped(plan, results):
    shipped = {*pd.read_csv(FIGURES / "photographs" / "runs.csv", usecols=["run"])["run"]}
    wanted = {*plan.item("acid_table_4").possible_runs}
    assert wanted & shipped
    assert {*choose(plan, results, hours=1e3, targets=["acid_table_4"]).runs} == wanted - shipped


def test_tables_are_drawn_without_any_run_of_ones_own(results):
    results.mkdir()
    for item in read_plan("paper").items.values():
        if item.cells and item.runs and item.config.kind == "table":
            table = build.draw_item(item, load_context(item, read_plan("paper"), results))
            shipped = {"forward_gradient_table_3": r"94\.7", "forward_gradient_table_8": r"93\.0"}
            first_cell = shipped.get(item.name, r"not run|epoch \S+ of \d+")
            assert re.fullmatch(first_cell, table.rows[0][1]), item.name


def test_agreement_counts_shared_runs_once():
    item = read_plan("quick").item("forward_gradient_agreement")
    runs = pd.DataFrame({"test_accuracy": 0.5, "diverged": False}, index=[*item.runs])
    cells = measure_agreement(build.make_context(item, read_plan("quick"), Frames(runs, pd.DataFrame())))
    trained = [cell.runs for cell in item.cells if cell.runs]
    assert cells["counted"].sum() == len({*trained}) < len(trained)
    assert not cells["orderings"][~cells["counted"]].any()


@pytest.mark.parametrize("scale", SCALES)
def test_wandb_reports_and_views_of_every_scale(scale, results, pretend):
    """The shipped scales with one more run, and the others with only that run."""
    pretend(*runs_of(read_plan(scale), f"{MISSING} seed=0").values())
    sources = Sources(read_plan(scale), results, results.parent / "paper_figures")
    if read_plan(scale).scale.is_shipped:
        sources = replace(sources, figures=Path("paper_figures").absolute())  # only the shipped ones, see conftest.py
    _, forward = reports.write(sources)
    assert f"item:{TABLE}" in forward.read_text()
    views = [*reports.list_views(sources)]
    assert [view._to_model() for view in views]


def test_other_metrics_are_listed(capsys):
    assert cli.main(["cells", "acid_table_6", "method=allreduce", "--scale", "photographs", "--json"]) == 0
    rows = json.loads(capsys.readouterr().out)
    assert [round(row["ours"]) for row in rows] == [1, 488, 488]
    assert all("again=true" in row["command"] for row in rows)


@pytest.mark.slow
def test_the_listed_command_trains_one_cell(tmp_path, results, pretend, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    plan = Plan("quick", only=["acid_table_4"])
    pretend(*runs_of(plan, "published=92.8").values())
    table = runs_table.write(Sources(plan, results, tmp_path), tmp_path / "paper_figures" / "quick" / "runs.csv")
    shutil.rmtree(results)  # now this run is like a shipped one
    cell = "acid_table_4 method=allreduce workers=32"
    assert cli.main(["cells", cell, "--json", "--runtime", "wandb=disabled"]) == 0
    (row,) = json.loads(capsys.readouterr().out)
    settings = tuple(shlex.split(row["command"].partition("--config")[2]))
    done = finish(snakemake(settings=settings), tmp_path)
    assert done.returncode == 0, done.stderr
    (trained,) = record.load_all("results").itertuples()
    assert [trained.run_id] == row["missing"]
    ours = f"{100 * trained.test_accuracy:.1f}"
    assert re.search(rf"93.7 ± 0.3 +{ours} ", done.stdout)
    assert len(pd.read_csv(table)) == len(archive.read_lines(table.with_suffix(".zip"))) == 2
    assert " 12.3" in (table.parent / "acid" / "table_4.md").read_text()


@pytest.mark.slow
def test_a_dry_run_shows_the_choice_within_its_targets(tmp_path):
    """`reproduce.py` adds `--cores all`. Here, a later option makes that two on any machine."""
    done = finish(snakemake("acid_table_4", "-n", "--cores", "all", settings=("hours=0.002",)), tmp_path)
    chosen = {*re.findall(r"wildcards: .* run=([^\s,]+)", done.stdout)}
    assert chosen < {*read_plan("quick").item("acid_table_4").runs}
    assert re.search(rf"{len(chosen)} runs to train, 2 at a time.* {30 - len(chosen)} more", done.stderr), done.stderr
    assert not (tmp_path / "results").exists()

"""Tests the table of costs: shares add up to the total, and an item alone costs all the runs that it needs."""

import json
from pathlib import Path

import pandas as pd
import pytest

from scales import read_plan
from unlocked import cli
from unlocked.errors import DataError
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Plan
from unlocked.report import costs
from unlocked.store.integrity import folder_of

HEADER = "s\th:m:s\tmax_rss\tmax_vms\tmax_uss\tmax_pss\tio_in\tio_out\tmean_load\tcpu_time\n"
FEW = ["acid.items.engines.on_request=false", "seeds=[0]", "acid.training.workers=4"]
TRAINING = 120.0  # seconds per run
DRAWING = 6.0  # seconds to draw each item


@pytest.fixture(scope="module")
def plan() -> Plan:
    return Plan("quick", FEW)


@pytest.fixture(scope="module")
def results(plan: Plan, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with run summaries that have equal costs, and benchmark files as Snakemake writes them."""
    folder = tmp_path_factory.mktemp("results")
    for run in plan.runs.values():
        path = folder_of(folder, run) / "summary.json"
        path.parent.mkdir(parents=True)
        path.write_text(json.dumps({"durations": {"wall_seconds": TRAINING}, "peak_memory_mb": 900}))
    for item in plan.items.values():
        path = folder / "quick" / item.paper / "benchmarks" / f"{item.id}.tsv"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{HEADER}{DRAWING}\t0:00:00\t300\t1\t1\t1\t-\t-\t50.0\t{DRAWING / 2}\n")
    return folder


def test_shares_add_up_and_an_item_alone_costs_all_its_runs(plan: Plan, results: Path) -> None:
    """Every run counts once in the total, however many figures and tables use it. Drawing takes one core."""
    table = costs.tabulate_costs(plan, results)
    read = [run for name, run in plan.default_runs.items() if plan.wanted_by[name]]
    drawing = DRAWING * len(plan.default_items) / 60
    everything = table.loc["everything"]
    assert everything["share_minutes"] == pytest.approx(TRAINING * len(read) / 60 + drawing)
    assert everything["core_minutes"] == pytest.approx(TRAINING * sum(run.processes for run in read) / 60 + drawing)
    assert everything["memory_mb"] == 900
    for name, item in plan.default_items.items():
        row = table.loc[name]
        assert row["alone_minutes"] == pytest.approx((TRAINING * len(item.runs) + DRAWING) / 60)
        assert row["share_minutes"] <= row["alone_minutes"] + 1e-9
        assert row["memory_mb"] == 900 or not item.runs
        processes = max((plan.runs[run].processes for run in item.runs), default=1)
        assert row["on"] == (f"{processes} cores" if processes > 1 else "1 core")


def test_the_command_prints_markdown(plan: Plan, results: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The table has one row per figure or table, and the total."""
    assert cli.main(["costs", "--set", *FEW, "--results", str(results)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == len(plan.default_items) + 3
    assert lines[0].startswith("| item")
    assert lines[-1].startswith("| everything")


def test_what_was_shipped(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """Without records, costs are computed from the shipped table of runs, and their shares add up to its seconds."""
    assert cli.main(["costs", "--scale", "reduced", "--results", str(tmp_path), "--json"]) == 0
    printed = capsys.readouterr()
    table = json.loads(printed.out)
    runs = pd.read_csv(ROOT / "paper_figures" / "reduced" / "runs.csv")
    shown = runs[runs["run"].isin({run for item in read_plan("reduced").items.values() for run in item.runs})]
    everything = table.pop("everything")["share_minutes"]
    assert everything == pytest.approx(shown["seconds"].sum() / 60)
    assert sum(row["share_minutes"] for row in table.values()) == pytest.approx(everything)
    assert f"shipped with this version, {len(runs)} runs" in printed.err


def test_an_empty_table_of_runs_is_as_none(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """`unlocked runs` writes such a table if nothing was trained."""
    own = ["--set", *FEW, "--results", str(tmp_path / "results"), "--figures", str(tmp_path)]
    assert cli.main(["runs", *own]) == 0
    assert cli.main(["costs", *own]) == 2
    assert "no benchmark" in capsys.readouterr().err


def test_what_was_not_drawn_is_named(plan: Plan, tmp_path: Path) -> None:
    with pytest.raises(DataError, match=r"benchmarks/\w+\.tsv"):
        costs.tabulate_costs(plan, tmp_path)

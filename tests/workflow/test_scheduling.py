"""Tests which runs a Snakemake call trains: those without a valid record, whatever the modification times of files."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from unlocked.errors import SettingError
from unlocked.papers.run import Run
from unlocked.planning.plan import Plan
from unlocked.store import integrity
from unlocked.store.integrity import folder_of
from unlocked.workflow import fork_server
from unlocked.workflow.scheduling import AGAIN, Call

MakeCall = Callable[..., Call]


@pytest.fixture(scope="module")
def plan() -> Plan:
    return Plan("quick", ["seeds=[0]"], {"wandb_project": "a{b}"})


class Job:
    """A stand-in for one of Snakemake's jobs."""

    def __init__(self, rule: str, run: str = "") -> None:
        self.rule = SimpleNamespace(name=rule)
        self.wildcards = SimpleNamespace(run=run)
        self.log = [f"logs/{run or rule}.log"]
        self.is_finished = False

    def is_group(self) -> bool:
        return False


def workflow(plan: Plan, runs: tuple[str, ...] = (), prefix: str = "", **more: Any) -> Any:
    """Return a stand-in for Snakemake's `workflow` object that is about to train `runs`.

    `prefix`: what another workflow that imports this one puts before the names of its rules.
    """
    asked = {"forcerun": (), "targets": (), "forcetargets": False, "forceall": False}
    asked |= {key: more.pop(key) for key in [*more] if key in asked}
    jobs = [*(Job(f"{prefix}train", name) for name in runs), *map(Job, [*plan.items][: len(runs)])]
    dag = SimpleNamespace(forcefiles=set(), needrun_jobs=lambda: jobs, jobs=jobs, finished=lambda job: job.is_finished)
    settings = {"is_main_process": True, "executor_plugin": None, "touch": False, "dag": dag, "nodes": None, "cores": 1}
    limits: dict[str, int] = {}
    settings |= {"local_exec": True, "global_resources": limits, "register_resource": limits.__setitem__}
    settings |= {"dryrun": False, "modifier": SimpleNamespace(modify_rulename=lambda name: prefix + name)}
    settings |= {"scheduler": SimpleNamespace(running=set(), failed=set())}
    settings |= {"resource_settings": SimpleNamespace(cores=more.get("cores"))}
    output = SimpleNamespace(verbose=False)
    return SimpleNamespace(**settings | more, dag_settings=SimpleNamespace(**asked), output_settings=output)


@pytest.fixture
def call(plan: Plan, results: Path, monkeypatch: pytest.MonkeyPatch) -> MakeCall:
    """Return a function that makes a `Call` for the given runs, without starting the preloaded process."""
    monkeypatch.setattr(fork_server, "listen", lambda _: None)
    monkeypatch.setenv(AGAIN, "")
    return lambda *runs, **more: Call(plan, results, "--scale quick", workflow(plan, runs, **more))


def finish(run: Run, results: Path, code: str | None = None) -> Path:
    """Write the summary of a finished run, the only file of its record that `Call` needs, and return its folder."""
    folder = folder_of(results, run)
    folder.mkdir(parents=True, exist_ok=True)
    summary = {"run_id": run.id, "config_hash": run.hash, "status": "completed"}
    summary |= {"provenance": {"code": code or run.code}}
    (folder / "summary.json").write_text(json.dumps(summary))
    return folder


def test_what_has_a_record_that_holds_is_not_made_again(plan: Plan, call: MakeCall, results: Path) -> None:
    """A run with a valid record is not trained again, however old the record is.

    A run whose record was made by other code is trained again, and a figure is drawn again if one of its records is
    missing or invalid.
    """
    item = plan.item("acid_figure_1")
    first, second, third = (plan.runs[name] for name in item.runs)
    os.utime(finish(first, results) / "summary.json", (0, 0))
    finish(second, results, code="older")
    figure = results / "figure_1.pdf"
    figure.touch()
    asked = call()
    assert asked.needs_of_run(first.id) == asked.needs_of_run(third.id) == [str(results / "data" / "digits.json")]
    assert asked.workflow.dag.forcefiles == set()
    asked.needs_of_run(second.id)
    assert asked.workflow.dag.forcefiles == {str(folder_of(results, second) / "summary.json")}
    assert asked.needs_of_item(item, [str(figure)])(None) == asked.summaries(item.runs)
    assert str(figure) in asked.workflow.dag.forcefiles


def test_a_figure_follows_records_that_were_copied(plan: Plan, call: MakeCall, results: Path) -> None:
    """A figure is drawn again if records were copied here after it was drawn, even if they kept older times."""
    item = plan.item("acid_figure_1")
    figure = results / "figure_1.pdf"
    results.mkdir(exist_ok=True)
    figure.touch()
    os.utime(figure, (1, 1))
    for name in item.runs:
        os.utime(finish(plan.runs[name], results) / "summary.json", (0, 0))
    first = call()
    second = call()
    first.needs_of_item(item, [str(figure)])(None)
    assert first.workflow.dag.forcefiles == {str(figure)}
    os.utime(figure, (2**32, 2**32))
    second.needs_of_item(item, [str(figure)])(None)
    assert second.workflow.dag.forcefiles == set()


@pytest.mark.parametrize(
    ("runtime", "asked", "limits"),
    [({"device": "cuda"}, {}, {"gpu": 1}), ({"device": "cuda"}, {"gpu": 3}, {"gpu": 3}), ({}, {}, {})],
)
def test_a_gpu_gets_one_training_at_a_time(
    runtime: dict[str, Any], asked: dict[str, int], limits: dict[str, int], results: Path, call: MakeCall
) -> None:
    """With `device=cuda` one run is trained at a time, unless `--resources gpu=N` allows more."""
    snakemake = workflow(call().plan, global_resources=asked, register_resource=asked.__setitem__)
    Call(Plan("quick", ["seeds=[0]"], runtime), results, "", snakemake)
    assert asked == limits


def test_a_run_that_there_is_not_is_named(call: MakeCall) -> None:
    with pytest.raises(SettingError, match="run = 'acid-ring-n4-s0-00000000'"):
        call().needs_of_run("acid-ring-n4-s0-00000000")


def test_touch_and_forcerun_mean_what_they_say(plan: Plan, call: MakeCall, results: Path) -> None:
    """`--touch` makes a record valid until the code changes again; `--forcerun` trains exactly the runs it names."""
    first, second, _ = (plan.runs[name] for name in plan.item("acid_figure_1").runs)
    folder = finish(first, results, code="older")
    assert not call().is_valid(first.id)
    touching = call(first.id, touch=True)
    touching.needs_of_run(first.id)
    assert touching.begin() == {}
    assert call().is_valid(first.id)
    integrity.override_validity(folder, "some later code")
    assert not call().is_valid(first.id)
    integrity.override_validity(finish(second, results), "some later code")
    assert call().is_valid(second.id)
    path = str(folder / "summary.json")
    for asked, forced in (
        ({}, []),
        ({"forcerun": (path,)}, [first]),
        ({"targets": (path,), "forcetargets": True}, [first]),
        ({"targets": (path,)}, []),
        ({"forcerun": ("train",)}, [first, second]),
        ({"forcerun": ("other_train",), "prefix": "other_"}, [first, second]),
        ({"forceall": True}, [first, second]),
    ):
        own = call(first.id, second.id, **asked)
        assert list(own.begin()) == [first.id, second.id]
        assert [run for run in (first, second) if own.options_of(run.id).endswith("--again")] == forced


def test_what_does_not_survive_a_fork_trains_alone(plan: Plan, call: MakeCall, results: Path) -> None:
    """Runs with several threads or a GPU are not trained in a fork, nor a cluster's runs with a process per worker."""
    processes = next(name for name, run in plan.runs.items() if run.processes > 1)
    single = plan.item("acid_figure_1").runs[0]
    assert [call().options_of(name) for name in (single, processes)] == ["--scale quick", "--scale quick"]
    on_cluster = call(local_exec=False)
    assert [on_cluster.options_of(name) for name in (single, processes)] == ["--scale quick", "--scale quick --alone"]
    for runtime in ({"device": "cuda"}, {"threads": 2}):
        other = Plan("quick", ["seeds=[0]"], runtime)
        assert Call(other, results, "", workflow(other)).options_of(single).endswith("--alone")


def test_the_warning_of_a_scale_is_said_once_while_planning(results, capsys):
    plan = Plan("paper", only=["acid_figure_4"])
    own = Call(plan, results, "", workflow(plan))
    for name in plan.runs:
        own.needs_of_run(name)
    assert capsys.readouterr().err.count("Watch one such run") == 1

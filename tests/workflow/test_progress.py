"""Tests what a running workflow shows: its progress, the time left, and its end. The clock is a stand-in."""

from __future__ import annotations

import logging
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from test_scheduling import workflow

from unlocked._utils.units import human_time
from unlocked.planning.plan import Plan
from unlocked.workflow import fork_server, progress, terminal
from unlocked.workflow.progress import Progress, Speed, what_to_open
from unlocked.workflow.scheduling import AGAIN, Call
from unlocked.workflow.terminal import Brief


@pytest.fixture(scope="module")
def plan() -> Plan:
    return Plan("quick", ["seeds=[0]"])


@pytest.fixture
def clock(monkeypatch):
    now = SimpleNamespace(seconds=0.0)
    monkeypatch.setattr(progress, "time", SimpleNamespace(time=lambda: now.seconds))
    return now


@pytest.fixture
def shown(plan, results, monkeypatch, clock) -> Progress:  # noqa: ARG001 - starts at the clock's 0
    """The progress of a call that trains three runs and makes three figures or tables."""
    monkeypatch.setattr(fork_server, "listen", lambda _: None)
    monkeypatch.setenv(AGAIN, "")
    return Progress(Call(plan, results, "", workflow(plan, plan.item("acid_doubled_rate").runs)))


def start(shown, job, text):
    """Let a training's job run, with this log."""
    shown.call.workflow.scheduler.running.add(job)
    path = shown.call.folder(job.wildcards.run).parent / "logs" / f"{job.wildcards.run}.log"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def watch(shown, clock, seconds, tick, is_live=False):
    """Let the thread that shows the progress look at the jobs every `tick` seconds, until `seconds` have passed."""

    def wait(_):
        clock.seconds += tick
        return clock.seconds > seconds

    shown._ended.wait = wait
    shown._go_on(is_live)


def test_the_beginning(shown, monkeypatch):
    """The first message has the number of runs, a long time, and how many runs have a checkpoint or a record."""
    first, *_ = shown.runs
    monkeypatch.setattr(shown.call.choice.catalogue, "find_checkpoint", {first: "a checkpoint"}.get)
    assert shown.beginning() == "3 runs to train, 1 at a time; 1 of them from checkpoints on"
    assert "left" not in shown.line() + shown.bar({}, 80)
    shown.estimates = dict.fromkeys(shown.runs, 7200.0)
    assert f"roughly {human_time(6 * 3600)}" in shown.beginning()
    del shown.runs[first]
    assert shown.beginning().endswith("; 1 there already")


@pytest.mark.parametrize(
    ("runtime", "limits", "at_once"),
    [({}, {}, 8), ({"threads": 4}, {}, 2), ({"device": "cuda"}, {}, 1), ({"device": "cuda"}, {"gpu": 3}, 3)],
)
@pytest.mark.usefixtures("shown")
def test_trainings_take_turns(runtime, limits, at_once, results):
    own = Plan("quick", ["seeds=[0]"], runtime, only=["acid_table_4"])
    snakemake = workflow(own, (*own.runs,), cores=8, global_resources=limits, register_resource=limits.__setitem__)
    assert Progress(Call(own, results, "", snakemake)).beginning().endswith(f" {at_once} at a time")


def test_runs_figures_and_failures_are_counted(shown, capsys):
    first, second, third, figure, *_ = shown.call.workflow.dag.jobs
    first.is_finished = figure.is_finished = True
    name = second.wildcards.run
    start(shown, second, f"{name} 0/400 loss=3\nunlocked: a warning\n{name} 200/400 loss=2\n")
    Path(third.log[0]).parent.mkdir(parents=True, exist_ok=True)
    Path(third.log[0]).write_text("an error")
    shown.call.workflow.scheduler.failed.add(third)
    assert shown.line().startswith(f"1 of 3 runs done; 1 of 3 figures and tables; 1 failed; running: {name} (50%); ")
    assert capsys.readouterr().err == f"unlocked: {third.wildcards.run} failed: see {third.log[0]}\n"
    bar = shown.bar(dict(shown.running()), 100)
    assert "%  runs 1/3  figures and tables 1/3  1 failed  " in bar
    assert 0 < bar.count("█") < bar.count("█") + bar.count("░") == progress.BAR
    assert len(shown.bar({}, 70)) == 70
    missing = ", ".join([*shown.call.plan.items][1:3])
    assert (
        shown.end() == f"trained 1 run and built 1 of 3 figures and tables in 0 s; 1 job failed; not built: {missing}"
    )
    assert capsys.readouterr().err == ""  # a failure is named once


@pytest.mark.parametrize(("stretch", "percent"), [((0.2, 1.0), 25), ((0.0, 0.5), 50), ((0.2, 0.5), 50)])
def test_a_line_shows_a_run_from_its_first_step_to_its_pause(stretch, percent, shown, monkeypatch):
    job = shown.call.workflow.dag.jobs[0]
    monkeypatch.setattr(shown.call.choice.catalogue, "find_stretch", lambda _: stretch)
    start(shown, job, f"{job.wildcards.run} 100/400 loss=2\n")
    assert f"running: {job.wildcards.run} ({percent}%)" in shown.line()


def test_the_speed_follows_a_machine_that_gets_busy():
    """Twice the planned speed for an hour, then a quarter of it."""
    speed = Speed(planned=2.0, longest=10.0)
    assert speed.value == 2
    for second in range(1, 3601):
        speed.observe(second, 4.0 * second)
    assert speed.value == pytest.approx(4, rel=0.02)
    for second in range(1, 1801):
        speed.observe(3600 + second, 4.0 * 3600 + 0.5 * second)
    assert speed.value == pytest.approx(0.5, rel=0.03)


def test_the_time_left_is_at_the_observed_speed(shown, clock):
    """The first run took a hundred times its estimate, so the others will, too."""
    shown.estimates = dict.fromkeys(shown.estimates, 100.0)
    shown.call.workflow.dag.jobs[0].is_finished = True
    clock.seconds = 10_000.0
    shown.line()
    assert shown.left({}) == pytest.approx(20_000, rel=0.12)


def test_a_log_of_a_week_has_few_and_short_lines(shown, clock, capsys, monkeypatch):
    monkeypatch.setattr(shown, "running", lambda: dict.fromkeys(shown.runs, 0.25).items())
    watch(shown, clock, 7 * 86400, tick=30)
    lines = capsys.readouterr().err.splitlines()
    assert 50 < len(lines) < 100
    assert max(map(len, lines)) < 300
    assert "(25%) and 1 more" in lines[0]


def test_a_terminal_has_one_line_that_messages_replace(shown, clock, capsys):
    watch(shown, clock, 100, tick=1, is_live=True)
    printed = capsys.readouterr().err
    assert "\n" not in printed
    assert printed.count("runs 0/3") == 100
    assert printed.endswith(terminal.CLEAR)


def test_snakemake_is_brief_only_while_it_executes():
    """Messages about single jobs are hidden, but not in a dry run, and never other errors."""
    hidden = [{"event": event} for event in ("job_info", "job_finished", "progress", "run_info", "job_error")]
    hidden.append({"msg": "Select jobs to execute..."})
    kept = [{"msg": "MissingOutputException in rule a"}, {"msg": "Nothing to be done"}, {"event": "shellcmd"}]
    for dryrun in (False, True):
        settings = SimpleNamespace(no_hooks=False)
        brief = Brief(SimpleNamespace(executor_plugin=object(), dryrun=dryrun, execution_settings=settings))
        assert {brief.filter(logging.makeLogRecord(fields)) for fields in hidden} == {dryrun}
        assert all(brief.filter(logging.makeLogRecord(fields)) for fields in kept)


@pytest.mark.parametrize(
    ("targets", "says"),
    [
        (["acid_figure_1"], "open figures/quick/acid/figure_1.pdf"),
        (["acid_table_4", "acid_figure_3"], "open figures/quick/acid/table_4.md figures/quick/acid/figure_3.pdf"),
        (["report"], "open results/quick/report.html"),
        ([], "tables and figures are in figures/quick; `python3 reproduce.py report` makes one page of all"),
    ],
)
def test_the_end_says_what_to_open(plan: Plan, targets: list[str], says: str) -> None:
    call = Call(plan, Path("results"), "", workflow(plan, targets=targets))
    assert what_to_open(call, Path("figures")) == says


def test_a_run_that_does_not_learn_is_named_once(shown, capsys):
    job, *_ = shown.call.workflow.dag.jobs
    name = job.wildcards.run
    shown.estimates[name] = 3600
    start(shown, job, f"{name} 200/400 loss=3\n{name} does not learn: why\n")
    shown.line()
    shown.line()
    assert capsys.readouterr().err == f"unlocked: {name} does not learn: why\n"
    job.is_finished = True
    assert f"1 run ended above the loss of guessing, such as {name}" in shown.end()


def test_a_long_run_shows_each_test_once(shown, capsys, monkeypatch):
    job, *_ = shown.call.workflow.dag.jobs
    name = job.wildcards.run
    run = shown.runs[name]
    total = run.total_gradients
    start(shown, job, f"{name} {total // 2}/{total} best_test_accuracy=0.9 test_accuracy=0.512 test_loss=1\n")
    shown.line()
    assert capsys.readouterr().err == ""
    monkeypatch.setattr(progress, "_LONG", 0)
    shown.line()
    shown.line()
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"unlocked: {name}: test accuracy 51.2 % at epoch ")
    start(shown, job, f"{name} {total}/{total} test_accuracy=0.6 test_loss=1\n")
    shown.line()
    assert capsys.readouterr().err == f"unlocked: {name}: test accuracy 60.0 % at the end\n"


def test_the_bar_fills_towards_a_deadline(shown, clock):
    shown.call.choice = replace(shown.call.choice, hours=2)
    clock.seconds = 1800
    assert " 25%  runs 0/3" in shown.bar({}, 100)


def test_the_items_of_the_papers_come_first(tmp_path):
    plan = Plan("quick")
    priorities = Call(plan, tmp_path, "", workflow(plan, ())).priorities
    theirs = [item for item in plan.items.values() if item.config.label]
    runs = {name for item in theirs for name in item.runs}
    assert min(priorities[item.name] for item in theirs) > max(map(priorities.get, runs))
    assert min(map(priorities.get, runs)) > max(map(priorities.get, plan.runs.keys() - runs))

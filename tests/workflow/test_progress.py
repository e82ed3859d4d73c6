"""Tests what a running workflow shows, with stand-ins for Snakemake's jobs."""

from types import SimpleNamespace

import pytest

from unlocked.workflow.progress import Progress
from unlocked.workflow.setup import read_setup


class Wildcards(dict):
    __getattr__ = dict.__getitem__


class Job:
    def __init__(self, rule, log, **wildcards):
        self.rule = SimpleNamespace(name=rule)
        self.wildcards = Wildcards(wildcards)
        self.log = [log]
        self.is_finished = False

    def is_group(self):
        return False


@pytest.fixture
def progress(results, tmp_path):
    """Two runs of an hour each and a figure. The tests look at the jobs themselves, in place of the thread."""
    setup = read_setup({"results": str(results), "figures": str(tmp_path)})
    names = setup.plan.item("acid_figure_1").runs[:2]
    jobs = [*(Job("train", tmp_path / name, run=name) for name in names), Job("acid_figure_1", tmp_path / "log")]
    dag = SimpleNamespace(jobs=jobs, needrun=lambda job: True, finished=lambda job: job.is_finished)
    workflow = SimpleNamespace(dag=dag, scheduler=SimpleNamespace(running={jobs[0]}, failed=set()))
    shown = Progress(workflow, setup, dict.fromkeys(names, 3600.0), is_brief=False)
    shown.ended.set()
    shown.thread.join()
    return shown


def test_the_time_left_follows_the_steps_at_the_observed_speed(progress):
    first, _ = progress.runs
    assert "left" not in progress.describe(5)
    first.log[0].write_text("run 50/100 train_loss=1\nrun 99/1")
    progress.update()
    assert progress.describe(600).startswith("25%, 0 of 2 runs, 0 of 1 ")
    assert " 30 min" in progress.describe(600)
    first.is_finished = True
    progress.update()
    assert progress.describe(600, bar=10).startswith("████░░░░░░ 50%, 1 of 2 runs")


def test_a_long_run_shows_each_test_and_notice_once(progress, capsys):
    first, _ = progress.runs
    first.log[0].write_text("run 1/4 recent_loss=2\nrun 2/4 test_accuracy=0.5 worker_test_accuracy=0.1\nrun differs\n")
    progress.update()
    progress.update()
    accuracy, notice = capsys.readouterr().err.splitlines()
    assert "50.0%" in accuracy
    assert notice.endswith("run differs")


def test_equal_errors_come_last_and_once(progress, capsys):
    for job in progress.runs:
        job.log[0].write_text("unlocked: device = 'cuda': none\n")
    progress.workflow.scheduler.running.clear()
    progress.workflow.scheduler.failed.update(progress.runs)
    assert "2 failed" in progress.describe(1)
    progress.end()
    _, error = capsys.readouterr().err.splitlines()
    assert error == "unlocked: device = 'cuda': none"

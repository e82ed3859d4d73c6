"""Tests what a running workflow shows of the news of its jobs."""

import pytest

from unlocked import cli
from unlocked._utils.console import NEWS, tell_workflow
from unlocked.workflow.choice import Choice
from unlocked.workflow.progress import Progress

HOUR = 3600.0


@pytest.fixture
def progress():
    return Progress(Choice({"a": HOUR, "b": HOUR}, []), hours=None, has_bar=False)


@pytest.fixture
def following(tmp_path, monkeypatch):
    monkeypatch.setenv(NEWS, "")  # so that it is unset afterwards
    followed = Progress(Choice({}, []), hours=None, has_bar=False)
    followed.start(tmp_path)
    return followed


def test_the_time_left_follows_the_steps_at_the_observed_speed(progress):
    assert "left" not in progress.describe(5)
    progress.note({"run": "a", "share": 0.5, "seconds": 1})
    assert progress.describe(600).startswith("25%, 0 of 2 runs")
    assert " 30 min" in progress.describe(600)
    progress.note({"run": "a", "is_paused": False})
    assert progress.describe(600, bar=10).startswith("█████░░░░░ 50%, 1 of 2 runs")


def test_runs_that_await_the_tuning_count_from_the_start():
    progress = Progress(Choice({"trial": HOUR}, [], after_tuning=[HOUR]), hours=None, has_bar=False)
    progress.note({"run": "trial", "is_paused": False})
    assert progress.describe(1).startswith("50%, 1 of 2 runs")
    progress.note({"run": "chosen", "share": 0.5, "seconds": 1})
    assert progress.describe(1).startswith("75%, 1 of 2 runs")


def test_only_long_runs_show_their_remarks_and_each_notice_comes_once(progress, capsys):
    for name in ("a", "short"):
        progress.note({"run": name, "share": 0.5, "seconds": 1})
        progress.note({"run": name, "remark": "differs"})
        progress.note({"notice": "no locks"})
    assert capsys.readouterr().err.splitlines() == ["unlocked: a differs", "unlocked: no locks"]


def test_equal_errors_come_once_and_a_killed_training_is_noticed(progress):
    for _ in range(2):
        progress.note({"error": "device = 'cuda': none"})
    assert "2 failed" in progress.describe(1)
    assert progress.list_errors() == ["device = 'cuda': none"]
    for name in "abc":
        progress.note({"run": name, "share": 0.5, "seconds": 1})
    assert len(progress.list_errors()) == 2


def test_commands_tell_of_their_pauses_ends_and_errors(following, tiny_run, config_file, results):
    paused, finished = (tiny_run({"optim.epochs": 2}, seed=seed) for seed in (0, 1))
    folder = ["--results", str(results)]
    assert cli.main(["train", str(config_file(paused)), *folder, "--runtime", "until=1"]) == 0
    assert cli.main(["train", str(config_file(finished)), *folder]) == 0
    assert cli.main(["train", "--runs", "none", *folder]) == 2
    following.stop()
    assert following.ended == {paused.id: True, finished.id: False}
    assert all(following.seconds.values())
    (error,) = following.errors
    assert "'none'" in error


def test_a_garbled_line_costs_no_other_news(following, tmp_path):
    (path,) = tmp_path.iterdir()
    path.write_bytes(b'{"item": "\xff\0\n')
    tell_workflow(item="acid_table_1")
    following.stop()
    assert following.drawn == ["acid_table_1"]
    assert not path.exists()

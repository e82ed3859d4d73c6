"""Tests the cache of facts about the package's source code, which processes share until the code is edited."""

import pytest

from unlocked.fingerprint.cache import Answers


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A package with one module, and an empty cache folder for it."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "package").mkdir()
    (tmp_path / "package" / "one.py").write_text("a = 1\n")
    return tmp_path / "package"


def asked(answers, question):
    """Return the answer to a question, and whether it had to be computed."""
    calls = []
    return answers.get(question, lambda: calls.append(question) or len(question)), bool(calls)


def test_the_next_process_knows(folder):
    """The cache combines the answers of several processes; an edit of the code discards them and their file."""
    first = Answers(folder)
    second = Answers(folder)
    assert asked(first, "one") == (3, True)
    assert asked(first, "one") == (3, False)
    assert asked(second, "other") == (5, True)
    first.keep()
    second.keep()
    third = Answers(folder)
    assert [asked(third, question) for question in ("one", "other")] == [(3, False), (5, False)]
    (folder / "one.py").write_text("a = 2\n")
    fourth = Answers(folder)
    assert asked(fourth, "one") == (3, True)
    fourth.keep()
    assert [path.name for path in fourth.path.parent.iterdir()] == [fourth.path.name]


@pytest.mark.parametrize("content", ["", "[1]", '{"one": '])
def test_a_damaged_file_is_as_none(folder, content):
    answers = Answers(folder)
    answers.path.parent.mkdir(parents=True)
    answers.path.write_text(content)
    assert asked(Answers(folder), "one") == (3, True)


def test_where_nothing_can_be_kept(folder, monkeypatch):
    (folder.parent / "file").write_text("")
    monkeypatch.setenv("XDG_CACHE_HOME", str(folder.parent / "file"))
    answers = Answers(folder)
    assert asked(answers, "one") == (3, True)
    answers.keep()

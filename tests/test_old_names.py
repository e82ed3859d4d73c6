"""Tests that every public name of earlier releases, listed in `tests/stored/*/names.txt`, still works."""

import importlib
import inspect
import pickle
import pkgutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from unlocked._compat import aliases, resolve_path
from unlocked.planning import config
from unlocked.planning.plan import Job, Plan
from unlocked.store import integrity

LISTS = sorted((Path(__file__).parent / "stored").glob("*/names.txt"))
EXCEPTIONS = {
    "f06cba4": ("unlocked.gossip.distributed.client:Client.__init__",),  # by __new__: gossip/test_earlier_calls.py
    "9c7547b": ("unlocked.gossip.distributed.steps:Steps.__init__",),  # has the order of f06cba4 again
}
RENAMED = {pair for functions in aliases.KEYWORDS.values() for names in functions.values() for pair in names.items()}


def find_loss(line):
    """Return what is missing of a line of such a list, or "" if nothing is."""
    name, _, arguments = line.removesuffix(")").partition("(")
    try:
        value = pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        owner, _, field = name.rpartition(".")
        is_field = ":" in owner and field in getattr(pkgutil.resolve_name(owner), "__dataclass_fields__", ())
        return "" if is_field else f"{name} is gone"
    if not arguments:
        return ""
    taken = [one for one in inspect.signature(value).parameters if one not in ("self", "cls")]
    positional, _, keywords = arguments.partition("*")
    positional, keywords = (text.replace(",", " ").split() for text in (positional, keywords))
    in_order = len(taken) >= len(positional) and all(
        old == new or old[0] == "_" or (old, new) in RENAMED for old, new in zip(positional, taken, strict=False)
    )
    return "" if in_order and {*keywords} <= {*taken} else f"{line} takes {taken}"


@pytest.mark.parametrize("path", LISTS, ids=lambda path: path.parent.name)
def test_every_name_takes_its_arguments(path):
    lines = [line for line in path.read_text().splitlines() if not line.startswith(EXCEPTIONS[path.parent.name])]
    assert not [*filter(None, map(find_loss, lines))]


def test_an_old_path_is_the_same_module():
    for old, new in aliases.MODULES.items():
        module = importlib.import_module(f"unlocked.{old}")
        assert module is importlib.import_module(f"unlocked.{new}")
        assert module.__spec__.name == f"unlocked.{new}"


def test_no_old_name_is_in_use_again():
    """A new definition with an old name would silently give old programs something else."""
    for path, names in aliases.NAMES.items():
        module = importlib.import_module(f"unlocked.{path}")
        for old in names:
            today = pkgutil.resolve_name(resolve_path(f"unlocked.{path}.{old}"))
            assert getattr(module, old) is today, f"{path}.{old}"


def test_an_old_keyword_reaches_todays_argument():
    from unlocked.forward_gradient import heads

    assert repr(heads.linear(given=[(4,)], classes=3)) == repr(heads.linear(shapes=[(4,)], classes=3))


def test_old_pickles_load():
    job = Job("acid", "1a2b3c4d", ("a-run",))
    old = pickle.dumps(job, 0).replace(b"unlocked.planning.plan\nJob", b"unlocked.artifact.plan\nBatch")
    assert b"artifact" in old
    assert pickle.loads(old) == job


def test_a_patch_of_an_old_name_reaches_todays_code(tmp_path):
    run = config.run_from({"paper": "acid", "study": "quadratic"})
    with mock.patch("unlocked.artifact.folders.current", return_value=True):
        assert integrity.is_valid(tmp_path, run)
    assert not integrity.is_valid(tmp_path, run)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("unlocked.artifact.folders.current", lambda *_, **__: True)
        assert integrity.is_valid(tmp_path, run)
    assert not integrity.is_valid(tmp_path, run)


def test_an_old_path_runs_as_a_program():
    done = subprocess.run([sys.executable, "-m", "unlocked.artifact.ended", "137", "a-run"], capture_output=True)
    assert done.returncode == 137
    assert b"a-run" in done.stderr


def test_a_scale_can_draw_with_an_old_path():
    plan = Plan("quick", ["acid.items.graphs.build=unlocked.papers.acid.figures.figure_3"], only=["acid_graphs"])
    assert plan.item("acid_graphs").config.build == "unlocked.papers.acid.items.figures.graphs"


def test_an_unknown_name_is_an_ordinary_error():
    with pytest.raises(AttributeError, match="has no attribute 'nothing'"):
        integrity.nothing  # noqa: B018
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("unlocked.artifact.nothing")


def test_the_filter_of_the_log_takes_a_name():
    from unlocked.artifact.progress import Brief

    assert Brief(name="mine").name == Brief("mine").name == "mine"

"""Tests what the API reference shows: its examples run, and its entries describe their arguments."""

import doctest
import inspect
import pkgutil
import re
import runpy

import pytest
import torch
from torch import nn

from unlocked import cli
from unlocked.forward_gradient import ForwardGradient, Method
from unlocked.planning.config import ROOT
from unlocked.workflow import commands_docs

WRITER = runpy.run_path(ROOT / "docs/write_api.py")
ENTRIES = {f"unlocked.{name}": members for entries in WRITER["SECTIONS"].values() for name, members in entries.items()}


def list_shown(value, members=None):
    """Yield a module, class or function, and its documented members."""
    yield value
    for name, member in () if inspect.isfunction(value) else vars(value).items():
        member = getattr(member, "__func__", member)
        is_here = callable(member) and getattr(member, "__module__", "") == inspect.getmodule(value).__name__
        if is_here and member.__doc__ and (name[0] != "_" if members is None else name in members):
            yield from list_shown(member)


@pytest.mark.parametrize(("path", "members"), [entry for entry in ENTRIES.items() if "frameworks" not in entry[0]])
def test_arguments_are_described_and_examples_run(path, members):
    lacking = []
    for value in list_shown(pkgutil.resolve_name(path), members):
        text = inspect.getdoc(value)
        assert not doctest.DocTestRunner().run(doctest.DocTestParser().get_doctest(text, {}, path, None, 0)).failed
        names = (
            {*inspect.signature(inspect.unwrap(value)).parameters} - {"self", "cls", "args", "kwargs"}
            if callable(value)
            else ()
        )
        lacking += [
            f"{value.__name__}({name})" for name in names if name[0] != "_" and not re.search(rf"\b{name}[:`]", text)
        ]
    assert not lacking, " ".join(lacking)


def test_the_reference_is_current():
    """After a change of a docstring that it shows, `python docs/write_api.py` updates it."""
    assert WRITER["PAGE"].read_text("utf-8") == WRITER["render_page"]()


def test_the_page_of_commands_is_current():
    assert commands_docs.PAGE.read_text() == commands_docs.render_page(cli.parser())


def test_the_plain_step_equals_the_library():
    torch.manual_seed(0)
    blocks = [nn.Sequential(nn.Linear(5, 5), nn.Tanh()).double() for _ in range(3)]
    auxiliaries = [nn.Linear(5, 3).double() for _ in blocks]
    batch = torch.randn(7, 5).double(), torch.arange(7) % 3
    net = ForwardGradient(blocks, auxiliaries, Method("global", "local", "weight", per_block=True))
    net.backward(*batch)
    wanted = [p.grad.clone() for p in net.parameters()]
    net.zero_grad()
    runpy.run_path(ROOT / "examples/forward_gradient_step.py")["fill_gradients"](blocks, auxiliaries, *batch)
    torch.testing.assert_close([p.grad for p in net.parameters()], wanted)

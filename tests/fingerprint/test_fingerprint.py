"""Tests code fingerprints: which edits cause which runs to be trained and which figures to be drawn again."""

import ast
import csv
import functools
import json
import shutil

import pytest

from unlocked import fingerprint
from unlocked.fingerprint import Code, history, source_index
from unlocked.papers.acid.settings import Acid, AllReduce, Baseline
from unlocked.papers.forward_gradient.settings import HeadGuess
from unlocked.papers.run import _list_classes
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Plan

RUNS = {
    "momentum": Acid(),
    "torus": Acid(graph="torus"),
    "baseline": Baseline(),
    "allreduce": AllReduce(),
    "blocks": HeadGuess(),
}
PLACES = {"figures": ("doubled_rate", "figure_2", "graphs", "ring_curves"), "tables": ("graph_constants",)}
ITEMS = {name: f"unlocked.papers.acid.items.{place}.{name}" for place, names in PLACES.items() for name in names}
GOSSIP = {"momentum", "torus", "baseline"}


def digests(folder):
    """Return the fingerprints of all runs, figures and tables above, for the code in a folder."""
    code = Code(folder)
    runs = {
        name: sorted(
            piece.digest
            for piece in code.behind_run(run.entries, *run.code_behind.values(), _list_classes(type(run))).values()
        )
        for name, run in RUNS.items()
    }
    return runs | {name: code.parts(path) for name, path in ITEMS.items()}


@pytest.fixture(scope="module", autouse=True)
def each_text_is_parsed_once():
    parse = functools.cache(ast.parse)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(source_index.Module, "body", property(lambda module: parse(module.text).body))
        yield


@pytest.fixture(scope="module")
def before():
    return digests(ROOT / "src/unlocked")


@pytest.fixture
def package(tmp_path):
    """A copy of the package that a test can edit."""
    return shutil.copytree(ROOT / "src/unlocked", tmp_path / "unlocked", ignore=shutil.ignore_patterns("__pycache__"))


def affected(before, package, module, old, new):
    """Replace `old` by `new` in a module; return the runs, figures and tables whose fingerprints change."""
    path = package / module
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))
    after = digests(package)
    return {name for name in before if before[name] != after[name]}


PATH = '@graph("path")'
LOOP = '@graph("loop")\ndef loop(workers, _seed):\n    """A loop."""\n    return nx.cycle_graph(workers)\n\n\n'
CONV = '    "conv": Network('
LAW = '@law\ndef other(_clock, draws, count):\n    """Another."""\n\n\n'
GUESS = '\nregister(Guess("other", "other", "#000000", "head"))'
READING = {
    "a comment": ("seeding.py", "\n\n\ndef ", "\n\n\n# why this is so\ndef "),
    "a docstring": ("gossip/momentum.py", '"""Let `elapsed`', '"""While `elapsed`'),
    "an annotation": ("gossip/momentum.py", "def add_(target: Any,", "def add_(target: object,"),
    "layout": ("gossip/momentum.py", "difference = x_tilde - x", "difference = (\n        x_tilde - x\n    )"),
    "an error's words": ("gossip/momentum.py", "time runs forward", "time goes forward"),
    "help on a setting": ("gossip/clock.py", "the first so many workers are slow", "these are slow"),
    "a new graph": ("gossip/topology.py", PATH, LOOP + PATH),
    "a new guess": ("forward_gradient/guesses.py", "\nregister(", GUESS + "\nregister("),
    "a new law": ("gossip/clock.py", "@law\ndef gamma", LAW + "@law\ndef gamma"),
    "a new model": ("vision/models.py", '    "mlp": _mlp,\n', '    "mlp": _mlp,\n    "other": _mlp,\n'),
    "what a new model costs": ("vision/networks.py", CONV, '    "other": Network("other", 64, RESNET18),\n' + CONV),
    "the cost of a run": ("papers/acid/settings.py", "images = 3 * gradients", "images = 4 * gradients"),
    "the cost of a method": ("papers/forward_gradient/settings.py", "LOCAL_TARGET = 0.75", "LOCAL_TARGET = 0.5"),
    "a check of settings": ("papers/acid/settings.py", "ordered = all(a < b", "ordered = all(a <= b"),
    "a message": ("training/checkpoint.py", "continues from its checkpoint", "goes on"),
    "the command line": ("cli.py", "def plan(", "def planned("),
    "the workflow": ("planning/plan.py", "def _read_claims(", "def _read_every_claim("),
}


@pytest.mark.parametrize(("module", "old", "new"), READING.values(), ids=READING)
def test_what_computes_nothing_else_retrains_nothing(before, package, module, old, new):
    assert not affected(before, package, module, old, new) & set(RUNS)


def test_a_new_data_set_retrains_nothing(before, package):
    digits = (package / "vision/data/digits.py").read_text()
    (package / "vision/data/letters.py").write_text(digits.replace("def digits", "def letters"))
    after = digests(package)
    assert {name: after[name] for name in RUNS} == {name: before[name] for name in RUNS}


NETS = GOSSIP | {"allreduce"}
EDITS = {
    # only gossip with momentum uses mixing; the baseline and the other paper do not
    "mixing": ("gossip/momentum.py", "math.expm1(exponent) / -2", "math.expm1(exponent) / -3", {"momentum", "torus"}),
    "an averaging": ("gossip/momentum.py", "add_(x, difference, -constants.alpha)", "add_(x, difference, 0)", GOSSIP),
    "one graph": ("gossip/topology.py", "columns, periodic=True", "columns, periodic=False", {"torus"}),
    "gradient times": ("gossip/clock.py", "draws.exponential(1.0, count)", "draws.exponential(2.0, count)", NETS),
    "the optimiser": ("optim.py", "def momentum_(", "PART = 0\n\n\ndef momentum_(unused=PART, *", NETS),
    "seeds": ("seeding.py", "return ", "return 1 + ", set(RUNS)),
    "a model": ("vision/models.py", 'nonlinearity="relu"', 'nonlinearity="tanh"', NETS),
    "images": ("vision/data/splits.py", "torch.sub(pixels, shift)", "torch.add(pixels, shift)", set(RUNS)),
    "the mean of a data set": ("vision/data/cifar10.py", "0.4914", "0.5", set(RUNS)),
    "half of the loop": (
        "training/loop.py",
        "== self.training.spans",
        "== self.training.spans // 2",
        set(RUNS),
    ),
    "half of the gradients": (
        "papers/acid/settings.py",
        "return total_gradients(",
        "return 0.5 * total_gradients(",
        NETS,
    ),
    "a default that ids omit": ("papers/acid/settings.py", '        "own",\n', '        "global",\n', GOSSIP),
    "the images of a run": ("papers/run.py", "min(self.description.train,", "min(self.description.test,", set(RUNS)),
    "what is loaded": ("training/runner.py", 'data.shape["size"]', "16", set(RUNS)),
    "what is recorded": ("training/recorder.py", "float(one)", "float(one) / 2", set(RUNS)),
    "a resumed training": ("training/checkpoint.py", "return span, done", "return span, 0", set(RUNS)),
    "another data set": ("vision/data/digits.py", "return ", "return None or ", set()),
    "a guess": ("forward_gradient/guesses.py", '"head", trains_heads=True', '"head", trains_heads=False', {"blocks"}),
}


@pytest.mark.parametrize(("module", "old", "new", "expected"), EDITS.values(), ids=EDITS)
def test_what_an_edit_retrains(before, package, module, old, new, expected):
    """An edit changes the fingerprints of exactly the runs that use the edited code."""
    assert affected(before, package, module, old, new) & set(RUNS) == expected


DRAWN = {
    "one figure": ("papers/acid/items/figures.py", "def figure_2(context: Context) -> Figure:", {"figure_2"}),
    "a constant that two use": ("papers/acid/items/figures.py", 'EPOCHS = "epochs', {"doubled_rate", "ring_curves"}),
}


@pytest.mark.parametrize(("module", "old", "expected"), DRAWN.values(), ids=DRAWN)
def test_what_an_edit_redraws(before, package, module, old, expected):
    new = old + "\n    context = context" if old.startswith("def") else old + " "
    assert affected(before, package, module, old, new) == expected


def test_code_that_moves_is_the_same(before, package):
    """Moving a function to another module, and importing it from there, changes no fingerprint."""
    path = package / "gossip/momentum.py"
    text = path.read_text()
    start = text.index("def add_(")
    end = text.index("def average_(")
    (package / "gossip/adding.py").write_text("from typing import Any\n\n\n" + text[start:end])
    path.write_text(text[:start] + text[end:].replace("add_(", "adding.add_(") + "\n")
    path.write_text(
        path.read_text().replace("import numpy as np\n", "import numpy as np\nfrom unlocked.gossip import adding\n")
    )
    path.write_text(path.read_text().replace("    add_(", "    adding.add_("))
    after = digests(package)
    assert {name: after[name] for name in RUNS} == {name: before[name] for name in RUNS}


def test_code_known_to_give_the_same_results_counts_as_the_earlier_one(monkeypatch):
    run = RUNS["momentum"]
    found = fingerprint.parts(*run.entries, **run.code_behind)
    new = found[run.trainer]
    first = "0" * 16
    known = fingerprint.same_results() | {new: "1" * 16, "1" * 16: first}
    monkeypatch.setattr(fingerprint, "same_results", lambda: known)
    assert fingerprint.parts(*run.entries, **run.code_behind) == found | {run.trainer: first}


def test_a_record_outlives_a_declaration(monkeypatch):
    """A record stays valid if its code is declared, after the run, to produce the same results as older code.

    The declaration changes the fingerprint of today's code, but not the one in the record.
    """
    run = Acid(seed=7)
    made = {"code": run.code, "pieces": run.pieces}
    declared = fingerprint.same_results() | {run.pieces[run.trainer]: "0" * 16}
    monkeypatch.setattr(fingerprint, "same_results", lambda: declared)
    today = Acid(seed=7)
    assert today.code != made["code"]
    assert history.gives_same_results(made, today)
    for pieces in (run.pieces | {run.trainer: "1" * 16}, {run.trainer: "0" * 16}):
        assert not history.gives_same_results({"code": fingerprint.combined(pieces), "pieces": pieces}, today)


@pytest.mark.parametrize(("scale", "others"), [("reduced", 624), ("photographs", 0)])
def test_shipped_runs_are_valid_without_git(scale, others, monkeypatch):
    """The `others` are from code before the first release of 0.2.0 that was never compared with today's."""
    monkeypatch.setenv("PATH", "")
    runs = Plan(scale).runs
    with (ROOT / "paper_figures" / scale / "runs.csv").open(encoding="utf-8") as file:
        rows = [row for row in csv.DictReader(file) if row["run"] in runs]
    assert len(rows) > 400
    assert sum(not history.gives_same_results(row, runs[row["run"]]) for row in rows) == others


def test_the_table_of_declared_results_is_whole():
    known = json.loads(fingerprint.SAME.read_text())
    assert all(len(part) in (0, 16) or part.startswith("unlocked.") for pair in known.items() for part in pair)
    assert all(fingerprint.earliest(part) not in known for part in known)


def test_digest_separates_its_parts():
    assert fingerprint.digest("ab", "c") != fingerprint.digest("a", "bc")

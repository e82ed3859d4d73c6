"""Tests plugins and the setting `compare`. `test_wheel.py` follows the manual's page on them."""

import json
import runpy
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest
import torch

from unlocked import _plugins, cli, registry
from unlocked.errors import SettingError
from unlocked.gossip import rules
from unlocked.items import latex
from unlocked.planning._selection import select_cells
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Plan
from unlocked.store import integrity, record
from unlocked.training import runner
from unlocked.vision import auxiliary, blocks, networks  # noqa: F401 - their registries are restored

HEAD = """
import functools, threading, networkx, torch
from torch import nn
from unlocked.forward_gradient import guesses, targets
from unlocked.gossip import rules, topology
from unlocked.vision import auxiliary, blocks, models
"""
LABEL = r"=a_b_ & <b>β $x{ \q|"
GUESS = "forward_gradient_table_3 data.name=cifar10 guess=local auxiliary=linear space=activity"
RING = "acid_table_4 method=baseline graph=ring workers=4"
SHORT = [
    f"{paper}.training.{one}"
    for paper in ("acid", "forward_gradient")
    for one in ("optim.epochs=0.5", "evaluation.points=2")
]


@pytest.fixture(autouse=True)
def forget(tmp_path, monkeypatch):
    """Work in an empty folder. Return a function that forgets all plugins, as the end of a test does."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    tables = [getattr(sys.modules[f"unlocked.{module}"], name) for *_, module, name in registry._REGISTRIES]
    tables += [registry._ORIGINS, _plugins.LOADED, networks.NETWORKS, networks.HEADS]
    tables += [*networks.HEADS.values(), *networks.FIRST_LAYERS.values()]
    kept = [dict(table) for table in tables]

    def restore():
        for table, entries in zip(tables, kept, strict=True):
            table.clear()
            table.update(entries)
        for name in ("mine", "helper"):
            sys.modules.pop(name, None)

    yield restore
    restore()


def plan_of(code, compare, *changes):
    Path("mine.py").write_text(HEAD + code)
    runtime = {"plugins": "mine.py", "compare": compare, "wandb": "disabled"}
    return Plan("quick", [*SHORT, *changes], runtime, only=compare.split()[:1])


def list_pairs(plan):
    (item,) = plan.items.values()
    return [[*map(plan.possible_runs.get, pair)] for addition in item.additions for pair in addition.runs.items()]


def train_and_draw(plan):
    runner.train([run for pair in list_pairs(plan) for run in pair], Path("results"))
    (item,) = plan.items.values()
    runtime = [f"{key}={value}" for key, value in plan.runtime.items()]
    assert cli.main(["item", item.name, "--set", *plan.overrides, "--runtime", *runtime]) == 0
    return item.stem(Path("paper_figures"), "quick")


def accuracy_of(run):
    return 100 * record.load(integrity.folder_of(Path("results"), run)).summary["metrics"]["test_accuracy"]


POOLED = "nn.Sequential(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(channels, classes))"
KINDS = {  # by comparison: a plugin, and the replacement that gives it a wrong shape
    f"{GUESS} with guess=own": (
        "guesses.register(guesses.Guess('own', function=lambda g: g.sign()))",
        ".sign()",
        "[:, :2]",
    ),
    f"{GUESS} with guess=own distribution=rademacher": (
        "guesses.register(guesses.Guess('own', source='noise', function=lambda g: g.relu()))",
        ".relu()",
        ".tolist()",
    ),
    f"{GUESS} with target=own": (
        "targets.register(targets.Target('own', function=lambda a, b: a + b, uses_net=True, uses_heads=True))",
        "a + b",
        "a.sum()",
    ),
    f"{GUESS} with auxiliary=own": (
        f"auxiliary.register('own')(lambda channels, classes: {POOLED})",
        "classes))",
        "3))",
    ),
    f"{GUESS} with model.name=own": (
        "blocks.register('own')(lambda channels, width: [nn.Conv2d(channels, 4, 3), nn.Conv2d(4, 6, 1, 2)])",
        "(4, 6",
        "(5, 6",
    ),
    f"{RING} with model.name=own": (
        f"models.register('own')(lambda classes, channels, *_: {POOLED})",
        "classes))",
        "3))",
    ),
    f"{RING} with graph=own": (
        "@topology.graph()\ndef own(workers, seed):\n    'A line.'\n    return networkx.path_graph(workers)",
        "(workers)",
        "(2)",
    ),
    f"{RING} with method=own": (
        "@rules.register('own')\nclass Own(rules.Rule):\n    def receive(self, x):\n        self.x = x * 1",
        " * 1",
        "[1:]",
    ),
}


@pytest.mark.parametrize("compare", KINDS)
def test_each_kind_gets_a_row_and_a_record_that_opens_without_it(compare, forget):
    plan = plan_of(KINDS[compare][0], compare)
    stem = train_and_draw(plan)
    ((paper, added),) = list_pairs(plan)
    assert integrity.is_valid(integrity.folder_of(Path("results"), added), replace(added))
    assert (paper.seed, paper.optim, paper.data) == (added.seed, added.optim, added.data)
    forget()
    *_, values, differences = json.loads(stem.with_suffix(".json").read_text())["table"]["rows"]
    assert values[0].startswith("‡ own")
    assert f"{accuracy_of(added):.1f}" in values
    assert f"{accuracy_of(added) - accuracy_of(paper):+.2f} (1 seed)" in differences
    stored = record.load(integrity.folder_of(Path("results"), added))
    assert stored.summary["provenance"]["plugins"][0].endswith("own of mine.py")
    assert stored.run.identity() == added.identity()
    assert "mine" not in sys.modules


@pytest.mark.parametrize("compare", KINDS)
def test_a_wrong_shape_is_one_line_with_the_file(compare):
    code, right, wrong = KINDS[compare]
    ((_, added),) = list_pairs(plan_of(code.replace(right, wrong), compare))
    with pytest.raises(SettingError, match=r"\A[\w ]+ = 'own': .*mine\.py\)\Z"):
        runner.train([added], Path("results"))


@pytest.mark.parametrize(
    ("code", "says"),
    [
        (None, "there is no file"),
        ("1 / 0", "line 7: ZeroDivisionError"),
        ("def (", "SyntaxError"),
        ("raise SystemExit(0)", "line 7: SystemExit"),
        ("guesses.register(guesses.Guess('own'))\n" * 2, "line 8: guess = 'own': is the name of another"),
        ("rules.register('allreduce')", "is the name of another"),
        ("@rules.register('own')\nclass Own(rules.Rule):\n    def send(self): 1 / 0", "line 9: ZeroDivisionError"),
    ],
)
def test_a_failing_plugin_is_one_line_with_the_file(code, says, tiny_run, config_file, capsys):
    if code:
        Path("mine.py").write_text(HEAD + code)
    path = config_file(tiny_run(method="baseline"))
    assert cli.main(["train", str(path), "--change", "method=own", "--runtime", "plugins=mine.py"]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert "mine.py" in line
    assert says in line


EDITED = """
import helper
SCALE = torch.tensor([2.0])
def unused(): return 1
class Power:
    def __init__(self, p): self.p = p
    def __call__(self, g): return g ** self.p
def make(shift, power):
    @torch.no_grad()
    def guess(g, floor=-7, top=None):
        return helper.squash(power(g) * SCALE + shift).clamp(floor, top)  # comment
    return functools.partial(guess, top=9)
guesses.register(guesses.Guess("own", label="mine", function=make(0.5, Power(3)), trains_heads=True))
---
import torch
def squash(g): return torch.tanh(g)
"""
EDITS = {"2.0": "3.0", "-7": "-8", "0.5": "0.6", "(3)": "(5)", "**": "*", "tanh": "sin", "=9": "=8", "True": "False"}
HARMLESS = {
    "# comment": "\n\n# other",
    '"mine"': '"x", colour="#000000"',
    "return 1": "return 2",
    "None):": "None):\n        'Doc.'",
}


def test_only_edits_that_can_change_results_change_the_fingerprint(forget):
    def code_of(text):
        forget()
        script, helper = text.split("---")
        Path("helper.py").write_text(helper)
        exec(HEAD + script, {"__name__": "__main__"})  # as in a notebook: there is no source file
        return replace(paper, guess="own").code

    ((paper, _),) = list_pairs(plan_of("", f"{GUESS} with guess=ntk"))
    first = code_of(EDITED)
    assert [old for old, new in (EDITS | HARMLESS).items() if code_of(EDITED.replace(old, new)) != first] == [*EDITS]
    assert replace(paper).code == paper.code


def test_a_script_that_registers_again_trains_again(capsys):
    code = "guesses.register(guesses.Guess('own', function=lambda g: {}))"
    ((_, run),) = list_pairs(plan_of(code.format("g"), f"{GUESS} with guess=own"))
    assert run.code
    trainings = []
    for body in ("g", "g", "g.sign()", "lock and g", "lock and g"):
        exec(f"{HEAD}lock = threading.Lock()\n{code.format(body)}", {})
        trainings.append(len(runner.train([run], Path("results"))))
    assert trainings == [1, 0, 1, 1, 1]
    assert "has no fingerprint" in capsys.readouterr().err


@pytest.mark.parametrize("method", ["baseline", "acid"])
@pytest.mark.parametrize("read", ["event", "start"])
def test_the_papers_rules_equal_the_engine(method, read, tiny_run, trained):
    rules.register("own")(type("Own", (rules.RULES[method],), {}))
    ours, engine = (trained(tiny_run(method=name, gradient_read=read)).summary for name in ("own", method))
    assert ours["metrics"].items() <= engine["metrics"].items()
    assert ours["counts"] == engine["counts"]


@pytest.mark.parametrize("execution", ["loop", "batched"])
def test_a_rules_state_survives_a_checkpoint(execution, tiny_run, data_of):
    runpy.run_path(ROOT / "examples" / "my_rule.py")
    run = tiny_run({"method": "heavy_ball", "runtime.execution": execution})
    whole, resumed = (runner.build_training(run, data_of(run)) for _ in range(2))
    list(whole.advance(0, 0))
    torch.save(whole.state(), "state")
    resumed.restore(torch.load("state"))
    for training in (whole, resumed):
        list(training.advance(1, 0))
    assert torch.equal(whole.engine.x, resumed.engine.x)


def test_differences_are_paired_and_a_label_stays_text():
    code = f"rules.register('own', label={LABEL!r})(type('Own', (rules.Acid,), {{}}))"
    plan = plan_of(code, f"{RING} with method=own", "seeds=[0,1,2]")
    stem = train_and_draw(plan)
    differences = pd.Series([accuracy_of(added) - accuracy_of(paper) for paper, added in list_pairs(plan)])
    row = pd.read_csv(stem.with_suffix(".csv")).iloc[-1]
    assert (row["added"], row["pairs"]) == (f"‡ {LABEL}", 3)
    assert row["difference_high"] == pytest.approx(differences.mean() + 4.3027 * differences.sem(), abs=1e-3)
    assert r"‡ =a\_b\_ &amp; &lt;b&gt;β &#36;x{ \\q\|" in stem.with_suffix(".md").read_text()
    assert r"=a\_b\_ \& $<$b$>$$\beta$ \$x\{ \textbackslash{}q$|$" in stem.with_suffix(".tex").read_text()
    assert cli.main(["report"]) == 0
    assert "=a_b_ &amp; &lt;b&gt;β" in Path("results/quick/report.html").read_text()
    if shutil.which("pdflatex"):
        body = rf"\input{{{stem}}} {latex.text(' '.join(map(chr, range(0xA1, 0x400))) + '中')}"
        Path("a.tex").write_text(rf"\documentclass{{article}}{latex.PREAMBLE}\begin{{document}}{body}\end{{document}}")
        subprocess.run(["pdflatex", "-halt-on-error", "a"], check=True)


def test_verdicts_and_agreement_keep_their_runs():
    plain, compared = (Plan("quick", runtime={"compare": text}) for text in ("", f"{RING} with rate=3"))
    assert [name for name, item in plain.items.items() if item != compared.items[name]] == ["acid_table_4"]
    assert plain.claims == compared.claims


TRAINED = [
    *(f"acid_{name}" for name in ("table_4", "table_5", "table_6", "figure_1", "figure_3", "figure_4", "figure_5")),
    *(f"forward_gradient_table_{number}" for number in range(2, 13)),
    *(f"forward_gradient_figure_{number}" for number in range(2, 10)),
]
USUAL = ("acid_table_6", "forward_gradient_figure_4")


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.long] * (name not in USUAL)) for name in TRAINED]
)
def test_any_item_takes_a_method(name):
    """A change without effect on the results must give the values of the compared runs."""
    plan = Plan("quick", only=[name])
    words = select_cells(plan, name)[-1].words
    stem = train_and_draw(
        plan_of("", f"{words} with optim.weight_decay=0.000500000000001", "acid.training.optim.epochs=2")
    )
    numbers = pd.read_csv(stem.with_suffix(".csv"))
    added = numbers["added"].notna()
    column = "ours" if "table" in name else "mean"
    assert {*numbers.loc[added, column]} == {*numbers.loc[~added, column].dropna()} != set()
    assert "+0.00 (1 seed)" in stem.with_suffix(".json").read_text()


@pytest.mark.parametrize(
    ("compare", "says"),
    [
        (RING, "must be a table or figure, cells, and changes"),
        (f"{RING} with rate=1", "changes nothing"),
        (f"{RING} with strength=2", "is no setting of Baseline"),
        (f"{RING} with seed=3", "cannot differ"),
        ("acid_table_3 with rate=3", "has no trainings"),
    ],
)
def test_a_wrong_comparison_is_refused(compare, says):
    with pytest.raises(SettingError, match=says):
        plan_of("", compare)


def test_a_run_without_a_cell_is_refused_as_a_need():
    needs = "forward_gradient.items.table_3.needs=[{grid: {target: global, guess: frozen}}]"
    with pytest.raises(SettingError, match="is in no cell of this table; to add a row: --config compare="):
        Plan("quick", [needs], only=["forward_gradient_table_3"])


@pytest.mark.long
def test_the_processes_of_a_run_load_the_plugin():
    plan = plan_of(KINDS[f"{RING} with graph=own"][0], f"{RING} with graph=own engine=processes")
    ((_, added),) = list_pairs(plan)
    assert runner.train([added], Path("results")) == [added.id]

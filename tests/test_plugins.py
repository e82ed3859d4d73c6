"""Tests plugins. `test_wheel.py` follows the manual's page on them."""

import copy
import json
import random
import runpy
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from comparison import assert_same_record
from scales import run_from
from unlocked import cli, plugin_code, plugins, registry
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, guesses
from unlocked.gossip import rules
from unlocked.gossip.schedule import levels
from unlocked.items import latex
from unlocked.papers.acid import common
from unlocked.planning import config
from unlocked.planning.config import ROOT
from unlocked.planning.plan import Plan
from unlocked.report.sources import Sources
from unlocked.report.study import Results
from unlocked.report.study_pages import write_results
from unlocked.store import integrity, record
from unlocked.training import runner
from unlocked.vision import auxiliary, blocks, models, networks  # noqa: F401 - their registries are restored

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
    tables += [registry.ORIGINS, plugins.LOADED, networks.NETWORKS, networks.HEADS]
    tables += [*networks.HEADS.values(), *networks.FIRST_LAYERS.values()]
    kept = [dict(table) for table in tables]

    def restore():
        for table, entries in zip(tables, kept, strict=True):
            table.clear()
            table.update(entries)
        plugin_code.READ_AT_IMPORT.clear()
        for name in ("mine", "helper", "helper.part"):
            sys.modules.pop(name, None)

    yield restore
    restore()


def plan_of(code, comparison, *changes):
    """Return the plan of a study with two methods: a cell, and what follows `with`."""
    Path("mine.py").write_text(HEAD + code)
    like, _, words = comparison.partition(" with ")
    methods = {"theirs": {}, "ours": config.from_dotlist(words.split())}
    Path("mine.yaml").write_text(json.dumps({"like": like, "methods": methods}))
    return Plan("quick", [*SHORT, *changes], {"plugins": "mine.py", "wandb": "disabled"}, study=Path("mine.yaml"))


def list_pairs(plan):
    return [*zip(*(map(plan.runs.get, arm.candidates[0].runs) for arm in plan.study.arms), strict=True)]


def read_results(plan):
    return Results(plan.study, Sources(plan, Path("results"), Path("figures")).frames)


def train_study(plan):
    runner.train([*plan.runs.values()], Path("results"))
    return read_results(plan)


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
    _, ours = train_study(plan).numbers.itertuples()
    ((paper, added),) = list_pairs(plan)
    assert integrity.is_valid(integrity.folder_of(Path("results"), added), replace(added))
    assert (paper.seed, paper.optim, paper.data) == (added.seed, added.optim, added.data)
    forget()
    assert (ours.test_accuracy, ours.difference) == (accuracy_of(added), accuracy_of(added) - accuracy_of(paper))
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


@pytest.mark.parametrize("statement", ["import helper", "lazy import helper", "def load():\n    import helper"])
def test_edits_of_a_plugins_files_change_the_code_and_those_of_others_do_not(statement, forget):
    def code_after(file, text):
        forget()
        with Path(file).open("a") as opened:
            opened.write(text)
        plugins.load_plugins("mine.py")
        return replace(paper, guess="own").code

    ((paper, _),) = list_pairs(plan_of("", f"{GUESS} with guess=ntk"))
    Path("helper.py").touch()
    first = code_after("mine.py", f"{statement}\nguesses.register(guesses.Guess('own', function=lambda g: g))\n")
    assert code_after("plot.py", "import helper") == first
    assert len({first, code_after("helper.py", "SCALE = 2"), code_after("mine.py", "SCALE = 2")}) == 3
    assert replace(paper).code == paper.code


@pytest.mark.parametrize(
    ("statement", "file"),
    [
        ("import helper.part", "helper/__init__.py"),
        ("import sys; sys.path.insert(0, 'lib'); import helper", "lib/helper.py"),
        (
            "import os, sys; sys.path.insert(0, os.path.abspath('lib')); __import__('helper'); del sys.path[0]",
            "lib/helper.py",
        ),
        ("import numpy; KEPT = numpy.loadtxt('lib/kept.txt')", "lib/kept.txt"),
        ("import linecache; linecache.getlines('lib/other.py'); open('lib/kept.txt').close()", "lib/kept.txt"),
        ("open('log', 'a').write('x'); from helper import part", "lib/kept.txt"),
    ],
)
def test_whatever_a_plugin_imports_or_opens_is_in_its_code(statement, file, forget):
    def code_after(name, text):
        forget()
        Path(name).write_text(text)
        plugins.load_plugins("mine.py")
        return replace(paper, guess="own").code

    ((paper, _),) = list_pairs(plan_of("", f"{GUESS} with guess=ntk"))
    for name in ("helper/__init__.py", "lib/helper.py", "lib/kept.txt", "lib/other.py"):
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text("1")
    Path("helper/part.py").write_text("import pathlib; KEPT = pathlib.Path('lib/kept.txt').read_text()")
    first = code_after("mine.py", f"{HEAD}{statement}\nguesses.register(guesses.Guess('own', function=abs))")
    assert code_after("lib/other.py", "2") == first
    assert code_after(file, "2") != first


def test_a_file_that_is_read_in_the_training_counts_for_record_and_checkpoint(forget):
    code = """
@rules.register("own")
class Own(rules.Rule):
    def __init__(self, x, *_):
        self.x, self.pull = x, float(open("pull.txt").read())
        open("log.txt", "a").write("started")
"""

    def train(pull, until=None):
        forget()
        Path("pull.txt").write_text(pull)
        ((_, run),) = list_pairs(plan_of(code, f"{RING} with method=own"))
        trained = runner.train([replace(run, runtime=replace(run.runtime, until=until))], Path("results"))
        return trained and (until or record.load(integrity.folder_of(Path("results"), run)).summary["provenance"])

    train("0.1", until=0.3)
    assert train("0.5")["resumed"] == 0
    assert not train("0.5")
    assert [*train("0.25")["plugin_files"]] == ["pull.txt"]


def test_code_that_is_in_no_file_is_trained_again(capsys):
    code = "guesses.register(guesses.Guess('own', function=lambda g: {}))"
    ((_, run),) = list_pairs(plan_of(code.format("g"), f"{GUESS} with guess=own"))
    assert run.code
    trainings = []
    for body in ("g", "g.sign()"):
        exec(f"{HEAD}{code.format(body)}", {})
        trainings.append(len(runner.train([run], Path("results"))))
    assert trainings == [1, 1]
    assert "in no file" in capsys.readouterr().err


@pytest.mark.parametrize("method", ["baseline", "acid"])
@pytest.mark.parametrize("read", ["event", "start", "stored"])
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


def test_a_label_stays_text():
    code = f"rules.register('own', label={LABEL!r})(type('Own', (rules.Acid,), {{}}))"
    write_results(train_study(plan_of(code, f"{RING} with method=own")), Path("mine"))
    assert r"=a\_b\_ &amp; &lt;b&gt;β \$x{ \\q\|" in Path("mine/table.md").read_text()
    assert r"=a\_b\_ \& $<$b$>$$\beta$ \$x\{ \textbackslash{}q$|$" in Path("mine/table.tex").read_text()
    if shutil.which("pdflatex"):
        Path("mine/table.tex").write_text(latex.escape_text(" ".join(map(chr, range(0xA1, 0x400))) + "中"))
        subprocess.run(["pdflatex", "-halt-on-error", "page"], cwd="mine", check=True)


def test_the_bytes_of_a_rule_are_those_of_its_messages_also_after_a_pause():
    code = """
@rules.register("own")
class Own(rules.Rule):
    def send(self): return {"half": self.x.half()}
    def receive(self, message): super().receive(message["half"].float())
"""
    ((theirs, ours),) = list_pairs(plan_of(code, f"{RING} with method=own"))
    runner.train([replace(ours, runtime=replace(ours.runtime, until=0.3))], Path("results"))
    runner.train([theirs, ours], Path("results"))
    whole, half = (record.load(integrity.folder_of(Path("results"), run)).summary for run in (theirs, ours))
    assert half["provenance"]["resumed"] == 1
    assert [[steps, pairs, 2 * sent] for steps, pairs, sent in half["counts"]["traffic"]] == whole["counts"]["traffic"]
    assert whole["counts"]["traffic"][-1][:2] == [whole["counts"]["gradients"], whole["counts"]["communications"]]


@pytest.mark.long
def test_the_processes_of_a_run_load_the_plugin():
    plan = plan_of(KINDS[f"{RING} with graph=own"][0], f"{RING} with graph=own engine=processes")
    ((_, added),) = list_pairs(plan)
    assert runner.train([added], Path("results")) == [added.id]


# Generated modules, rules and guesses against loops of plain torch


class Centred(nn.Module):
    """Replaces its buffer instead of changing it."""

    def __init__(self):
        super().__init__()
        self.register_buffer("mean", torch.zeros(()))

    def forward(self, x):
        if self.training:
            self.mean = (self.mean + x.detach().mean()) / 2
        return x - self.mean


def draw_layers(seed, make_linear, make_norm):
    """Return layers of which some are shared, frozen, random, hooked or stateful."""
    draws = random.Random(seed)
    hooked = make_linear()
    hooked.register_forward_hook(lambda _, __, outputs: 2 * outputs)
    layers = [make_linear(), nn.ReLU()] * 2 + [make_linear().requires_grad_(False), hooked]
    layers += [nn.Dropout(0.3), make_norm(), Centred()] * (seed % 2)
    return draws.sample(layers, len(layers))


class Optimistic(rules.Rule):
    """Keeps what it is given, and changes it in place."""

    def __init__(self, x, graph, rate, rank, weight=0.0):
        self.x, self.before, self.weight = x, torch.zeros_like(x), weight
        graph.remove_node(0)

    def descend(self, direction, lr):
        self.x -= lr * (direction + self.weight * (direction + self.before))
        self.before = direction.neg_()


@pytest.mark.parametrize("seed", range(6))
def test_gossip_with_a_generated_model_and_rule_equals_plain_torch(seed, tiny_run, data_of):
    def build(classes, *_):
        layers = draw_layers(seed, lambda: nn.Linear(8, 8), lambda: nn.BatchNorm1d(8))
        return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), *layers, nn.Linear(8, classes))

    models.register("own")(build)
    rules.register("own")(Optimistic)
    weight = seed // 2 / 4
    settings = {"model.name": "own", "optim.schedule": "constant", "optim.epochs": 0.3, "optim.weight_decay": 0.1}
    run = tiny_run(settings | ({"method": "own", "options.weight": weight} if weight else {"method": "baseline"}))
    training = runner.build_training(run, data := data_of(run))
    torch.manual_seed(0)
    list(training.advance(0, 0))

    nets = [common.build_model(run, data) for _ in range(4)]
    groups = [[{"params": [p], "weight_decay": 0.1 * (p.ndim > 1)} for p in net.parameters()] for net in nets]
    optimisers = [torch.optim.SGD(own, run.optim.lr, 0.9) for own in groups]
    steps, moves, events = [0] * 4, [0] * 4, training.events
    torch.manual_seed(0)
    for computing, talking in levels(events, training.cuts[0]):
        for pair in zip(events.i[talking], events.j[talking], strict=True):
            mean = sum(parameters_to_vector(nets[i].parameters()) for i in pair) / 2
            for i in pair:
                vector_to_parameters(mean.clone(), nets[i].parameters())
        for i in events.i[computing].tolist():
            images, labels = training.streams.batches(data, [i], [steps[i]])
            before = parameters_to_vector(nets[i].parameters())
            optimisers[i].zero_grad()
            cross_entropy(nets[i](images[0]), labels[0]).backward()
            optimisers[i].step()
            move = parameters_to_vector(nets[i].parameters()) - before
            vector_to_parameters(before + move + weight * (move - moves[i]), nets[i].parameters())
            steps[i], moves[i] = steps[i] + 1, move
    torch.testing.assert_close(training.engine.x, torch.stack([parameters_to_vector(net.parameters()) for net in nets]))
    for worker, net in enumerate(nets):
        torch.testing.assert_close([*training.networks.network(worker).buffers()], [*net.buffers()])


FORWARD = {"paper": "forward_gradient", "data.name": "digits", "data.train_limit": 64, "data.test_limit": 16}
FORWARD |= {"optim.batch_size": 16, "optim.epochs": 2, "optim.schedule": "constant", "runtime.wandb": "disabled"}
FORWARD |= {"measure.batches": 1, "measure.batch_size": 8, "evaluation.points": 2, "model.name": "own"}
FORWARD |= {"guess": "own", "space": "activity", "auxiliary": "linear"}


@pytest.mark.parametrize("seed", range(4))
def test_generated_blocks_and_guesses_equal_plain_torch(seed, data_of):
    def build(channels, _):
        layers = draw_layers(seed, lambda: nn.Conv2d(4, 4, 1), lambda: nn.BatchNorm2d(4))
        return [nn.Sequential(nn.Conv2d(channels, 4, 3), *layers[:3]), nn.Sequential(layers[0], *layers[3:])]

    def function(gradient, block):
        guess = gradient + block.state.get("before", 0) * seed
        block.state["before"] = gradient.mul_(block.outputs.cos_())
        return guess

    blocks.register("own")(build)
    guesses.register(guesses.Guess("own", function=function, takes_block=True, trains_heads=True))
    run = run_from(FORWARD | {"target": ("global", "local")[seed // 2]})
    training = runner.build_training(run, data_of(run))
    net = copy.deepcopy(training.net)
    torch.manual_seed(0)
    list(training.advance(0, 0))

    optimiser = torch.optim.SGD(net.parameters(), run.optim.lr, 0.9, weight_decay=run.optim.weight_decay)
    before = 0
    torch.manual_seed(0)
    for images, labels in map(training.batch, range(4)):
        optimiser.zero_grad()
        outputs = net.blocks[0](images)
        local, whole = (outputs.detach().requires_grad_() for _ in range(2))
        cross_entropy(net.auxiliaries[0](local), labels).backward()
        cross_entropy(net.auxiliaries[1](net.blocks[1](whole)), labels).backward()
        guess, before = local.grad + before * seed, local.grad * outputs.detach().cos()
        target = (whole, local)[seed // 2].grad
        outputs.backward(guess * (target * guess).sum((1, 2, 3), True) / guess.square().sum((1, 2, 3), True))
        optimiser.step()
    torch.testing.assert_close([*training.net.parameters()], [*net.parameters()], atol=1e-4, rtol=1e-3)


@pytest.mark.parametrize(("target", "space"), [("global", "activity"), ("global", "weight"), ("local", "activity")])
def test_the_example_is_direct_feedback_alignment(target, space):
    runpy.run_path(ROOT / "examples" / "my_feedback.py")
    layers = [nn.Sequential(nn.Linear(5, 5), nn.Tanh()) for _ in range(3)]
    first, net = (
        ForwardGradient(layers, [nn.Linear(5, 3) for _ in layers], Method(target, "dfa", space)) for _ in "12"
    )
    inputs, labels = torch.randn(7, 5), torch.arange(7) % 3
    first.backward(inputs, labels)
    net.load_state_dict(first.state_dict())
    net.backward(inputs, labels)
    error = (net(inputs).softmax(1) - torch.eye(3)[labels]).detach() / 7
    for layer, state in zip(layers[:2], first.guess_states.states, strict=False):
        outputs = layer(inputs).detach()
        torch.testing.assert_close(layer[0].weight.grad, (error @ state["matrix"] * (1 - outputs**2)).T @ inputs)
        inputs = outputs


REMEMBERS = """
import random, numpy
FEEDBACK, CALLS, OWN = {}, 0, (torch.Generator().manual_seed(1), numpy.random.default_rng(1), random.Random(1))
class Mean:
    last = None
    def __call__(self, g):
        self.mean = getattr(self, "mean", 0) + g
        Mean.last = g.mean() if Mean.last is None else Mean.last + g.mean()
        return self.mean + Mean.last
def make(mean):
    total = 0.0
    def guess(g, kept=[]):
        global CALLS
        nonlocal total
        CALLS += 1
        total += random.random() + numpy.random.rand() + OWN[1].random() + OWN[2].random()
        kept.append(torch.rand((), generator=OWN[0]))
        weights = FEEDBACK.setdefault(g.shape[1:], torch.rand(g.shape[1:]))
        return (weights * (total + CALLS + sum(kept))).sin() * mean(g.mean(0)) + g
    return guess
guesses.register(guesses.Guess("own", function=make(Mean()), trains_heads=True))
blocks.register("own")(lambda channels, _: [nn.Conv2d(channels, 4, 3), nn.Sequential(nn.Dropout(), nn.Conv2d(4, 4, 1))])
"""


def test_what_a_lazily_imported_helper_remembers_starts_anew():
    Path("helper.py").write_text("import torch\nCALLS = []\ndef squash(g): CALLS.append(1); return g + len(CALLS)")
    code = "lazy from helper import squash\nguesses.register(guesses.Guess('own', function=lambda g: squash(g)))"
    Path("mine.py").write_text(HEAD + code)
    plugins.load_plugins("mine.py")
    run = run_from(FORWARD | {"model.name": "resnet18_2", "model.width": 0.0625})
    for place in ("first", "second"):
        runner.train([run], Path(place))
    assert_same_record(*(record.load(integrity.folder_of(Path(place), run)) for place in ("first", "second")))


def test_what_a_plugin_remembers_starts_anew_and_is_in_the_checkpoint(forget):
    def train(place, *changes, is_new_process=True):
        if is_new_process:
            forget()
            plugins.load_plugins("mine.py")
        runs = [run_from(FORWARD | own) for own in changes]
        runner.train(runs, Path(place))
        return integrity.folder_of(Path(place), runs[-1])

    Path("mine.py").write_text(HEAD + REMEMBERS)
    alone = record.load(train("alone", {}))
    assert sys.modules["mine"].CALLS == 8
    assert_same_record(record.load(train("after", {"seed": 1}, {}, is_new_process=False)), alone)
    train("paused", {"runtime.until": 0.75})
    continued = record.load(train("paused", {}))
    assert continued.summary["provenance"]["resumed"] == 1
    assert_same_record(continued, alone)
    unmeasured = record.load(train("alone", {"measure.batches": 0}))
    assert unmeasured.summary["metrics"].items() <= alone.summary["metrics"].items()


def test_preloading_without_the_plugin_does_not_fix_a_runs_code(forget, monkeypatch):
    monkeypatch.setattr(runner, "PRELOADED_DATA", {})
    compare = f"{RING} with method=own"
    ((paper, run),) = list_pairs(plan_of(KINDS[compare][0], compare))
    forget()
    runner.preload(run)
    plugins.load_plugins("mine.py")
    assert run.code != paper.code


def test_an_edited_method_does_not_show_its_predecessors_value(forget):
    compare = f"{RING} with method=own"
    train_study(plan_of(KINDS[compare][0], compare))
    forget()
    edited = plan_of(KINDS[compare][0].replace("x * 1", "x * 2"), compare)
    assert read_results(edited).numbers["seeds"].tolist() == [1, 0]


@pytest.mark.parametrize(
    ("change", "says"), [({"wieght": 1}, "own takes weight"), ({"weight": "x"}, "a finite number")]
)
def test_a_rules_options_are_checked_and_part_of_its_id(change, says, tiny_run, config_file):
    rules.register("own")(Optimistic)
    with pytest.raises(SettingError, match=says):
        tiny_run({f"options.{key}": value for key, value in change.items()}, method="own")
    one, two = (tiny_run({"options.weight": weight}, method="own") for weight in (0.1, 0.2))
    assert one.id == config.run_from_file(config_file(two), ["options.weight=0.1"]).id != two.id

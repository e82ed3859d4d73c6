"""Tests CONTRIBUTING's table of additions: makes each of them in a copy of the package and builds figures with them."""

import importlib
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from unlocked.planning.config import ROOT

ADDED = {
    "src/unlocked/gossip/topology.py": '''

@graph("wheel", least=4)
def wheel(workers: int, _seed: int) -> nx.Graph:
    """A ring whose workers all know worker 0."""
    return nx.wheel_graph(workers)
''',
    "src/unlocked/gossip/clock.py": '''

@law
def uniform(_clock: Clock, draws: np.random.Generator, count: int) -> np.ndarray:
    """Between half of the mean and one and a half."""
    return draws.uniform(0.5, 1.5, count)
''',
    "src/unlocked/forward_gradient/guesses.py": """

register(Guess("sign_local", "sign of local", "#884400", "head", lambda gradient: gradient.sign(), trains_heads=True))
""",
    "src/unlocked/vision/data/stripes.py": '''"""Stripes: upright or lying."""

import numpy as np

from unlocked.vision.data.registry import data_set


@data_set(title="Stripes", classes=2, size=8, train=256, test=64, mean=(0.5,), std=(0.5,), augmentation="none")
def stripes(_root, _download, _verify):
    """Half of the images are transposed."""
    draws = np.random.default_rng(0)
    labels = draws.integers(2, size=320)
    images = np.where(np.arange(8) % 2, 255, 0) * np.ones((320, 1, 8, 1)) * draws.uniform(0.2, 1, (320, 1, 8, 8))
    images[labels == 1] = images[labels == 1].swapaxes(2, 3)
    images = images.astype(np.uint8)
    return (images[:256], labels[:256]), (images[256:], labels[256:]), "made here"
''',
    "src/unlocked/papers/acid/items/figures.py": '''

def wheels(context: Context) -> Figure:
    """Training loss on the wheel."""
    figure, axis = style.new(1, 1)
    numbers = context.frames.curves(["train_loss"], ["method", "rate"])
    draw_curves(numbers, [(axis, "train_loss", "epoch")], ["method", "rate"], choose_look_by_rate)
    return Figure(figure, numbers)
''',
    "src/unlocked/papers/forward_gradient/items/tables.py": '''

def halves(context: Context) -> Table:
    """Accuracy by target and guess."""
    shown = context.frames.summary(["target", "guess", "data.name"], "test_accuracy")
    return tabulate(shown, "{target}, {guess}", {"accuracy": mean_deviation("test_accuracy")}, corner="method")
''',
    "configs/acid/items.yaml": """
wheels:
  kind: figure
  title: training loss on a wheel
  caption: Gradient times are uniform.
  build: unlocked.papers.acid.items.figures.wheels
  panels: { over_epochs: [train_loss] }
  experiments: [{ method: [acid, baseline], graph: wheel }]
""",
    "configs/forward_gradient/items.yaml": """
halves:
  kind: table
  title: two targets
  caption: With the sign of the local guess.
  build: unlocked.papers.forward_gradient.items.tables.halves
  panels: { final: [test_accuracy] }
""",
    "configs/scales/quick/wheels.csv": """\
cells,seeds,method,graph,workers,clock.law,data.name,model.name,optim.batch_size,optim.epochs,patience
acid_wheels method=acid,0 1,acid,wheel,6,uniform,stripes,mlp,8,4,2.5
acid_wheels method=baseline,0 1,baseline,wheel,6,uniform,stripes,mlp,8,4,2.5
""",
    "configs/scales/quick/halves.csv": """\
cells,seeds,target,guess,auxiliary,data.name,model.width,optim.batch_size,optim.epochs,measure.batches
forward_gradient_halves,0,intermediate,sign_local,linear,stripes,0.0625,16,1,0
forward_gradient_halves,0,global,sign_local,linear,stripes,0.0625,16,1,0
""",
    "configs/claims.yaml": """
C1:
  paper: acid
  claim: On a wheel the momentum changes little.
  source: nobody
  parts:
    loss:
      says: training loss, A²CiD² / baseline
      cells: { item: [wheels] }
      measure: train_loss
      of: { method: acid }
      to: { method: baseline }
      below: 10
""",
}
PUT = [  # file, existing text, text to insert before it
    (
        "papers/acid/settings.py",
        "    batch_norm: str = setting(",
        '    patience: float = setting(1.0, "what nobody needs", above=0)\n',
    ),
]


@pytest.fixture(scope="module")
def copy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a copy of the package and its configs with one addition of every kind."""
    root = tmp_path_factory.mktemp("copy")
    for name in ("src", "configs", "workflow"):
        shutil.copytree(ROOT / name, root / name, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name, text in ADDED.items():
        path = root / name
        path.write_text((path.read_text() if path.exists() else "") + text)
    for name, there, text in PUT:
        path = root / "src/unlocked" / name
        assert there in path.read_text()
        path.write_text(path.read_text().replace(there, text + there, 1))
    return root


def unlocked(root: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a command of the copy, and return the finished process."""
    environment = os.environ | {"PYTHONPATH": str(root / "src"), "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-P", "-m", "unlocked", *words]
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, timeout=600)


def output(root: Path, *words: str) -> str:
    """Run a command of the copy that must succeed, and return what it prints."""
    done = unlocked(root, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
def test_one_of_each_is_planned_trained_drawn_and_judged(copy: Path) -> None:
    added = ("acid_wheels", "forward_gradient_halves")
    runs = {one["name"]: one["runs"] for one in json.loads(output(copy, "plan", "--json"))["items"]}
    assert [len(runs[item]) for item in added] == [4, 2]
    output(copy, "train", "--runs", *(run for item in added for run in runs[item]), "--runtime", "wandb=disabled")
    output(copy, "item", *added)
    figure = copy / "paper_figures/quick/acid/wheels.png"
    assert figure.stat().st_size > 10_000
    table = (copy / "paper_figures/quick/forward_gradient/halves.md").read_text()
    assert "intermediate, sign_local" in table
    assert "Stripes" in table
    claims = {row["id"]: row for row in json.loads(output(copy, "claims", "--json"))}
    assert claims["C1"]["pairs"] == 2
    assert 0.1 < claims["C1"]["effect"] < 10


def test_the_new_setting_is_documented_and_refused_like_any_other(copy: Path) -> None:
    assert "patience" in output(copy, "settings")
    done = unlocked(copy, "plan", "--set", "acid.training.patience=-1")
    assert done.returncode == 2
    assert done.stderr.count("\n") == 1
    assert "patience = -1.0: must be a finite number above 0" in done.stderr


@pytest.mark.parametrize(
    ("name", "text", "says"),
    [
        ("gossip.topology", '\n@graph("ring again")\ndef ring(workers, seed):\n    """Taken."""\n', "another graph"),
        ("gossip.clock", "\n@law\ndef silent(clock, draws, count):\n    return draws\n", "docstring"),
        ("forward_gradient.guesses", '\nregister(Guess("local", "again", "#000000", "head"))\n', "another guess"),
        ("forward_gradient.guesses", '\nregister(Guess("hue", "hue", "red", "head"))\n', "colour"),
        ("forward_gradient.targets", '\nregister(Target("Far", "far", "#000000", ""))\n', "lower-case"),
    ],
)
def test_what_is_registered_wrongly_is_refused_when_it_is_registered(name: str, text: str, says: str) -> None:
    module = importlib.import_module(f"unlocked.{name}")
    with pytest.raises(ValueError, match=says) as error:
        exec(text, {**vars(module)})
    assert "\n" not in str(error.value)

"""Tests the built wheel: the methods need only its required libraries, and the artifact works in an empty folder."""

import os
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from unlocked import cli
from unlocked.planning.config import ROOT

NEEDED = {"torch", "numpy", "networkx"}
# Runs with only the wheel on the path, and cannot import libraries that only the artifact needs.
SCRIPT = """
import sys

class Refused:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in REFUSED:
            raise ModuleNotFoundError(f"{name} is not among what the methods need", name=name)

sys.meta_path.insert(0, Refused())
import torch
from torch import nn
import unlocked.gossip as gossip
from unlocked.gossip import momentum, topology
from unlocked.gossip.reference import replay
from unlocked.forward_gradient import ForwardGradient, Method, heads, split

constants = momentum.Constants.accelerated(*topology.chi(topology.build("ring", 8)))
x, _ = replay([("communication", 1.0, 0, 1)], torch.eye(8), constants, lr=0.1)
assert torch.allclose(x[0], x[1])
images, labels = torch.randn(5, 4), torch.arange(5) % 3
blocks, classifier = split(nn.Sequential(nn.Linear(4, 4), nn.ReLU(), nn.Linear(4, 4), nn.Linear(4, 3)), at=[2, 3])
net = ForwardGradient(blocks, [*heads.linear(heads.shapes(blocks, images), 3), classifier], Method("global", "local"))
net.backward(images, labels)
assert all(p.grad is not None for p in net.parameters())
print(gossip.__file__)
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel from a copy of the checkout, and return its path."""
    folder = tmp_path_factory.mktemp("wheel") / "checkout"
    left_out = {ROOT: (".*", "build", "data", "results", "tests"), ROOT / "paper_figures": ("quick", "paper")}

    def ignore(place, names):
        return shutil.ignore_patterns("__pycache__", "*.egg-info", *left_out.get(Path(place), ()))(place, names)

    shutil.copytree(ROOT, folder, ignore=ignore)
    line = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "-w", folder.parent, folder]
    done = subprocess.run(line, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return next(folder.parent.glob("*.whl"))


def requirements(wheel: Path) -> dict[str, str]:
    """Return the libraries that the wheel requires, each with the extra that it belongs to, or "" if it has none."""
    with zipfile.ZipFile(wheel) as archive:
        name = next(name for name in archive.namelist() if name.endswith("METADATA"))
        lines = archive.read(name).decode().splitlines()
    wanted = [line.removeprefix("Requires-Dist: ") for line in lines if line.startswith("Requires-Dist: ")]
    names = [min(line.split(mark)[0] for mark in "><=;! ") for line in wanted]
    extras = [line.partition("extra == ")[2].strip("\"' ") for line in wanted]
    return dict(zip(names, extras, strict=True))


def list_optional_modules(wheel):
    names = {name.replace("-", "_") for name, extra in requirements(wheel).items() if extra} - NEEDED
    return names | {"sklearn", "PIL", "yaml"}


def test_the_wheel_brings_what_the_methods_need_and_an_extra_the_rest(wheel: Path) -> None:
    asked = requirements(wheel)
    assert {name for name, extra in asked.items() if not extra} == NEEDED
    rest = {name for name, extra in asked.items() if extra == "workflow"}
    assert {"omegaconf", "pandas", "snakemake", "wandb"} <= rest


@pytest.fixture
def site(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder for PYTHONPATH with the unpacked wheel. It is outside of the checkout."""
    folder = tmp_path_factory.mktemp("site")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder)
    return folder


@pytest.fixture
def python(site: Path, tmp_path: Path) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Return a function that runs Python in an empty folder, with the wheel's package."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("WANDB_")}
    environment |= {"PYTHONPATH": str(site), "OMP_NUM_THREADS": "1"}

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        line = [sys.executable, "-P", *words]
        return subprocess.run(line, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600)

    return run


def test_the_methods_work_with_nothing_else(wheel: Path, site: Path, python: Callable) -> None:
    done = python("-c", f"REFUSED = {list_optional_modules(wheel)!r}\n{SCRIPT}")
    assert done.returncode == 0, done.stderr
    assert done.stdout.strip().startswith(str(site))


def test_without_the_extra_a_command_says_what_to_install(wheel: Path, python: Callable) -> None:
    """Every command except `bench`, `--help` and `--version` exits with 2 and one line that says what to install."""
    hidden = f"import sys; sys.modules |= dict.fromkeys({list_optional_modules(wheel)!r})"
    call = "from unlocked import cli; [print(cli.main(line.split()), file=sys.stderr) for line in {0!r}]"
    words = {"data": "data digits", "train": "train my.yaml", "item": "item acid_figure_1", "evaluate": "evaluate run"}
    words |= {"study": "study my.yaml", "serve": "serve 3"}
    lines = [words.get(action.__name__, action.__name__) for action in cli.COMMANDS if action is not cli.bench]
    done = python("-c", f"{hidden}; {call.format(lines)}")
    said = done.stderr.splitlines()
    assert said[1::2] == ["2"] * len(lines), done.stderr
    assert all(line.endswith("is not installed: pip install 'unlocked[workflow]'") for line in said[::2])


def test_the_wheel_is_small_and_typed(wheel: Path) -> None:
    """Code and figures take less than 11 MB, the shipped runs less than 10. The wheel declares its type hints."""
    with zipfile.ZipFile(wheel) as archive:
        runs = sum(entry.compress_size for entry in archive.infolist() if entry.filename.endswith(".zip"))
        assert 0 < runs < 10e6
        assert wheel.stat().st_size - runs < 11e6
        results = ("photographs/runs.csv", "photographs/acid/figure_1.json", "partial/paper/runs.zip")
        shipped = ("Snakefile", *(f"paper_figures/{name}" for name in results))
        assert {"unlocked/py.typed", *(f"unlocked/shipped/{name}" for name in shipped)} <= {*archive.namelist()}


COMMANDS = """
import sys
from unlocked import cli
for line in sys.argv[1:]:
    assert cli.main(line.split()) == 0, line
"""


@pytest.mark.long
def test_installed_it_works_in_an_empty_folder(python: Callable, tmp_path: Path) -> None:
    """The package trains and draws a figure, then the other commands run.

    All of them write only to the current folder.
    """
    few = "seeds=[0] acid.training.workers=4 acid.training.optim.epochs=1 acid.training.evaluation.points=2"
    done = python("-m", "unlocked", "reproduce", "--config", f"set={few}", "acid_figure_1")
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "paper_figures/quick/acid/figure_1.pdf").is_file()
    config = next((tmp_path / "results").rglob("config.yaml"))
    own = [f"{command} --set {few}" for command in ("plan", "item acid_figure_1", "runs", "browse")]
    done = python(
        "-c", COMMANDS, f"train {config} --results again", "doctor", *own, "docs", "report --scale photographs"
    )
    assert done.returncode == 0, done.stderr
    page = (tmp_path / "results/photographs/report.html").read_text()
    assert "shipped with this version" in page
    assert 'download="photographs-acid-figure_1.csv"' in page
    assert {path.name for path in tmp_path.iterdir()} <= {"results", "paper_figures", "again", ".snakemake"}


@pytest.mark.slow
@pytest.mark.long
def test_the_page_on_own_methods_can_be_followed(site: Path, tmp_path: Path) -> None:
    for path in (ROOT / "examples").glob("my_*.py"):
        assert len(path.read_text().splitlines()) <= 30
        shutil.copy(path, tmp_path)
    study, command, *_ = (ROOT / "docs" / "own_method.md").read_text().split("```")[1::2]
    (tmp_path / "dfa.yaml").write_text(study.removeprefix("yaml"))
    script = f'unlocked() {{ "{sys.executable}" -P -m unlocked "$@"; }}\n{command}'
    environment = {key: value for key, value in os.environ.items() if not key.startswith("WANDB_")}
    environment["PYTHONPATH"] = str(site)
    done = subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert len([*tmp_path.glob("results/quick/*/*/summary.json")]) == 2
    assert "direct feedback alignment" in (tmp_path / "dfa" / "wandb_report.json").read_text()

"""Tests the code's structure: imports between layers, independent methods, types, lint."""

import ast
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from unlocked.papers import PAPERS
from unlocked.planning.config import ROOT

SOURCE = ROOT / "src" / "unlocked"
FILES = sorted(SOURCE.rglob("*.py"))
# Layers, from the lowest up. If several prefixes fit a module, the longest counts.
ORDER = [
    [""],  # errors, settings, seeding, _utils and the like
    ["gossip", "forward_gradient", "vision"],
    ["items"],
    ["papers"],
    ["planning"],
    ["store"],
    ["analysis", "record", "tracking.logger"],
    ["training"],
    ["report"],
    ["tracking"],
    ["workflow"],
    ["cli", "__main__"],
]
FLOORS = {prefix: number for number, prefixes in enumerate(ORDER) for prefix in prefixes}
APART = {"gossip", "forward_gradient"}  # the methods, which do not import each other


def module_of(path: Path) -> str:
    """Return the module name of a file, such as `unlocked.gossip.clock`; for `__init__.py`, the name of the package."""
    parts = path.relative_to(SOURCE.parent).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def floor(module: str) -> tuple[int, str]:
    """Return a module's layer and the first part of its name."""
    name = module.removeprefix("unlocked").lstrip(".")
    fitting = [prefix for prefix in FLOORS if f"{name}.".startswith(f"{prefix}." if prefix else "")]
    return FLOORS[max(fitting, key=len)], name.partition(".")[0]


MODULES = {module_of(path): path for path in FILES}


def list_imports(module):
    """Yield what a module imports, also inside functions."""
    for node in ast.walk(ast.parse(MODULES[module].read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))


IMPORTED = {
    module: {name for name in list_imports(module) if name in MODULES} - {"unlocked", module} for module in MODULES
}


@pytest.mark.parametrize("module", MODULES)
def test_imports_go_down(module: str) -> None:
    """Modules import only from their own layer or lower ones, even inside functions.

    The two methods are independent.
    """
    own, first = floor(module)
    for other in IMPORTED[module]:
        theirs, name = floor(other)
        assert theirs <= own, f"{module} imports {other}, which stands on a higher floor"
        assert {first, name} != APART, f"{module} imports {other}"


def test_there_are_no_circles() -> None:
    """No module imports itself through others.

    Packages are left out, because they import their modules to re-export them. The estimates of costs import their
    runs' classes only for the type checker.
    """
    packages = {module for module, path in MODULES.items() if path.name == "__init__.py"}
    papers = ("acid", "forward_gradient")
    for_types = {f"unlocked.papers.{paper}.cost": {f"unlocked.papers.{paper}.settings"} for paper in papers}
    done: set[str] = set()

    def walk(module: str, above: tuple[str, ...]) -> None:
        assert module not in above, " -> ".join([*above[above.index(module) :], module])
        for other in sorted(IMPORTED[module] - packages - for_types.get(module, set()) if module not in done else ()):
            walk(other, (*above, module))
        done.add(module)

    for module in MODULES.keys() - packages:
        walk(module, ())


METHODS = "omegaconf pandas matplotlib snakemake wandb"
HELP = "torch scipy networkx pandas omegaconf numpy matplotlib"
USE = "import {0} as method; [getattr(method, name) for name in method.__all__]"
CALL = "from unlocked.cli import main\ntry: main({0})\nexcept SystemExit: pass"


@pytest.mark.parametrize(
    ("code", "heavy"),
    [
        (USE.format("unlocked.gossip"), METHODS),
        (USE.format("unlocked.forward_gradient"), METHODS),
        (CALL.format(["--help"]), HELP),
        (CALL.format(["train", "--help"]), HELP),
        (
            "from unlocked import options; from unlocked.gossip import rules; options.read_defaults(rules.Acid, 4)",
            "torch",
        ),
        ("import unlocked.report.build, unlocked.report.runs_table", "scipy.stats scipy.optimize"),
    ],
)
def test_what_loads_nothing_heavy(code: str, heavy: str) -> None:
    """The methods load no library of the artifact, `--help` no large one, and reports no statistics until needed."""
    code = f"import sys\n{code}\nloaded = {set(heavy.split())} & set(sys.modules)\nassert not loaded, loaded"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def test_every_package_has_a_floor() -> None:
    packages = {path.parent.name for path in SOURCE.glob("*/__init__.py")}
    assert packages - FLOORS.keys() == {"_utils"}


def test_only_tracking_imports_wandb() -> None:
    users = {module for module in MODULES if any(name.startswith("wandb") for name in list_imports(module))}
    assert {floor(module)[1] for module in users} == {"tracking"}


def test_the_steps_from_settings_to_records_know_no_paper() -> None:
    """These packages and the rules name no paper. Old formats, benchmarks and the check have to."""
    rules = [ROOT / "Snakefile", *(ROOT / "workflow" / "rules").glob("*.smk")]
    steps = [path for name in ("planning", "store", "training", "workflow") for path in (SOURCE / name).glob("*.py")]
    for path in [*(path for path in steps if path.stem not in ("migrations", "benchmarks", "check")), *rules]:
        text = re.sub(r'""".*?"""|#.*', "", path.read_text(), flags=re.DOTALL)  # examples in docstrings are fine
        assert not re.search(rf"""["']({"|".join(PAPERS)})["']|papers\.({"|".join(PAPERS)})\b""", text), path


@pytest.mark.skipif(find_spec("mypy") is None, reason="mypy is not installed")
def test_types_agree() -> None:
    """mypy finds no errors with the settings in pyproject.toml."""
    done = subprocess.run([sys.executable, "-m", "mypy"], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.skipif(find_spec("ruff") is None, reason="ruff is not installed")
@pytest.mark.parametrize("command", ["check", "format --check"])
def test_lint(command):
    """Only the project's own code is checked, not what a user has added beside it."""
    code = ["src", "tests", "benchmarks", "docs", "examples", "notebooks", "reproduce.py", "setup.py"]
    ruff = [sys.executable, "-m", "ruff", *command.split(), "--no-cache", *code]
    done = subprocess.run(ruff, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr

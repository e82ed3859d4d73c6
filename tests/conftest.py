"""Fixtures shared by all tests: reference numbers, small runs on the digits data set, their training, commands."""

import contextlib
import functools
import gc
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

os.environ.setdefault("OMP_NUM_THREADS", "1")  # torch reads it at import; tests run in parallel, on small networks
if (processor := Path("/proc/cpuinfo")).exists() and " avx512bw" in processor.read_text():
    # Behave as on processors without AVX-512; papers/test_instruction_sets.py tests the other instruction sets.
    os.environ.setdefault("ONEDNN_MAX_CPU_ISA", "AVX2")
    os.environ.setdefault("ATEN_CPU_CAPABILITY", "avx2")
os.environ["PYTHONPATH"] = os.pathsep.join(
    filter(None, [os.environ.get("PYTHONPATH"), str(Path(__file__).with_name("startup"))])
)

import pytest
import yaml
from hypothesis import settings

from scales import make_quick_run
from unlocked.papers.run import Run
from unlocked.planning import config
from unlocked.store import integrity, record
from unlocked.training import allocator

settings.register_profile("steady", deadline=None, derandomize=True, max_examples=40)
settings.register_profile("many", settings.get_profile("steady"), max_examples=2000)  # for --hypothesis-profile=many
settings.load_profile("steady")

TINY = {"workers": 4, "optim.epochs": 1, "evaluation.points": 3, "evaluation.train_limit": 100, "data.test_limit": 100}
MakeRun = Callable[..., Run]
Train = Callable[[Run], record.Record]


# What users build in a checkout. Whether a test passes must not depend on it, and no test may change it.
BUILT = ("results", "data", "wandb", *(f"paper_figures/{scale}" for scale in ("quick", "paper")))
BUILT_FOLDERS = tuple(f"{config.ROOT / name}{os.sep}" for name in BUILT)


def refuse_built_files(event: str, arguments: tuple[Any, ...]) -> None:
    """Fail a test that opens a file in one of these folders. An audit hook."""
    if (
        event == "open"
        and isinstance(path := arguments[0], str | Path)
        and os.path.abspath(path).startswith(BUILT_FOLDERS)
    ):
        pytest.fail(f"the test opens {path}, which is a user's: give the command other folders")


sys.addaudithook(refuse_built_files)


@pytest.fixture(scope="module", autouse=True)
def in_a_fresh_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Run tests in a folder with only the shipped results, because commands look in the current folder by default."""
    folder = tmp_path_factory.mktemp("cwd")
    (folder / "paper_figures").mkdir()
    for name in ("photographs", "partial"):
        (folder / "paper_figures" / name).symlink_to(config.ROOT / "paper_figures" / name)
    with contextlib.chdir(folder):
        yield


@pytest.fixture(scope="module", autouse=True)
def with_a_small_heap() -> None:
    """Hide libraries and earlier tests from the garbage collector, which would search them again and again."""
    allocator.collect_seldom()
    gc.collect()
    gc.freeze()


# The first tier: the mathematics and its golden values, planning, stored data, and one journey each through Snakemake
# and two processes.
CORE = (
    *(f"gossip/test_{name}.py" for name in ("momentum", "reference", "topology", "schedule", "clock", "simulator")),
    *(f"gossip/test_{name}.py" for name in ("allreduce", "availability", "quadratic", "stacked", "workers", "guide")),
    *(f"forward_gradient/test_{name}.py" for name in ("golden", "estimator", "estimate_reference", "per_sample")),
    *(f"forward_gradient/test_{name}.py" for name in ("intermediate", "span", "predsim", "measures", "repeated")),
    *("planning/", "store/", "training/test_loop.py", "test_optim.py", "pinned/", "test_revision.py"),
    "workflow/test_borrowed_machine.py",
    "forward_gradient/test_stage.py::test_resumed_stages",
)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the core. Run files with long tests first, so that no process is still busy with them at the end."""
    for item in items:
        if item.nodeid.removeprefix("tests/").startswith(CORE):
            item.add_marker("core")
    marks = {"slow", "faults", "long"}
    long = {item.path for item in items if marks & {mark.name for mark in item.iter_markers()}}
    items.sort(key=lambda item: (item.path.name != "test_items.py", item.path not in long))


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("gpu"):
        import torch

        if not torch.cuda.is_available():
            pytest.skip("needs a GPU")


@pytest.fixture(scope="session")
def golden() -> dict[str, Any]:
    """Return reference numbers computed with the code released with the A²CiD² paper."""
    return json.loads((Path(__file__).parent / "golden" / "gossip.json").read_text())


@pytest.fixture(scope="session")
def tiny_run() -> MakeRun:
    """Return a function that makes small runs of the A²CiD² paper: 4 workers, one epoch on the digits data set.

    Its arguments change settings: `tiny_run({"optim.lr": 1})` or `tiny_run(workers=8)`.
    """
    defaults = TINY | {"runtime.wandb": "disabled"}
    return lambda changes=None, **more: make_quick_run("acid", (changes or {}) | more, defaults)


@pytest.fixture
def results(tmp_path: Path) -> Path:
    """Return the folder for the records of one test."""
    return tmp_path / "results"


@pytest.fixture
def trained(results: Path) -> Train:
    """Return a function that trains a run into `results` and returns its record."""
    from unlocked.training import runner

    def go(run: Run) -> record.Record:
        runner.train([run], results)
        return record.load(integrity.folder_of(results, run))

    return go


@pytest.fixture(scope="session")
def data_of() -> Callable[[Run], Any]:
    """Return a function that returns the data set of a run. Each data set is loaded only once."""
    from unlocked.training import runner

    load = functools.cache(runner.load_data)
    return lambda run: load(runner.data_key(run))


@pytest.fixture(scope="session")
def start_command() -> Callable[..., subprocess.Popen]:
    """Return a function that starts `python -m unlocked ...` in a new process."""

    def start(*words: object, **options: Any) -> subprocess.Popen:
        line = [sys.executable, "-m", "unlocked", *map(str, words)]
        options |= {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        return subprocess.Popen(line, env=os.environ | {"PYTHONUNBUFFERED": "1", "MPLBACKEND": "agg"}, **options)

    return start


@pytest.fixture
def config_file(tmp_path: Path) -> Callable[[Run], Path]:
    """Return a function that writes a run's settings to a file and returns its path."""

    def write(run: Run) -> Path:
        path = tmp_path / f"{run.id}.yaml"
        path.write_text(yaml.safe_dump(run.settings()))
        return path

    return write


@pytest.fixture(autouse=True)
def without_tf32(request: pytest.FixtureRequest) -> Iterator[None]:
    """Let tests on a real GPU convolve in float32, so that it differs from a CPU only by rounding."""
    with contextlib.ExitStack() as stack:
        if request.node.get_closest_marker("gpu"):
            import torch

            stack.enter_context(torch.backends.cudnn.flags(enabled=True, allow_tf32=False))
        yield

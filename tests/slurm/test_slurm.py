"""Tests the workflow on a real Slurm cluster of one node: its results, and the resources it requests.

The tests are skipped if Slurm is not installed or cannot be started; `tests/slurm/one_node.sh check` says why.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

import flow
from comparison import assert_same_items, assert_same_records
from unlocked.planning.resources import estimate_job
from unlocked.store import record
from unlocked.workflow.setup import read_setup

pytestmark = [pytest.mark.slurm, pytest.mark.long]

TYPED = ("--set-resources", "train:gpu_model=a100", "train:gpu=1")
SCRIPT = Path(__file__).with_name("one_node.sh")
ITEMS = ("acid_figure_1", "forward_gradient_figure_4")
LITTLE = (
    "seeds=[0] acid.training.workers=4 acid.training.optim.epochs=2 acid.training.evaluation.points=2 "
    "forward_gradient.training.optim.epochs=0.5 forward_gradient.training.evaluation.points=1"
)
LIMITED = re.search(r"`(--set-resources train:runtime.*?)`", (flow.ROOT / "docs/cluster.md").read_text())[1].split()
SHORT_WAITS = ("--slurm-init-seconds-before-status-checks", "2", "--latency-wait", "10")


@pytest.fixture(scope="module")
def slurm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Start a Slurm cluster of one node, and stop its daemons after the tests, even if they fail."""
    if find_spec("snakemake_executor_plugin_slurm") is None:
        pytest.skip("snakemake-executor-plugin-slurm is not installed")
    checked = subprocess.run([SCRIPT, "check"], capture_output=True, text=True)
    if checked.returncode:
        pytest.skip(checked.stdout.strip())
    state = tmp_path_factory.mktemp("slurm")
    try:
        started = subprocess.run([SCRIPT, "start", state], stdout=(state / "out").open("w"), stderr=subprocess.STDOUT)
        if started.returncode:
            pytest.skip(f"Slurm does not start: {(state / 'out').read_text().strip()[-300:]}")
        yield
    finally:
        subprocess.run([SCRIPT, "stop", state], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def snakemake(folder: Path, profile: str, *words: str, settings: tuple[str, ...] = ()) -> subprocess.CompletedProcess:
    """Run the workflow in `folder` with one of the repository's profiles."""
    words = (*words, *(SHORT_WAITS if profile == "slurm" else ()))
    by_key = {text.partition("=")[0]: text for text in ("wandb=disabled", f"set={LITTLE}", *settings)}
    line = flow.snakemake(*words, settings=(*by_key.values(),), profile=profile)
    return subprocess.run(line, cwd=folder, env=flow.environment(), capture_output=True, text=True, timeout=800)


@pytest.fixture(scope="module")
def through_slurm(slurm: None, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:  # noqa: ARG001 - started for it
    """Build `ITEMS` through Slurm; return the folder with the results and Snakemake's messages."""
    folder = tmp_path_factory.mktemp("through_slurm")
    done = snakemake(folder, "slurm", *ITEMS, settings=("log=full",))
    assert done.returncode == 0, done.stderr
    return folder, done.stderr


def test_results_are_those_of_this_machine(through_slurm: tuple[Path, str], tmp_path: Path) -> None:
    """Records and the data of figures and tables are bit-identical to those computed without Slurm."""
    done = snakemake(tmp_path, "default", *ITEMS)
    assert done.returncode == 0, done.stderr
    assert_same_records(through_slurm[0] / "results", tmp_path / "results")
    assert_same_items(through_slurm[0] / "paper_figures", tmp_path / "paper_figures")


def test_training_is_submitted_and_items_are_not(through_slurm: tuple[Path, str]) -> None:
    """Runs are trained in Slurm jobs, while tables and figures are made on the machine that runs Snakemake.

    Short runs share a job, which trains them one after the other and requests the memory of the largest.
    """
    said = through_slurm[1]
    numbers = re.findall(r"SLURM jobid (\d+) \(log: \S*/group_short_runs_train/", said)
    assert numbers
    assert all(f"localrule {name}" in said for name in ITEMS)
    assert not re.search(r"SLURM jobid \d+ \(log: \S*/rule_(acid|forward_gradient)", said)
    plan = read_setup({"set": LITTLE}).plan
    runs = {name for item in ITEMS for name in plan.item(item).runs}
    sizes = {estimate_job([plan.runs[name]]).mem_mb for name in runs}
    for number in numbers:
        found = described(number)
        assert found["NumCPUs"] == "1"
        assert found["MinMemoryNode"] in {text for size in sizes for text in (f"{size}M", f"{size / 1024:g}G")}


@pytest.mark.usefixtures("slurm")
def test_processes_are_tasks_of_the_scheduler(tmp_path: Path) -> None:
    """A run with one process per worker requests a Slurm task for each, started by srun; its record is a normal one."""
    settings = (
        "log=full",
        f"set={LITTLE} acid.training.clock.slow_factor=2",
    )
    done = snakemake(tmp_path, "slurm", "acid_engines", *LIMITED, settings=settings)
    assert done.returncode == 0, done.stderr
    numbers = re.findall(r"SLURM jobid (\d+) \(log: \S*/rule_train/", done.stderr)
    asked = {tuple(described(number)[key] for key in ("NumTasks", "CPUs/Task", "TimeLimit")) for number in numbers}
    assert asked == {("4", "1", "10:00:00"), ("1", "1", "10:00:00")}
    found = record.load_all(tmp_path / "results").query("engine == 'processes'")
    assert set(found["status"]) == {"completed"}
    assert set(found["method"]) == {"acid", "baseline"}


def described(number: str) -> dict[str, str]:
    """Return the properties of a job as Slurm reports them."""
    done = subprocess.run(["scontrol", "show", "job", number], capture_output=True, text=True, check=True)
    return dict(word.split("=", 1) for word in done.stdout.split() if "=" in word)


@pytest.mark.usefixtures("slurm")
def test_a_gpu_is_asked_for_and_its_absence_is_one_line(tmp_path: Path) -> None:
    """With `device=cuda` a job requests a GPU.

    The test cluster declares a GPU that does not exist. The job fails with one line about it, which Snakemake repeats.
    """
    done = snakemake(tmp_path, "slurm", "acid_figure_1", "--retries", "0", *TYPED, settings=("device=cuda", "log=full"))
    assert done.returncode != 0
    numbers = re.findall(r"SLURM jobid (\d+) \(log: \S*/\w+_train/", done.stderr)
    assert numbers
    assert all("gpu:a100" in described(number)["TresPerJob"] for number in numbers)
    lines = {line for line in done.stderr.splitlines() if line.startswith("unlocked: runtime.device = 'cuda'")}
    assert len(lines) == 1, done.stderr


@pytest.mark.usefixtures("slurm")
def test_jobs_pause_and_are_forced(tmp_path):
    cell = "cells=acid_table_4 method=allreduce workers=4"
    paused = snakemake(tmp_path, "slurm", "acid_table_4", settings=(cell, "until=1", "hours=1"))
    assert "epoch 1" in paused.stdout, paused.stderr
    assert snakemake(tmp_path, "default", "acid_table_4", settings=(cell,)).returncode == 0
    (summary,) = tmp_path.glob("results/quick/acid/*/summary.json")
    assert record.load(summary.parent).summary["provenance"]["resumed"] == 1
    forced = snakemake(tmp_path, "slurm", str(summary.relative_to(tmp_path)), "--force")
    assert record.load(summary.parent).summary["provenance"]["resumed"] == 0, forced.stderr


@pytest.mark.usefixtures("slurm")
def test_an_adapted_profile_trains_a_plugin(tmp_path):
    profile = (flow.ROOT / "profiles/slurm/config.yaml").read_text().replace("partition: gpu", "partition: main")
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/config.yaml").write_text(
        re.sub(r"# (slurm_partition|constraint|qos|slurm_extra)", r"\1", profile)
    )
    shutil.copy(flow.ROOT / "examples/my_rule.py", tmp_path)
    like = "acid_table_4 method=acid graph=ring workers=4"
    (tmp_path / "ours.yaml").write_text(f"like: {like}\nmethods: {{heavy ball: {{method: heavy_ball}}}}")
    done = snakemake(
        tmp_path,
        tmp_path / "mine",
        *SHORT_WAITS,
        settings=("plugins=my_rule.py", "study=ours.yaml", "threads=2", "log=full"),
    )
    assert done.returncode == 0, done.stderr
    job = described(re.findall(r"SLURM jobid (\d+)", done.stderr)[-1])
    assert (job["Features"], job["OverSubscribe"], job["CPUs/Task"]) == ("a100", "NO", "2")
    assert "heavy ball" in done.stdout


@pytest.mark.usefixtures("slurm")
def test_a_refusal_is_shown(tmp_path):
    (tmp_path / "results/data").mkdir(parents=True)
    (tmp_path / "results/data/digits.json").write_text("{}")
    wrong = ("--retries", "0", "--set-resources", "train:constraint=h100")
    done = snakemake(tmp_path, "slurm", "acid_figure_1", *wrong, settings=(f"set={LITTLE} job_minutes=0.001",))
    assert "Invalid feature specification" in done.stderr, done.stderr


@pytest.mark.usefixtures("slurm")
def test_an_interactive_shell_is_no_launch_but_an_srun_in_it_is(tmp_path):
    (tmp_path / "rank.py").write_text("from unlocked import launcher; print('is', launcher.set_rank_variables())")
    ask = f"{sys.executable} rank.py"
    (tmp_path / "typed").write_text(f"[ $SLURM_PROCID != 0 ] || ({ask}; srun --overlap -n 2 {ask}) > said")
    line = ["script", "-qec", "srun -n 4 --pty bash typed", "/dev/null"]
    subprocess.run(line, cwd=tmp_path, env=flow.environment(), check=True, timeout=200)
    ranks = [f"is ProcessRank(rank={rank}, size=2)" for rank in (0, 1)]
    assert sorted((tmp_path / "said").read_text().splitlines()) == ["is None", *ranks]


@pytest.mark.usefixtures("slurm")
def test_a_run_that_srun_starts_by_hand_is_cancelled_and_continued(tmp_path, tiny_run, config_file):
    run = tiny_run({"engine": "processes", "graph": "path", "workers": 2, "optim.epochs": 30, "evaluation.points": 9})
    line = ["srun", "-J", "by-hand", "--ntasks=2", sys.executable, "-m", "unlocked", "train", config_file(run)]
    options = {"cwd": tmp_path, "env": flow.environment(UNLOCKED_KEY="0123456789abcdef" * 2), "text": True}
    with subprocess.Popen(line, stdout=subprocess.PIPE, **options) as first:
        next(text for text in first.stdout if " train_loss" in text)
        subprocess.run(["scancel", "--name", "by-hand"], check=True)
        first.communicate()
    subprocess.run(line, check=True, timeout=300, **options)
    summary = record.load(tmp_path / "results/quick/acid" / run.id).summary
    assert (summary["status"], summary["provenance"]["resumed"]) == ("completed", 1)

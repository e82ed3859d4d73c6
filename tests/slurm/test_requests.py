"""Tests what the workflow asks of Slurm, with a stand-in that writes down the options of jobs and lets them fail."""

import os
import re

import pytest

import flow

pytest.importorskip("snakemake_executor_plugin_slurm")

LITTLE = "seeds=[0] acid.training.workers=4"
# Each of these options replaces what the profile says under its name.
OPTIONS = ("--set-resources", "train:gpu_model=a100", "--resources", "licences=1", "--retries", "0")
PROGRAMS = {
    "sbatch": 'echo "$@" > $$.job; echo $$',
    "sinfo": "echo 'main*'",
    "scontrol": "echo 'MinJobAge = 300 sec'",
    "squeue": "ls | sed -n 's/[.]job$/|FAILED/p'",
    "sacct": "",
    "sacctmgr": "",
}


def call(folder, *words, settings=()):
    for name, text in PROGRAMS.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    settings = ("wandb=disabled", "device=cuda", f"set={LITTLE}", *settings)
    line = flow.snakemake(*words, *OPTIONS, settings=settings, profile="slurm")
    return flow.finish(
        line, folder, env=flow.environment(PATH=f"{folder}{os.pathsep}{os.environ['PATH']}"), timeout=150
    )


@pytest.mark.parametrize("settings", [(), ("hours=1",)])
def test_a_dry_run_shows_what_jobs_would_ask_for(tmp_path, settings):
    done = call(tmp_path, "acid_engines", "-n", "-p", settings=settings)
    assert done.returncode == 0, done.stderr
    jobs = re.findall(
        r"(?s)rule (?:train|advance):.*?run=([\w.-]+).*?resources: ([^\n]*).*?Shell command: ([^\n]*)", done.stdout
    )
    found = {
        (
            name.partition("-")[0],
            re.search(r"gpu=(\d+)", asked)[1],
            "gpu_model=a100" in asked,
            "srun --ntasks=4" in line,
        )
        for name, asked, line in jobs
    }
    assert {("processes", "4", True, True), ("acid", "1", True, False)} <= found
    assert len(found) == len({kind for kind, *_ in found})


@pytest.mark.long
def test_the_options_of_sbatch(tmp_path):
    """A run of processes gets a GPU for each task, and short runs take turns on one."""
    made = flow.finish(flow.snakemake("results/data/digits.json", settings=()), tmp_path)
    assert made.returncode == 0, made.stderr
    call(tmp_path, "acid_engines", "--slurm-init-seconds-before-status-checks", "1")
    lines = [path.read_text().partition("--wrap")[0] for path in tmp_path.glob("*.job")]
    asked = {" ".join(sorted(word for word in line.split() if re.match("--(gpus|ntasks)", word))) for line in lines}
    assert asked == {"--gpus=a100:4 --ntasks-per-gpu=1 --ntasks=4", "--gpus=a100:1"}

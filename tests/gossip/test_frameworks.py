"""Runs `in_frameworks.py` as a user starts a training: with torchrun, in an empty folder."""

import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch


@pytest.mark.slow
@pytest.mark.parametrize(
    "framework",
    [
        pytest.param("lightning", marks=pytest.mark.long),
        pytest.param("transformers", marks=pytest.mark.long),
        "accelerate",
    ],
)
def test_two_workers_stop_early_resume_and_end_with_one_model(framework, tmp_path):
    assert importlib.util.find_spec(framework), "install the extra `frameworks`"
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--local-addr", "127.0.0.1"]
    command = [*torchrun, "--nproc-per-node", "2", Path(__file__).with_name("in_frameworks.py"), framework]
    env = os.environ | {"HF_HUB_OFFLINE": "1", "CUDA_VISIBLE_DEVICES": ""}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
    assert not done.returncode, done.stderr[-8000:]
    assert torch.equal(torch.load(tmp_path / "final-0"), torch.load(tmp_path / "final-1"))

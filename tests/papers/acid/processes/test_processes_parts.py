"""Tests how runs of the `processes` engine are set up: under torchrun and srun, and on GPUs."""

import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
from driving import Short, Started, check_accounts, drive

from unlocked import launcher
from unlocked.errors import MachineError, SettingError
from unlocked.gossip.distributed import wire
from unlocked.papers.acid.processes import launch
from unlocked.papers.acid.processes.training import ProcessTraining
from unlocked.store import integrity
from unlocked.training import runner


def test_place_is_read_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rank and number of processes come from the variables of torchrun or srun; without either there is no place."""
    for name in ("RANK", "WORLD_SIZE", "SLURM_STEP_NUM_TASKS"):
        monkeypatch.delenv(name, raising=False)
    assert launcher.set_rank_variables() is None
    slurm = {"STEP_NUM_TASKS": "8", "PROCID": "5", "JOB_ID": "77", "STEP_ID": "2", "STEP_NODELIST": "cn[003-007],gpu1"}
    for name, value in (slurm | {"LOCALID": "1"}).items():
        monkeypatch.setenv(f"SLURM_{name}", value)
    for name in ("MASTER_ADDR", "MASTER_PORT", "LOCAL_RANK", "RANK", "WORLD_SIZE"):
        monkeypatch.setenv(name, "")  # so that monkeypatch undoes what `place` sets
        monkeypatch.delenv(name)
    assert launcher.set_rank_variables() == launcher.ProcessRank(5, 8)
    assert os.environ["LOCAL_RANK"] == "1"
    assert (os.environ["MASTER_ADDR"], os.environ["MASTER_PORT"]) == ("cn003", str(20000 + 77 + 2 * 1009))
    assert [launcher.parse_first_node(nodes) for nodes in ("one", "a1,a2", "b[4,6]-ib,c")] == ["one", "a1", "b4-ib"]
    monkeypatch.setenv("RANK", "2")
    monkeypatch.setenv("WORLD_SIZE", "4")
    assert launcher.set_rank_variables() == launcher.ProcessRank(2, 4)


def test_processes_must_be_as_many_as_workers(
    monkeypatch: pytest.MonkeyPatch, short: Short, tiny_run: Any, data_of: Any, results: Path
) -> None:
    """Under torchrun a run needs one process for each worker, and the `processes` engine."""
    monkeypatch.setenv("RANK", "0")
    monkeypatch.setenv("WORLD_SIZE", "3")
    run = short(40)
    with pytest.raises(SettingError, match="3 processes were started"):
        ProcessTraining(run, data_of(run))
    with pytest.raises(SettingError, match="computes in one process"):
        runner.train([tiny_run()], results)


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> torch.distributed.Store:
    """Return the store of ranks that are threads of this process."""
    shared = torch.distributed.HashStore()
    monkeypatch.setattr(torch.distributed, "rendezvous", lambda *_, **__: iter([(shared, 0, 0)]))
    monkeypatch.setattr(launch, "ignore_stops", lambda: None)
    monkeypatch.setenv(wire.KEY, "secret")
    return shared


def test_ranks_come_for_each_run_until_they_are_dismissed(store: torch.distributed.Store) -> None:
    """They do so also after a run that did without them, and if they first read the address of an earlier rank 0."""
    with socket.create_server(("127.0.0.1", 0)) as closed:
        store.set(launch.ADDRESS, f"127.0.0.1 {closed.getsockname()[1]}")
    with ThreadPoolExecutor() as pool:
        ranks = [pool.submit(launch.follow_rank_0, launcher.ProcessRank(rank, 3), None) for rank in (1, 2)]
        with launch.leading_ranks(launcher.ProcessRank(0, 3), SimpleNamespace(interface="lo")):
            for _ in range(2):
                channels, processes = launch.start_workers([1], SimpleNamespace(method="acid"), None)
                assert ({*channels}, processes) == ({1, 2}, {})
                for channel in channels.values():
                    channel.close()
        assert [rank.result() for rank in ranks] == [None, None]
    assert store.num_keys() == 1  # the address, and not the key


@pytest.mark.usefixtures("store")
def test_a_rank_with_another_key_is_turned_away(monkeypatch: pytest.MonkeyPatch) -> None:
    reception = launch.Reception(2, "lo")
    with reception.listener, ThreadPoolExecutor() as pool:
        accepted = pool.submit(reception.accept)
        monkeypatch.setenv(wire.KEY, "another")
        with pytest.raises(MachineError, match=wire.KEY):
            launch.follow_rank_0(launcher.ProcessRank(1, 2), None)
        channel = wire.connect(*reception.listener.getsockname(), reception.key, 1)
        assert [*accepted.result()] == [1]
        for end in (channel, accepted.result()[1]):
            end.close()


def test_a_missing_rank_0_is_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"RANK": "1", "WORLD_SIZE": "2", wire.KEY: "secret"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("MASTER_ADDR", raising=False)
    with pytest.raises(MachineError, match="<no MASTER_ADDR>"):
        launch.follow_rank_0(launcher.ProcessRank(1, 2), None)
    with socket.create_server(("127.0.0.1", 0)) as closed:
        monkeypatch.setenv("MASTER_PORT", str(closed.getsockname()[1]))
    monkeypatch.setenv("MASTER_ADDR", "127.0.0.1")
    monkeypatch.setattr(launch, "START_SECONDS", 0.5)
    with pytest.raises(MachineError, match=r"127\.0\.0\.1:") as caught:
        launch.follow_rank_0(launcher.ProcessRank(1, 2), None)
    assert "\n" not in str(caught.value)


@pytest.mark.long
def test_two_agents_of_torchrun(short: Short, config_file: Any, results: Path) -> None:
    """Two nodes of two processes each, both on this machine, train one run after the other, with complete records."""
    runs = [short(80), short(80, {"method": "allreduce"})]
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    words = [sys.executable, "-m", "torch.distributed.run", "--nnodes", "2", "--nproc-per-node", "2"]
    words += ["--rdzv-backend", "c10d", "--rdzv-endpoint", f"127.0.0.1:{port}", "-m", "unlocked", "train"]
    words += [*map(str, map(config_file, runs)), "--results", str(results)]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    agents = [subprocess.Popen(words, env=os.environ | {"OMP_NUM_THREADS": "1"}, **pipes) for _ in range(2)]
    for agent in agents:
        errors = agent.communicate(timeout=300)[1]
        assert agent.returncode == 0, errors
    for run in runs:
        summary = json.loads((integrity.folder_of(results, run) / "summary.json").read_text())
        assert summary["counts"]["gradients"] == 80
        assert summary["counts"]["deaths"] == []


@pytest.mark.gpu
def test_four_workers_share_a_gpu(short: Short, started: Started) -> None:
    """Workers that share a GPU gossip through page-locked memory; all counts are right and the workers converge."""
    training = started(short(400, {"runtime.device": "cuda", "model.name": "conv", "rate": 2.0}))
    metrics = drive(training)[-1].metrics
    assert check_accounts(training)["communications"] > 100
    assert metrics["consensus_distance"] < 1.0

"""Tests whole runs of the `processes` engine: exact counts, conserved sums, and nothing left behind."""

import itertools
import os
import shutil
import sys
import threading
import time
from pathlib import Path
from typing import Any

import psutil
import pytest
import torch
from driving import Short, Started, advance_to, check_accounts, drive, finals, make_state, pid_of

from graphs import fits
from unlocked import cli, revision
from unlocked.gossip import topology
from unlocked.papers.acid.processes.training import ProcessTraining
from unlocked.papers.acid.synchronous import AllReduceTraining
from unlocked.store import record

PLACES = [(n, graph) for n in (2, 4, 8) for graph in topology.GRAPHS if fits(graph, n)]
WAYS = list(itertools.product((1.0, 0.5, 2.0), ("acid", "baseline"), ("mlp", "conv")))
NAMES = ("workers", "graph", "rate", "method", "model.name")
RUNS = [
    dict(zip(NAMES, (*place, *way), strict=True))
    for place, way in itertools.islice(zip(itertools.cycle(PLACES), itertools.cycle(WAYS), strict=False), 30)
]


@pytest.mark.long
def test_thirty_runs_in_a_row(short: Short, started: Started) -> None:
    """No run hangs or loses a gradient.

    There are runs with 2, 4 and 8 workers, every graph that fits, both methods and networks, and rates of 0.5, 1 and 2.
    """
    assert {(run["rate"], run["method"], run["model.name"]) for run in RUNS} == set(WAYS)
    for settings in RUNS:
        training = started(short(12 * settings["workers"], settings))
        measured = drive(training)
        counts = check_accounts(training)
        assert counts["communications"] > 0
        assert [m.step for m in measured] == training.bounds
        assert {"consensus_distance", "train_loss", "test_accuracy"} <= set(measured[-1].metrics)
        assert not alive(training)


def workers_left() -> list[int]:
    """Return the IDs of running processes that were forked by this process's fork server."""
    servers = [child for child in psutil.Process().children() if "forkserver" in " ".join(child.cmdline())]
    assert servers
    return [c.pid for server in servers for c in server.children() if c.status() != psutil.STATUS_ZOMBIE]


def alive(training: ProcessTraining) -> list[int]:
    """Return the IDs of the training's worker processes that are still running."""
    return [process.pid for process in training.coordinator.processes.values() if process.is_alive()]


@pytest.mark.parametrize("method", ["acid", "baseline"])
def test_sums_are_conserved(short: Short, started: Started, method: str) -> None:
    """With a learning rate of nearly 0 the sum of x + x̃ over workers is conserved, to rounding.

    The workers start with different vectors, so averagings change them; gossip and gradients overlap all the time.
    """
    training = started(short(800, {"rate": 2.0, "method": method, "optim.lr": 1e-38, "optim.momentum": 0.0}))
    draws = torch.Generator().manual_seed(0)
    size = len(training.start)
    states = {}
    for worker in range(4):
        x = torch.randn(size, generator=draws)
        x_tilde = x + torch.randn(size, generator=draws) if method == "acid" else x
        states[worker] = make_state(x, x_tilde)
    training.progress.states |= states
    distance = drive(training)[-1].metrics["consensus_distance"]
    assert check_accounts(training)["communications"] > 100
    assert distance < 0.01 * size  # the workers have averaged
    sums = [sum(s["x"].double() + s["x_tilde"].double() for s in own.values()) for own in (states, finals(training))]
    assert (sums[1] - sums[0]).abs().max() < 2e-4


def test_the_final_average_is_evaluated(short: Short, started: Started) -> None:
    """The last evaluation is of the mean of the vectors that the workers had when their gossip ended."""
    training = started(short(80, {"method": "baseline"}))
    metrics = drive(training)[-1].metrics
    vectors = torch.stack([state["x"].double() for state in finals(training).values()])
    spread = float((vectors - vectors.mean(0)).square().sum()) / 4
    assert metrics["consensus_distance"] == pytest.approx(spread, rel=1e-6)
    again = training.measures.evaluator.averaged(vectors.mean(0).float(), [{}])
    assert metrics["test_loss"] == pytest.approx(again["test_loss"], rel=1e-6)
    assert len(metrics["worker_test_accuracy"]) == len(metrics["worker_idle_seconds"]) == 4


def test_all_reduce_is_the_simulators(short: Short, started: Started, tiny_run: Any, data_of: Any) -> None:
    """DistributedDataParallel gives the same parameters as the simulator on the same data, to rounding."""
    changes = {"method": "allreduce", "optim.weight_decay": 0.01, "optim.clip": 0.3}
    run = short(120, changes)
    training = started(run)
    measured = drive(training)
    assert check_accounts(training)["gradients_per_worker"] == [30] * 4
    simulated = AllReduceTraining(tiny_run(changes | {"optim.epochs": run.optim.epochs}), data_of(run))
    for span in range(simulated.spans):
        for _ in simulated.advance(span, 0):
            pass
    assert (finals(training)[2]["x"] - simulated.x).abs().max() < 1e-4
    assert measured[-1].metrics["consensus_distance"] < 1e-9


def test_gradients_are_clipped(short: Short, started: Started) -> None:
    """Without SGD momentum the buffer m is the last gradient; in every worker its norm is that of the clip."""
    settings = {"optim.clip": 0.2, "optim.momentum": 0.0, "optim.weight_decay": 0.0, "evaluation.points": 1}
    training = started(short(20, {"workers": 2, "graph": "complete"} | settings))
    drive(training)
    norms = [float(state["m"].norm()) for state in finals(training).values()]
    assert norms == pytest.approx([0.2, 0.2], rel=1e-3)


def test_batch_norm_statistics_come_along(short: Short, started: Started) -> None:
    """Each worker sends its own BatchNorm statistics, from which those of the average can be computed."""
    model = {"model.name": "resnet18", "model.width": 0.0625, "batch_norm": "average"}
    training = started(short(8, model | {"workers": 2, "graph": "complete", "evaluation.points": 1}))
    drive(training)
    one, two = (state["buffers"] for state in finals(training).values())
    assert one.keys() == two.keys()
    assert any((one[name] != two[name]).any() for name in one if name.endswith("running_mean"))


def test_a_slow_worker_holds_nobody_up(short: Short, started: Started) -> None:
    """The other workers compute a part of the slow worker's gradients; the total is the requested one."""
    training = started(short(400, {"clock.slow_workers": 1, "clock.slow_factor": 8.0}))
    drive(training)
    mine, *others = check_accounts(training)["gradients_per_worker"]
    assert mine < sum(others) / len(others)  # their mean, because the machine may slow down one of them


def test_continued_runs_lose_nothing(short: Short, started: Started) -> None:
    """A run that continues from a saved state keeps counting gradients, averagings and seconds.

    A state with another number of parameters is refused.
    """
    run = short(240, {"rate": 2.0})
    first = started(run)
    advance_to(first, 60)
    state = first.state()
    before = {worker: own["tally"]["steps"] for worker, own in state["states"].items()}
    first.close()
    second = started(run)
    short_vector = {**state["states"][0], "x": state["states"][0]["x"][:3]}
    with pytest.raises(ValueError, match=f"have not {len(second.start)} parameters"):
        second.restore({**state, "states": {**state["states"], 0: short_vector}})
    second.restore(state)
    last = drive(second)[-1]
    counts = check_accounts(second)
    assert 60 <= sum(before.values()) <= 240
    assert all(done >= before[worker] for worker, done in enumerate(counts["gradients_per_worker"]))
    assert last.metrics["training_seconds"] > state["seconds"] > 0


def test_a_run_that_lacks_its_end_alone_gets_it(short: Short, started: Started) -> None:
    """A run that was saved after its last gradient is evaluated from its checkpoint."""
    first = started(short(40))
    second = started(short(40))
    for span in range(first.spans):
        for _ in first.advance(span, 0):
            pass
    state = first.state()
    first.close()
    second.restore(state)
    last = drive(second)[-1]
    assert check_accounts(second)["gradients_per_worker"] == [own["tally"]["steps"] for own in state["states"].values()]
    assert last.metrics["training_seconds"] == state["seconds"] > 0


@pytest.mark.parametrize("method", ["acid", "allreduce"])
def test_workers_halt_at_any_gradient_and_never_pass_an_evaluation(short: Short, started: Started, method: str) -> None:
    training = started(short(120, {"method": method, "workers": 3, "clock.slow_workers": 1}))
    for span in range(training.spans):
        for count, _ in enumerate(training.advance(span, 0), training.bounds[span] + 1):
            if count % 7 == 0:
                steps = [state["tally"]["steps"] for state in training.state()["states"].values()]
                assert count <= sum(steps) <= training.bounds[span + 1]
                assert method == "acid" or len({*steps}) == 1
        assert training.measure(span + 1).metrics["gradients_in_sample"] == training.bounds[span + 1]
    check_accounts(training)


def test_a_checkpoint_of_2627fdae_goes_on(results: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It was paused after 76 of 240 gradients. Its workers had done 128, and sent their states after about 80."""
    monkeypatch.setattr(revision, "find_edits", dict)  # also in a checkout with edits
    stored = Path(__file__).parents[3] / "stored/2627fdae/processes"
    shutil.copytree(stored / "results", results)
    (path,) = results.rglob("checkpoint-*.pt")
    sample = torch.load(path)["training"]["samples"][0]
    assert cli.main(["train", str(stored / "run.yaml"), "--results", str(results)]) == 0
    made = record.load(path.parent.with_suffix(""))
    counts = made.summary["counts"]
    assert (made.summary["status"], made.summary["provenance"]["resumed"]) == ("completed", 1)
    assert counts["gradients"] == sum(counts["staleness"]) == 240
    assert counts["communications_one_sided"] == 0
    assert made.series("training_seconds")["value"].tolist()[1] == pytest.approx(sample["seconds"])
    assert made.series("average_train_loss")["value"].is_monotonic_decreasing


def test_nobody_spins(short: Short, started: Started) -> None:
    """While training is paused, four workers and their threads use next to no CPU time."""
    training = started(short(4000))
    advance_to(training, 100).halt()
    workers = [psutil.Process(pid_of(training, worker)) for worker in range(4)]

    def used() -> float:
        return sum(sum(worker.cpu_times()[:2]) for worker in workers)

    before = used()
    time.sleep(1.0)
    assert used() - before < 0.2


def listening(*pids: int) -> list[str]:
    """Return the IP addresses on which these processes accept connections."""
    connections = [c for pid in pids for c in psutil.Process(pid).net_connections("inet")]
    return [c.laddr.ip for c in connections if c.status == psutil.CONN_LISTEN]


@pytest.mark.skipif(sys.platform != "linux", reason="looks at /dev/shm")
def test_nothing_is_left(short: Short, started: Started) -> None:
    """After a run there is no worker process, shared memory, open port or thread left."""
    memory = set(os.listdir("/dev/shm"))
    threads = set(threading.enumerate())
    training = started(short(40))
    drive(training)
    assert not alive(training)
    assert set(os.listdir("/dev/shm")) <= memory
    assert set(threading.enumerate()) <= threads
    assert listening(os.getpid()) == []


@pytest.mark.parametrize("method", ["acid", "allreduce"])
def test_only_loopback_is_listened_on(short: Short, started: Started, method: str) -> None:
    """With the default interface the processes of a run cannot be reached from other machines."""
    training = started(short(4000, {"method": method}))
    advance_to(training, 40)
    assert set(listening(os.getpid(), *(pid_of(training, worker) for worker in range(4)))) == {"127.0.0.1"}


def test_a_record_as_any_other(short: Short, trained: Any) -> None:
    """`train` writes a complete record, whose history includes what the workers spent their time on."""
    made = trained(short(80))
    assert isinstance(made, record.Record)
    assert made.summary["status"] == "completed"
    assert made.summary["counts"]["gradients"] == 80
    assert len(made.values("worker_transfer_seconds")) == 4
    assert made.series("training_seconds")["value"].is_monotonic_increasing
    assert Path(made.folder).name.startswith("processes-acid-ring-n4")


def test_divergence_is_a_result(short: Short, trained: Any) -> None:
    """If the loss is no longer finite, the run and its processes end, and its record says `diverged`."""
    made = trained(short(2000, {"optim.lr": 1e6, "optim.weight_decay": 10.0}))
    assert made.summary["status"] == "diverged"
    assert not workers_left()

"""Tests that the interfaces of earlier releases, listed in `tests/stored/*/surface.json`, still work."""

from __future__ import annotations

import inspect
import json
import pkgutil
import sys
from pathlib import Path
from typing import Any

import networkx as nx
import pytest
import torch

from unlocked import config, plan, train
from unlocked.forward_gradient import Method, estimate
from unlocked.gossip import topology
from unlocked.planning.config import ROOT

STORED = Path(__file__).parent / "stored"
sys.path.insert(0, str(STORED))

import surface  # noqa: E402 - beside the lists that it made

RELEASES = {path.parent.name: json.loads(path.read_text()) for path in sorted(STORED.glob("*/surface.json"))}


GONE = {  # internal names of 0.1.0 that were never documented
    "unlocked.gossip.topology.check_rate",
    "unlocked.plan.Plan.batches_of",
    "unlocked.plan.Plan.data_sets",
    "unlocked.plan.Plan.items_of",
    "unlocked.record.Record",  # created by `load`, not by users
    *(f"unlocked.record.{name}" for name in ("current", "drop_checkpoints", "git", "installed", "validate_summary")),
    "unlocked.record.validator",
    *(f"unlocked.report.claims.{name}" for name in ("as_text", "table")),  # now in `unlocked.claims`
}


def missing(name: str, wanted: list[str] | None) -> str:
    """Return what a function, class or method lacks compared with an earlier release, or "" if it lacks nothing."""
    try:
        value: Any = pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        owner, _, field = name.rpartition(".")
        return "" if field in getattr(pkgutil.resolve_name(owner), "__dataclass_fields__", ()) else f"{name} is gone"
    if wanted is None or not callable(value):
        return ""
    taken = inspect.signature(value).parameters
    if any(one.kind is one.VAR_KEYWORD for one in taken.values()):
        return ""
    lost = [one for one in wanted if not {one, one.lstrip("_")} & {*taken}]
    return f"{name} takes no {', '.join(lost)}" if lost else ""


@pytest.mark.parametrize("release", RELEASES)
def test_calls(release: str) -> None:
    """Every documented function, class and method still exists and accepts the same arguments."""
    gone = GONE if release == "0.1.0" else ()
    lost = [missing(name, wanted) for name, wanted in RELEASES[release]["calls"].items() if name not in gone]
    assert not [*filter(None, lost)]


@pytest.mark.parametrize("release", RELEASES)
def test_commands_and_targets(release: str) -> None:
    """Every command still has its options, and every target of the workflow and key of `--config` still exists."""
    then = RELEASES[release]
    commands = surface.commands()
    workflow = surface.workflow(ROOT)
    lost = {name: {*options} - {*commands.get(name, ())} for name, options in then["commands"].items()}
    assert not {name: options for name, options in lost.items() if options}
    assert not {*then["targets"]} - {*workflow["targets"]}
    assert not {*then["config"]} - {*workflow["config"]}


def test_estimate_by_names() -> None:
    """Target, guess and space can be separate arguments, as in 0.1.0, with the same result as a `Method`.

    Coefficients are then per sample by default.
    """
    torch.manual_seed(0)
    blocks = [torch.nn.Linear(4, 4), torch.nn.Linear(4, 4)]
    heads = [torch.nn.Linear(4, 3), torch.nn.Linear(4, 3)]
    batch = (torch.randn(5, 4), torch.arange(5) % 3)
    old = estimate(blocks, heads, *batch, target="global", guess="local", space="weight", chunk=8)
    new = estimate(blocks, heads, *batch, Method("global", "local", "weight", averaged=False))
    assert old.gradients.keys() == new.gradients.keys()
    assert all(torch.equal(old.gradients[name], new.gradients[name]) for name in new.gradients)


def test_a_plain_function_is_a_graph(monkeypatch: pytest.MonkeyPatch) -> None:
    """A function that is put into `GRAPHS` directly, as in 0.1.0, can be built and has a title."""
    monkeypatch.setitem(topology.GRAPHS, "mine", lambda workers, seed: nx.path_graph(workers))
    assert topology.build("mine", 4).number_of_edges() == 3
    assert topology.GRAPHS["mine"].title == "mine"
    assert topology.GRAPHS["ring"](5, 0).number_of_edges() == topology.ring(5, seed=0).number_of_edges() == 5


def test_settings_by_their_former_names(tmp_path: Path) -> None:
    """The modules `config`, `plan` and `train` of 0.1.0 can still load a scale, define a run and estimate its cost."""
    scale = config.load_scale("quick", ["seeds=[0]"])
    run = config.resolve(config.defaults("acid", scale), {"workers": 4})
    assert config.run_id(run) == run.id
    assert plan.estimate(run) == run.estimate()
    assert train.train([], tmp_path) == []
    assert (scale.acid.workers, config.defaults("acid", scale).optim.lr) == ((4, 8, 16, 32, 64), 0.02)
    assert (run["optim"]["lr"], run.get("rate"), run.get("none")) == (0.02, 1.0, None)
    assert config.from_dotlist(["a.b=1"]).a.b == 1
    assert config.resolve(config.defaults("acid", scale), {"method": "allreduce", "graph": "ring"}).slug()


def test_a_setting_for_some_runs_applies_to_these() -> None:
    """A change of the scale's settings leaves runs alone on which it has no effect."""
    before, after = (plan.Plan("quick", changes).runs for changes in ([], ["acid.training.data.concentration=0.1"]))
    assert {after[name].data.partition for name in {*after} - {*before}} == {"dirichlet"}

"""Tests that extreme settings either work or give a one-line error.

They never cause a traceback, a hang, or files outside the results folder.
"""

import math
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import HealthCheck, event, given, settings
from hypothesis import strategies as st

from scales import run_from
from unlocked import cli
from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import resources
from unlocked.planning.plan import Plan
from unlocked.planning.sheet import About, Overrides
from unlocked.settings import Settings, Spec, list_dotted_names, list_fields, list_specs
from unlocked.store import integrity, record
from unlocked.training import runner

KINDS = [kind for paper in PAPERS.values() for kind in paper.kinds]
FORWARD = {"paper": "forward_gradient"}


def numbers(cls: type[Settings]) -> Iterator[tuple[str, Spec]]:
    """Yield the name and declaration of every numeric setting, including those of nested settings."""
    for spec in list_specs(cls):
        if spec.nested:
            yield from numbers(spec.kind)
        elif spec.kind in (int, float):
            yield f"{cls.__name__}.{spec.name}", spec


@pytest.mark.parametrize("cls", [*KINDS, About, Overrides])
def test_every_number_has_a_range(cls: type[Settings]) -> None:
    for name, spec in numbers(cls):
        low = (spec.rule.above, spec.rule.least)
        high = (spec.rule.below, spec.rule.most)
        assert any(bound is not None for bound in low), name
        assert any(bound is not None for bound in high), name


REFUSED: list[dict[str, Any]] = [  # out of range, invalid, or more than the machine has
    {"optim.lr": 1e300},
    {"runtime.threads": 2**40},
    {"runtime.threads": 4096},
    {"rate": 1e6, "optim.epochs": 300},
    {"workers": 1_000_000, "optim.epochs": 6000, "engine": "processes"},
    {"optim.milestones": [math.nan]},
    {"runtime.checkpoint_minutes": math.inf},
    {"scale": "../../x"},
    {"scale": "x" * 300},
    FORWARD | {"model.width": 64, "optim.batch_size": 1024},
]


@pytest.mark.parametrize("asked", REFUSED, ids=str)
def test_what_cannot_be_is_one_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, asked: dict[str, Any]
) -> None:
    """`unlocked train` refuses an impossible file with exit code 2 and one line, and writes nothing.

    The line names one of the settings or the run.
    """
    monkeypatch.setattr(resources, "measure_main_memory", lambda: 8 * 10**9)
    small = {"workers": 4, "data.name": "digits", "model.name": "mlp", "optim.batch_size": 8}
    values = asked if "paper" in asked else small | {"paper": "acid"} | asked
    path = tmp_path / "run.yaml"
    path.write_text(yaml.safe_dump(values))
    assert cli.main(["train", str(path), "--results", str(tmp_path / "results")]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(("unlocked: run = ", *(f"unlocked: {name.rpartition('.')[0] or name}" for name in asked)))
    assert [one.name for one in tmp_path.iterdir()] == ["run.yaml"]


ACCEPTED: list[dict[str, Any]] = [
    {"optim.lr": 1e6},
    {"optim.momentum": 1.0, "optim.clip": 1e-300},
    {"evaluation.points": 100_000},
    {"rate": 1e-300},
    {"pairing": "availability", "clock.latency": 1e6, "clock.gradient_seconds": 1e-8},
    {"clock.law": "gamma", "clock.variation": 100, "clock.slow_workers": 4, "clock.slow_factor": 1e6},
    {"data.partition": "dirichlet", "data.concentration": 1e6, "seed": 2**63 - 1},
]


@pytest.mark.parametrize("asked", ACCEPTED, ids=str)
def test_what_is_allowed_is_trained(
    tiny_run: Callable[..., Run], results: Path, data_of: Callable[[Run], Any], asked: dict[str, Any]
) -> None:
    """A run with settings at the end of their range is trained; it completes or diverges, and leaves a record."""
    run = tiny_run(asked | {"optim.epochs": 0.1})
    runner.check_machine(run)
    runner.train_one(run, results, data_of(run), (), runner.Stop())
    made = record.load(integrity.folder_of(results, run))
    assert made.summary["status"] in ("completed", "diverged")
    assert made.summary["counts"]["gradients"] > 0


def one_line(error: SettingError) -> str:
    """Check that an error is one line, and return the name of its setting for the statistics of hypothesis."""
    assert "\n" not in str(error)
    assert len(str(error)) < 2000
    return error.setting.rpartition(".")[2][:40]


EDGES = [math.nan, math.inf, -math.inf, 1e300, 1e-300, -1, 0, 1, 2**31, 2**63, -(2**70), True, None]
ODD = ["", "magic", "a{b}", "../up", "${nowhere}", "\n", "ü" * 300, [], [1], {}, {"deep": 1}, [[1]]]


def value(spec: Spec) -> st.SearchStrategy[Any]:
    """Return a strategy for what a user could write: valid values, the ends of the range, and anything else."""
    rule = spec.rule
    inside = [spec.default] if isinstance(spec.default, (int, float, str)) else []
    inside += [bound for bound in (rule.above, rule.least, rule.below, rule.most) if bound is not None]
    if (allowed := rule.allowed()) is not None:
        inside += allowed
    several = [st.sampled_from(inside)] if inside else []
    if spec.kind in (int, float):
        several += [st.integers(1, 100), st.integers(), st.floats(0, 2), st.floats()]
    one = st.one_of(*several, *([] if several else [st.text()]))
    usual = st.lists(one, max_size=4) if spec.many else one
    return st.one_of(usual, usual, usual, st.sampled_from(EDGES), st.sampled_from(ODD))


@st.composite
def runs(draw: st.DrawFn) -> dict[str, Any]:
    """Draw a kind of run and values for some of its settings."""
    kind = draw(st.sampled_from(KINDS))
    known = dict(list_fields(kind))
    own = {name: spec.default for name, spec in known.items() if name in ("engine", "method")}
    own |= {
        name: known[name].default for name in ("target", "guess") if kind.paper == "forward_gradient" and name in known
    }
    chosen = draw(st.lists(st.sampled_from(sorted(known)), max_size=8, unique=True))
    return {"paper": kind.paper, **own, **{name: draw(value(known[name])) for name in chosen}}


@settings(suppress_health_check=[HealthCheck.too_slow])
@given(runs())
def test_any_settings_are_a_run_with_its_cost_or_one_line(asked: dict[str, Any]) -> None:
    try:
        run = run_from(asked)
        assert run.id.endswith(run.hash[:8])
        assert Path(run.id).name == run.id
        assert len(run.id) < 200
        assert run_from(yaml.safe_load(yaml.safe_dump(run.settings()))).hash == run.hash
        cost = run.estimate()
        job = resources.estimate_job([run])
        assert 0 <= cost.seconds < math.inf
        assert job.mem_mb > cost.memory_mb > 0
        resources.refuse_excess(run, run.processes)
    except SettingError as error:
        event(one_line(error))
    else:
        event("a run")


OVERRIDES = [f"acid.training.{name}" for kind in PAPERS["acid"].kinds[:3] for name in sorted(list_dotted_names(kind))]
OVERRIDES += ["seeds", "job_minutes", "about"]


@settings(max_examples=5)
@given(st.lists(st.tuples(st.sampled_from(OVERRIDES), st.sampled_from([*EDGES, *ODD, [2, 4], 3, 0.5])), max_size=3))
def test_any_overrides_are_a_plan_or_one_line(asked: list[tuple[str, Any]]) -> None:
    """Overrides as given to `--set` either make a plan or give a one-line error."""
    try:
        plan = Plan("quick", [f"{name}={one}" for name, one in asked])
        assert plan.describe()["total"]["runs"] == len(plan.default_runs)
    except SettingError as error:
        event(one_line(error))
    else:
        event("a plan")

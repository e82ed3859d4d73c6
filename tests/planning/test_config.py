"""Tests settings: which of several sources wins, the errors for invalid values, and the run ids derived from them."""

import pickle
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from scales import run_from
from unlocked.errors import SettingError
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import config
from unlocked.settings import Settings, Spec, build, flatten, list_fields, nest, plain, setting

KINDS = [kind for paper in PAPERS.values() for kind in paper.kinds]


def one_line(caught: pytest.ExceptionInfo[SettingError], *words: str) -> None:
    """Check that an error message is a single line that contains all `words`."""
    message = str(caught.value)
    assert "\n" not in message
    assert len(message) < 500
    assert all(word in message for word in words), message


def test_later_places_win(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each setting takes the last value given in: defaults, the paper's training.yaml, the row, `set`."""
    training = {"optim.momentum": 0.1, "optim.lr": 0.2, "optim.epochs": 3, "optim.batch_size": 16}
    monkeypatch.setattr(config, "read_training", lambda _: training)
    shared = {"optim.epochs": 5, "runtime.threads": 3, "scale": "mine"}
    run: Any = config.complete_run("acid", {"optim.lr": 0.3, "optim.epochs": 4, "workers": 4}, shared)
    assert run.optim.weight_decay == 5e-4  # the default
    assert (run.optim.momentum, run.optim.lr, run.optim.epochs, run.optim.batch_size) == (0.1, 0.3, 5, 16)
    assert (run.scale, run.paper, run.workers, run.runtime.threads) == ("mine", "acid", 4, 3)
    with pytest.raises(AttributeError):
        run.workers = 16
    unused = config.complete_run("acid", {"method": "allreduce"}, {"graph": "ring"})
    assert "graph" not in unused.identity()


def test_the_papers_settings() -> None:
    """training.yaml holds the published CIFAR-10 settings of A²CiD²."""
    run: Any = run_from({"paper": "acid", **config.read_yaml(config.CONFIGS / "acid" / "training.yaml")})
    optim = run.optim
    assert (run.data.name, run.model.name, run.model.width) == ("cifar10", "resnet18", 1.0)
    assert (optim.epochs, optim.batch_size, optim.lr, optim.momentum) == (300, 128, 0.1, 0.9)
    assert (optim.weight_decay, optim.schedule, optim.milestones) == (5e-4, "large_batch", (0.5, 0.75))
    assert (run.dynamics, run.gradient_read, run.init) == ("exact", "event", "common")
    assert run.batch_norm == "recalibrate"


def wrong(spec: Spec) -> Iterator[Any]:
    """Yield invalid values of a setting: of a wrong type, unknown names, and numbers outside each of its bounds."""
    yield {"deep": 1} if spec.kind is not dict else 1
    yield from ["magic"] if spec.rule.names or spec.kind not in (str, dict) else []
    if spec.kind in (int, float):
        yield from (True, float("nan"), float("inf"))
        yield from (bound for bound in (spec.rule.above, spec.rule.below) if bound is not None)
        yield from [spec.rule.least - 1] if spec.rule.least is not None else []
        yield from [spec.rule.most * 2] if spec.rule.most is not None else []


@pytest.mark.parametrize("kind", KINDS)
def test_every_setting_is_checked(kind: type[Run]) -> None:
    """An invalid value gives an error with the setting's dotted name, the value and any names to choose from."""
    for name, spec in list_fields(kind):
        for value in wrong(spec):
            with pytest.raises(SettingError) as caught:
                build(kind, nest({name: [value] if spec.many else value}))
            one_line(caught, name, *([] if isinstance(value, dict) else [repr(value)]))
            if value == "magic" and spec.rule.names:
                one_line(caught, *list(spec.rule.allowed() or ())[:60])


FORWARD: dict[str, Any] = {"paper": "forward_gradient"}
SCARCE: dict[str, Any] = {"data.name": "digits", "data.train_limit": 32}
REFUSED: list[tuple[dict[str, Any], list[str]]] = [
    ({"method": "magic"}, ["method = 'magic'", "allreduce, baseline, acid"]),
    ({"engine": "magic"}, ["engine = 'magic'", "virtual, processes"]),
    ({"clock.slow_workers": 65}, ["slow_workers = 65", "64 workers"]),
    ({"engine": "processes", "clock.slow_workers": 65}, ["slow_workers = 65", "64 workers"]),
    ({"clock.variation": 0.9}, ["clock.variation = 0.9", "gamma"]),
    ({"clock.slow_factor": 9}, ["clock.slow_factor = 9", "slow_workers"]),
    ({"clock.latency": 0.1}, ["clock.latency = 0.1", "availability"]),
    ({"clock.bandwidth": 1e6}, ["clock.bandwidth = 1000000", "availability"]),
    ({"data.concentration": 9}, ["data.concentration = 9", "dirichlet"]),
    ({"model.width": 0.001}, ["model.width = 0.001", "channels"]),
    ({"optim.milestones": [0.7, 0.5]}, ["optim.milestones", "grow"]),
    ({"optim.epochs": 0.01}, ["optim.epochs = 0.01", "workers"]),
    ({"optim.batch_size": 33, **SCARCE}, ["optim.batch_size = 33", "32"]),
    ({"runtime.device": "gpu"}, ["runtime.device = 'gpu'", "cuda"]),
    ({"engine": "processes", "runtime.backend": "nccl"}, ["runtime.backend = 'nccl'", "cuda"]),
    ({"graph": "exponential", "workers": 12}, ["workers = 12", "power of two"]),
    ({"workers": 2}, ["workers = 2", "at least 3"]),
    ({"scale": "../up"}, ["scale = '../up'"]),
    ({"no_such_key": 1}, ["no_such_key"]),
    # settings that the kind of run does not have
    ({"method": "allreduce", "graph": "star"}, ["graph = 'star'", "AllReduce"]),
    ({"method": "baseline", "dynamics": "released"}, ["dynamics = 'released'", "Baseline"]),
    ({"quadratic.dimension": 3}, ["quadratic.dimension = 3", "Acid"]),
    ({"engine": "processes", "pairing": "availability"}, ["pairing = 'availability'", "ProcessAcid"]),
    (FORWARD | {"target": "global", "guess": "global", "space": "weight"}, ["space = 'weight'", "Backpropagation"]),
    (FORWARD | {"guess": "random", "target": "global", "auxiliary": "cnn"}, ["auxiliary = 'cnn'", "GlobalNoise"]),
    (FORWARD | {"guess": "local", "tangents": 2}, ["tangents = 2", "HeadGuess"]),
    (FORWARD | {"target": "local", "guess": "global"}, ["guess = 'global'", "global"]),
    (FORWARD | {"target": "magic"}, ["target = 'magic'", "local"]),
    (FORWARD | {"guess": "magic"}, ["guess = 'magic'", "ntk"]),
    (FORWARD | {"optim.batch_size": 33, **SCARCE}, ["optim.batch_size = 33", "32"]),
    (FORWARD | {"optim.batch_size": 8, "measure.batch_size": 17, **SCARCE}, ["measure.batches = 2", "34 images of 32"]),
    (FORWARD | {"mode": "forward_mode", "runtime.precision": "bfloat16"}, ["runtime.precision = 'bfloat16'"]),
]


def test_an_unknown_paper_is_refused(tmp_path):
    (path := tmp_path / "run.yaml").write_text("paper: third")
    with pytest.raises(SettingError) as caught:
        config.run_from_file(path)
    one_line(caught, "paper = 'third'", "acid")


@pytest.mark.parametrize(("settings", "words"), REFUSED, ids=lambda value: "-".join(map(str, value)))
def test_what_cannot_work_is_refused(settings: dict[str, Any], words: list[str]) -> None:
    """Impossible settings give a one-line error with the setting, its value and, where it helps, what is allowed."""
    with pytest.raises(SettingError) as caught:
        run_from({"paper": "acid", **settings})
    one_line(caught, *words)


BROKEN = {
    "list": b"[1, 2]",
    "broken": b"a: [1",
    "empty": b"",
    "word": b"hello",
    "tab": b"a:\n\t- b",
    "binary": bytes(range(256)),
    "no paper": b"workers: 4\n",
    "unknown key": b"paper: acid\nwrkers: 4\n",
    "interpolation": b"paper: acid\nworkers: ${nowhere}\n",
}


@pytest.mark.parametrize("name", [*BROKEN, "missing"])
def test_broken_files_are_refused(tmp_path: Path, name: str) -> None:
    """Reading a file that does not hold the settings of a run gives a one-line error."""
    path = tmp_path / "run.yaml"
    if name in BROKEN:
        path.write_bytes(BROKEN[name])
    with pytest.raises(SettingError) as caught:
        config.run_from_file(path)
    one_line(caught)


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("optim: {epochs: 4}\noptim: {lr: 1}", "optim twice"),
        ("optim: {lr: 4}\noptim.lr: 1", "optim.lr twice"),
        ("needs: [{grid: {a: 1, a: 2}}]", "a twice"),
        ("seed: 010", "010"),
        ("minutes: 1:30", "1:30"),
        ("a: &a [*a]", "aliases"),
        ("a0: &a0 [1, 1]\n" + "".join(f"a{k + 1}: &a{k + 1} [*a{k}, *a{k}]\n" for k in range(40)), "aliases"),
        (f"a: {'[' * 100}{']' * 100}", "levels"),
        (f"a: {'[' * 100_000}{']' * 100_000}", "levels|nesting depth"),
        ("#" * 2_000_000, "bytes"),
    ],
    ids=lambda value: value[:20],
)
def test_a_file_that_would_be_misread_is_refused(tmp_path, text, told):
    (tmp_path / "run.yaml").write_text(text)
    with pytest.raises(SettingError, match=told):
        config.read_yaml(tmp_path / "run.yaml")


def test_merged_values_can_be_changed_and_dotted_names_added(tmp_path):
    (tmp_path / "run.yaml").write_text("a: &a {x: 1, y: '010'}\nb: {<<: *a, x: 0}\nb.z: 0.5\n")
    assert config.read_yaml(tmp_path / "run.yaml") == {"a": {"x": 1, "y": "010"}, "b": {"x": 0, "y": "010"}, "b.z": 0.5}
    with pytest.raises(SettingError, match="010"):
        config.from_dotlist(["seeds=[010]"])


def test_setting_errors_can_be_pickled() -> None:
    """Errors keep their attributes and message when they are sent to another process."""
    error = pickle.loads(pickle.dumps(SettingError("rate", -1, "must be positive")))
    assert (error.setting, error.value, str(error)) == ("rate", -1, "rate = -1: must be positive")


# settings that have an effect only together with others, and these others
BESIDE = {
    "fixed_count": {"pairing": "availability"},
    "in_turn": {"pairing": "availability"},
    "wait": {"pairing": "availability"},
    "span_cutoff": {"span": True},
    "data.concentration": {"data.partition": "dirichlet"},
    "clock.variation": {"clock.law": "gamma"},
    "clock.slow_factor": {"clock.slow_workers": 1},
    "clock.latency": {"pairing": "availability"},
    "clock.bandwidth": {"pairing": "availability"},
    "per_block": {"space": "weight"},
}


def others(spec: Spec) -> Iterator[Any]:
    """Yield values to try instead of a setting's default; some may be invalid."""
    yield from spec.rule.allowed() or ()
    if spec.kind is bool:
        yield from (True, False)
    elif spec.kind is str:
        yield from ("other", "digits")
    elif spec.kind in (int, float):
        yield from ([0.25] if spec.many else 8, 16, 0.5, 20_000)


@pytest.mark.parametrize("kind", KINDS)
def test_every_setting_but_the_runtime_is_in_the_id(kind: type[Run]) -> None:
    """Changing any setting changes the id of a run, except for runtime settings other than the precision.

    Settings that have an effect only together with others are tested together with these (`BESIDE`).
    """
    declared = dict(list_fields(kind))
    for name, spec in declared.items():
        beside = {key: value for key, value in BESIDE.get(name, {}).items() if key in declared}
        plain = build(kind, nest(beside)).id
        changed = set()
        for value in others(spec):
            try:
                changed.add(build(kind, nest({**beside, name: value})).id)
            except SettingError:
                continue
        is_fixed = len(spec.rule.allowed() or ()) == 1
        is_fixed |= name == "options" and kind.paper == "forward_gradient"  # no built-in guess or target has any
        is_how = name.startswith("runtime.") and name != "runtime.precision"
        assert bool(changed - {plain}) != (is_fixed or is_how), name


@pytest.mark.parametrize("kind", KINDS)
def test_runs_survive_files(kind: type[Run], tmp_path: Path) -> None:
    """A run that is written to a file and read again is equal and of the same class; the file has every setting."""
    path = tmp_path / "config.yaml"
    run = kind()
    assert flatten(run.settings()).keys() == {"paper", *dict(list_fields(kind))}
    path.write_text(yaml.safe_dump(run.settings()))
    again = config.run_from_file(path)
    assert again == run
    assert (type(again), again.id) == (kind, run.id)


def test_ids_can_be_read(tiny_run: Any) -> None:
    """An id consists of method, graph, workers, rate, unusual settings, the seed and eight hex digits."""
    released = {"graph": "star", "workers": 8, "rate": 2, "dynamics": "released", "data.partition": "dirichlet"}
    stems: dict[str, dict[str, Any]] = {
        "acid-ring-n4-r1-s0": {},
        "acid-ring-n4-r0.5-s3": {"rate": 0.5, "seed": 3},
        "acid-star-n8-r2-released-dirichlet-s0": released,
        "baseline-complete-n4-r1-s0": {"method": "baseline", "graph": "complete"},
        "allreduce-n4-s0": {"method": "allreduce"},
        "processes-allreduce-n4-s0": {"method": "allreduce", "engine": "processes"},
        "acid-ring-n4-r1-c0.25-clip1-s0": {"strength": 0.25, "optim.clip": 1},
    }
    for stem, point in stems.items():
        assert re.fullmatch(rf"{stem}-[0-9a-f]{{8}}", tiny_run(point).id)


def test_what_leaves_the_id(tiny_run: Any) -> None:
    """An id does not depend on the order of settings, on int or float, or on whether a default is written out.

    The default of `averaged` depends on the space: it is true for weights only.
    """
    run = tiny_run({"rate": 2.0, "optim.epochs": 2.0, "workers": 8})
    assert run.id == tiny_run({"workers": 8.0, "optim.epochs": 2, "rate": 2}).id
    assert run.hash[:8] == run.id[-8:]
    for space in ("weight", "activity"):
        settings = FORWARD | {"guess": "random", "target": "global", "space": space}
        assert run_from(settings) == run_from({**settings, "averaged": space == "weight"})


@dataclass(frozen=True)
class Part(Settings):
    old: int = setting(1, "there from the beginning")
    new: str | None = setting(None, "added later", later=True)


@dataclass(frozen=True)
class Whole(Settings):
    part: Part = setting(Part(), "nested")


def test_a_setting_that_was_added_later_keeps_the_ids_of_runs() -> None:
    """A setting added after runs existed is part of their id only if it differs from its default, also when nested."""
    assert plain(Whole()) == {"part": {"old": 1, "new": None}}
    assert plain(Whole(), later=False) == {"part": {"old": 1}}
    assert plain(Whole(Part(new="a")), later=False) == {"part": {"old": 1, "new": "a"}}


def test_later_settings_are_in_the_identity_and_count_where_they_differ(tiny_run: Any) -> None:
    assert tiny_run().identity()["strength"] == 1.0
    assert len({tiny_run(change).hash for change in ({}, {"strength": 0.5}, {"optim.clip": 1.0})}) == 3


def test_the_budget(tiny_run: Any) -> None:
    """A run computes epochs * floor(images / batch size) gradients, rounded down to a multiple of the workers."""
    assert tiny_run({"optim.epochs": 1}).total_gradients == 179 // 4 * 4
    assert tiny_run({"optim.epochs": 3, "workers": 64}).total_gradients == 537 // 64 * 64
    assert tiny_run({"data.train_limit": 100, "optim.epochs": 2}).total_gradients == 24
    assert tiny_run({"data.train_limit": 10_000}).data.images == 1437


@pytest.mark.parametrize(("typed", "meant"), [("5e-2", 0.05), ("1E3", 1000.0), (".5e1", 5.0), ("-1e-3", None)])
def test_numbers_with_an_exponent_as_people_type_them(typed, meant, tmp_path):
    """Numbers like `5e-2` are accepted, although YAML reads them as strings.

    YAML recognizes an exponent only after a decimal point and with a sign. Numbers given for text settings become text.
    """
    path = tmp_path / "run.yaml"
    path.write_text(f"paper: acid\noptim:\n  lr: {typed}\nruntime: {{wandb_project: 2026}}\n")
    if meant is None:
        with pytest.raises(SettingError, match=r"optim\.lr = -0\.001: must be a finite number above 0"):
            config.run_from_file(path)
    else:
        run = config.run_from_file(path)
        assert (run.optim.lr, run.runtime.wandb_project) == (meant, "2026")

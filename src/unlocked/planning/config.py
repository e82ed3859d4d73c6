"""Turns YAML files and command-line overrides into typed settings, and these into frozen `Run` objects."""

import difflib
import functools
import json
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from omegaconf import OmegaConf
from omegaconf.errors import OmegaConfBaseException

from unlocked._utils import paths
from unlocked._utils.console import say
from unlocked.errors import IdleSetting, SettingError, choose, format_one_line
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning import migrations
from unlocked.planning.schema import as_list
from unlocked.planning.yaml_reader import check_yaml
from unlocked.planning.yaml_reader import read_yaml as read_yaml
from unlocked.plugins import load_plugins
from unlocked.settings import (
    Settings,
    build,
    flatten,
    list_dotted_names,
    nest,
    plain,
    setting,
)

ROOT = paths.ROOT
CONFIGS = ROOT / "configs"


def from_dotlist(overrides: Iterable[str]) -> dict[str, Any]:
    """Parse overrides like `["seeds=[0]", "acid.training.optim.lr=0.05"]` into nested values.

    Raises `SettingError` for an override without `=` or with an invalid value.
    """
    merged: Any = OmegaConf.create()
    for text in overrides:
        if "=" not in text:
            raise SettingError("override", text, "must look like key=value, e.g. acid.training.optim.lr=0.05")
        try:
            check_yaml(text.partition("=")[2])
            merged = OmegaConf.unsafe_merge(merged, OmegaConf.from_dotlist([text]))
        except Exception as error:  # the parser of values raises errors of many types
            raise SettingError("override", text, format_one_line(error)) from None
    return to_plain(merged)


@dataclass(frozen=True)
class OwnMethods(Settings):
    """Runtime settings of a whole call, which no run stores."""

    plugins: str = setting("", "your files or modules that register methods, e.g. mine.py,other.py")


def read_runtime(words: Iterable[str]) -> dict[str, Any]:
    """Parse runtime settings. Plugins stay text, and add up if they are repeated."""
    words = [*words]
    plugins = [word.removeprefix("plugins=") for word in words if word.startswith("plugins=")]
    return join_plugins(from_dotlist(word for word in words if not word.startswith("plugins=")) | {"plugins": plugins})


def join_plugins(runtime: Mapping[str, Any]) -> dict[str, Any]:
    """Return runtime settings whose `plugins` are a single text, and left out if there are none."""
    joined = dict(runtime)
    value = joined.pop("plugins", None) or ""
    if text := ",".join(map(str, value)) if isinstance(value, (list, tuple)) else str(value):
        joined["plugins"] = text
    return joined


def to_plain(values: Any) -> dict[str, Any]:
    """Convert OmegaConf values to plain ones and resolve references. Raises `SettingError` for a broken reference."""
    try:
        resolved = OmegaConf.to_container(values, resolve=True)
    except OmegaConfBaseException as error:
        key = str(getattr(error, "full_key", None) or getattr(error, "key", None) or "config")
        first, *_ = str(error).strip().splitlines()  # the other lines only repeat the key
        raise SettingError(key, "${...}", first) from None
    assert isinstance(resolved, dict)
    return {str(key): value for key, value in resolved.items()}


@functools.cache
def read_training(paper: str) -> dict[str, Any]:
    """Return the settings of a run as in the paper, by dotted name."""
    return flatten(read_yaml(CONFIGS / paper / "training.yaml"))


def complete_run(paper: str, own: Mapping[str, Any], shared: Mapping[str, Any] | None = None) -> Run:
    """Make a run from its `own` settings, the `shared` ones that apply to it, and else the paper's.

    Shared settings take precedence, and are ignored where they have no effect. Own ones are an error there.
    """
    shared = shared or {}
    base = read_training(paper)
    kind = PAPERS[paper].kind_of({**base, **own, **shared})
    is_same_kind = kind is PAPERS[paper].kind_of({**base, **own})
    typed = {key: value for key, value in own.items() if is_same_kind and key not in shared}
    merged = {key: value for key, value in {**base, **own, **shared}.items() if key in list_dotted_names(kind)}
    idle_is_error = typed.keys() if all(key == "scale" or key.startswith("runtime.") for key in shared) else ()
    return build_run_dropping_unused(kind, merged | typed, idle_is_error)[0]


def build_run(kind: type[Run], flat: Mapping[str, Any]) -> Run:
    """Make a run from settings with dotted names. Raises `SettingError` for one that this kind of run does not have."""
    migrations.refuse_removed(kind, flat)
    flat = _join_options(flat) if "options" in list_dotted_names(kind) else flat
    for key, value in flat.items():
        if key == "runtime.plugins":
            raise SettingError(key, value, "a run's file imports nothing: give it as --runtime plugins=FILE")
        if key not in list_dotted_names(kind):
            beside = [name for name in list_dotted_names(kind) if name.rpartition(".")[0] == key.rpartition(".")[0]]
            in_groups = sorted(name for name in list_dotted_names(kind) if name.endswith(f".{key}"))
            near = ", ".join(in_groups or difflib.get_close_matches(key, beside, n=3, cutoff=0.0))
            advice = f"; near: {near}" if near else ""
            raise SettingError(key, value, f"is no setting of {kind.__name__} ({first_line(kind)}){advice}")
    return build(kind, nest(flat))


def _join_options(flat: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings with each `options.<name>` as an entry `<name>=<value>` of the list `options`."""
    rest = {key: value for key, value in flat.items() if not key.startswith("options.")}
    options = {str(text).partition("=")[0]: text for text in as_list(rest.get("options", []))}
    for key in flat.keys() - rest.keys():
        name = key.removeprefix("options.")
        options[name] = f"{name}={json.dumps(flat[key])}"
    return rest | {"options": [options[name] for name in sorted(options)]}


def build_run_dropping_unused(kind: type[Run], flat: Mapping[str, Any], typed: Container[str]) -> tuple[Run, list[str]]:
    """Make a run as `build_run` does, without the settings that have no effect together with the others.

    Returns the run and the names of the settings that were left out. Those in `typed` are an error instead.
    """
    kept = dict(flat)
    idle = list[str]()
    while True:
        try:
            return build_run(kind, kept), idle
        except IdleSetting as error:
            if error.setting in typed or error.setting not in kept:
                raise
            del kept[error.setting]
            idle.append(error.setting)


def first_line(kind: type) -> str:
    """Return the first line of a class's docstring, without its period."""
    return str(kind.__doc__).splitlines()[0].rstrip(".")


def build_stored_run(values: Mapping[str, Any], changes: Mapping[str, Any], where: Path) -> tuple[Run, list[str]]:
    """Make a run from the settings file of any release, with `changes` (by dotted name) applied.

    Returns the run and the names of stored settings that were left out because they have no effect on it.
    """
    flat = migrations.drop_study({**flatten(migrations.check_format(values, where)), **changes})
    kind = PAPERS[choose("paper", flat.pop("paper", None), PAPERS)].kind_of(flat)
    flat, absent = migrations.without_idle(kind, flat, changes)
    run, idle = build_run_dropping_unused(kind, flat, changes)
    return run, [*absent, *idle]


def run_from_file(path: Path, changes: Iterable[str] = (), runtime: Iterable[str] = ()) -> Run:
    """Make a run from a settings file, e.g. a record's `config.yaml`.

    Settings that release 0.1.0 accepted but that have no effect on this run are left out, with a message.

    Args:
        path: the settings file.
        changes: overrides of its settings, e.g. `["optim.lr=0.1"]`.
        runtime: how to execute the run, e.g. `["device=cuda"]`. Settings that its kind does not have are ignored.
    """
    asked = flatten(read_runtime(runtime))
    load_plugins(asked.pop("plugins", ""))
    typed = from_dotlist(changes)
    merged = OmegaConf.merge(read_yaml(path), {key: value for key, value in typed.items() if key != "options"})
    run, idle = build_stored_run(to_plain(merged), flatten(typed), path)
    if idle:
        say(f"{path}: ignored, because they have no effect on this run: {', '.join(idle)}")
    if not asked:
        return run
    for name in asked:
        choose("runtime", name, sorted(list_runtime_names(*PAPERS)))
    used = {key: value for key, value in asked.items() if key in list_dotted_names(type(run.runtime))}
    if unused := sorted(asked.keys() - used.keys()):
        say(f"{path}: ignored, because they have no effect on this run: {', '.join(unused)}")
    return replace(run, runtime=build(type(run.runtime), plain(run.runtime) | nest(used)))


def list_runtime_names(*papers: str) -> set[str]:
    """Return the names of all runtime settings (how a run is executed) that runs of these papers have."""
    names = (name for paper in papers for kind in PAPERS[paper].kinds for name in list_dotted_names(kind))
    return {name.removeprefix("runtime.") for name in names if name.startswith("runtime.")}

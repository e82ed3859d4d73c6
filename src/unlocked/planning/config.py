"""Turns YAML files and command-line overrides into typed settings: frozen `Run` and `Scale` objects.

A run's settings come from six places, each of which overrides those before it: the defaults of its kind,
`configs/<paper>/training.yaml` (the paper's settings), `configs/<paper>/recipes.yaml` (those of single methods and data
sets, if the scale asks for them), the scale's `training`, its `adjustments`, and one point of an item's grid. If the
point has no learning rate, the run uses the one that `configs/pilot/<scale>.yaml` has for its method, if any.
"""

import copy
import difflib
import functools
import json
import pickle
import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException

from unlocked._utils import paths
from unlocked._utils.console import say
from unlocked.errors import IdleSetting, SettingError, choose, format_one_line
from unlocked.items.cell import matches
from unlocked.papers import PAPERS
from unlocked.papers.run import Paper, PaperScale, Recipe, Run
from unlocked.planning import chosen_rates, migrations
from unlocked.planning.chosen_rates import ChosenRate
from unlocked.planning.schema import as_list
from unlocked.planning.yaml_reader import check_yaml
from unlocked.planning.yaml_reader import read_yaml as read_yaml
from unlocked.plugins import load_plugins
from unlocked.settings import (
    Settings,
    build,
    flatten,
    list_dotted_names,
    list_specs,
    nest,
    plain,
    prefixing_errors,
    setting,
)

ROOT = paths.ROOT
CONFIGS = ROOT / "configs"
SCALES = ("quick", "reduced", "photographs", "gpu", "paper")  # shipped scales, in the order in which they are shown
LAST = re.compile(r"\$\{([\w.]+)\[-1\]\}")  # ${scale.acid.workers[-1]}, which OmegaConf before 2.4 cannot resolve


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
    compare: str = setting("", "adds methods to a table or figure: 'acid_table_4 method=acid with method=mine'")


def read_runtime(words: Iterable[str]) -> dict[str, Any]:
    """Parse runtime settings. Those of `OwnMethods` stay text, and add up if they are repeated."""
    texts: dict[str, list[str]] = {}
    others = []
    for word in words:
        key, _, text = word.partition("=")
        if key in list_dotted_names(OwnMethods):
            texts.setdefault(key, []).append(text)
        else:
            others.append(word)
    return join_own_methods(from_dotlist(others) | texts)


def join_own_methods(runtime: Mapping[str, Any]) -> dict[str, Any]:
    """Return runtime settings in which those of `OwnMethods` are single texts, and left out if they are empty."""
    joined = dict(runtime)
    for key, separator in (("plugins", ","), ("compare", ";")):
        value = joined.pop(key, None) or ""
        if text := separator.join(map(str, value)) if isinstance(value, (list, tuple)) else str(value):
            joined[key] = text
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


@functools.lru_cache(maxsize=16)
def _create_nodes(pickled: bytes) -> DictConfig:
    """Return a mapping as OmegaConf holds it. Cached, because OmegaConf is slow."""
    return DictConfig(pickle.loads(pickled))


def build_resolver(scale: Scale) -> Callable[[Mapping[str, Any]], dict[str, Any]]:
    """Return a function that replaces references like `${scale.acid.workers}` in a mapping by the scale's values."""
    root = _create_nodes(pickle.dumps({"scale": scale.plain()}))

    def index_last(last: re.Match[str]) -> str:
        return f"${{{last[1]}[{len(OmegaConf.select(root, last[1]) or ()) - 1}]}}"

    @functools.cache
    def resolve_text(text: str) -> Any:
        return to_plain(DictConfig({"value": LAST.sub(index_last, text)}, parent=root))["value"]

    def resolve(value: Any) -> Any:
        if isinstance(value, Mapping):
            return {str(key): resolve(entry) for key, entry in value.items()}
        if isinstance(value, list):
            return [resolve(entry) for entry in value]
        return resolve_text(value) if isinstance(value, str) and "${" in value else value

    return lambda entries: {str(key): resolve(entry) for key, entry in entries.items()}


@dataclass(frozen=True)
class ScaleHead(Settings):
    """Settings of a scale that apply to all papers."""

    name: str = setting("quick", "name of the scale and of its file", pattern=r"[a-z0-9_]{1,60}")
    about: str = setting("", "one-line description for captions and reports")
    seeds: tuple[int, ...] = setting(
        (0,), "seeds with which every run is repeated", least=0, most=2**63 - 1, nonempty=True
    )
    claim_seeds: tuple[int, ...] = setting(
        (), "seeds of the runs that test claims; empty: the same as `seeds`", least=0, most=2**63 - 1
    )
    more_seeds: tuple[int, ...] = setting((), "additional seeds for the claims in `undecided`", least=0, most=2**63 - 1)
    undecided: tuple[str, ...] = setting((), "claims that `claim_seeds` left undecided, e.g. A7")
    pilot_seeds: tuple[int, ...] = setting(
        (), "seeds that chose the learning rates; all other runs must have different ones", least=0, most=2**63 - 1
    )
    job_minutes: float = setting(
        30.0, "on a cluster, runs that take less than a tenth of this time share jobs", above=0, most=1e6
    )
    shipped: str | None = setting(
        None,
        "the scale whose shipped runs say which cells and curves of the papers are trained by default, unless a paper "
        "has a `thinning`; null: all of them",
    )

    def check(self) -> None:
        self.refuse_idle("more_seeds", bool(self.undecided), "claims in undecided")
        self.refuse_idle("undecided", bool(self.more_seeds), "more_seeds")

    @property
    def seeds_of_claims(self) -> tuple[int, ...]:
        """Seeds of every claim's runs; undecided claims have additional ones (`seeds_of`)."""
        return self.claim_seeds or self.seeds

    def seeds_of(self, claim: str) -> tuple[int, ...]:
        """Return the seeds of one claim's runs, with the additional ones if the claim is listed in `undecided`."""
        return self.seeds_of_claims + self.more_seeds if claim in self.undecided else self.seeds_of_claims


@dataclass(frozen=True)
class Scale:
    """The settings in `configs/scales/<name>.yaml`, and the learning rates chosen for this scale."""

    head: ScaleHead
    papers: Mapping[str, PaperScale]
    rates: Mapping[str, Sequence[ChosenRate]]  # by paper
    of_0_1_0: bool = False  # a file of release 0.1.0, whose grids may contain settings without effect

    def __getattr__(self, name: str) -> PaperScale:
        """Return the settings for one paper, e.g. `scale.acid`."""
        if name in self.__dict__.get("papers", ()):
            return self.papers[name]
        raise AttributeError(name)

    @property
    def name(self) -> str:
        """The scale's name, e.g. `quick`."""
        return self.head.name

    @property
    def about(self) -> str:
        """One-line description for reports."""
        return self.head.about

    @property
    def seeds(self) -> tuple[int, ...]:
        """Seeds with which every grid point is run."""
        return self.head.seeds

    def about_paper(self, paper: str) -> str:
        """Return the one-line description for reports about one paper."""
        return self.papers[paper].about or self.about

    def plain(self) -> dict[str, Any]:
        """Return all values as nested mappings, to which references like `${scale.acid.workers}` refer."""
        return plain(self.head) | {key: plain(paper_scale) for key, paper_scale in self.papers.items()}


def scale_names() -> list[str]:
    """Return the names of all scales that have a file."""
    return sorted(path.stem for path in (CONFIGS / "scales").glob("*.yaml"))


@functools.lru_cache(maxsize=16)
def _merge_scale(pickled: bytes, overrides: tuple[str, ...]) -> dict[str, Any]:
    """Return a scale's values with overrides applied and references resolved. Cached, because OmegaConf is slow."""
    written = pickle.loads(pickled)
    given: Any = OmegaConf.unsafe_merge(written, from_dotlist(overrides))  # copies no nodes
    if "${scale." in str(written):  # as items.yaml refers to the scale; files of 0.1.0 did so, too
        given.scale = OmegaConf.merge({key: plain(build(paper.scale, {})) for key, paper in PAPERS.items()}, given)
    return to_plain(given)


def load_scale(name: str, overrides: Iterable[str] = ()) -> Scale:
    """Load the scale `name` and apply `overrides`, e.g. `["acid.training.optim.lr=0.05"]`, to its file's values."""
    path = CONFIGS / "scales" / f"{choose('scale', name, scale_names())}.yaml"
    written = migrations.renumber_items(read_yaml(path))
    values, idle = migrations.upgrade_scale(copy.deepcopy(_merge_scale(pickle.dumps(written), (*overrides,))), path)
    values.pop("scale", None)
    if idle:
        say(f"scale {name}: these settings have had no effect since 0.2.0: {', '.join(idle)}")
    choices = paths.current_path(CONFIGS / "pilot" / f"{name}.yaml")
    chosen = migrations.check_format(read_yaml(choices), choices) if choices.is_file() else {}
    papers = {}
    rates = {}
    for key, paper in PAPERS.items():
        with prefixing_errors(key):
            papers[key] = build(paper.scale, values.pop(key, {}))
            rates[key] = chosen_rates.list_rates(papers[key], chosen.get(key, {}))
    head = build(ScaleHead, values | {"name": name})
    if any(rates.values()):
        chosen_rates.check_seeds(head.pilot_seeds, [*head.seeds, *head.claim_seeds, *head.more_seeds])
    return Scale(head, papers, rates, "format" not in written)


def read_recipes(paper: str) -> list[Recipe]:
    """Return the recipes in `configs/<paper>/recipes.yaml`. Where several fit a run, the later one counts."""
    setting_names = frozenset().union(*map(list_dotted_names, PAPERS[paper].kinds))
    recipes = []
    for name, entry in read_yaml(CONFIGS / paper / "recipes.yaml").items():
        with prefixing_errors(f"configs/{paper}/recipes.yaml: {name}"):
            recipes.append(build(Recipe, entry))
            for key in recipes[-1].when | recipes[-1].use:
                choose("setting", key, setting_names)
    return recipes


class RunFactory:
    """Makes the runs of one paper: combines the settings that they share with the points of an item's grid."""

    def __init__(self, paper: Paper, scale: Scale, runtime: Mapping[str, Any]) -> None:
        self.paper = paper
        self.scale = scale
        shared = flatten(read_yaml(CONFIGS / paper.key / "training.yaml"))
        shared |= flatten(scale.papers[paper.key].training)
        shared |= {f"runtime.{key}": value for key, value in runtime.items()}
        setting_names = frozenset().union(*(list_dotted_names(kind) for kind in paper.kinds))
        if scale.of_0_1_0:
            removed = {
                key: value
                for key, value in shared.items()
                if key not in setting_names and key in migrations.legacy_setting_names(paper.key)
            }
            migrations.refuse_removed(paper.kinds[0], removed)
            shared = {key: value for key, value in shared.items() if key not in removed}
        shared = {key: migrations.RENAMED.get((key, str(value)), value) for key, value in shared.items()}
        for key in shared:
            choose("setting", key, setting_names)
        self.shared = shared | {"scale": scale.name}
        self._of_kind: dict[type[Run], dict[str, Any]] = {}
        self._of_scale = flatten(scale.papers[paper.key].training)
        self._recipes = read_recipes(paper.key) if scale.papers[paper.key].recipes else ()
        self._adjustments = [
            Recipe(flatten(recipe.when), flatten(recipe.use), recipe.switch)
            for recipe in scale.papers[paper.key].adjustments
        ]
        for key in (key for recipe in self._adjustments for key in recipe.when | recipe.use):
            choose("adjustments", key, setting_names)
        self._seed_matters = any("seed" in recipe.when for recipe in (*self._recipes, *self._adjustments))
        self._built: dict[str, Run] = {}  # by point without its seed, because a copy is much faster than a new run

    def run(self, point: Mapping[str, Any]) -> Run:
        """Return the run of one grid point, e.g. `{"workers": 16, "data.partition": "dirichlet"}`.

        Shared settings that have no effect on this run are ignored. In a grid point they are an error, except in a
        scale of 0.1.0. If the point has no learning rate, or null, the run uses the scale's stored rate for its
        method, if there is one.
        """
        if "seed" not in point or self._seed_matters:
            return self._build(point)
        key = repr([pair for pair in point.items() if pair[0] != "seed"])
        if key not in self._built:
            self._built[key] = self._build(point)
        run = copy.copy(self._built[key])  # only the seed needs checking
        vars(run)["seed"] = next(spec for spec in list_specs(Run) if spec.name == "seed").checked(point["seed"])
        return run

    def _build(self, point: Mapping[str, Any]) -> Run:
        point = {key: value for key, value in point.items() if (key, value) != ("optim.lr", None)}
        kind = self.paper.kind_of({**self.shared, **point})
        if self.scale.of_0_1_0:
            point, _ = migrations.without_idle(kind, point, ())
        if kind not in self._of_kind:
            self._of_kind[kind] = {key: value for key, value in self.shared.items() if key in list_dotted_names(kind)}
        settings = self._of_kind[kind] | self.find_recipe(kind, self._of_kind[kind] | point, point) | point
        run, _ = build_run_dropping_unused(kind, settings, () if self.scale.of_0_1_0 else point)
        return run if "optim.lr" in point else chosen_rates.apply_rate(run, self.scale.rates[self.paper.key])

    def find_recipe(self, kind: type[Run], settings: Mapping[str, Any], named: Iterable[str] = ()) -> dict[str, Any]:
        """Return the settings that recipes and adjustments give a run. The scale's own values override recipes."""

        def is_on(recipe: Recipe) -> bool:
            paper_scale = self.scale.papers[self.paper.key]
            return not recipe.switch or (paper_scale.get(recipe.switch) and recipe.use.keys().isdisjoint(named))

        def collect(recipes: Iterable[Recipe]) -> dict[str, Any]:
            fitting = (recipe for recipe in recipes if matches(settings, recipe.when) and is_on(recipe))
            return {
                key: value for recipe in fitting for key, value in recipe.use.items() if key in list_dotted_names(kind)
            }

        of_paper = {key: value for key, value in collect(self._recipes).items() if key not in self._of_scale}
        return of_paper | collect(self._adjustments)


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


def pop_kind(flat: dict[str, Any]) -> type[Run]:
    """Return the kind of run that settings with dotted names describe, and remove the key `paper` from them."""
    return PAPERS[choose("paper", flat.pop("paper", None), PAPERS)].kind_of(flat)


def run_from(values: Mapping[str, Any]) -> Run:
    """Make a run from nested or dotted settings, which include the key `paper`."""
    flat = flatten(values)
    return build_run(pop_kind(flat), flat)


def build_stored_run(values: Mapping[str, Any], changes: Mapping[str, Any], where: Path) -> tuple[Run, list[str]]:
    """Make a run from the settings file of any release, with `changes` (by dotted name) applied.

    Returns the run and the names of stored settings that were left out because they have no effect on it.
    """
    flat = {**flatten(migrations.check_format(values, where)), **changes}
    kind = pop_kind(flat)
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

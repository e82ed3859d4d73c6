"""Fingerprints of code, which show whether a recorded result is still valid after an edit.

A fingerprint covers the code that decides a run's results, and nothing else. It is made of pieces, each with a digest.
For a run with the setting `graph: ring`, some of the pieces are:

    unlocked.papers.acid.training.GossipTraining              the trainer, with all functions and classes that it uses
    unlocked.gossip.topology.GRAPHS.ring                      the graph that the setting names, with all that it uses
    unlocked.papers.acid.settings.NetworkRun.total_gradients  what the trainer reads from the run's settings
    unlocked.training.loop.run_loop                           the loop that calls the trainer
    unlocked.vision.data.load                                 what loads the data

If an edit changes what `gossip/momentum.py` computes, the first piece changes and the run is trained again. The run
stays valid if the torus is edited, a new graph is registered, or a comment or docstring is changed. Figures and tables
are drawn again by the same rule.

The pieces are found by reading the source code (`source_index`), which is compared without comments and the like
(`normal_form`). Nothing is imported. `cache` keeps the digests on disk, `history` compares a record's pieces with
today's, and `diff` those of a commit.

`same_results.json` has what was declared to change no result: a piece's digest or name, with the one that it had
before, or with "" if it did not exist. Fingerprints are made of the earliest ones, so they outlive such edits.
"""

from __future__ import annotations

import functools
import hashlib
import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from unlocked._compat import resolve_path
from unlocked.fingerprint import normal_form
from unlocked.fingerprint.cache import Answers
from unlocked.fingerprint.normal_form import NormalForm
from unlocked.fingerprint.source_index import LOOSE, Definition, Entry, SourceIndex

# Modules and packages that carry settings and results but take no part in computing results.
CARRIERS = (
    "errors",
    "settings",
    "registry",
    "_plugins",
    "fingerprint",
    "_utils.console",
    "_utils.csv_reader",
    "_utils.paths",
    "planning",
    "store",
    "tracking",
)
# What lies between the trainer and the record of every run.
ENGINE = (
    "unlocked.training.runner.prepare_torch",
    "unlocked.training.runner.build_training",
    "unlocked.training.loop.run_loop",
    "unlocked.training.recorder.to_rows",
    "unlocked.training.recorder.final_metrics",
)
LOADER = "unlocked.vision.data.load"  # loads the data of trainings
LOADING = ("unlocked.training.runner.data_key", "unlocked.training.runner.load_data", LOADER)
# Members of settings that shape every run, and those that only check, name, price or fingerprint it.
SHAPING = frozenset({"__post_init__", "with_local_data"})
DESCRIBING = frozenset(
    {"check", "estimate", "slug", "group", "id", "hash", "identity", "settings", "code", "pieces", "trainer", "answers"}
)
SAME = Path(__file__).with_name("same_results.json")  # written by `unlocked plan --same-results`
KIND = "c2-"  # prefix of fingerprints; older ones have none and are digests of whole files

Named = frozenset[tuple[str, str]]  # settings as (word of the dotted name, value), e.g. ("graph", "ring")
Classes = tuple[tuple[Definition, ...], ...]  # the classes of a run's settings, each followed by its bases


def digest(*texts: str) -> str:
    """Return 16 hex digits of the SHA-256 of some texts."""
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()[:16]


def carries(module: str) -> bool:
    """Return whether a module takes no part in computing results."""
    return any(f"{module}.".startswith(f"unlocked.{name}.") for name in CARRIERS)


def declares_settings(module: str) -> bool:
    """Return whether a module's classes are settings of runs, of which only the members in use count."""
    return module.startswith("unlocked.papers.") and module.endswith(("settings", ".paper", ".run"))


class Reached(NamedTuple):
    """A piece of code with everything that it uses, directly or not."""

    digest: str
    places: frozenset[Definition]  # definitions that it uses
    picks: frozenset[Definition]  # registries of which it uses one entry, which a setting names
    attributes: frozenset[str] = frozenset()  # names that it may read from settings


class Code:
    """Computes digests of the code in one folder, and keeps what it has computed."""

    def __init__(self, folder: Path) -> None:
        self.source = SourceIndex(folder)
        self.written = functools.cache(self._written)
        self.reached = functools.cache(self._reached)
        self.added = functools.cache(self._added)

    def _written(self, what: Definition | Entry) -> NormalForm:
        """Return the normal form of a definition or of a registered entry."""
        if isinstance(what, Definition):
            return normal_form.normalise_definition(self.source, what)
        return normal_form.normalise_nodes(self.source, self.source.module(what.module), [what.node])

    def _reached(self, start: Definition | Entry, without: frozenset[str]) -> Reached:
        """Return a definition or entry with everything that it uses, except the definitions in `without`."""
        first = self.written(start)
        is_member = isinstance(start, Entry) and self.source.is_class(start.registry)
        forms = [first]
        places = set(first.uses)
        waiting = [*places]
        while waiting:
            place = waiting.pop()
            if self._counts(place) and ".".join(place) not in without:
                forms.append(self.written(place))
                new = {*forms[-1].uses, Definition(place.module, LOOSE)} - places
                places |= new
                waiting += new
        return Reached(
            digest(*sorted({form.text for form in forms})),
            frozenset(places),
            frozenset().union(*(form.picks for form in forms)),
            frozenset(first.own if is_member else ()).union(*(form.attributes for form in forms)),
        )

    def _counts(self, place: Definition) -> bool:
        """Return whether a definition is part of the pieces that use it."""
        return not self.source.is_class(place) if declares_settings(place.module) else not carries(place.module)

    def _added(self, module: str) -> list[Entry]:
        """Return everything that is registered by a module and by the modules that it imports."""
        return [one for name in self.source.closure([module]) for one in self.source.added(name)]

    def entries(self, module: str, reached: Reached, named: Named | None) -> Iterable[Entry]:
        """Return the registered entries that some code uses: those that the settings `named` choose, or all if None."""
        uses = reached.places | reached.picks
        found = [one for one in self.added(module) if one.registry in uses]
        found += [one for place in reached.picks for one in self.source.listed(place)]
        return [one for one in found if named is None or is_named(one, named)]

    def behind(
        self, entry: str, named: Named | None = None, without: frozenset[str] = frozenset()
    ) -> dict[str, Reached]:
        """Return the pieces of code behind `entry` (a dotted path): its own, and those of registered entries in use."""
        module, _, name = resolve_path(entry).rpartition(".")
        return self._expand(entry, Definition(module, name), named, without)

    def _expand(
        self, label: str, start: Definition | Entry, named: Named | None, without: frozenset[str]
    ) -> dict[str, Reached]:
        """Return the piece `start`, and those of the registered entries that it uses."""
        module = start.module
        found: dict[str, Reached] = {}
        waiting = {label: start}
        while waiting:
            label, start = waiting.popitem()
            found[label] = self.reached(start, without)
            registered = {".".join([*one.registry, one.name]): one for one in self.entries(module, found[label], named)}
            waiting |= {label: one for label, one in registered.items() if label not in found}
        return found

    def behind_run(
        self, entries: Iterable[str], named: Named | None, without: frozenset[str], classes: Classes = ()
    ) -> dict[str, Reached]:
        """Return the pieces behind all `entries`, and behind the members of the settings `classes` that they read.

        Members are recognised by name, whatever object the code reads them from: rather one too many than too few.
        """
        found = {label: one for entry in entries for label, one in self.behind(entry, named, without).items()}
        seen = set(DESCRIBING)
        while names := SHAPING.union(*(one.attributes for one in found.values())) - seen:
            seen |= names
            for member in (one for bases in classes for one in self.source.members(bases, names)):
                found |= self._expand(".".join([*member.registry, member.name]), member, named, without)
        return found

    def parts(self, entry: str, named: Named | None = None, without: frozenset[str] = frozenset()) -> dict[str, str]:
        """Return the digests of the pieces of code behind `entry`, see `behind`."""
        return {label: reached.digest for label, reached in self.behind(entry, named, without).items()}


def is_named(entry: Entry, named: Named) -> bool:
    """Return whether a setting chooses an entry of a registry, as `graph: ring` chooses `ring` of `GRAPHS`."""
    registry = entry.registry.name.lower()
    own = {value for word, value in named if registry.startswith(word)}
    # if no setting is named like the registry, any setting with this value counts
    return entry.name in (own or {value for _, value in named})


@functools.cache
def here() -> Code:
    """Return the code of this package."""
    return Code(Path(__file__).parents[1])


@functools.cache
def answers() -> Answers:
    """Return the cached digests of this package's code."""
    return Answers(Path(__file__).parents[1])


def is_edited() -> bool:
    """Return whether the code on disk has changed since this process read it, so that its imports are outdated."""
    return answers().is_outdated()


@functools.cache
def same_results() -> dict[str, str]:
    """Return the declared equivalences: digests and names of pieces of code, each with the earlier one."""
    known: dict[str, str] = json.loads(SAME.read_text(encoding="utf-8"))
    return known


def earliest(part: str, known: Mapping[str, str] | None = None) -> str:
    """Return the earliest digest or name that is equivalent to `part`. `known`: by default `same_results()`."""
    known = same_results() if known is None else known
    while part in known:
        part = known[part]
    return part


def to_earliest(pieces: Mapping[str, str]) -> dict[str, str]:
    """Return pieces with their earliest names and digests, without those whose addition has changed no result."""
    return {earliest(label): first for label, part in pieces.items() if (first := earliest(part))}


def parts(
    *entries: str, named: Named | None = None, without: frozenset[str] = frozenset(), classes: Classes = ()
) -> dict[str, str]:
    """Return the earliest digests of the pieces of code behind some entries, see `Code.behind_run`."""

    def find() -> dict[str, str]:
        return {label: one.digest for label, one in here().behind_run(entries, named, without, classes).items()}

    question = digest(json.dumps([entries, None if named is None else sorted(named), sorted(without), classes]))
    return to_earliest(answers().get(f"parts {question}", find))


def training(*entries: str, named: Named | None = None, without: frozenset[str] = frozenset()) -> str:
    """Return the fingerprint of the code behind a run.

    `entries` are the dotted paths of its trainer and of what loads its data, `named` are its settings, and `without`
    are dotted paths of functions that have no effect in this run.
    """
    return combined(parts(*entries, named=named, without=without))


def combined(found: Mapping[str, str]) -> str:
    """Return a single digest for the digests that `parts` returns."""
    return KIND + digest(*(f"{label} {part}" for label, part in sorted(found.items())))


def function(dotted: str) -> str:
    """Return the fingerprint of one function with everything that it uses."""
    return answers().get(f"function {dotted}", lambda: digest(*sorted(here().parts(dotted).values())))


def exists(dotted: str) -> bool:
    """Return whether a dotted path names a top-level definition of this package."""
    module, _, name = resolve_path(dotted).rpartition(".")
    return answers().get(
        f"exists {dotted}", lambda: (found := here().source.find(module)) is not None and name in found.definitions
    )

"""Fingerprints of code, which show whether a recorded result is still valid after an edit.

A fingerprint covers the code that a run uses, and nothing else. It is made of pieces, each with a digest. For a run
with the setting `graph: ring`, some of the pieces are:

    unlocked.papers.acid.training.GossipTraining    the trainer, with all functions and classes that it uses
    unlocked.gossip.topology.GRAPHS.ring            the graph that the setting names, with all that it uses
    unlocked.vision.data.load                       what loads the data

If an edit changes what `gossip/momentum.py` computes, the first piece changes and the run is trained again. The run
stays valid if the torus is edited, a new graph is registered, or a comment or docstring is changed. Figures and tables
are drawn again by the same rule.

The pieces are found by reading the source code (`source`), which is compared in a normal form without comments and the
like (`written`). Nothing has to be listed by hand, and nothing is imported. `known_answers` caches the digests on disk,
and `older_code` compares records of earlier versions.
"""

from __future__ import annotations

import functools
import hashlib
import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from unlocked.fingerprint import normal_form
from unlocked.fingerprint.cache import Answers
from unlocked.fingerprint.normal_form import NormalForm
from unlocked.fingerprint.source_index import LOOSE, Definition, Entry, SourceIndex

# Modules that handle settings and results but take no part in computing results.
CARRIERS = ("errors", "settings", "fingerprint", "registry", "_utils", "papers.run")
LOADER = "unlocked.vision.data.load"  # loads the data of trainings
SAME = Path(__file__).with_name("same_results.json")  # written by `unlocked plan --same-results`
KIND = "c2-"  # prefix of fingerprints; older ones have none and are digests of whole files

Named = frozenset[tuple[str, str]]  # settings as (word of the dotted name, value), e.g. ("graph", "ring")


def digest(*texts: str) -> str:
    """Return 16 hex digits of the SHA-256 of some texts."""
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()[:16]


def carries(module: str) -> bool:
    """Return whether a module takes no part in computing results: settings modules and the workflow in `artifact`."""
    name = module.partition(".")[2]
    settings = name.startswith("papers.") and name.endswith(("settings", ".paper"))
    return settings or name in CARRIERS or name.startswith("artifact")


class Reached(NamedTuple):
    """A piece of code with everything that it uses, directly or not."""

    digest: str
    places: frozenset[Definition]  # definitions that it uses
    picks: frozenset[Definition]  # registries of which it uses one entry, which a setting names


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
        texts = {first.text}
        places = set(first.uses)
        picks = set(first.picks)
        waiting = [*places]
        while waiting:
            place = waiting.pop()
            if carries(place.module) or ".".join(place) in without:
                continue
            made = self.written(place)
            new = {*made.uses, Definition(place.module, LOOSE)} - places
            texts.add(made.text)
            picks |= made.picks
            places |= new
            waiting += new
        return Reached(digest(*sorted(texts)), frozenset(places), frozenset(picks))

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
        module, _, name = entry.rpartition(".")
        found: dict[str, Reached] = {}
        waiting: dict[str, Definition | Entry] = {entry: Definition(module, name)}
        while waiting:
            label, start = waiting.popitem()
            found[label] = self.reached(start, without)
            registered = {".".join([*one.registry, one.name]): one for one in self.entries(module, found[label], named)}
            waiting |= {label: one for label, one in registered.items() if label not in found}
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
    """Return the declared equivalences: digests of pieces of code, each with that of an earlier, equivalent piece."""
    known: dict[str, str] = json.loads(SAME.read_text(encoding="utf-8"))
    return known


def earliest(part: str, known: Mapping[str, str] | None = None) -> str:
    """Return the digest of the earliest code that is equivalent to `part`. `known`: by default `same_results()`."""
    known = same_results() if known is None else known
    while part in known:
        part = known[part]
    return part


def parts(*entries: str, named: Named | None = None, without: frozenset[str] = frozenset()) -> dict[str, str]:
    """Return the digests of the pieces of code behind some entries, see `Code.parts`.

    A piece that is declared equivalent to an earlier one gets the earlier digest, so that results stay valid.
    """
    asked = json.dumps(["parts", entries, named and sorted(named), sorted(without)])
    found = answers().get(
        asked, lambda: {label: one for entry in entries for label, one in here().parts(entry, named, without).items()}
    )
    return {label: earliest(part) for label, part in found.items()}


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
    module, _, name = dotted.rpartition(".")
    return answers().get(
        f"exists {dotted}", lambda: (found := here().source.find(module)) is not None and name in found.definitions
    )

"""Checks whether the code that made a record gives the same results as today's. It needs no git repository.

A record has the fingerprint of its code and the pieces that it is made of. The fingerprints differ although the results
do not if one of these pieces was later declared equivalent to an earlier one, so the pieces are compared.

Records of earlier releases have only a fingerprint. If it is not today's, `older_code.json` may have its pieces:

    {"codes": ["fd6f...", "985a..."],
     "parts": {"unlocked.gossip.topology.GRAPHS.ring": {"79e8...": [0, 1]}},
     "release_0_1_0": {"a9d8...": "985a..."}}

The numbers refer to `codes`: the code with the fingerprint fd6f... and that with 985a... both contained the ring with
the digest 79e8... The code a9d8... of release 0.1.0 gives the histories of 985a..., except for rounding.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from unlocked import fingerprint

if TYPE_CHECKING:
    from unlocked.papers.run import Run

TABLE = Path(__file__).with_name("older_code.json")


def gives_same_results(provenance: Mapping[str, Any], run: Run) -> bool:
    """Return whether the code in a record's `provenance` gives the same results for `run` as today's code."""
    recorded = str(provenance["code"])
    if recorded == run.code:
        return True
    if pieces := provenance.get("pieces"):
        return fingerprint.combined(pieces) == recorded and fingerprint.to_earliest(pieces) == run.pieces
    known = table()
    recorded = known["release_0_1_0"].get(recorded, recorded)
    return recorded in known["codes"] and run.pieces.items() <= parts_then(known["codes"].index(recorded))


@functools.cache
def parts_then(place: int) -> set[tuple[str, str]]:
    """Return (label, digest) of the pieces of code that the code at position `place` in the table contained."""
    known = ((label, part, places) for label, parts in table()["parts"].items() for part, places in parts.items())
    return {(label, fingerprint.earliest(part)) for label, part, places in known if place in places}


@functools.cache
def table() -> dict[str, Any]:
    """Return the content of `older_code.json`."""
    known: dict[str, Any] = json.loads(TABLE.read_text(encoding="utf-8"))
    return known

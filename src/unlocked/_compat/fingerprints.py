"""What earlier releases offered for comparing fingerprints."""

from typing import Any

# Code digests of 0.1.0, each with that of the commit LATER, which produces identical histories except for rounding.
LATER = "844e00ddb9803029c64f60e1cb5cc7f8bd414dee"


SAME_RESULTS = {
    "993073e2e7dd178e": "833a729d0c4db39f",  # gossip
    "cb8357272c176e01": "833a729d0c4db39f",  # gossip studies that train no network
    "a9d8dc8eeb9b04af": "985a51aed8c7268e",  # all-reduce
    "2712fcd5d28b48f0": "907c2292609b6cf6",  # processes
    "57f76ef3858ab024": "0c3d10fb13ae882a",  # forward gradients
    # studies of untrained networks; the one of the estimator's error now measures more than in 0.1.0
    "f2c2aec61498a6d5": "4b2f6609fbfe66c1",
}


def replace_code_of_0_1_0(provenance: dict[str, Any]) -> dict[str, Any]:
    """Replace the code of release 0.1.0 in a record's provenance by the commit LATER, which gives the same results."""
    later = SAME_RESULTS.get(provenance["code"])
    return provenance | {"code": later, "commit": LATER} if later else provenance

"""What a reader has to know of some shipped trainings, and their records do not say."""

import functools
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from unlocked.planning.config import CONFIGS, read_yaml


@dataclass(frozen=True)
class Remark:
    text: str = ""  # continues "was trained"
    is_timed: bool = True  # whether the recorded durations are those of the training alone


@functools.cache
def _read_remarks() -> dict[tuple[str, float], Remark]:
    return {
        training: Remark(entry["text"], entry["is_timed"])
        for entry in read_yaml(CONFIGS / "remarks.yaml").values()
        for training in entry["trainings"].items()
    }


def find_remark(summary: Mapping[str, Any]) -> Remark:
    """Return the remark on a record. Its duration tells it from another training of the same run."""
    return _read_remarks().get((summary["run_id"], summary["durations"]["wall_seconds"]), Remark())

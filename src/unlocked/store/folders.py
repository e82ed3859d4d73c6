"""Lists the runs in a folder of results by the names of their files, without a plan."""

import glob
import os
import re
from collections.abc import Collection
from pathlib import Path

from unlocked.papers import PAPERS
from unlocked.store import checkpoints

RUN_ID = re.compile(r"(?!damaged-).+-[0-9a-f]{8}")
RECORD = "*[0-9a-f]/summary.json"
CHECKPOINT = "*/checkpoint-*.pt"
_ANY_WORK = ("*/summary.json", "*[0-9a-f]/history.parquet", CHECKPOINT)


def list_folders(results: Path, scale: str | None = None, holding: Collection[str] = _ANY_WORK) -> list[Path]:
    """Return the record's folder of every run that has a record or a checkpoint, intact or not."""
    patterns = [f"{glob.escape(scale) if scale else '*'}/{paper}/{file}" for paper in PAPERS for file in holding]
    places = (os.path.dirname(path) for pattern in patterns for path in glob.glob(pattern, root_dir=results))
    names = {place.removesuffix(checkpoints.PARTIAL).removesuffix(checkpoints.KEPT) for place in places}
    return [results / name for name in sorted(names) if RUN_ID.fullmatch(os.path.basename(name))]

"""The images of a record or checkpoint: whether they have changed since, and how to read them as its training did.

`provenance.data.digest` identifies the files of own images. Where it is missing, they were read in the legacy way
(`Description.legacy`), and only their checksum tells whether they are the same. A record that may have tested on copies
of its training images counts as one of other images, so that its run is trained again; it is still evaluated as it was.
"""

import os
from collections.abc import Iterable, Mapping
from typing import Any

from unlocked.papers.run import Data, Run
from unlocked.vision import data as vision_data
from unlocked.vision.data import duplicates
lazy from unlocked.vision.data import Dataset


def are_own(run: Run) -> bool:
    """Return whether a run trains on a user's images. All copies of a benchmark count as that benchmark."""
    return bool(run.trainer) and not vision_data.DATASETS[run.data.name].benchmark


def get_data_provenance(data: Dataset) -> dict[str, str]:
    """Return `provenance.data` of a summary."""
    facts = {"name": data.name, "source": data.source, "checksum": data.checksum, "copies": data.copies}
    return facts | {"digest": data.digest} if data.digest else facts


def is_legacy(summary: Mapping[str, Any]) -> bool:
    return "digest" not in summary["provenance"]["data"]


def have_changed(summary: Mapping[str, Any], run: Run) -> bool:
    """Return whether the run's own images here are other than those of a summary. False if there are none here."""
    recorded = summary["provenance"]["data"]
    if not are_own(run) or recorded["checksum"] == "none":
        return False
    root = os.path.abspath(run.runtime.data_root)
    digest = vision_data.describe_local_copy(run.data.name, root, False).digest
    if is_legacy(summary) and not digest.endswith(duplicates.MARK):
        checksum = vision_data.compute_legacy_checksum(run.data.name, root, **_list_checksum_arguments(run.data))
        return checksum not in (None, recorded["checksum"])
    return digest not in ("", recorded.get("digest"))


def bind_to_files(run: Run, checkpoints: Iterable[Mapping[str, Any]]) -> Run:
    """Return the run with the numbers of images on disk. It keeps the legacy split if a checkpoint used that."""
    is_legacy_run = are_own(run) and any(
        is_legacy(summary) and not have_changed(summary, run) for summary in checkpoints
    )
    return run.with_local_data(legacy=is_legacy_run)


def load_as_recorded(summary: Mapping[str, Any], run: Run) -> Dataset:
    """Load a run's data set from its `runtime.data_root`, as the training of this summary has read it."""
    runtime = run.runtime
    options: dict[str, Any] = {"device": run.device, "threads": max(2, runtime.threads), "verify": runtime.verify_data}
    legacy = is_legacy(summary)
    options["splits_duplicates"] = not summary["provenance"]["data"].get("digest", "").endswith(duplicates.MARK)
    return vision_data.load(
        run.data.name, runtime.data_root, legacy=legacy, **options, **_list_checksum_arguments(run.data)
    )


def _list_checksum_arguments(data: Data) -> dict[str, Any]:
    """Return the arguments of `vision.data.load` that decide the checksum."""
    return {"size": data.shape["size"], **{name: data[name] for name in ("train_limit", "test_limit", "validation")}}

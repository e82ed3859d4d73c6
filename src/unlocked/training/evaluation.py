"""Tests the weights of a finished run again."""

import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from unlocked.errors import DataError, choose
from unlocked.planning import gpus, shipped_files
from unlocked.plugins import load_plugins
from unlocked.store import archive, catalogue
from unlocked.store.integrity import WEIGHTS
from unlocked.store.travel import restore_runs
from unlocked.store.weights import build_classifier, has_same_images, load_images, open_record, verify_accuracy
from unlocked.training import runner

_RUNTIME = ("device", "threads", "data_root", "verify_data")


def find_and_evaluate(name: str, results: Path, runtime: Mapping[str, Any]) -> dict[str, Any]:
    """Evaluate the weights of a run, given by its folder or its id in `results`; if it has none, the shipped ones."""
    is_path = "/" in name or (Path(name) / "summary.json").is_file()
    folder = Path(name) if is_path else catalogue.find_folder(results, name)
    if not (folder and (folder / WEIGHTS).is_file()):
        for pack in sorted(shipped_files.WEIGHTS.glob("*.zip")):
            if any(archive.read(pack, {name})):
                return _evaluate_packed(name, pack, runtime) | {"shipped": True}
    if folder is None:
        raise DataError(f"{results} has no run {name}: give a run's id and --results, or the folder of its record")
    return evaluate_run(folder, runtime) | {"shipped": False}


def _evaluate_packed(name: str, pack: Path, runtime: Mapping[str, Any]) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as scratch:
        (packed_run,) = archive.read_as_trained(pack, Path(scratch), {name})
        if packed_run.unfinished:
            raise DataError(
                f"{name} is shipped unfinished ({packed_run.unfinished}): restore {pack} and train it to its end"
            )
        restore_runs(pack, Path(scratch))
        return evaluate_run(packed_run.folder, runtime)


def evaluate_run(folder: Path, runtime: Mapping[str, Any]) -> dict[str, Any]:
    """Return accuracy and loss of a run's weights on its test set, beside the recorded accuracy.

    Raises `DataError` with what has changed if they do not give that accuracy.
    """
    load_plugins(runtime.get("plugins", ""))
    changes = {choose("runtime", key, _RUNTIME): value for key, value in runtime.items() if key != "plugins"}
    stored = open_record(folder, changes)
    if stored.run.device != "cpu":
        gpus.refuse_unusable(stored.run, 1)
    runner.prepare_torch(stored.run)
    model = build_classifier(stored)
    data = load_images(stored)
    accuracy, loss = verify_accuracy(model, stored, data)
    return {
        "run": stored.run_id,
        "images": len(data.test),
        "same_data": has_same_images(stored, data),
        "test_accuracy": accuracy,
        "test_loss": loss,
        "recorded_test_accuracy": stored.summary["metrics"]["test_accuracy"],
    }


def format_evaluation(result: Mapping[str, Any]) -> str:
    copy = "" if result["same_data"] else ", on another copy of the data set"
    shipped = ", shipped weights" if result["shipped"] else ""
    return (
        f"{result['run']}{shipped}: test accuracy {100 * result['test_accuracy']:.2f} % on {result['images']} images "
        f"(recorded: {100 * result['recorded_test_accuracy']:.2f} %{copy})"
    )

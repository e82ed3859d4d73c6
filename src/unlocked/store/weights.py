"""The final model of a training, as `model.safetensors` in its record.

The file's metadata are one JSON text, `model`. In it, `inputs` describe the training images, and `logits` are what the
network gave for some fixed noise. A network is only returned if it gives them again, so nothing that it depends on can
change unnoticed. Files of earlier releases have only the text `shape`.
"""

import dataclasses
import json
import pkgutil
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
lazy import torch
lazy from safetensors import SafetensorError, safe_open
lazy from safetensors.torch import save
lazy from torch import Tensor, nn

from unlocked import registry
from unlocked.errors import DataError, format_with_type
from unlocked.papers.run import Run
from unlocked.store import images, integrity, migrations, record
from unlocked.store.integrity import WEIGHTS
from unlocked.store.record import Record
from unlocked.vision.data import DATASETS
lazy from unlocked.vision.classifier import Classifier, Inputs
lazy from unlocked.vision.data import Dataset
lazy from unlocked.vision.evaluate import accuracy_and_loss
lazy from unlocked.vision.models import seeded_globally
lazy from unlocked.vision.module_state import capture_state, copy_module, restore_state_

PROBE_IMAGES = 4  # images of noise
LOGITS_TOLERANCE = 1e-3  # relative to the largest logit, for the rounding of other processors
ROUGH_TOLERANCE = 5e-2  # the same for weights in half precision, and for GPUs
ACCURACY_TOLERANCE = 0.005  # for the same reasons, besides one image


def save_weights(network: nn.Module, run: Run, data: Dataset, folder: Path) -> None:
    """Write the network that the last evaluation has tested."""
    state = capture_state(network) if run.list_plugins() else network.state_dict()
    tensors = {name: tensor.detach().cpu().contiguous().clone() for name, tensor in state.items()}
    logits = _compute_probe_logits(network, run, data.channels, data.size).tolist()
    # One entry, because safetensors writes several in a random order.
    metadata = {"model": json.dumps({"inputs": dataclasses.asdict(_describe_inputs(data)), "logits": logits})}
    (folder / WEIGHTS).write_bytes(save(tensors, metadata))
    integrity.flush(folder / WEIGHTS)


def read_weights(path: Path) -> tuple[dict[str, Tensor], dict[str, str]]:
    """Return the tensors and the metadata of a safetensors file."""
    try:
        with safe_open(path, "pt") as file:
            return {name: file.get_tensor(name) for name in file.keys()}, file.metadata()  # noqa: SIM118 - no dict
    except SafetensorError as error:
        raise DataError(f"{path}: cannot be read ({format_with_type(error)})") from None


def load_model(folder: str | Path, *, data_root: str | Path | None = None) -> Classifier:
    """Return the final network of a finished training, on the CPU and in evaluation mode.

    For gossip it is the average of all workers; for forward gradients, the blocks and the classifier without the
    auxiliary nets. Its whole state is that of the last test.

    Args:
        folder: The run's record, `results/<scale>/<paper>/<run_id>`.
        data_root: Where the data sets are, if not where the training had them. They are only read for weights of
            earlier releases that were trained on own images or with a plugin's network.

    Raises:
        DataError: If the record or its weights are missing or damaged, the run's plugin is not imported, or today's
            code builds another network than the one that was trained.

    Example:
        >>> model = load_model("results/quick/acid/RUN")  # doctest: +SKIP
        >>> model.predict(["cat.jpg", "dog.jpg"])  # doctest: +SKIP
        ['cats', 'dogs']
    """
    return build_classifier(open_record(Path(folder), {} if data_root is None else {"data_root": str(data_root)}))


def open_record(folder: Path, runtime: Mapping[str, Any]) -> Record:
    """Return a record that has intact weights. Its run has this `runtime`, by default the training's data folder."""
    stored = record.load(folder)
    path = stored.folder / WEIGHTS
    if not path.is_file():
        raise DataError(f"record {stored.folder} has no weights: only completed trainings with keep_weights=true do")
    if stored.summary["files"].get(WEIGHTS) not in (None, integrity.hash_file(path)):
        raise DataError(f"{path} was altered: restore it, or train the run again")
    if isinstance(stored.run, migrations.UnsupportedRun):
        raise DataError(f"{stored.run_id} needs its plugins: {'; '.join(stored.summary['provenance']['plugins'])}")
    before = stored.run.runtime
    here = type(before)(**{"data_root": before.data_root, "verify_data": before.verify_data, **runtime})
    return dataclasses.replace(stored, run=dataclasses.replace(stored.run, runtime=here))


def build_classifier(stored: Record) -> Classifier:
    """Return the network of a result of `open_record`, on its run's device."""
    run = stored.run
    weights, metadata = read_weights(stored.folder / WEIGHTS)
    if "model" not in metadata:
        return _build_legacy_classifier(stored, json.loads(metadata["shape"]), weights)
    saved = json.loads(metadata["model"])
    fields: dict[str, Any] = {name: tuple(v) if isinstance(v, list) else v for name, v in saved["inputs"].items()}
    inputs = Inputs(**fields)
    network = _rebuild_network(stored, fields, weights)
    is_halved = any(tensor.dtype == torch.float16 for tensor in weights.values())
    tolerance = ROUGH_TOLERANCE if is_halved or {stored.device, run.device} != {"cpu"} else LOGITS_TOLERANCE
    allowed = tolerance * np.abs(np.nan_to_num(saved["logits"])).max()
    logits = _compute_probe_logits(network, run, inputs.channels, inputs.size)
    if not np.allclose(logits, saved["logits"], rtol=0, atol=allowed, equal_nan=True):
        raise _explain_other_network(stored, "it gives other logits")
    return Classifier(network, inputs, DATASETS[run["data.name"]]).eval()


def _build_legacy_classifier(stored: Record, shape: Mapping[str, Any], weights: Mapping[str, Tensor]) -> Classifier:
    """Return the network of weights without logits and inputs. A user's network or images are checked by a test."""
    network = _rebuild_network(stored, shape, weights)
    about = DATASETS[stored.run["data.name"]]
    if not (about.is_folder or registry.is_users("model", stored.run["model.name"])):
        names = about.class_names if shape["classes"] == about.classes else ()
        return Classifier(network, Inputs(**shape, mean=about.mean, std=about.std, class_names=names), about).eval()
    try:
        data = load_images(stored)
    except DataError as error:
        raise DataError(f"weights of an earlier release need the images of their training: {error}") from None
    model = Classifier(network, _describe_inputs(data), about).eval()
    verify_accuracy(model, stored, data)
    return model


def load_images(stored: Record) -> Dataset:
    """Load the data set of a record. Raises `DataError` if it consists of own images that have changed."""
    data = images.load_as_recorded(stored.summary, stored.run)
    if images.are_own(stored.run) and not has_same_images(stored, data):
        right = "set data_root to the folder with those, or train the run again"
        raise DataError(f"the images in {data.source} have changed since {stored.run_id} was trained on them: {right}")
    return data


def has_same_images(stored: Record, data: Dataset) -> bool:
    return bool(data.checksum == stored.summary["provenance"]["data"]["checksum"])


def verify_accuracy(model: Classifier, stored: Record, data: Dataset) -> tuple[float, float]:
    """Return accuracy and loss on the test set. Raises `DataError` with the cause if the record disagrees."""
    inputs = model.inputs
    if data.classes != inputs.classes:
        raise DataError(
            f"{data.source} has {data.classes} classes, and {stored.run_id} was trained on {inputs.classes}"
        )
    accuracy, loss = accuracy_and_loss(model.network, dataclasses.replace(data.test, mean=inputs.mean, std=inputs.std))
    recorded = stored.summary["metrics"]["test_accuracy"]
    if abs(accuracy - recorded) <= ACCURACY_TOLERANCE + 1 / len(data.test):
        return accuracy, loss
    symptom = f"its test accuracy is {100 * accuracy:.2f} % instead of the recorded {100 * recorded:.2f} %"
    if has_same_images(stored, data):
        raise _explain_other_network(stored, symptom)
    before = stored.summary["provenance"]["data"]["source"]
    raise DataError(f"{stored.run_id}: {symptom}, on other images ({data.source}) than then ({before}): set data_root")


def _describe_inputs(data: Dataset) -> Inputs:
    return Inputs(data.classes, data.channels, data.size, data.test.mean, data.test.std, data.class_names, data.window)


def _rebuild_network(stored: Record, shape: Mapping[str, int], weights: Mapping[str, Tensor]) -> nn.Module:
    run = stored.run
    with seeded_globally(run.seed):
        network = pkgutil.resolve_name(run.trainer).build_model(run, SimpleNamespace(**shape))
    try:
        restore_state_(network, weights)
    except (RuntimeError, AttributeError, ValueError) as error:
        raise _explain_other_network(stored, f"the weights do not fit it; {format_with_type(error)[:200]}") from None
    return network.eval()


def _compute_probe_logits(network: nn.Module, run: Run, channels: int, size: int) -> np.ndarray:
    """Return a network's logits (`PROBE_IMAGES`, classes) for fixed noise. Changes neither it nor any generator."""
    noise = np.random.RandomState(0).standard_normal((PROBE_IMAGES, channels, size, size))  # the same in all versions
    with torch.no_grad(), seeded_globally(0):
        return np.asarray(copy_module(network).eval()(torch.from_numpy(noise).float().to(run.device)).double().cpu())


def _explain_other_network(stored: Record, symptom: str) -> DataError:
    provenance = stored.summary["provenance"]
    if plugins := provenance.get("plugins"):
        cause = f"{' or '.join(plugins)} has changed since, or has state outside its modules"
    else:
        cause = f"the code of {stored.run['model.name']} has changed since commit {str(provenance['commit'])[:8]}"
    right = "go back to the code of the training, or train the run again"
    return DataError(f"{stored.run_id} is not the network that was trained ({symptom}): {cause}; {right}")

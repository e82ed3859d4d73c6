"""The final model of a training, as `model.safetensors` in its record."""

from __future__ import annotations

import json
import pkgutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

from unlocked.errors import DataError, named
from unlocked.store import integrity, migrations, record
from unlocked.store.integrity import WEIGHTS

if TYPE_CHECKING:
    from torch import Tensor, nn

    from unlocked.vision.data import Dataset

_SHAPE = ("classes", "channels", "size")  # what a network has to know of its data


def save_weights(weights: Mapping[str, Tensor], data: Dataset, folder: Path) -> None:
    from safetensors.torch import save

    tensors = {name: tensor.detach().cpu().contiguous().clone() for name, tensor in weights.items()}
    shape = json.dumps({name: getattr(data, name) for name in _SHAPE})
    (folder / WEIGHTS).write_bytes(save(tensors, {"shape": shape}))
    integrity.flush(folder / WEIGHTS)


def read_weights(path: Path) -> tuple[dict[str, Tensor], dict[str, str]]:
    """Return the tensors and the metadata of such a file."""
    from safetensors import SafetensorError, safe_open

    try:
        with safe_open(path, "pt") as file:
            return {name: file.get_tensor(name) for name in file.keys()}, file.metadata()  # noqa: SIM118 - no dict
    except SafetensorError as error:
        raise DataError(f"{path}: cannot be read ({named(error)})") from None


def load_model(folder: str | Path) -> nn.Module:
    """Return the final network of a finished training, on the CPU and in evaluation mode.

    It maps normalised images (N, C, H, W) to logits (N, classes). For gossip it is the average of all workers; for
    forward gradients, the blocks and the classifier without the auxiliary nets. Its BatchNorm statistics are those of
    the last test.

    Args:
        folder: The run's record, `results/<scale>/<paper>/<run_id>`.

    Raises:
        DataError: If the record or its weights are missing or damaged, or the run's plugin is not imported.
    """
    one = record.load(folder)
    path = one.folder / WEIGHTS
    if not path.is_file():
        raise DataError(f"record {one.folder} has no weights: only completed trainings with keep_weights=true do")
    if one.summary["files"].get(WEIGHTS) not in (None, integrity.hash_file(path)):
        raise DataError(f"{path} was altered: restore it, or train the run again")
    if isinstance(one.run, migrations.UnsupportedRun):
        raise DataError(f"{one.run_id} needs its plugins: {'; '.join(one.summary['provenance']['plugins'])}")
    weights, metadata = read_weights(path)
    run = replace(one.run, runtime=type(one.run.runtime)())
    model = pkgutil.resolve_name(run.trainer).build_model(run, SimpleNamespace(**json.loads(metadata["shape"])))
    model.load_state_dict(weights)
    return model.eval()

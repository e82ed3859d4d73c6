"""Moves runs between machines: packs them with their checkpoints and weights, and restores them."""

from __future__ import annotations

import re
import shutil
import tempfile
import zipfile
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import jsonschema

from unlocked._utils.atomic import atomically
from unlocked.errors import DataError, named
from unlocked.papers import PAPERS
from unlocked.store import _weights, archive, checkpoints, integrity, record
from unlocked.store.checkpoints import Saved
from unlocked.store.integrity import WEIGHTS
from unlocked.store.record import Record

RESTORED = "restored"
CONTINUABLE = "unfinished, to go on with"
SMALL_STATE = "state.pt"  # a small checkpoint whose `rows` is only their number, since the pack has the history
_FILE = re.compile(rf"checkpoint-[0-9a-f]{{32}}\.pt|{re.escape(SMALL_STATE)}|{re.escape(WEIGHTS)}")


def pack_runs(finished: Iterable[Record], begun: Iterable[tuple[Record, Saved]], path: Path, small: bool) -> None:
    """Write runs into one file, in which `<run_id>/` holds the weights of a finished run or the state of another."""
    finished = list(finished)
    begun = [(replace(one, summary=one.summary | {"small": True}) if small else one, saved) for one, saved in begun]
    files = [(one, one.folder / WEIGHTS) for one in finished if (one.folder / WEIGHTS).is_file()]
    files += [(one, saved.path) for one, saved in begun]

    def write(whole: Path) -> None:
        archive.pack([*finished, *(one for one, _ in begun)], whole)
        with zipfile.ZipFile(whole, "a", zipfile.ZIP_DEFLATED if small else zipfile.ZIP_STORED) as packed:
            for one, file in files:
                _refuse_altered(one, file)
                with tempfile.TemporaryDirectory() as scratch:
                    source = _shrink_file(one, file, Path(scratch)) if small else file
                    packed.write(source, f"{one.run_id}/{source.name}")

    atomically(path, write)


def _refuse_altered(one: Record, file: Path) -> None:
    if not file.exists():
        raise DataError(f"{one.run_id} has just written a new checkpoint: run the command again")
    digest = file.stem.removeprefix("checkpoint-") if one.unfinished else one.summary["files"].get(WEIGHTS, "")
    if not integrity.hash_file(file).startswith(digest):
        raise DataError(f"{file} is damaged, so nothing was packed: move it away")


def _shrink_file(one: Record, file: Path, folder: Path) -> Path:
    """Write the small version of a run's checkpoint or weights into a folder."""
    import torch
    from safetensors.torch import save_file

    from unlocked.store.small_states import halve, shrink_state

    if file.name == WEIGHTS:
        weights, metadata = _weights.read_weights(file)
        save_file({name: halve(tensor) for name, tensor in weights.items()}, folder / WEIGHTS, metadata)
        return folder / WEIGHTS
    state = checkpoints.load_state(file)
    training = shrink_state(state["training"], PAPERS[one.run.paper].momentum_key)
    torch.save(state | {"training": training, "summary": one.summary, "rows": len(state["rows"])}, folder / SMALL_STATE)
    return folder / SMALL_STATE


def restore_runs(path: Path, results: Path) -> dict[str, str]:
    """Restore what a file has and `results` lacks. Returns what became of each run; empty if it was finished here.

    The whole file is checked first. Raises `DataError` if it is damaged or holds something else.
    """
    records = _check_pack(path, results)
    outcomes = {}
    with zipfile.ZipFile(path) as packed:
        members = {name.partition("/")[0]: name for name in packed.namelist() if _FILE.fullmatch(Path(name).name)}
        for one in records:
            restore = _restore_state if one.unfinished else _restore_record
            is_busy = _is_training(one.folder)
            outcomes[one.run_id] = (
                "left out, being trained here" if is_busy else restore(one, packed, members.get(one.run_id))
            )
    return outcomes


def _check_pack(path: Path, results: Path) -> list[Record]:
    try:
        records = list(archive.read_as_trained(path, results))
        validator = jsonschema.Draft202012Validator(record.SCHEMA)
        for one in records:
            validator.validate(one.summary)
            if one.run.id != one.run_id or one.folder.name != one.run_id or one.run.paper not in PAPERS:
                raise ValueError(f"{one.run_id} does not have the settings of its name")
        with zipfile.ZipFile(path) as packed:
            if damaged := packed.testzip():
                raise ValueError(f"its {damaged} is damaged")
    except DataError:
        raise
    except Exception as error:  # a foreign file can raise anything
        raise DataError(f"{path}: cannot be read ({getattr(error, 'message', None) or named(error)})") from None
    return records


def _is_training(folder: Path) -> bool:
    if not (lock := folder.parent / "locks" / folder.name).is_file():
        return False
    with lock.open("a") as file:
        return integrity.try_lock(file) is False


def _restore_record(one: Record, packed: zipfile.ZipFile, weights: str | None) -> str:
    if any(one.folder.glob("*")):
        lacks_weights = weights and not (one.folder / WEIGHTS).exists() and integrity.find_damage(one.folder) is None
        if not (weights and lacks_weights and record.load(one.folder).summary["metrics"] == one.summary["metrics"]):
            return ""
        _extract(packed, weights, one.folder)
        return "given their weights"
    superseded = [saved.path for saved in _list_alike(one)]
    for path in {*checkpoints.list_checkpoints(one.folder)}.difference(superseded):
        checkpoints.move_checkpoint(path, checkpoints.KEPT)
    if weights:
        _extract(packed, weights, record.partial_folder(one.folder))
    _forget_mirror(one)
    record.write(one.folder, one.run, one.history, one.summary)
    return RESTORED


def _restore_state(one: Record, packed: zipfile.ZipFile, checkpoint: str | None) -> str:
    if integrity.is_valid(one.folder, one.run):
        return ""
    if checkpoint is None:
        return "left out, unfinished and without a state"
    if any(saved.rank >= Saved(Path(), None, one.summary).rank for saved in _list_alike(one)):
        return "left out, as far or further here"
    rows = one.history.to_dict("records")
    if Path(checkpoint).name == SMALL_STATE:
        path = _extract_small_state(packed, checkpoint, record.partial_folder(one.folder), rows)
    else:
        path = _extract(packed, checkpoint, record.partial_folder(one.folder))
    state = {"settings": one.run.settings(), "summary": one.summary, "rows": rows, "latest": []}
    checkpoints.write_progress(path, state)
    _forget_mirror(one)
    return CONTINUABLE


def _extract_small_state(packed: zipfile.ZipFile, member: str, folder: Path, rows: list[Any]) -> Path:
    """Write a small state into a folder as a checkpoint, with its part of the history put back."""
    import torch

    with tempfile.TemporaryDirectory() as scratch:
        state = checkpoints.load_state(_extract(packed, member, Path(scratch)))
        state["rows"] = rows[: state["rows"]]
        new = atomically(folder / SMALL_STATE, lambda path: torch.save(state, path))
    integrity.flush(new)
    return new.replace(folder / checkpoints.checkpoint_name(new))


def _list_alike(one: Record) -> list[Saved]:
    """Return the checkpoints of a run here that are from the same code and images as its packed version."""

    def name_origin(summary: Mapping[str, Any]) -> tuple[str, str]:
        return summary["provenance"]["code"], summary["provenance"]["data"]["checksum"]

    return [own for own in checkpoints.list_saved(one.folder) if name_origin(own.summary) == name_origin(one.summary)]


def _forget_mirror(one: Record) -> None:
    """Remove the W&B files of an earlier state, so that they are made again from the longer history."""
    shutil.rmtree(f"{one.folder}.wandb", ignore_errors=True)


def _extract(packed: zipfile.ZipFile, member: str, folder: Path) -> Path:
    def write(path: Path) -> None:
        with packed.open(member) as source, path.open("wb") as target:
            shutil.copyfileobj(source, target)
        integrity.flush(path)

    return atomically(folder / Path(member).name, write)

"""Moves runs between machines: packs them with their checkpoints and weights, and restores them.

A pack is a file of `archive` in which `<run_id>/` also holds the weights of a finished run or the state of another.
In packing and restoring, a version of a run is only replaced by one that is at least as good, and from the same
code and images.
"""

import re
import shutil
import tempfile
import zipfile
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import jsonschema
lazy import torch
lazy from safetensors.torch import save_file

from unlocked._utils.atomic import write_atomically
from unlocked.errors import DataError, format_with_type
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.store import archive, checkpoints, images, integrity, record
from unlocked.store.integrity import WEIGHTS
from unlocked.store.locks import try_lock
from unlocked.store.record import Record
from unlocked.store.weights import read_weights
lazy from unlocked.store.small_states import shrink_state, to_half

RESTORED = "restored"
CONTINUABLE = "unfinished, to go on with"
BUSY = "left out, being trained here"
SMALL_STATE = "state.pt"  # a small checkpoint whose `rows` is only their number, since the pack has the history
_TRAINED_MEANWHILE = "has gone on training meanwhile: run the command again"
_ATTACHMENT_NAME = re.compile(rf"checkpoint-[0-9a-f]{{32}}\.pt|{re.escape(SMALL_STATE)}|{re.escape(WEIGHTS)}")


@dataclass(frozen=True)
class Version:
    """A run's record with its weights, or an unfinished one with its checkpoint; on disk or in a pack."""

    record: Record
    file: Path | zipfile.Path | None = None
    size: int = 0  # of the file

    @property
    def rank(self) -> tuple[float, ...]:
        """A sort key that is larger for the better version: finished first, then with a state, then further."""
        if self.record.unfinished:
            return 0, bool(self.file), *checkpoints.rank_progress(self.record.summary)
        return 1, self.size

    def covers(self, other: Version) -> bool:
        """Return whether this version can replace `other` without a loss."""
        has_results = other.record.unfinished or self.record.summary["metrics"] == other.record.summary["metrics"]
        return self.record.origin == other.record.origin and bool(has_results) and self.rank >= other.rank


def _is_current(result: Record) -> bool:
    has_same_code = integrity.has_same_code(result.summary["provenance"], result.run)
    return has_same_code and not images.have_changed(result.summary, result.run)


def _read_finished(folder: Path) -> Version:
    """Return the record in a folder, with its weights if they are intact."""
    result = record.load(folder)
    weights = result.folder / WEIGHTS
    if weights.is_file() and result.summary["files"].get(WEIGHTS) in (None, integrity.hash_file(weights)):
        return Version(result, weights, weights.stat().st_size)
    return Version(result)


def _read_folder(folder: Path, run: Run | None) -> tuple[list[Version], list[str]]:
    """Return the intact versions of a run on disk, and a line for each piece of work that they lack."""
    versions: list[Version] = []
    problems = []
    is_repeated = integrity.is_rejected(folder) and checkpoints.list_saved(folder)
    if any((folder / name).exists() for name in ("summary.json", *integrity.FILES)) and not is_repeated:
        try:
            versions.append(_read_finished(folder))
            if (folder / WEIGHTS).exists() and not versions[0].file:
                problems.append(f"{folder / WEIGHTS} is damaged")
        except DataError as error:
            problems.append(str(error))
    for saved in checkpoints.list_saved(folder):
        try:
            version = Version(record.load_unfinished(saved, run), saved.path, saved.path.stat().st_size)
        except DataError as error:
            problems.append(str(error))
            continue
        if not any(better.covers(version) for better in versions) and checkpoints.is_intact(saved.path):
            versions.append(version)
    if not (versions or problems):
        problems.append(f"{folder} has no intact checkpoint")
    return versions, problems


def _read_pack(packed: zipfile.ZipFile, path: Path, results: Path) -> list[Version]:
    """Return the versions in a pack, after checking all of it."""
    try:
        records = list(archive.read_as_trained(path, results))
        validator = jsonschema.Draft202012Validator(record.SCHEMA)
        for result in records:
            validator.validate(result.summary)
            if result.run.id != result.run_id or result.folder.name != result.run_id or result.run.paper not in PAPERS:
                raise ValueError(f"{result.run_id} does not have the settings of its name")
        if damaged := packed.testzip():
            raise ValueError(f"its {damaged} is damaged")
    except DataError:
        raise
    except Exception as error:  # a foreign file can raise anything
        raise DataError(
            f"{path}: cannot be read ({getattr(error, 'message', None) or format_with_type(error)})"
        ) from None
    files = {
        member.filename.partition("/")[0]: (zipfile.Path(packed, member.filename), member.file_size)
        for member in packed.infolist()
        if _ATTACHMENT_NAME.fullmatch(member.filename.partition("/")[2])
    }
    keys = archive.list_keys([result.run_id for result in records])
    return [Version(result, *files.get(key, (None, 0))) for result, key in zip(records, keys, strict=True)]


def _open_pack(path: Path) -> zipfile.ZipFile:
    try:
        return zipfile.ZipFile(path)
    except zipfile.BadZipFile as error:
        raise DataError(f"{path}: cannot be read ({format_with_type(error)})") from None


def pack_runs(
    folders: Iterable[Path], planned: Mapping[str, Run], path: Path, small: bool
) -> tuple[list[Record], list[str]]:
    """Add all that is intact of the runs in `folders` to a pack, which may be new.

    Returns the best record of each run in it, and a line for each piece of work that could not be packed. `planned`
    has the settings that checkpoints of earlier releases lack.
    """
    problems: list[str] = []
    here: list[Version] = []
    for folder in folders:
        with suppress(OSError), try_lock(folder) as is_mine:  # the results may be read-only
            if is_mine:
                record.finish_replacing(folder)
        try:
            intact, lacking = _read_folder(folder, planned.get(folder.name))
        except FileNotFoundError:
            raise DataError(f"{folder.name} {_TRAINED_MEANWHILE}") from None
        here += intact
        problems += lacking
    if not here:
        raise DataError(f"nothing was packed: {'; '.join(problems)}")
    with ExitStack() as stack:
        before = _read_size_and_time(path)
        try:
            earlier = _read_pack(stack.enter_context(_open_pack(path)), path, Path()) if before else []
        except DataError as error:
            raise DataError(f"{error}; it stays as it is, so give --out another name") from None
        versions = _merge([*earlier, *here])

        def write(temporary: Path) -> None:
            _write_pack(versions, temporary, small)
            if _read_size_and_time(path) != before:
                raise DataError(f"{path} was written by another call meanwhile: run the command again")

        write_atomically(path, write)
    return [*{version.record.run_id: version.record for version in versions}.values()], problems


def _read_size_and_time(path: Path) -> tuple[int, int] | None:
    """Return size and time of a file; None if it is missing or empty."""
    return (size, path.stat().st_mtime_ns) if path.exists() and (size := path.stat().st_size) else None


def _merge(versions: Iterable[Version]) -> list[Version]:
    """Drop the versions that another version makes redundant. Each run's best version comes last."""
    by_id: dict[str, list[Version]] = defaultdict(list)
    for version in sorted(versions, key=lambda version: (_is_current(version.record), version.rank)):
        worse = by_id[version.record.run_id]
        worse[:] = [*(other for other in worse if not version.covers(other)), version]
    return [version for name in sorted(by_id) for version in by_id[name]]


def _write_pack(versions: list[Version], path: Path, small: bool) -> None:
    """Write versions into a new file. With `small`, those from the disk are made small."""
    if small:
        versions = [*map(_mark_small, versions)]
    archive.pack([version.record for version in versions], path)
    keys = archive.list_keys([version.record.run_id for version in versions])
    with zipfile.ZipFile(path, "a", zipfile.ZIP_DEFLATED if small else zipfile.ZIP_STORED) as packed:
        for version, key in zip(versions, keys, strict=True):
            if (file := version.file) is None:
                continue
            with tempfile.TemporaryDirectory() as scratch, suppress(FileNotFoundError):
                source = _shrink_file(version.record, file, Path(scratch)) if small and isinstance(file, Path) else file
                with source.open("rb") as reader, packed.open(f"{key}/{source.name}", "w", force_zip64=True) as writer:
                    shutil.copyfileobj(reader, writer)
            if isinstance(file, Path) and not (file.exists() and file.stat().st_size == version.size):
                raise DataError(f"{version.record.run_id} {_TRAINED_MEANWHILE}")
    integrity.flush(path)


def _mark_small(version: Version) -> Version:
    result = version.record
    if result.unfinished and isinstance(version.file, Path):
        return replace(version, record=replace(result, summary=result.summary | {"small": True}))
    return version


def _shrink_file(result: Record, file: Path, folder: Path) -> Path:
    """Write the small version of a run's checkpoint or weights into a folder."""
    if file.name == WEIGHTS:
        weights, metadata = read_weights(file)
        save_file({name: to_half(tensor) for name, tensor in weights.items()}, folder / WEIGHTS, metadata)
        return folder / WEIGHTS
    state = checkpoints.load_state(file)
    training = shrink_state(state["training"], PAPERS[result.run.paper].momentum_key)
    torch.save(
        state | {"training": training, "summary": result.summary, "rows": len(state["rows"])}, folder / SMALL_STATE
    )
    return folder / SMALL_STATE


def restore_runs(path: Path, results: Path) -> dict[str, str]:
    """Restore the runs of a pack that are missing, damaged or less advanced in `results`.

    Returns what became of each run; empty if it was finished here. The whole file is checked first. Raises `DataError`
    if it is damaged or holds something else.
    """
    outcomes: dict[str, str] = {}
    with _open_pack(path) as packed:
        for version in reversed(_read_pack(packed, path, results)):
            result = version.record
            with try_lock(result.folder) as is_mine:
                if is_mine:
                    record.finish_replacing(result.folder)
                restore = _restore_state if result.unfinished else _restore_record
                outcome = restore(version) if is_mine else BUSY
            outcomes[result.run_id] = outcomes.get(result.run_id) or outcome
    return outcomes


def _restore_record(version: Version) -> str:
    result = version.record
    with suppress(OSError):
        result.folder.rmdir()  # if it is empty
    record.set_damaged_aside(result.folder)
    if record.is_record(result.folder):
        here = _read_finished(result.folder)
        if result.is_same(here.record) or not _is_current(result) or integrity.is_valid(result.folder, result.run):
            return _restore_weights(version, here)
    checkpoints.keep_others_apart(result.folder, result.run, result.summary)
    (record.partial_folder(result.folder) / WEIGHTS).unlink(missing_ok=True)
    if version.file:
        _extract(version.file, record.partial_folder(result.folder))
    _forget_mirror(result)
    record.write(result.folder, result.run, result.history, result.summary)
    return RESTORED


def _restore_weights(version: Version, here: Version) -> str:
    if not version.file or not version.covers(here) or here.covers(version):
        return ""
    folder = here.record.folder
    if (folder / WEIGHTS).exists() and not here.file:
        integrity.set_aside(folder / WEIGHTS, "its content is not what was written")
    _extract(version.file, folder)
    record.write_summary(folder, here.record.summary)
    return "given their weights"


def _restore_state(version: Version) -> str:
    result = version.record
    for path in checkpoints.list_checkpoints(result.folder) if version.file else ():
        if not checkpoints.is_intact(path):
            integrity.set_aside(path, "its content is not what was written")
    better = [here for here in _read_folder(result.folder, result.run)[0] if here.covers(version)]
    if any(not here.record.unfinished for here in better) and not integrity.is_rejected(result.folder):
        return ""
    if version.file is None:
        return "left out, unfinished and without a state"
    if any(here.record.unfinished for here in better):
        return "left out, as far or further here"
    rows = result.history.to_dict("records")
    folder = Path(f"{result.folder}{checkpoints.PARTIAL if _is_current(result) else checkpoints.KEPT}")
    if version.file.name == SMALL_STATE:
        path = _extract_small_state(version.file, folder, rows)
    else:
        path = _extract(version.file, folder)
    checkpoints.write_progress(
        path, {"settings": result.run.settings(), "summary": result.summary, "rows": rows, "latest": []}
    )
    _forget_mirror(result)
    return CONTINUABLE


def _extract_small_state(member: Path | zipfile.Path, folder: Path, rows: list[dict]) -> Path:
    """Write a small state into a folder as a checkpoint, with its part of the history put back."""
    with tempfile.TemporaryDirectory() as scratch:
        state = checkpoints.load_state(_extract(member, Path(scratch)))
        state["rows"] = rows[: state["rows"]]
        new = write_atomically(folder / SMALL_STATE, lambda path: torch.save(state, path))
    integrity.flush(new)
    return new.replace(folder / checkpoints.checkpoint_name(new))


def _forget_mirror(result: Record) -> None:
    """Remove the W&B files of an earlier state, so that they are made again from the longer history."""
    shutil.rmtree(f"{result.folder}.wandb", ignore_errors=True)


def _extract(member: Path | zipfile.Path, folder: Path) -> Path:
    def write(path: Path) -> None:
        with member.open("rb") as source, path.open("wb") as target:
            shutil.copyfileobj(source, target)
        integrity.flush(path)

    return write_atomically(folder / member.name, write)

"""Errors that the user can fix. The command line prints them as a single line without a traceback."""

import difflib
import errno
import os
import signal
from collections.abc import Iterable
from pathlib import Path


class SettingError(ValueError):
    """An invalid setting. The message names the setting and its value, and says what would be valid."""

    def __init__(self, setting: str, value: object, right: str) -> None:
        self.setting = setting
        self.value = value
        self.right = right
        super().__init__(f"{setting} = {value!r}: {right}")

    def __reduce__(self) -> tuple:
        return type(self), (self.setting, self.value, self.right)


class IdleSetting(SettingError):
    """A setting that has no effect in combination with the other settings."""


class RemovedSettingError(SettingError):
    """A removed setting, or value, that had an effect in an earlier release."""

    def __init__(self, setting: str, value: object, right: str = "was removed in 0.2.0, see CHANGELOG.md") -> None:
        super().__init__(setting, value, right)


class DataError(RuntimeError):
    """Missing or damaged data. The message says where they were expected and how to get them."""


class MachineError(RuntimeError):
    """Processes or machines that a training needs were lost. The message names them, the reason, and what to do."""


class StorageError(RuntimeError):
    """A file or folder that cannot be written. The message names it, the reason, and what to do."""


class Interrupted(Exception):
    """Raised after saving a checkpoint because signal `number` requested a stop."""

    def __init__(self, number: int) -> None:
        super().__init__(f"stopped by {signal.Signals(number).name}")
        self.number = number


# Error numbers of failed writes.
DISK_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)  # full disk, quota or size limit exceeded
# Another file is in the way:
PATH_BLOCKED = (errno.ENOTDIR, errno.EEXIST, errno.EISDIR, errno.ENAMETOOLONG, errno.ELOOP)
NOT_WRITABLE = (errno.EROFS, errno.EACCES, errno.EPERM)  # read-only file system or no permission
# torch reports failed writes as RuntimeError; these parts of the message identify them.
TORCH_SHARED_MEMORY_ERROR = "unable to allocate shared memory"
TORCH_SAVE_ERRORS = ("inline_container.cc", "iostream error")  # in the errors of a failed torch.save


def to_storage_error(error: BaseException, folder: Path) -> StorageError | None:
    """Convert the error of a failed write to a `StorageError` that says what to do. Returns None for other errors.

    `folder` is the folder that was written to; the message names it unless `error` has a more useful path.
    """
    if TORCH_SHARED_MEMORY_ERROR in str(error):
        larger = "the processes of a run share its images there: docker run --shm-size=8g, or mount it larger"
        return StorageError(f"/dev/shm: {os.strerror(errno.ENOSPC)}; {larger}")
    number = error.errno if isinstance(error, OSError) else None
    if isinstance(error, RuntimeError) and any(text in str(error) for text in TORCH_SAVE_ERRORS):
        number = errno.ENOSPC if os.access(folder, os.W_OK) else errno.EROFS
    where = str(getattr(error, "filename", None) or folder)
    where = str(folder) if Path(where).is_relative_to(folder) else where
    if number in DISK_FULL:
        return StorageError(f"{where}: {os.strerror(number)}; free some space and run again, what was recorded is kept")
    if number in NOT_WRITABLE:
        return StorageError(f"{where}: {os.strerror(number)}; make it writable, or choose another folder")
    if number in PATH_BLOCKED:
        exact = getattr(error, "filename", None) or folder
        return StorageError(f"{exact}: {os.strerror(number)}; remove what is there, or choose another folder")
    return None


def format_one_line(error: BaseException) -> str:
    """Return an exception's message as one line, or the name of its type if it has no message."""
    return " ".join(str(error).split()) or type(error).__name__


def format_with_type(error: BaseException) -> str:
    """Return an exception's type and message as one line, e.g. `ValueError: the message`, for unexpected errors."""
    return " ".join(f"{type(error).__name__}: {error}".split())


def choose(setting: str, value: object, known: Iterable[str]) -> str:
    """Return `value` if it is in `known`. Otherwise raise a `SettingError` that lists the valid values.

    Of more than 20 valid values, it only lists the three closest.
    """
    known = list(known)
    if value not in known:
        listed = known if len(known) <= 20 else difflib.get_close_matches(str(value), known, n=3, cutoff=0.0)
        rest = f" and {len(known) - len(listed)} more" if len(listed) < len(known) else ""
        raise SettingError(setting, value, f"must be one of {', '.join(listed)}{rest}")
    return str(value)

"""Runs a command and turns errors into an exit code and one line that says what to do."""

from __future__ import annotations

import argparse
import os
import sys
import traceback
from collections.abc import Callable
from pathlib import Path

from unlocked._utils import paths
from unlocked.errors import DataError, Interrupted, MachineError, SettingError, StorageError, named, storage_error

PLAIN = (SettingError, DataError, MachineError, StorageError)  # errors whose messages say what to do


def outcome(action: Callable[[argparse.Namespace], int | None], parsed: argparse.Namespace) -> int:
    """Run a command and return its exit code.

    An error that the user can fix is printed as one line. A command stopped by a signal returns 128 plus the signal's
    number, as shells expect.
    """
    try:
        return action(parsed) or 0
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    except Exception as error:
        code, line = told(error, parsed)
        print(f"unlocked: {': '.join([*getattr(error, '__notes__', ()), line])}", file=sys.stderr)
        return code


def told(error: Exception, parsed: argparse.Namespace) -> tuple[int, str]:
    """Return the exit code and the message for an error. The traceback of an unexpected error is printed first."""
    if isinstance(error, Interrupted):
        return 128 + error.number, f"{error}; a checkpoint is kept and the next call continues"
    place = next(filter(None, (getattr(parsed, name, None) for name in ("index", "out", "figures"))), Path.cwd())
    if line := paths.absent(error) or str((error if isinstance(error, PLAIN) else storage_error(error, place)) or ""):
        return 2, line
    traceback.print_exc()
    return 1, named(error)

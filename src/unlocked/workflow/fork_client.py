"""Lets a workflow job run its command in the workflow's preloaded process (`workflow.fork_server`), to start faster.

Every job imports this module first, so it must not import much itself.
"""

import os
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress

ADDRESS = "UNLOCKED_WARM"  # environment variable of jobs: the workflow's `sys.prefix` and the path of its socket
RUN_ALONE = b"\xff"  # reply instead of an exit code: the job has to run the command itself
SIGNALS = (signal.SIGTERM, signal.SIGINT)


def run_in_server(words: Sequence[str]) -> int | None:
    """Run a command in the preloaded process, with output to this process's streams.

    Returns the exit code, or None if this process has to run the command itself. The command is also stopped if this
    process receives SIGTERM or SIGINT, or dies.
    """
    prefix, _, path = os.environ.get(ADDRESS, "").rpartition(os.pathsep)
    if prefix != sys.prefix or "--alone" in words:  # no preloaded process, or it uses another Python environment
        return None
    if "RANK" in os.environ or int(os.environ.get("SLURM_STEP_NUM_TASKS", 1)) > 1:  # a fork would not know its rank
        return None
    stopped: list[int] = []
    with suppress(OSError), socket.socket(socket.AF_UNIX) as line:

        def stop(number: int, _: object) -> None:
            stopped.append(number)
            with suppress(OSError):
                line.shutdown(socket.SHUT_WR)

        line.connect(path)
        before = [signal.signal(number, stop) for number in SIGNALS]
        try:
            socket.send_fds(line, ["\0".join(words).encode()], [1, 2])
            reply = line.recv(1)
        finally:
            for number, handler in zip(SIGNALS, before, strict=True):
                signal.signal(number, handler)
        if reply not in (b"", RUN_ALONE):
            return reply[0]
        if not (stopped or reply):
            print("unlocked: the preloaded process was ended; this job runs its command itself", file=sys.stderr)
    return 128 + stopped[0] if stopped else None

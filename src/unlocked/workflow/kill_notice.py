"""Reports that a training was killed by a signal that it could not handle, such as SIGKILL.

Called by the shell of the training job:
`python -m unlocked train --runs RUN ... || python -m unlocked.workflow.kill_notice $? RUN`
"""

from __future__ import annotations

import signal
import sys

from unlocked._utils.console import say

ANSWERED = {signal.SIGINT, signal.SIGTERM}  # for these, the training saves a checkpoint and prints a message itself


def describe_kill(status: int, run: str) -> str | None:
    """Return a message with the run, the signal that killed it and what to do next.

    Returns None if no signal ended the run, or one that the training reports itself. `status` is the exit status that
    the shell reports: 128 plus the signal's number.
    """
    if status - 128 not in {*signal.Signals} - ANSWERED:
        return None
    number = signal.Signals(status - 128)
    memory = "; if memory ran out, use fewer --cores" if number == signal.SIGKILL else ""
    return f"{run} was ended by {number.name}: the next call continues from its last checkpoint{memory}"


def main(status: int, run: str) -> int:
    """Print the message, if any, and return `status`, so that the job ends with the exit status of the training."""
    if line := describe_kill(status, run):
        say(line)
    return status


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), sys.argv[2]))

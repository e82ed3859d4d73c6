"""Prints messages for the user, and passes news of a job to the terminal of its workflow."""

import json
import os
import sys
from collections.abc import Callable
from contextlib import suppress

NEWS = "UNLOCKED_NEWS"  # environment variable of jobs: the file that `workflow.progress` follows
LISTENERS: set[Callable[[str], None]] = set()  # are called with every message


def say(text: str) -> None:
    """Print a line to stderr, prefixed with the program's name. It is flushed, so that it appears in logs at once."""
    print(f"unlocked: {text}", file=sys.stderr, flush=True)
    for listener in LISTENERS:
        listener(text)


def tell_workflow(**news: str | float) -> None:
    """Pass news to the workflow whose job this process is, if any. No job fails because its news cannot be written."""
    if path := os.environ.get(NEWS):
        with suppress(OSError), open(path, "a", encoding="utf-8") as file:
            file.write(f"{json.dumps(news)}\n")


def forward_notice(text: str) -> None:
    tell_workflow(notice=text)

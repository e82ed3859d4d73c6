"""Prints messages for the user."""

import sys


def say(text: str) -> None:
    """Print a line to stderr, prefixed with the program's name. It is flushed, so that it appears in logs at once."""
    print(f"unlocked: {text}", file=sys.stderr, flush=True)

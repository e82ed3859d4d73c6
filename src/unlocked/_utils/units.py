"""Formats durations, sizes, counts and lists for people. Imports little, because every command that prints uses it."""

from __future__ import annotations

from collections.abc import Iterable
from fractions import Fraction


def human_time(seconds: float) -> str:
    """Format a duration, e.g. `35 s`, `12 min`, `3.4 h`, `12 d`."""
    for limit, divisor, unit in ((90, 1, "s"), (90 * 60, 60, "min"), (48 * 3600, 3600, "h")):
        if seconds < limit:
            value = seconds / divisor
            return f"{value:.0f} {unit}" if value >= 10 or unit == "s" else f"{value:.1f} {unit}"
    return f"{seconds / 86400:.0f} d"


def human_bytes(count: float) -> str:
    """Format a number of bytes in powers of 1000, e.g. `812 B`, `36 kB`, `4.1 MB`, `12 GB`."""
    for unit in ("B", "kB", "MB"):
        if count < 999.5:
            return f"{count:.0f} {unit}" if count >= 10 or unit == "B" else f"{count:.1f} {unit}"
        count /= 1000
    return f"{count:.0f} GB" if count >= 10 else f"{count:.1f} GB"


def format_fraction(value: float) -> str:
    """Format a number as a fraction, e.g. `1/4` for 0.25."""
    return str(Fraction(value).limit_denominator(9999))


def plural(count: int, noun: str) -> str:
    """Format a count with its noun, e.g. `1 run`, `2 runs`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def join_words(words: Iterable[str]) -> str:
    """Return words as a list in a sentence: `a, b and c`."""
    *others, last = words
    return f"{', '.join(others)} and {last}" if others else last

"""Formats durations, sizes, counts and lists for people. Imports little, because every command that prints uses it."""

from collections.abc import Iterable
from fractions import Fraction

from humanfriendly import format_size, format_timespan  # comes with Snakemake


def human_time(seconds: float) -> str:
    """Format a duration, e.g. `3 hours and 24 minutes`."""
    unit = 1 if seconds < 300 else 60 if seconds < 36_000 else 3600  # to which it is rounded
    return str(format_timespan(unit * round(seconds / unit), max_units=2))


def human_bytes(count: float) -> str:
    """Format a number of bytes in powers of 1000, e.g. `4.1 MB`."""
    return str(format_size(round(float(f"{count:.2g}")))).replace("KB", "kB")


def format_fraction(value: float) -> str:
    """Format a number as a fraction, e.g. `1/4` for 0.25."""
    return str(Fraction(value).limit_denominator(9999))


def plural(count: int, noun: str) -> str:
    """Format a count with its noun, e.g. `1 run`, `2 runs`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def join_words(words: Iterable[str]) -> str:
    """Join words as in a sentence: `a, b and c`."""
    *others, last = words
    return f"{', '.join(others)} and {last}" if others else last

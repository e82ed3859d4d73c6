"""Reads the records of finished runs, for your own analyses: `load` reads one, `load_all` returns a table of many."""

from unlocked.store.record import (
    Record,
    finish_replacing,
    folder_of,
    is_record,
    load,
    load_all,
    partial,
    processor,
    provenance,
    write,  # fmt: skip
)

__all__ = [
    "Record", "finish_replacing", "folder_of", "is_record", "load", "load_all", "partial", "processor", "provenance",
    "write",
]  # fmt: skip

"""Reads the records of finished runs, for your own analyses: `load` reads one, `load_all` returns a table of many."""

from unlocked.store.record import Record, load, load_all

__all__ = ["Record", "load", "load_all"]

"""Reads finished runs, for your own analyses: `load` reads one, `load_all` a table of many, `load_model` a network."""

from unlocked.store.record import Record, load, load_all
from unlocked.store.weights import load_model

__all__ = ["Record", "load", "load_all", "load_model"]

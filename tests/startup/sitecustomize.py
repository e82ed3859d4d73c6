"""Runs at the start of the tests' child processes, whose imports are slower with Python's own threshold."""

import gc

gc.set_threshold(50_000)

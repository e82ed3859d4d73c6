"""Executes runs: the loop that all papers share, its checkpoints, and the recording of measurements."""

"""The function `train`, kept for programs written for 0.1.0. New code uses `unlocked.training.runner`."""

from unlocked.training.runner import data_key, load_data, train

__all__ = ["data_key", "load_data", "train"]

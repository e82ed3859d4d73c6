"""Reproduces two papers: A²CiD² (asynchronous gossip training) and forward gradients with local guesses."""

from unlocked import _compat

__version__ = "0.2.0"

_compat.install_finder()

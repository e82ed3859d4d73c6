"""Reproduces two papers: A²CiD² (asynchronous gossip training) and forward gradients with local guesses."""

__version__ = "0.2.0"

"""Reads the signatures of users' functions."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def read_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return a signature whose annotations may name what only type checkers import."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)

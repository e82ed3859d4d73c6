"""Functions that run a training without the training loop."""

from typing import Any


def advance_all(training: Any) -> Any:
    """Make all steps of a training without evaluations; return its engine, or the training itself if it has none."""
    for span in range(training.spans):
        for _ in training.advance(span, 0):
            pass
    return getattr(training, "engine", training)


def history(training: Any, first: int = 0) -> list[Any]:
    """Train from the span `first` to the end and return all measurements."""
    result = [] if first else [training.measure(0)]
    for span in range(first, training.spans):
        for _ in training.advance(span, 0):
            pass
        result.append(training.measure(span + 1))
    return result

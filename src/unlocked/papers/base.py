"""Defines the interface between a paper's trainers and the training loop, and computes the steps of a run."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Protocol


@dataclass(frozen=True)
class Measurement:
    """The result of one evaluation, and when it took place."""

    metrics: dict[str, Any]  # by name: a number, or a list with one entry per worker or block
    step: int  # gradients so far, over all workers
    epoch: float
    virtual_time: float  # in mean gradient durations


class Training(Protocol):
    """A training run in progress, as the training loop sees it.

    It is created by `Trainer(run, data)`. It may also have:

    - `close()`, if it starts processes;
    - `gradients`, their number so far, if a step is not one gradient;
    - `glance(gradients)`, a `Measurement` of the training loss since the last evaluation, which changes nothing;
    - `take_recent(gradients)`, called after every step: a `Measurement` to record between evaluations, or None;
    - `fast_path`, the `FastPath` of a compiled step, or None;
    - `weights()`, the last tested network, which has the structure of the static `build_model(run, data)`.
    """

    spans: int  # parts of the run; an evaluation follows each

    def length(self, span: int) -> int:
        """Return the number of steps in a span."""

    def advance(self, span: int, skip: int) -> Iterator[None]:
        """Do the steps of a span that follow the first `skip`, one per `next`."""

    def healthy(self) -> bool:
        """Return whether the training loss is still finite."""

    def measure(self, spans: int) -> Measurement:
        """Evaluate the current state, after `spans` completed spans."""

    def counts(self) -> dict[str, Any]:
        """Return the event counts for the run record, e.g. the number of gradients."""

    def state(self) -> dict[str, Any]:
        """Return everything that a checkpoint has to contain, as tensors and plain values."""

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a result of `state`."""


def list_evaluation_points(total: int, points: int) -> list[int]:
    """Return at most `points` evenly spaced steps after which a run is evaluated. The last one is `total`.

    The evaluation at the start of the run is not included.
    """
    return sorted({max(1, round(total * k / points)) for k in range(1, points + 1)})


def spans(total: int, points: int) -> list[range]:
    """Return the ranges of steps between consecutive evaluations."""
    bounds = list_evaluation_points(total, points)
    return [range(a, b) for a, b in zip([0, *bounds], bounds, strict=False)]


def total_gradients(epochs: float, images: int, batch_size: int, workers: int = 1) -> int:
    """Return the number of gradients over all workers.

    This is `epochs * floor(images / batch_size)`, rounded down to a multiple of the number of workers.
    """
    return int(epochs * (images // batch_size)) // workers * workers

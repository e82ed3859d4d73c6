"""Defines the interface between a paper's trainers and the training loop, and computes the steps of a run."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # plans import this module, and no torch
    from torch import nn

    from unlocked.compilation import FastPath


@dataclass(frozen=True)
class Measurement:
    """The result of one evaluation, and when it took place."""

    metrics: dict[str, Any]  # by name: a number, or a list with one entry per worker or block
    step: int  # gradients so far, over all workers
    epoch: float
    virtual_time: float  # in mean gradient durations


class Training(ABC):
    """A run in progress, as the training loop sees it. It is created from a run and its data set."""

    spans: int  # parts of the run; an evaluation follows each
    fast_path: FastPath | None = None  # of a compiled step

    @staticmethod
    @abstractmethod
    def build_model(run: Any, data: Any) -> nn.Module:
        """Return an untrained network with the structure of `weights`."""

    @abstractmethod
    def weights(self) -> nn.Module:
        """Return the network that was tested last."""

    @abstractmethod
    def length(self, span: int) -> int:
        """Return the number of steps in a span."""

    @abstractmethod
    def advance(self, span: int, skip: int) -> Iterator[None]:
        """Do the steps of a span that follow the first `skip`, one per `next`."""

    @abstractmethod
    def healthy(self) -> bool:
        """Return whether the training loss is still finite."""

    @abstractmethod
    def measure(self, spans: int) -> Measurement:
        """Evaluate the current state, after `spans` completed spans."""

    @abstractmethod
    def counts(self) -> dict[str, Any]:
        """Return the event counts for the run record, e.g. the number of gradients."""

    @abstractmethod
    def state(self) -> dict[str, Any]:
        """Return everything that a checkpoint has to contain, as tensors and plain values."""

    @abstractmethod
    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a result of `state`."""

    def count_gradients(self, steps: int) -> int:
        """Return the number of gradients so far, given that of the steps."""
        return steps

    def glance(self, gradients: int) -> Measurement | None:
        """Return the training loss since the last evaluation, if it is known. This changes nothing."""
        return None

    def take_recent(self, gradients: int) -> Measurement | None:
        """Return a measurement to record between evaluations, if one is due. Called after every step."""
        return None

    def close(self) -> None:
        """End the processes that the training has started."""
        return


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

"""When a training pauses: after the epochs of `until`, or at a deadline."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from unlocked.papers.base import list_evaluation_points
from unlocked.papers.run import Run
from unlocked.store.checkpoints import count_gradients, find_pause

GRACE_SECONDS = 30.0  # seconds by which an evaluation may pass the deadline, and that its interruption may cost


class Overdue(BaseException):
    """Ends an evaluation at any point, as `KeyboardInterrupt` would."""


class Pause:
    """The limits of a training. `deadline` is a value of `time.time()`."""

    def __init__(self, run: Run, deadline: float | None) -> None:
        self.deadline = deadline
        self.gradients = find_pause(run)
        self._longest_evaluation: float | None = None  # seconds of an evaluation in this process
        self._awaits_evaluation = self.gradients is not None and self.gradients in list_evaluation_points(
            count_gradients(run), run["evaluation.points"]
        )

    def is_due(self, gradients: int, is_evaluated: bool) -> bool:
        """Return whether to pause now. If `until` falls on an evaluation, that comes first."""
        is_reached = self.gradients is not None and gradients >= self.gradients
        if is_reached and (is_evaluated or not self._awaits_evaluation or gradients != self.gradients):
            return True
        return has_passed(self.deadline)

    def threatens_evaluation(self) -> bool:
        """Return whether the next evaluation might not end before the deadline, at twice the longest time so far."""
        if self.deadline is None:
            return False
        seconds_left = max(self.deadline - time.time(), 0) + GRACE_SECONDS
        return self._longest_evaluation is None or 2 * self._longest_evaluation > seconds_left

    @contextmanager
    def limit_evaluation(self) -> Iterator[None]:
        """Raise `Overdue` in code that still runs `GRACE_SECONDS` after the deadline."""
        if self.deadline is None:
            yield
            return

        def interrupt(*_: object) -> None:
            raise Overdue

        handler = signal.signal(signal.SIGALRM, interrupt)
        started = time.time()
        seconds = min(max(self.deadline - started, 0) + GRACE_SECONDS, 1e8)  # macOS refuses longer timers
        timer = signal.setitimer(signal.ITIMER_REAL, seconds)
        try:
            yield
            self._longest_evaluation = max(self._longest_evaluation or 0.0, time.time() - started)
        finally:
            signal.setitimer(signal.ITIMER_REAL, *timer)
            signal.signal(signal.SIGALRM, handler)


def has_passed(deadline: float | None) -> bool:
    return deadline is not None and time.time() >= deadline

"""The training loop shared by all runs: it trains, evaluates, writes checkpoints and handles stops and divergence.

A paper's `Training` object provides the steps and the measurements. Everything that can interrupt a run (a stop
request, a pause, a kill, a loss that is nan or infinite) is handled here.
"""

import time

import torch

from unlocked._utils.console import say
from unlocked.papers.base import Training
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.store.checkpoints import DEADLINE_PHRASE
from unlocked.store.weights import save_weights
from unlocked.training.checkpoint import Checkpoint
from unlocked.training.pause import GRACE_SECONDS, Overdue, Pause
from unlocked.training.recorder import Recorder

STEPS_PER_CHECK = 16  # steps between checks of the loss, because each check makes a GPU wait


def run_loop(training: Training, recorder: Recorder) -> None:
    """Train a run from its checkpoint, if there is one, and write its record; or pause it with a new checkpoint.

    Raises:
        Interrupted: The process was asked to stop. A checkpoint has been written.
        DataError: An intact checkpoint could not be restored.
    """
    recorder.fast_path = training.fast_path
    loop = _Loop(training, recorder, Checkpoint(training, recorder))
    try:
        status = loop.train()
    except Overdue:
        say(f"{recorder.run.id} {DEADLINE_PHRASE}, which the next call repeats")
        status = UNFINISHED
    finally:
        loop.checkpoint.wait()
    if status == UNFINISHED:
        recorder.pause()
        return
    if status == "completed" and recorder.run.runtime.keep_weights:
        save_weights(training.weights(), recorder.run, recorder.data, loop.checkpoint.folder)
    recorder.finish(status, training.counts(), "the training loss is not finite" if status == "diverged" else "")


class _Loop:
    """A training and its position: the `span`, the steps `done` in it, and the `steps` of all spans."""

    def __init__(self, training: Training, recorder: Recorder, checkpoint: Checkpoint) -> None:
        self.training = training
        self.recorder = recorder
        self.checkpoint = checkpoint
        self.pause = Pause(recorder.run, recorder.stop.deadline)
        self.span, self.done = checkpoint.resume()
        self.steps = sum(map(training.length, range(self.span))) + self.done
        recorder.begin_leg(training.count_gradients(self.steps))

    def train(self) -> str:
        """Train as far as allowed, and return the run's status."""
        if self.recorder.resumed and self.pause.is_due(self.recorder.gradients, is_evaluated=not self.done):
            return UNFINISHED
        if not (self.recorder.rows or self.steps):
            self._evaluate(0)
        while self._advance():
            if not self.training.healthy():
                return "diverged"
            self._evaluate(self.span + 1)
            self.span += 1
            self.done = 0
            if self.span == self.training.spans:
                return "completed"
            if self.pause.is_due(self.recorder.gradients, is_evaluated=True):
                break
            self.checkpoint.save_if_due(self.span, 0)
        self.checkpoint.save(self.span, self.done, may_copy=False)
        return UNFINISHED

    def _advance(self) -> bool:
        """Train until the next evaluation, or until the loss is not finite. Returns False if a pause comes first."""
        started = time.perf_counter()
        for _ in self.training.advance(self.span, self.done):
            self.done += 1
            self.steps += 1
            is_broken = self.steps % STEPS_PER_CHECK == 0 and not self.training.healthy()
            self.recorder.count_step(self.training.count_gradients(self.steps), time.perf_counter() - started)
            if recent := self.training.take_recent(self.steps):
                self.recorder.log_recent(recent)
            if is_broken:
                break
            if self.pause.is_due(self.recorder.gradients, is_evaluated=False):
                return False
            self.checkpoint.save_if_due(self.span, self.done)
            started = time.perf_counter()
        return True

    def _evaluate(self, spans: int) -> None:
        """Evaluate and record. An evaluation changes the state, so one that may be cut short follows a checkpoint."""
        if self.pause.threatens_evaluation() and (not spans or self.checkpoint.age > GRACE_SECONDS):
            self.checkpoint.save(self.span, self.done, may_copy=bool(spans))
        torch.cuda.empty_cache()  # the steps' blocks do not fit an evaluation's tensors, which would come on top
        with self.checkpoint.plugins.unchanged(), self.pause.limit_evaluation():
            measured = self.training.measure(spans)
        self.recorder.log(measured)

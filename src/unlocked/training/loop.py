"""The training loop shared by all runs: it trains, evaluates, writes checkpoints and handles stops and divergence.

A paper's `Training` object provides the steps and the measurements. Everything that can interrupt a run (a stop
request, a kill, a loss that is nan or infinite) is handled here.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from unlocked.papers.base import Training
from unlocked.training.checkpoint import Checkpoint
from unlocked.training.recorder import Recorder

if TYPE_CHECKING:
    from unlocked.vision.data import Dataset

STEPS_PER_CHECK = 16  # steps between checks of loss, clock and stop flag, because each check makes a GPU wait


def run_loop(training: Training, recorder: Recorder, data: Dataset | None) -> None:
    """Train a run to the end, continuing from its checkpoint if there is one, and write its record.

    Raises:
        Interrupted: The process was asked to stop. A checkpoint has been written.
        Unusable: The checkpoint could not be restored. Call again with a new `Training` object.
    """
    checkpoint = Checkpoint(training, recorder, data.checksum if data else "")
    first, skip = checkpoint.resume()
    steps = sum(map(training.length, range(first))) + skip
    if not recorder.rows:
        recorder.log(training.measure(0))
    for span in range(first, training.spans):
        for done, _ in enumerate(training.advance(span, skip), skip + 1):
            steps += 1
            if steps % STEPS_PER_CHECK == 0:
                if not training.healthy():
                    break
                checkpoint.save_if_due(span, done)
        if not training.healthy():
            recorder.finish("diverged", training.counts(), data, "the training loss is not finite")
            return
        skip = 0
        recorder.log(training.measure(span + 1))
        if span + 1 < training.spans:
            checkpoint.save_if_due(span + 1, 0)
    recorder.finish("completed", training.counts(), data)

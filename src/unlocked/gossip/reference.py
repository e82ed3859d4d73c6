"""A simple implementation of A²CiD², which executes one event after another, as in the paper.

Read this version first; tests compare the faster ones with it.

Worker i has parameters `x[i]` and an auxiliary variable `x_tilde[i]`, both as of its last event. An event first applies
the mixing for the time since then (`mix`), then a gradient step or an averaging with a peer.
"""

import math
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from unlocked.errors import choose
from unlocked.gossip.momentum import Constants


def replay(
    events: Iterable[Sequence[Any]],
    x0: Any,
    constants: Constants,
    lr: float,
    dynamics: str = "exact",
    gradient_read: str = "event",
) -> tuple[Tensor, Tensor]:
    """Apply given events one by one.

    Args:
        events: In order of time. `("gradient", t, i, g)` is a step of plain SGD of worker i at time t with the gradient
            g (d,), or a function from parameters to it. `("communication", t, i, j)` is an averaging of i and j.
        x0: Initial parameters (n, d), from which x_tilde starts as well.
        constants: Strength of the mixing and of the averaging.
        lr: Learning rate.
        dynamics: `exact` or `released`, see `momentum.communicate_`.
        gradient_read: What such a function gets: x mixed up to the `event`, x as `stored` at the worker's last event,
            or x at the `start` of the computation, which is the worker's last step.

    Returns:
        `(x, x_tilde)`, float64 (n, d), each worker as of its last event.

    Raises:
        ValueError: If an event is of another kind or earlier than its worker's last one.
    """
    x = torch.as_tensor(np.asarray(x0), dtype=torch.float64).clone()
    x_tilde = x.clone()
    after_step = x.clone()
    last = [0.0] * len(x)
    choose("gradient_read", gradient_read, ("event", "start", "stored"))

    def mix(i: int, t: float) -> None:
        """Apply the exact solution of d(x, x~) = eta (x~ - x, x - x~) dt since the worker's last event."""
        if t < last[i]:
            raise ValueError(f"time runs forward: elapsed = {t - last[i]}")
        pull = (1 - math.exp(-2 * constants.eta * (t - last[i]))) / 2 * (x_tilde[i] - x[i])
        x[i] = x[i] + pull
        x_tilde[i] = x_tilde[i] - pull
        last[i] = t

    def move(i: int, step: Tensor, step_tilde: Tensor) -> None:
        """Subtract the steps from a worker's x and x~. Without momentum, x~ does not change."""
        x[i] -= step
        x_tilde[i] -= step_tilde if constants.momentum else 0.0

    for kind, t, i, other in events:
        if kind == "gradient":
            stored = x[i].clone()
            mix(i, t)
            read = {"event": x[i], "stored": stored, "start": after_step[i]}[gradient_read]
            step = lr * torch.as_tensor(other(read.clone()) if callable(other) else other, dtype=torch.float64)
            move(i, step, step)
            after_step[i] = x[i]
        elif kind == "communication":
            before = x[[i, other]]
            mix(i, t)
            mix(other, t)
            mixed = x[[i, other]]
            sent = before if dynamics == "released" and constants.momentum else mixed
            for worker, difference in ((i, mixed[0] - sent[1]), (other, mixed[1] - sent[0])):
                move(worker, constants.alpha * difference, constants.alpha_tilde * difference)
        else:
            raise ValueError(f"event {kind!r}: must be 'gradient' or 'communication'")
    return x, x_tilde

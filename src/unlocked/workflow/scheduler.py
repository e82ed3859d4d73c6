"""Keeps Snakemake's scheduler from spinning (snakemake#3744).

While a limit on the rate of jobs is set, and no option lifts it, the scheduler starts a timer after every pass, and
each timer causes another pass. So every finished job adds a chain of passes that never ends. One timer at a time is
enough to notice that the limit allows jobs again.
"""

import threading
from typing import Any


def allow_one_timer(scheduler: Any) -> None:
    """Let Snakemake's `JobScheduler` start a timer only if none with the same delay is running."""
    waiting: set[float] = set()  # delays of the running timers

    def wake(delay: float) -> None:
        waiting.discard(delay)
        scheduler._open_jobs.release()

    def start_timer(delay: float) -> None:
        if delay not in waiting:
            waiting.add(delay)
            timer = threading.Timer(delay, wake, [delay])
            timer.daemon = True  # the workflow does not wait for it at its end
            timer.start()

    scheduler._schedule_reevalutation = start_timer  # in Snakemake's spelling

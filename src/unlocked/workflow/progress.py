"""Shows the progress of a running workflow and the time left, and at its end what was built and what failed.

A terminal gets one bar that is redrawn; a log file gets a line now and then. Jobs append their news to one file
(`console.tell_workflow`), so this works the same on a laptop and on a cluster.
"""

import functools
import json
import math
import os
import shutil
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from unlocked._utils.console import NEWS, say
from unlocked._utils.units import human_time, plural
from unlocked.workflow.choice import LONG, Choice

EVERY = 30.0  # least seconds between two lines; later a tenth of the time so far, so that days take few lines
BAR = 20  # characters
FOLLOWED = 2  # most trainings at a time whose remarks are shown
ERASE = "\r\x1b[K"  # the line of the bar


class Progress:
    """What the jobs of a call have told so far. A run that the `choice` did not foresee counts once it begins."""

    def __init__(self, choice: Choice, hours: float | None, has_bar: bool) -> None:
        self.seconds = dict(choice.runs) if choice.is_exact else {}  # estimated for each run
        self.unnamed = list(choice.after_tuning)
        self.budget = 3600 * (hours or math.inf)
        self.has_bar = has_bar
        self.shares: dict[str, float] = {}  # of the runs that have begun, how much of this call's work is done
        self.ended: dict[str, bool] = {}  # whether the run is paused
        self.stuck: list[str] = []
        self.drawn: list[str] = []
        self.errors: list[str] = []
        self.started = time.time()
        self._say_once = functools.cache(self._say)
        self._stop = threading.Event()

    def start(self, folder: Path) -> None:
        """Follow the news of the jobs that start from now on, through a file in a folder that they can reach."""
        self._file = tempfile.NamedTemporaryFile(prefix="news-", dir=folder.absolute())  # noqa: SIM115 - until the end
        os.environ[NEWS] = self._file.name
        self._thread = threading.Thread(target=self._follow, daemon=True)
        self._thread.start()

    def _follow(self) -> None:
        last_line = 0.0
        while not self._stop.wait(1.0) and threading.main_thread().is_alive():
            self._read_news()
            elapsed = time.time() - self.started
            if self.has_bar:
                text = self.describe(elapsed, BAR)[: shutil.get_terminal_size().columns - 1]
                print(ERASE + text, end="\r", file=sys.stderr, flush=True)
            elif elapsed - last_line >= max(EVERY, elapsed / 10):
                say(self.describe(elapsed))
                last_line = elapsed

    def _read_news(self) -> None:
        *lines, begun = self._file.read().split(b"\n")
        self._file.seek(-len(begun), os.SEEK_CUR)
        for line in lines:
            with suppress(ValueError):  # on a network file system, two machines can write over each other
                self.note(json.loads(line))

    def note(self, news: dict[str, Any]) -> None:
        """Count one piece of news, or show it."""
        match news:
            case {"run": name, "share": share, "seconds": seconds}:
                self._expect(name, seconds)
                self.shares[name] = min(share, 0.999)
            case {"run": name, "is_paused": is_paused}:
                self._expect(name, 0.0)
                self.shares[name] = 1.0
                self.ended[name] = is_paused
            case {"run": name, "remark": text} if self.seconds.get(name, 0) > LONG and self.running <= FOLLOWED:
                self._say(f"{name} {text}")
            case {"notice": text}:
                self._say_once(text)
            case {"stuck": name}:
                self.stuck.append(name)
            case {"item": name}:
                self.drawn.append(name)
            case {"error": text}:
                self.errors.append(text)

    def _expect(self, name: str, seconds: float) -> None:
        if name not in self.seconds:
            self.seconds[name] = self.unnamed.pop() if self.unnamed else seconds

    @property
    def running(self) -> int:
        """How many trainings have begun, and have told of neither an end nor an error."""
        return len(self.shares) - len(self.ended) - len(self.errors)

    def _say(self, line: str) -> None:
        if self.has_bar:
            print(ERASE, end="", file=sys.stderr)
        say(line)

    def describe(self, elapsed: float, bar: int = 0) -> str:
        """Return a line such as `41%, 120 of 305 runs, 3 figures and tables, about 4 minutes left`."""
        total = sum(self.seconds.values()) + sum(self.unnamed)
        done = sum(self.seconds[name] * share for name, share in self.shares.items())
        parts = []
        if total:
            parts.append(f"{'█' * int(bar * done / total):░<{bar}} {done / total:.0%}".strip())
            parts.append(f"{len(self.ended)} of {plural(len(self.seconds) + len(self.unnamed), 'run')}")
        if self.drawn:
            parts.append(self._count_drawn())
        if self.errors:
            parts.append(f"{len(self.errors)} failed")
        if done and done >= min(total / 10, LONG):
            parts.append(f"about {human_time(max(0.0, min(elapsed * total / done, self.budget) - elapsed))} left")
        return ", ".join(parts) or f"working for {human_time(elapsed)}"

    def _count_drawn(self) -> str:
        return "1 figure or table" if len(self.drawn) == 1 else f"{len(self.drawn)} figures and tables"

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()
        self._read_news()
        self._file.close()
        del os.environ[NEWS]

    def show_summary(self) -> None:
        """Print what was done."""
        paused = sum(self.ended.values())
        parts = [f"trained {plural(len(self.ended) - paused, 'run')}"]
        if self.drawn:
            parts[0] += f" and built {self._count_drawn()}"
        if paused:
            parts.append(f"{plural(paused, 'run')} paused or not begun, for a later call")
        if self.stuck:
            parts.append(f"{plural(len(self.stuck), 'run')} ended above the loss of guessing, such as {self.stuck[0]}")
        self._say(f"after {human_time(time.time() - self.started)}: {'; '.join(parts)}")

    def list_errors(self) -> list[str]:
        """Return why jobs failed, each reason once."""
        silent = ["a training ended without an error of its own: if memory ran out, use fewer --cores"]
        return [*dict.fromkeys(self.errors), *(silent if self.running > 0 else ())]

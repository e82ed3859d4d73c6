"""What a running workflow shows on the terminal: one line that is redrawn, and little of Snakemake's log.

Snakemake's own log file keeps all messages, and `--config log=full` or `--verbose` shows them here.
"""

from __future__ import annotations

import logging
import os
import shutil
import sys
import threading
from typing import Any

TERMINAL = "DefaultStreamHandler"  # Snakemake's name for its handler that prints to the terminal
# Events and beginnings of the messages that `progress` sums up. Failed jobs are among them: it reports their errors.
EVENTS = {
    *("run_info", "resources_info", "progress"),
    *("job_info", "job_started", "job_finished", "job_error", "group_info", "group_error"),
}
ROUTINE = (
    *("Building DAG", "Using shell", "Conda environments: ignored", "Group jobs: inactive", "Select jobs"),
    *("Job rate limit", "Touching output", "Removing output files of failed job", "Restoring previous version"),
    *("Exiting because a job execution failed", "At least one job did not complete"),
    *("RuleException:\nCalledProcessError", "WorkflowError:\nAt least one job did not complete"),
)
CLEAR = "\r\x1b[K"  # to the start of the line, and erase it


class StatusLine:
    """The last line of a terminal, which is redrawn in place. Does nothing if errors go to a file or a pipe."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._is_shown = False

    @property
    def is_live(self) -> bool:
        """Whether there is a terminal that can redraw a line."""
        return sys.stderr.isatty() and os.environ.get("TERM", "dumb") != "dumb"

    @property
    def width(self) -> int:
        """The number of characters that fit without wrapping."""
        try:
            return (os.get_terminal_size(sys.stderr.fileno()).columns or 80) - 1
        except (OSError, ValueError):
            return shutil.get_terminal_size().columns - 1

    def show(self, text: str) -> None:
        """Replace the line by a text, which is cut at the terminal's width."""
        with self.lock:
            print(CLEAR + text[: self.width], end="", file=sys.stderr, flush=True)
            self._is_shown = True

    def clear(self) -> None:
        """Erase the line, so that a message can take its place."""
        with self.lock:
            if self._is_shown:
                print(CLEAR, end="", file=sys.stderr, flush=True)
            self._is_shown = False


STATUS = StatusLine()


class Brief(logging.Filter):
    """Hides Snakemake's messages about single jobs while `workflow` executes. Dry runs and reports keep theirs."""

    def __init__(self, workflow: Any) -> None:
        super().__init__()
        self.workflow = workflow

    def filter(self, record: logging.LogRecord) -> bool:
        event = str(getattr(record, "event", ""))
        if event == "workflow_started":  # a page about the platform
            return False
        if self._executes() and (event in EVENTS or str(record.msg).startswith(ROUTINE)):
            return False
        STATUS.clear()
        return True

    def _executes(self) -> bool:
        workflow = self.workflow
        return workflow.executor_plugin is not None and not workflow.dryrun and not workflow.execution_settings.no_hooks


def shorten_log(workflow: Any) -> None:
    """Filter what Snakemake prints to the terminal with `Brief`."""
    for handler in logging.getLogger("snakemake.logging").handlers:
        if handler.name == TERMINAL:
            handler.addFilter(Brief(workflow))

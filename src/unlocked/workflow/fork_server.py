"""A preloaded process from which workflow jobs are forked, so that not every job has to import torch.

A new process takes as long to start as many runs take to train, or figures to draw. So the workflow opens a socket, and
the first job that connects starts a process that loads torch, the plan and the data sets. Each job sends it
a command, passes on its output streams, and waits for the exit code (`workflow.fork_client`). The process ends with the
workflow. If it cannot be reached, or the fork is killed, the job runs its command itself, as it does outside a
workflow.
"""

import atexit
import gc
import importlib
import os
import pickle
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress

from unlocked import revision
from unlocked.planning.captions import describe_run
from unlocked.planning.plan import PRELOADED, Plan
from unlocked.training import allocator
from unlocked.workflow.fork_client import ADDRESS, RUN_ALONE
lazy from unlocked.report import build
lazy from unlocked.training import runner

MESSAGE = 2**18  # largest message in bytes
Command = Callable[[list[str]], int]  # runs a command, given its arguments, and returns its exit code


def listen(plan: Plan) -> None:
    """Open the socket through which jobs reach the preloaded process for this plan."""
    folder = tempfile.TemporaryDirectory(prefix="unlocked-")  # accessible only to this user
    atexit.register(folder.cleanup)
    listener = socket.socket(socket.AF_UNIX)
    path = f"{folder.name}/jobs"
    with suppress(OSError):  # path too long or no sockets in this file system: every job works alone
        listener.bind(path)
        listener.listen(1000)
        os.environ[ADDRESS] = f"{sys.prefix}{os.pathsep}{path}"
        threading.Thread(target=start, args=(listener, pickle.dumps(plan)), daemon=True, name="warm").start()


def start(listener: socket.socket, pickled_plan: bytes) -> None:
    """Start the preloaded process at the first connection.

    It ends when its standard input is closed, which happens however the workflow ends.
    """
    with listener:  # closed here, so that waiting jobs notice if the process dies
        select.select([listener], [], [])
        number = listener.fileno()
        own = os.environ | {"OMP_NUM_THREADS": "1", ADDRESS: ""}  # a process with threads cannot fork safely
        line = [sys.executable, "-m", "unlocked", "serve", str(number)]
        # A new session, so that an interrupt at the terminal reaches each fork only once, through its job.
        process = subprocess.Popen(line, stdin=subprocess.PIPE, env=own, pass_fds=[number], start_new_session=True)
    atexit.register(process.communicate)
    with suppress(OSError, ValueError):  # the workflow may have ended
        process.stdin.write(pickled_plan)  # type: ignore[union-attr]
        process.stdin.flush()  # type: ignore[union-attr]


def serve(number: int, act: Command) -> None:
    """Run the preloaded process: fork for every job that connects, until standard input is closed.

    `number` is the file descriptor of the listening socket. `act` runs a command.
    """
    try:
        PRELOADED.append(pickle.load(sys.stdin.buffer))
    except EOFError, pickle.UnpicklingError:  # the workflow has ended
        return
    allocator.keep_freed_memory()  # for the forks, which inherit it
    revision.loaded_sources()
    (learned, teach) = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    forks = set[int]()
    with socket.socket(fileno=number) as listener:
        while sys.stdin not in (ready := select.select([listener, learned, sys.stdin], [], [], 1.0)[0]):
            if learned in ready:
                import_all(learned.recv(MESSAGE).decode().split())
            if listener in ready:
                forks |= fork(listener, act, teach)
            forks = {pid for pid in forks if os.waitpid(pid, os.WNOHANG) == (0, 0)}
    for pid in forks:  # the workflow was killed: its trainings save a checkpoint and end
        os.kill(pid, signal.SIGTERM)
    for pid in forks:
        os.waitpid(pid, 0)


def fork(listener: socket.socket, act: Command, teach: socket.socket) -> set[int]:
    """Accept a connection and fork for its job. Returns the process id of the fork.

    The result is empty after an edit of the code, when jobs run their commands themselves.
    """
    line, _ = listener.accept()
    text, outputs, *_ = socket.recv_fds(line, MESSAGE, 2)
    words = text.decode().split("\0")
    forks = set[int]()
    if revision.hash_sources() != revision.loaded_sources():  # the job works alone, with the new code
        line.sendall(RUN_ALONE)
    elif text:
        with suppress(Exception, SystemExit):  # the fork will fail the same way and report it
            prepare(words)
        gc.freeze()
        if (pid := os.fork()) == 0:
            listener.close()
            run_job(line, outputs, lambda: act(words), teach)
        forks.add(pid)
    line.close()
    for descriptor in outputs:
        os.close(descriptor)
    return forks


def prepare(words: list[str]) -> None:
    """Load what a command needs before forking, so that later forks have it, too."""
    if words[0] == "item":
        build.preload()
    if words[0] == "train":
        runner.preload(run := PRELOADED[0].possible_runs[words[words.index("--runs") + 1]])
        describe_run(run)  # reads the published experiments, for the run's notes in W&B


def run_job(line: socket.socket, outputs: Sequence[int], act: Callable[[], int], teach: socket.socket) -> None:
    """Run a job's command in this fork, with the job's output streams, send the exit code, and end the process.

    The names of newly imported modules go to the preloaded process through `teach`, so that later forks have them.
    """

    def stop_with_job() -> None:
        line.recv(1)  # no data arrives: this returns when the job is stopped or dead
        os.kill(os.getpid(), signal.SIGTERM)

    code = 1
    known = {*sys.modules}
    try:
        for own, given in zip((1, 2), outputs, strict=True):
            os.dup2(given, own)
        threading.Thread(target=stop_with_job, daemon=True, name="job").start()
        code = act()
        sys.stdout.flush()
        if (helpers := sys.modules.get("multiprocessing.util")) is not None:  # `os._exit` would leave their files
            helpers._exit_function()
        with suppress(OSError):  # the message may be too long
            teach.sendall(" ".join(name for name in [*sys.modules] if name not in known).encode())
    finally:
        line.sendall(bytes([code]))
        os._exit(0)


def import_all(names: Sequence[str]) -> None:
    """Import modules that a fork had to import, so that later forks have them."""
    for name in names:
        # Some modules cannot be imported on their own. Their warnings are in the log of the fork's job already.
        with suppress(Exception), warnings.catch_warnings(action="ignore"):
            importlib.import_module(name)

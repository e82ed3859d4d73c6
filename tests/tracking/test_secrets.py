"""Tests that no file contains a secret: W&B's API key, or the keys that authenticate messages between processes."""

import base64
import secrets
import socket
from collections.abc import Callable
from multiprocessing import current_process
from pathlib import Path

import pytest

from unlocked.papers.run import Run
from unlocked.store import integrity
from unlocked.training import runner

WANDB = "5ec7e7" * 6 + "abcd"
GIVEN = "a secret that the user has given to all nodes"


def forms(secret: bytes) -> list[bytes]:
    """Return the encodings in which a secret could appear in a file."""
    return [secret, secret.hex().encode(), base64.b64encode(secret), repr(secret)[2:-1].encode()]


@pytest.mark.parametrize("mode", ["offline", "online"])
def test_no_file_has_a_secret(
    tiny_run: Callable[..., Run],
    results: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    mode: str,
) -> None:
    """A run with two processes writes no secret to its record, its W&B files or its output.

    The W&B server cannot be reached during the run.
    """
    drawn = []
    token_bytes = secrets.token_bytes

    def remembered(count: int | None = None) -> bytes:
        drawn.append(token_bytes(count))
        return drawn[-1]

    monkeypatch.setattr(secrets, "token_bytes", remembered)
    monkeypatch.setenv("WANDB_API_KEY", WANDB)
    closed = socket.socket()  # a port on which no process listens
    closed.bind(("127.0.0.1", 0))
    monkeypatch.setenv("WANDB_BASE_URL", f"http://127.0.0.1:{closed.getsockname()[1]}")
    monkeypatch.setenv("UNLOCKED_KEY", GIVEN)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    run = tiny_run({"engine": "processes", "graph": "path", "runtime.wandb": mode}, workers=2)
    assert runner.train([run], results) == [run.id]
    (tmp_path / "printed").write_text("".join(capfd.readouterr()))
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert list(integrity.folder_of(results, run).glob("wandb/offline-run-*/*.wandb"))
    assert (tmp_path / "printed").stat().st_size > 0
    keys = [bytes(current_process().authkey), *(one for one in drawn if len(one) >= 16)]
    for secret in (WANDB.encode(), GIVEN.encode(), *keys):
        for path in files:
            content = path.read_bytes()
            assert not [form for form in forms(secret) if form in content], path
